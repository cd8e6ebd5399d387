//! The human-readable log format for terminals.
//!
//! A line has the time of day, the level (for warnings and above), the message, and the fields as `name=value`. The
//! source location is omitted. No field is left out, because a container's terminal is often its only log.

use std::fmt::Write as _;

use jiff::tz::TimeZone;

use super::encode::{Record, alters_display, write_text, write_value};
use super::{Level, Value};

const RED: &str = "\x1b[31m";
const YELLOW: &str = "\x1b[33m";
const END: &str = "\x1b[0m";

/// Appends the record and a newline to `out`.
pub(super) fn write_record(out: &mut String, record: &Record<'_>, zone: &TimeZone, is_coloured: bool) {
    let time = zone.to_datetime(record.time);
    let _ = write!(out, "{:02}:{:02}:{:02} ", time.hour(), time.minute(), time.second());
    if record.level >= Level::Warn {
        let colour = if record.level == Level::Warn { YELLOW } else { RED };
        let (colour, end) = if is_coloured { (colour, END) } else { ("", "") };
        let _ = write!(out, "{colour}{}{end} ", record.level.name().to_uppercase());
    }
    if !record.logger.is_empty() {
        let _ = write!(out, "{}: ", record.logger);
    }
    out.extend(record.msg.trim_end().chars().map(|letter| if letter.is_control() { ' ' } else { letter }));
    for (name, value) in record.fields {
        let _ = write!(out, "  {name}=");
        write_plainly(out, value);
    }
    out.push('\n');
}

/// Writes a value. Text is quoted unless it is a single word.
fn write_plainly(out: &mut String, value: &Value<'_>) {
    let is_word = |text: &str| {
        !text.is_empty()
            && !text.chars().any(|letter| letter.is_whitespace() || alters_display(letter) || letter == '"')
    };
    match value {
        Value::Text(text) if is_word(text) => out.push_str(text),
        Value::Text(text) => write_text(out, text),
        Value::Duration(span) => {
            let _ = write!(out, "{span}");
        }
        Value::Hex(id) => {
            let _ = write!(out, "{id:x}");
        }
        value => write_value(out, value, " "),
    }
}

#[cfg(test)]
mod tests {
    use super::super::encode::Caller;
    use super::*;

    fn line(level: Level, msg: &str, fields: &[(&str, Value<'_>)], is_coloured: bool) -> String {
        let time = "2026-11-21T08:26:04.870458912Z".parse().unwrap();
        let caller = Caller { file: "a/b.rs", line: 1 };
        let mut out = String::new();
        write_record(
            &mut out,
            &Record { level, time, logger: "", caller, msg, fields },
            &TimeZone::UTC,
            is_coloured,
        );
        out
    }

    #[test]
    fn a_line_has_time_level_message_and_fields() {
        let fields = [
            ("path", Value::from("/data")),
            ("error", Value::from("no \"such\" file")),
            ("took", Value::from(std::time::Duration::from_millis(5))),
            ("id", Value::Hex(0x2a)),
            ("urls", Value::from(vec!["a".to_owned(), "b".to_owned()])),
        ];
        assert_eq!(
            line(Level::Info, "opened", &fields, true),
            "08:26:04 opened  path=/data  error=\"no \\\"such\\\" file\"  took=5ms  id=2a  urls=[\"a\", \"b\"]\n"
        );
        assert_eq!(
            line(Level::Warn, "slow\n\u{1b}[2J", &[], true),
            "08:26:04 \u{1b}[33mWARN\u{1b}[0m slow  [2J\n"
        );
        assert_eq!(line(Level::Fatal, "gone", &fields[..1], false), "08:26:04 FATAL gone  path=/data\n");
    }

    #[test]
    fn a_field_cannot_control_the_terminal() {
        for (text, shown) in
            [("a\u{9b}2J", r"a\u009b2J"), ("a\u{2028}b", r"a\u2028b"), ("\u{202e}a", r"\u202ea")]
        {
            let line = line(Level::Info, "m", &[("user", text.into())], false);
            assert_eq!(line, format!("08:26:04 m  user=\"{shown}\"\n"));
        }
    }

    #[test]
    fn long_records_are_complete() {
        let text = "x".repeat(100);
        let fields = [("a", Value::from(&text)), ("b", Value::from(&text)), ("c", Value::from(1_u64))];
        assert!(line(Level::Info, "m", &fields, false).ends_with("x  c=1\n"));
        assert!(line(Level::Error, "m", &fields, false).ends_with("x  c=1\n"));
    }
}
