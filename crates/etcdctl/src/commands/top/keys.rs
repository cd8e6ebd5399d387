//! What the keys of the live table do.

use top::{Column, Grouping, Kind, Report};

use super::View;

/// The lengths of the window, in seconds, that the key `w` steps through.
const WINDOWS: [u32; 3] = [5, 60, 300];

#[derive(Clone, Copy)]
enum Key {
    Character(char),
    Up,
    Down,
    Right,
    Left,
    Enter,
    Backspace,
    Escape,
    /// Ctrl-C or Ctrl-D.
    Interrupt,
    Other,
}

/// Returns the view after the user has typed `input` while looking at `shown`, or `None` to quit.
pub fn after_input(mut view: View, input: &[u8], shown: &Report) -> Option<View> {
    for key in parse(&String::from_utf8_lossy(input)) {
        match key {
            Key::Interrupt => return None,
            _ if view.is_typing => view.edit_filter(key),
            Key::Character('q' | 'Q') => return None,
            Key::Character(letter) => view.run_command(letter.to_ascii_lowercase()),
            Key::Right => view.move_sort(1),
            Key::Left => view.move_sort(-1),
            Key::Down => view.move_selection(1, shown),
            Key::Up => view.move_selection(-1, shown),
            Key::Enter => view.open_selected(shown),
            Key::Escape | Key::Backspace => view.go_back(),
            Key::Other => {}
        }
    }
    Some(view)
}

fn parse(input: &str) -> impl Iterator<Item = Key> {
    let mut characters = input.chars().peekable();
    std::iter::from_fn(move || {
        Some(match characters.next()? {
            // The last character of an escape sequence tells the arrow keys apart.
            '\x1b' if matches!(characters.peek(), Some('[' | 'O')) => {
                match characters.by_ref().skip(1).find(|last| *last >= '@')? {
                    'A' => Key::Up,
                    'B' => Key::Down,
                    'C' => Key::Right,
                    'D' => Key::Left,
                    _ => Key::Other,
                }
            }
            '\x1b' => Key::Escape,
            '\x03' | '\x04' => Key::Interrupt,
            '\r' | '\n' => Key::Enter,
            '\x08' | '\x7f' => Key::Backspace,
            other if other.is_control() => Key::Other,
            other => Key::Character(other),
        })
    })
}

impl View {
    fn run_command(&mut self, letter: char) {
        match letter {
            'p' => self.group_by(Grouping::Prefix),
            'n' => self.group_by(Grouping::Namespace),
            'u' => self.group_by(Grouping::User),
            'a' => self.group_by(Grouping::Client),
            'c' => self.group_by(Grouping::Call),
            '>' | 's' => self.move_sort(1),
            '<' => self.move_sort(-1),
            'w' => {
                self.seconds =
                    WINDOWS.into_iter().find(|seconds| *seconds > self.seconds).unwrap_or(WINDOWS[0])
            }
            '/' => self.is_typing = true,
            _ => {}
        }
    }

    fn edit_filter(&mut self, key: Key) {
        match key {
            Key::Character(character) => self.filter.push(character),
            Key::Backspace => _ = self.filter.pop(),
            Key::Escape => self.filter.clear(),
            _ => {}
        }
        self.is_typing = !matches!(key, Key::Enter | Key::Escape);
    }

    fn group_by(&mut self, by: Grouping) {
        self.by = by;
        self.filter.clear();
        if !self.sort.applies_to(by) {
            self.sort = Column::Weight;
        }
    }

    fn move_sort(&mut self, step: isize) {
        let columns: Vec<_> = Column::ALL.into_iter().filter(|column| column.applies_to(self.by)).collect();
        let position = columns.iter().position(|column| *column == self.sort).unwrap_or(0);
        self.sort = columns[(position + columns.len()).saturating_add_signed(step) % columns.len()];
    }

    fn selected_position(&self, shown: &Report) -> Option<usize> {
        shown.rows.iter().position(|row| self.selected.as_ref() == Some(&row.name))
    }

    fn move_selection(&mut self, step: isize, shown: &Report) {
        let position =
            self.selected_position(shown).map_or(0, |position| position.saturating_add_signed(step));
        self.selected = shown.rows.get(position).or(shown.rows.last()).map(|row| row.name.clone());
    }

    /// Shows the children of the selected prefix, or of the first one.
    fn open_selected(&mut self, shown: &Report) {
        let row = shown.rows.get(self.selected_position(shown).unwrap_or(0));
        if let Some(row) = row.filter(|row| shown.by == Grouping::Prefix && row.kind == Kind::Named) {
            self.by = Grouping::Namespace;
            self.filter.clone_from(&row.name);
        }
    }

    fn go_back(&mut self) {
        self.group_by(if self.by.is_by_key() { Grouping::Prefix } else { self.by });
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub const VIEW: View = View {
        by: Grouping::Prefix,
        sort: Column::Weight,
        seconds: 5,
        filter: String::new(),
        is_typing: false,
        selected: None,
    };

    fn typed(input: &[u8]) -> Option<View> {
        after_input(VIEW, input, &Report::default())
    }

    #[test]
    fn keys_change_the_view() {
        assert_eq!(typed(b"Nww"), Some(View { by: Grouping::Namespace, seconds: 300, ..VIEW }));
        assert_eq!(typed(b"\x1b[D"), Some(View { sort: Column::Quota, ..VIEW }));
        assert_eq!(typed(b">\x1bOC"), Some(View { sort: Column::Writes, ..VIEW }));
        // Users take no space, so the order returns to the default.
        assert_eq!(typed(b"<u"), Some(View { by: Grouping::User, ..VIEW }));
        // The up arrow and F2 end in the letters A and Q.
        assert_eq!(typed(b"\x1b[A\x1bOQ\x1b"), Some(VIEW));
        assert_eq!((typed(b"q"), typed(b"u\x03")), (None, None));
    }

    #[test]
    fn letters_go_to_the_filter_until_enter() {
        assert_eq!(
            typed("/queüx\x7f\rw".as_bytes()),
            Some(View { filter: "queü".to_owned(), seconds: 60, ..VIEW })
        );
        assert_eq!((typed(b"/q\x1b"), typed(b"/q\x03")), (Some(VIEW), None));
    }

    #[test]
    fn enter_opens_the_selected_prefix_and_escape_returns() {
        let rows = ["/a/", "/b/"].map(|name| top::Row { name: name.to_owned(), ..Default::default() });
        let report = Report { rows: rows.into(), ..Report::default() };

        let opened = after_input(VIEW, b"\x1b[B\x1b[B\x1b[B\r", &report).unwrap();
        assert_eq!((opened.by, opened.filter.as_str()), (Grouping::Namespace, "/b/"));
        assert_eq!(
            after_input(opened, b"\x1b", &report),
            Some(View { selected: Some("/b/".to_owned()), ..VIEW })
        );
    }
}
