//! Reads an *export*: the output of `etcdctl get -w json`, or the JSON API's response to a range request.
//!
//! Both omit empty fields, so a misspelt field would look like an empty value or an empty export. Unknown fields are
//! therefore refused. Numbers may be strings, as in the JSON API, or rounded, as after `jq` or JavaScript.

#![forbid(unsafe_code)]

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// A key of an export.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    pub has_lease: bool,
}

/// Why a file is not a complete export. The message can quote the file, including its control characters.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the input is empty: check that the `etcdctl get` that wrote it has succeeded")]
    Empty,
    #[error(transparent)]
    Encoding(#[from] textfile::Fault),
    #[error("the input is not the output of `etcdctl get -w json`")]
    OtherFormat,
    #[error("the input is not the complete output of one `etcdctl get -w json`: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the export is truncated: run `etcdctl get` again without --limit")]
    Truncated,
    #[error(
        "the export has only {found} of its {count} keys: run `etcdctl get` again without --count-only and without \
         filters. If you left keys out on purpose, remove the field \"count\""
    )]
    Incomplete { found: usize, count: usize },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Response {
    header: Option<IgnoredAny>,
    kvs: Option<Vec<KeyValue>>,
    more: Option<bool>,
    #[serde(default, deserialize_with = "number")]
    count: f64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyValue {
    #[serde(deserialize_with = "from_base64")]
    key: Bytes,
    #[serde(default, deserialize_with = "from_base64")]
    value: Bytes,
    #[serde(default, deserialize_with = "number")]
    lease: f64,
    #[serde(default, rename = "create_revision")]
    _create_revision: IgnoredAny,
    #[serde(default, rename = "mod_revision")]
    _mod_revision: IgnoredAny,
    #[serde(default, rename = "version")]
    _version: IgnoredAny,
}

/// Returns the keys of an export, in the file's order.
pub fn parse(file: &[u8]) -> Result<Vec<Entry>, Error> {
    let text = textfile::decode(file).text()?;
    let response: Response = match text.trim_start().chars().next() {
        Some('{') => serde_json::from_str(&text)?,
        Some(_) => return Err(Error::OtherFormat),
        None => return Err(Error::Empty),
    };
    if response.header.is_none() && response.kvs.is_none() {
        return Err(Error::OtherFormat);
    }
    if response.more == Some(true) {
        return Err(Error::Truncated);
    }

    let kvs = response.kvs.unwrap_or_default();
    let count = response.count as usize;
    if kvs.len() < count {
        return Err(Error::Incomplete { found: kvs.len(), count });
    }

    Ok(kvs.into_iter().map(|kv| Entry { key: kv.key, value: kv.value, has_lease: kv.lease != 0.0 }).collect())
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|_| D::Error::custom("expected base64"))
}

fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    let number = match Value::deserialize(deserializer)? {
        Value::Null => Some(0.0),
        Value::String(text) => text.parse::<i64>().ok().map(|number| number as f64),
        other => other.as_f64(),
    };
    number.ok_or_else(|| D::Error::custom("expected a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPORT: &str = r#"{"header":{"cluster_id":14841639068965178418,"revision":3},"kvs":[
        {"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"+/8="},
        {"key":"Yg==","create_revision":3,"mod_revision":3,"version":1,"lease":7587883289012345679}],"count":2}"#;

    #[test]
    fn other_programs_may_save_an_export() {
        let expected = [
            Entry { key: "a".into(), value: vec![0xfb, 0xff].into(), has_lease: false },
            Entry { key: "b".into(), value: Bytes::new(), has_lease: true },
        ];
        let windows = format!("\u{feff}{}\r\n", EXPORT.replace('\n', "\r\n"));

        let files: [Vec<u8>; 9] = [
            EXPORT.into(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            windows.into(),
            EXPORT.replace("+/", r"\u002B\/").into(),
            EXPORT.replace("7587883289012345679", "7.587883289012346e+18").into(),
            EXPORT.replace("7587883289012345679", "\"-1\"").replace(":2}", ":\"2\"}").into(),
            EXPORT.replace(",\"count\":2", "").into(),
            br#"{"kvs":[{"key":"YQ==","value":"+/8=","lease":null},{"key":"Yg==","value":null,"lease":1}]}"#
                .to_vec(),
        ];
        for file in files {
            assert_eq!(parse(&file).unwrap(), expected, "{}", String::from_utf8_lossy(&file));
        }
        assert!(parse(br#"{"header":{"revision":1}}"#).unwrap().is_empty());
    }

    #[test]
    fn anything_but_a_complete_export_is_refused() {
        for (file, expected) in [
            ("", "is empty"),
            ("\u{feff}\r\n", "is empty"),
            ("{\0}\0", "U+0000"),
            ("a\n1\n", "not the output"),
            ("[]", "not the output"),
            ("{}", "not the output"),
            (r#"{"colour":"red"}"#, "unknown field `colour`"),
            (r#"{"kvs":[{"key":"YQ==","Value":"YQ=="}]}"#, "unknown field `Value`"),
            (r#"{"kvs":[{"value":"YQ=="}]}"#, "missing field `key`"),
            (r#"{"kvs":[{"key":"/app/a"}]}"#, "expected base64 at line 1"),
            (r#"{"kvs":[{"key":"YQ==","lease":"x"}]}"#, "expected a number"),
            (r#"{"kvs":[]}{"kvs":[]}"#, "trailing characters"),
            (r#"{"kvs":[{"key":"YQ=="}],"more":true,"count":2}"#, "--limit"),
            (r#"{"header":{},"count":"2"}"#, "only 0 of its 2 keys"),
        ] {
            let error = parse(file.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{file}: {error}");
        }

        for len in 0..EXPORT.len() {
            assert!(parse(&EXPORT.as_bytes()[..len]).is_err(), "{len}");
        }
    }
}
