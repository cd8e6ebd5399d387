//! Bounds the size of a log record, because many records quote what a client or a peer has sent.
//!
//! The bound is applied to every record as it is written, so a new record cannot forget it. Only the record that explains
//! an exit is always complete. Records whose text is known to come from a client use [`cut`] with a lower limit.

use std::borrow::Cow;

use super::encode::Record;
use super::{Field, Level, Value};

/// The limit for the message and for each field, before escaping.
pub(super) const MAX_FIELD_BYTES: usize = 4096;
/// What an item of a list or an object is charged besides its text, so that empty items are bounded too.
const ITEM_BYTES: usize = 4;

/// Returns `text` if it has at most `max_bytes`, and otherwise its start, followed by its original size.
#[doc(hidden)]
pub fn cut(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return Cow::Borrowed(text);
    }

    let start = &text[..text.floor_char_boundary(max_bytes)];
    Cow::Owned(format!("{start}... ({} bytes)", text.len()))
}

/// Returns the fields of a record, cut if necessary.
pub(super) fn bounded_fields<'r>(record: &Record<'r>) -> Cow<'r, [Field<'r>]> {
    let fields = record.fields;
    let explains_exit = record.level > Level::Error || fields.iter().any(|(name, _)| *name == "exit-status");
    if explains_exit || fields.iter().all(|(_, value)| size(value) <= MAX_FIELD_BYTES) {
        return Cow::Borrowed(fields);
    }

    fields.iter().map(|(name, value)| (*name, cut_value(value, MAX_FIELD_BYTES))).collect()
}

fn size(value: &Value<'_>) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::List(items) => items.iter().map(|item| ITEM_BYTES + size(item)).sum(),
        Value::Object(items) => items.iter().map(|(_, item)| ITEM_BYTES + size(item)).sum(),
        _ => 0,
    }
}

fn cut_value<'v>(value: &'v Value<'v>, max_bytes: usize) -> Value<'v> {
    match value {
        Value::Text(text) => Value::Text(cut(text, max_bytes)),
        Value::List(items) => Value::List(cut_list(items, max_bytes)),
        // The names in an object are ours, so there are few.
        Value::Object(items) => Value::Object(
            items.iter().map(|(name, item)| (name.clone(), cut_value(item, max_bytes))).collect(),
        ),
        other => other.clone(),
    }
}

fn cut_list<'v>(items: &'v [Value<'v>], max_bytes: usize) -> Vec<Value<'v>> {
    let mut kept = Vec::new();
    let mut room = max_bytes;
    for item in items {
        if room == 0 {
            kept.push(format!("... ({} items)", items.len()).into());
            break;
        }

        kept.push(cut_value(item, room));
        room = room.saturating_sub(ITEM_BYTES + size(item));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::super::encode::{Caller, write_fields};
    use super::*;

    fn written(level: Level, fields: &[Field<'_>]) -> String {
        let caller = Caller { file: "a/b.rs", line: 1 };
        let record =
            Record { level, time: jiff::Timestamp::UNIX_EPOCH, logger: "", caller, msg: "m", fields };

        let mut out = String::new();
        write_fields(&mut out, &bounded_fields(&record));
        out
    }

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!(cut("abc", 3), "abc");
        assert_eq!(cut("aüc", 2), "a... (4 bytes)");
    }

    #[test]
    fn no_shape_of_a_field_exceeds_the_bound() {
        let long = "x".repeat(1 << 20);
        for value in [
            Value::from(&long),
            Value::from(vec![String::new(); 100_000]),
            Value::from(vec![long.clone(); 3]),
            Value::Object(vec![("inner".into(), Value::from(&long))]),
        ] {
            let text = written(Level::Error, &[("field", value), ("next", 7_u64.into())]);
            assert!(text.len() < MAX_FIELD_BYTES + 100, "{} bytes", text.len());
            assert!(text.contains("... (") && text.ends_with("\"next\": 7}"), "{text}");
        }
    }

    #[test]
    fn the_reason_for_an_exit_is_complete() {
        let long = "x".repeat(2 * MAX_FIELD_BYTES);
        let error = ("error", Value::from(&long));

        assert!(written(Level::Fatal, std::slice::from_ref(&error)).contains(&long));
        assert!(written(Level::Error, &[error, ("exit-status", 1_u64.into())]).contains(&long));
    }
}
