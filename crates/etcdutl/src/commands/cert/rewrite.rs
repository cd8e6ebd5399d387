//! Changes keys in a member's configuration file, and keeps its other lines.

use config::table::SETTINGS;
use gotext::quote;

use crate::failure::Failure;
use crate::server_config;

/// Returns `text`, the content of the file `path`, with these top-level keys set. The result is parsed again, and refused
/// unless exactly these settings have changed.
pub fn with_settings(path: &str, text: &str, settings: &[(&str, String)]) -> Result<String, Failure> {
    let mut expected = server_config::parse(path, text.as_bytes())?;
    let mut new = text.to_owned();
    for (key, value) in settings {
        let setting = config::table::flag(key).expect("the key is the name of a flag");
        let before = setting.text(&expected);
        setting.set(&mut expected, value).map_err(Failure::error)?;
        if setting.text(&expected) != before {
            new = with_line(&new, key, value);
        }
    }

    match server_config::parse(path, new.as_bytes()) {
        Ok(found) if SETTINGS.iter().all(|setting| setting.text(&found) == setting.text(&expected)) => {
            Ok(new)
        }
        _ => {
            let lines: String =
                settings.iter().map(|(key, value)| format!("\n  {key}: {}", quote(value))).collect();
            Err(Failure::error(format!(
                "{path} has a layout that this command cannot edit. Set these keys yourself, and run it again:{lines}"
            )))
        }
    }
}

/// Replaces the key's line and its continuation lines, or appends one.
fn with_line(text: &str, key: &str, value: &str) -> String {
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let new_line = format!("{key}: {}", quote(value));
    let mut lines: Vec<&str> = text.lines().collect();

    let has_key = |line: &&str| line.split_once(':').is_some_and(|(found, _)| found.trim_end() == key);
    let continues = |line: &&&str| line.starts_with([' ', '-']) && !line.trim_start().starts_with('#');
    match lines.iter().rposition(has_key) {
        Some(start) => {
            let end = start + lines[start + 1..].iter().take_while(continues).count();
            lines.splice(start..=end, [new_line.as_str()]);
        }
        None => lines.push(&new_line),
    }
    lines.join(newline) + newline
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(text: &str) -> Result<String, String> {
        let settings = [("initial-cluster", "a=http://a:2".to_owned())];
        with_settings("f", text, &settings).map_err(|failure| failure.text.unwrap())
    }

    #[test]
    fn only_the_lines_of_the_key_change() {
        let line = r#"initial-cluster: "a=http://a:2""#;
        for (before, after) in [
            ("# mine\ninitial-cluster: 'a=http://a:1'\nname: a\n", format!("# mine\n{line}\nname: a\n")),
            ("initial-cluster: >-\n  a=http://a:1\n  # mine\n", format!("{line}\n  # mine\n")),
            ("\u{feff}name: a\r\ndata-dir: d", format!("\u{feff}name: a\r\ndata-dir: d\r\n{line}\r\n")),
            (r#"{"initial-cluster": "a=http://a:2"}"#, r#"{"initial-cluster": "a=http://a:2"}"#.to_owned()),
        ] {
            assert_eq!(rewritten(before), Ok(after));
        }
    }

    #[test]
    fn a_layout_that_an_edit_would_break_is_refused_with_the_keys_to_set() {
        for text in [r#"{"name": "a"}"#, "  name: a\n", "name: a\n---\n"] {
            assert!(rewritten(text).unwrap_err().ends_with(r#"initial-cluster: "a=http://a:2""#), "{text}");
        }
    }
}
