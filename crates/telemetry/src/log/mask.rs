//! Masks the passwords in URLs. It is applied to every record as it is written, because many records quote a peer URL.

use std::borrow::Cow;
use std::ops::Range;

use super::{Field, Value};
use crate::secrets::MASK;

pub(super) fn masked_text(text: &str) -> Cow<'_, str> {
    let mut out = String::new();
    let mut rest = text;
    while let Some(password) = first_password(rest) {
        out += &rest[..password.start];
        out += MASK;
        rest = &rest[password.end..];
    }

    if out.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(out + rest) }
}

pub(super) fn masked_fields<'r>(fields: &'r [Field<'r>]) -> Cow<'r, [Field<'r>]> {
    if !fields.iter().any(|(_, value)| has_password(value)) {
        return Cow::Borrowed(fields);
    }

    fields.iter().map(|(name, value)| (*name, masked_value(value))).collect()
}

fn first_password(text: &str) -> Option<Range<usize>> {
    text.match_indices("://").find_map(|(at, separator)| {
        let start = at + separator.len();
        let authority = text[start..].split(['/', '?', '#', ',', ' ', '"']).next()?;
        let end = authority.rfind('@')?;
        let colon = authority[..end].find(':')?;
        Some(start + colon + 1..start + end)
    })
}

fn has_password(value: &Value<'_>) -> bool {
    match value {
        Value::Text(text) => first_password(text).is_some(),
        Value::List(items) => items.iter().any(has_password),
        Value::Object(items) => items.iter().any(|(_, item)| has_password(item)),
        _ => false,
    }
}

fn masked_value<'v>(value: &'v Value<'v>) -> Value<'v> {
    match value {
        Value::Text(text) => Value::Text(masked_text(text)),
        Value::List(items) => Value::List(items.iter().map(masked_value).collect()),
        Value::Object(items) => {
            Value::Object(items.iter().map(|(name, item)| (name.clone(), masked_value(item))).collect())
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_are_masked() {
        for (text, expected) in [
            ("a=http://u:p@h:1,b=https://v:p:@q@[::1]:2", "a=http://u:***@h:1,b=https://v:***@[::1]:2"),
            (r#"dial "unix://é:p@h:1": refused"#, r#"dial "unix://é:***@h:1": refused"#),
            ("http://u@h:1 s3://h:1/a@b http://h:1,me@h", "http://u@h:1 s3://h:1/a@b http://h:1,me@h"),
        ] {
            assert_eq!(masked_text(text), expected);
        }
    }

    #[test]
    fn lists_and_objects_are_masked() {
        let field = |url: &'static str| {
            [("member", Value::Object(vec![("urls".into(), Value::List(vec![url.into(), 1_u64.into()]))]))]
        };

        assert_eq!(*masked_fields(&field("http://u:p@h:1")), field("http://u:***@h:1"));
    }
}
