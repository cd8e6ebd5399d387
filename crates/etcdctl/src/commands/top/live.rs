//! The live table: it fills the terminal, is refreshed every second, and reacts to keys.
//!
//! Keys are handled while a report is being collected, so the user can always quit, even if a member hangs.

use std::io::{IsTerminal as _, Read as _};
use std::pin::pin;
use std::time::Duration;

use cli::terminal::{self, FullScreen};
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;
use top::{Cluster, Column, Grouping, Report};

use super::View;
use super::table::{Layout, leading, summary};
use crate::commands::signals::catch;
use crate::failure::{ERROR, Failure};
use crate::print::write_stdout;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The lengths of the window, in seconds, that the key `w` steps through.
const WINDOWS: [u32; 3] = [5, 60, 300];
/// The size that is assumed if the terminal does not report one.
const DEFAULT_SIZE: (usize, usize) = (80, 24);
const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;

/// Shows `report` and the reports that follow, until the user quits.
pub async fn run(cluster: &Cluster, mut view: View, mut report: Report) -> Result<(), Failure> {
    let mut resized = catch(SignalKind::window_change())?;
    let _screen = FullScreen::enter().map_err(|error| Failure::new(ERROR, error))?;
    let mut keys = read_keys();
    let mut pause = REFRESH_INTERVAL;
    loop {
        let query = view.query(false);
        let mut next = pin!(async move {
            tokio::time::sleep(pause).await;
            cluster.report(query).await
        });
        pause = loop {
            report.sort_by(view.sort);
            let size =
                (terminal::columns().unwrap_or(DEFAULT_SIZE.0), terminal::rows().unwrap_or(DEFAULT_SIZE.1));
            write_stdout(frame(&report, view, size).as_bytes());
            tokio::select! {
                collected = &mut next => {
                    report = collected;
                    break REFRESH_INTERVAL;
                }
                Some(input) = keys.recv() => match after_input(view, &input) {
                    Some(changed) => view = changed,
                    None => return Ok(()),
                },
                _ = resized.recv() => {}
            }
            if view.query(false) != query {
                break Duration::ZERO;
            }
        };
    }
}

/// Returns a channel with what the user types. Each message is one read, so an escape sequence stays together.
fn read_keys() -> mpsc::Receiver<Vec<u8>> {
    let (sender, keys) = mpsc::channel(16);
    if std::io::stdin().is_terminal() {
        std::thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok(len @ 1..) = std::io::stdin().read(&mut buffer)
                && sender.blocking_send(buffer[..len].to_vec()).is_ok()
            {}
        });
    }
    keys
}

/// Returns the view after the user has typed `input`, or `None` to quit.
fn after_input(mut view: View, mut input: &[u8]) -> Option<View> {
    while let Some((key, rest)) = input.split_first() {
        // The last byte of an escape sequence tells the arrow keys apart. Other sequences are ignored.
        let (key, rest) = match (key, rest) {
            (0x1b, [b'[' | b'O', sequence @ ..]) => match sequence.iter().position(|byte| *byte >= b'@') {
                Some(end) if sequence[end] == b'C' => (b'>', &sequence[end + 1..]),
                Some(end) if sequence[end] == b'D' => (b'<', &sequence[end + 1..]),
                Some(end) => (0, &sequence[end + 1..]),
                None => break,
            },
            _ => (key.to_ascii_lowercase(), rest),
        };
        input = rest;
        let columns: Vec<_> = Column::ALL.into_iter().filter(|column| column.applies_to(view.by)).collect();
        let sorted = columns.iter().position(|column| *column == view.sort).unwrap_or(0);
        match key {
            b'q' | CTRL_C | CTRL_D => return None,
            b'p' => view.by = Grouping::Prefix,
            b'n' => view.by = Grouping::Namespace,
            b'u' => view.by = Grouping::User,
            b'a' => view.by = Grouping::Client,
            b'c' => view.by = Grouping::Call,
            b'>' | b's' => view.sort = columns[(sorted + 1) % columns.len()],
            b'<' => view.sort = columns[(sorted + columns.len() - 1) % columns.len()],
            b'w' => {
                view.seconds =
                    WINDOWS.into_iter().find(|seconds| *seconds > view.seconds).unwrap_or(WINDOWS[0])
            }
            _ => {}
        }
        if !view.sort.applies_to(view.by) {
            view.sort = Column::Weight;
        }
    }
    Some(view)
}

/// Returns the escape sequences and the text that redraw a terminal of this size.
fn frame(report: &Report, view: View, (width, height): (usize, usize)) -> String {
    const HELP: &str = "p prefix  n namespace  u user  a address  c call  < > sort  w window  q quit";
    let styled = |style: &str, text: &str| format!("\x1b[{style}m{text}\x1b[m");
    let mut lines: Vec<_> = summary(report).iter().map(|line| leading(line.chars(), width)).collect();
    // The other lines are an empty line, the heading, the total and the help.
    let shown = &report.rows[..report.rows.len().min(height.saturating_sub(lines.len() + 4))];
    let layout = Layout::new(report, shown, view.sort, Some(width));
    let heading = layout
        .heading(|column, title| if column == view.sort { format!("\x1b[7m{title}\x1b[27m") } else { title });
    lines.extend([String::new(), styled("1", &heading)]);
    lines.extend(shown.iter().map(|row| layout.line(row)));
    lines.push(styled("1", &layout.line(&report.total)));
    lines.resize(height.saturating_sub(1), String::new());
    lines.push(styled("2", &leading(HELP.chars(), width)));
    // Erase each line before writing it. Erasing afterwards would remove the last character of a full line.
    lines.iter().zip(1..).map(|(line, row)| format!("\x1b[{row}H\x1b[K{line}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIEW: View = View { by: Grouping::Prefix, sort: Column::Weight, seconds: 5 };

    #[test]
    fn keys_change_the_view() {
        assert_eq!(after_input(VIEW, b"Nww"), Some(View { by: Grouping::Namespace, seconds: 300, ..VIEW }));
        assert_eq!(after_input(VIEW, b"\x1b[D"), Some(View { sort: Column::HistoryBytes, ..VIEW }));
        assert_eq!(after_input(VIEW, b">\x1bOC"), Some(View { sort: Column::Writes, ..VIEW }));
        // Users take no space, so the order returns to the default.
        assert_eq!(after_input(VIEW, b"<u"), Some(View { by: Grouping::User, ..VIEW }));
        // The up arrow and F2 end in the letters A and Q.
        assert_eq!(after_input(VIEW, b"\x1b[A\x1bOQ\x1b"), Some(VIEW));
        assert_eq!((after_input(VIEW, b"q"), after_input(VIEW, b"u\x03")), (None, None));
    }

    #[test]
    fn a_frame_has_one_line_per_row_of_the_terminal() {
        let report = Report { rows: vec![top::Row::default(); 50], ..Report::default() };
        for size in [(1, 1), (10, 3), (80, 24), (200, 100)] {
            assert_eq!(frame(&report, VIEW, size).matches("\x1b[K").count(), size.1);
        }
    }
}
