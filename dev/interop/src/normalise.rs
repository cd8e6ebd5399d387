//! Removes the parts of a response that may differ between equivalent servers: IDs, addresses, times and sizes.

/// Replaces server-specific texts with placeholders that are the same for every server.
#[derive(Clone, Debug, Default)]
pub struct Normaliser {
    /// Sorted longest first, so that an address does not replace part of a longer URL.
    replacements: Vec<(String, String)>,
}

impl Normaliser {
    /// Replaces every occurrence of `text` with `name`.
    pub fn replace(&mut self, text: impl Into<String>, name: impl Into<String>) {
        let text = text.into();
        if text.is_empty() {
            return;
        }
        self.replacements.push((text, name.into()));
        self.replacements.sort_by_key(|(text, _)| std::cmp::Reverse(text.len()));
    }

    /// Replaces an ID with `name`, in decimal, in hexadecimal, and in hexadecimal padded to 16 digits.
    pub(crate) fn replace_id(&mut self, id: u64, name: &str) {
        self.replace(id.to_string(), name);
        self.replace(format!("{id:x}"), name);
        self.replace(format!("{id:016x}"), name);
    }

    /// Applies all replacements and masks durations. Also collapses the padding in tables, because column widths depend
    /// on the replaced texts.
    pub fn apply(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (from, to) in &self.replacements {
            text = text.replace(from, to);
        }

        // etcdctl pads an ID that has fewer than 16 digits.
        while text.contains("  <cluster>") {
            text = text.replace("  <cluster>", " <cluster>");
        }
        narrow_tables(&durations(&text))
    }
}

/// Replaces every number from `granted - 60` to `granted - 1` in the text with `granted`. This hides how far a lease's
/// remaining TTL has decreased while the test ran.
pub(crate) fn fresh_lease(text: &str, granted: u64) -> String {
    let mut out = String::new();
    for part in text.split_inclusive(|character: char| !character.is_ascii_digit()) {
        let digits = part.trim_end_matches(|character: char| !character.is_ascii_digit());
        match digits.parse::<u64>() {
            Ok(left) if left < granted && left + 60 >= granted => {
                out.push_str(&granted.to_string());
                out.push_str(&part[digits.len()..]);
            }
            _ => out.push_str(part),
        }
    }
    out
}

/// Collapses runs of spaces and of horizontal rules in the lines of a table.
fn narrow_tables(text: &str) -> String {
    // The ASCII tables of etcdctl 3.5 and 3.6 keep their widths, unless the length of a duration or an ID decides them.
    if !["│", "<duration> |", "<member> |"].iter().any(|mark| text.contains(mark)) {
        return text.to_owned();
    }
    let mut out = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let in_table = line.starts_with(['┌', '│', '├', '└', '+', '|']);
        for character in line.chars() {
            if !(in_table && matches!(character, ' ' | '─' | '-') && out.ends_with(character)) {
                out.push(character);
            }
        }
    }
    out
}

/// Replaces Go durations with a fraction, such as `3.458665ms`, with `<duration>`.
fn durations(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = String::with_capacity(text.len());
    let mut position = 0;
    while position < bytes.len() {
        match duration_length(bytes, position) {
            Some(length) => {
                out.push_str("<duration>");
                position += length;
            }
            None => {
                let character = text[position..].chars().next().unwrap_or(' ');
                out.push(character);
                position += character.len_utf8();
            }
        }
    }
    out
}

fn duration_length(bytes: &[u8], start: usize) -> Option<usize> {
    let digits = |from: usize| bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if start > 0 && (bytes[start - 1].is_ascii_alphanumeric() || bytes[start - 1] == b'.') {
        return None;
    }
    let whole = digits(start);
    let dot = start + whole;
    if whole == 0 || bytes.get(dot) != Some(&b'.') {
        return None;
    }
    let fraction = digits(dot + 1);
    let rest = &bytes[dot + 1 + fraction..];
    let unit = ["ms", "µs", "us", "ns", "s"].iter().find(|unit| rest.starts_with(unit.as_bytes()))?;
    let follows = rest.get(unit.len());
    if fraction == 0 || follows.is_some_and(u8::is_ascii_alphanumeric) {
        return None;
    }
    Some(whole + 1 + fraction + unit.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_durations_are_named() {
        let mut normaliser = Normaliser::default();
        normaliser.replace_id(255_000, "<member>");
        normaliser.replace("127.0.0.1:1", "<short>");
        normaliser.replace("127.0.0.1:12", "<long>");
        let text = normaliser
            .apply("255000 3e418 000000000003e418 127.0.0.1:12 took 3.45ms, 1.5µs, v3.5.30 0.5second");
        assert_eq!(normaliser.apply("a  b\n│  1.5ms │\n├────┤\n"), "a  b\n│ <duration> │\n├─┤\n");
        assert_eq!(normaliser.apply("|  1.5ms |\n+----+\n"), "| <duration> |\n+-+\n");
        assert_eq!(text, "<member> <member> <member> <long> took <duration>, <duration>, v3.5.30 0.5second");
    }

    #[test]
    fn the_length_of_a_member_id_does_not_change_a_table() {
        for (id, table) in [(0xabc, "+-----+\n| abc |\n"), (0xabcd, "+------+\n| abcd |\n")] {
            let mut normaliser = Normaliser::default();
            normaliser.replace_id(id, "<member>");
            assert_eq!(normaliser.apply(table), "+-+\n| <member> |\n");
        }
    }
}
