//! The live table: it fills the terminal, is refreshed every second, and reacts to keys.
//!
//! Keys are handled while a report is being collected, so the user can always quit, even if a member hangs.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::pin::pin;
use std::time::Duration;

use cli::terminal::{self, FullScreen};
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;
use top::{Cluster, Report};

use super::View;
use super::keys::after_input;
use super::table::{Layout, cells, leading, summary};
use crate::commands::signals::catch;
use crate::failure::{ERROR, Failure};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The size that is assumed if the terminal does not report one.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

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
            let mut shown = report.clone();
            shown.filter(&view.filter);
            shown.sort_by(view.sort);

            let size =
                (terminal::columns().unwrap_or(DEFAULT_SIZE.0), terminal::rows().unwrap_or(DEFAULT_SIZE.1));
            draw(&frame(&shown, &view, size))?;
            tokio::select! {
                collected = &mut next => {
                    report = collected;
                    break REFRESH_INTERVAL;
                }
                Some(input) = keys.recv() => match after_input(view, &input, &shown) {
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

/// Writes a frame. Unlike other output, a failure does not exit at once, because the terminal must be restored first.
fn draw(frame: &str) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    let written = stdout.write_all(frame.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| Failure::new(ERROR, format!("write stdout: {}", types::os_reason(&error))))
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

/// Breaks a line between words, so that the end of a message stays visible. A word that does not fit is cut.
fn wrapped(line: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in line.split(' ') {
        match lines.last_mut() {
            Some(last) if cells(last) + 1 + cells(word) <= width => last.extend([" ", word]),
            Some(_) => lines.push(leading(format!("  {word}").chars(), width)),
            None => lines.push(leading(word.chars(), width)),
        }
    }
    lines
}

/// Returns the escape sequences and the text that redraw a terminal of this size.
fn frame(report: &Report, view: &View, (width, height): (usize, usize)) -> String {
    const HELP: &str = "q quit  p prefix  n namespace  u user  a address  c call  < > sort  w window";
    let styled = |style: &str, text: &str| format!("\x1b[{style}m{text}\x1b[m");
    let mut lines: Vec<_> = summary(report).iter().flat_map(|line| wrapped(line, width)).collect();

    // The other lines are the status, the heading, the total and the help.
    let count = report.rows.len().min(height.saturating_sub(lines.len() + 4));
    let is_selected = |row: &top::Row| view.selected.as_ref() == Some(&row.name);
    let end = report.rows.iter().position(is_selected).map_or(count, |position| count.max(position + 1));
    let shown = &report.rows[end - count..end];
    let status = format!("{count} of {} rows  {}", report.rows.len(), filter_help(view));

    let layout = Layout::new(report, shown, view.sort, Some(width));
    let heading = layout
        .heading(|column, title| if column == view.sort { format!("\x1b[7m{title}\x1b[27m") } else { title });
    lines.extend([styled("2", &leading(status.chars(), width)), styled("1", &heading)]);
    lines.extend(
        shown
            .iter()
            .map(|row| if is_selected(row) { styled("7", &layout.line(row)) } else { layout.line(row) }),
    );
    lines.push(styled("1", &layout.line(&report.total)));
    lines.resize(height.saturating_sub(1), String::new());
    lines.push(styled("2", &leading(HELP.chars(), width)));
    // Erase each line before writing it. Erasing afterwards would remove the last character of a full line.
    lines.iter().zip(1..).map(|(line, row)| format!("\x1b[{row}H\x1b[K{line}")).collect()
}

fn filter_help(view: &View) -> String {
    let filter = gotext::quote(&view.filter);
    match (view.is_typing, view.filter.is_empty()) {
        (true, _) => format!("type a filter: {filter}  Enter done"),
        (false, false) => format!("contain {filter}  Esc back"),
        (false, true) => "/ filter  ↑ ↓ select  Enter open a prefix".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::top::keys::tests::VIEW;

    #[test]
    fn long_messages_are_wrapped() {
        let message = "Not included: b: connection refused";
        assert_eq!(wrapped(message, 80), [message]);
        assert_eq!(wrapped(message, 20), ["Not included: b:", "  connection refused"]);
    }

    #[test]
    fn a_frame_has_one_line_per_row_of_the_terminal() {
        let report = Report { rows: vec![top::Row::default(); 50], ..Report::default() };
        for size in [(1, 1), (10, 3), (80, 24), (200, 100)] {
            assert_eq!(frame(&report, &VIEW, size).matches("\x1b[K").count(), size.1);
        }
    }
}
