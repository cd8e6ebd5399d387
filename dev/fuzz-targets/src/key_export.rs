//! The output of `etcdctl get -w json`, which `etcdctl import` reads from a user's file.
//!
//! The input is the file.
//!
//! Properties: no panic; the keys that were read are the same after they are exported again, in UTF-16 and with CRLF.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use keyexport::{Entry, parse};
use serde_json::{Value, json};

use crate::Seed;

/// Runs one input.
pub fn run(data: &[u8]) {
    let Ok(entries) = parse(data) else { return };

    let record = |entry: &Entry| {
        json!({
            "key": BASE64_STANDARD.encode(&entry.key),
            "value": BASE64_STANDARD.encode(&entry.value),
            "lease": i64::from(entry.has_lease),
        })
    };
    let export = json!({"kvs": Value::from_iter(entries.iter().map(record)), "count": entries.len()});
    assert_eq!(parse(&as_powershell_saves(&format!("{export:#}"))).expect("an export is valid"), entries);
}

fn as_powershell_saves(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}\n").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// The output of etcdctl in two encodings, a response of the JSON API, and an empty export.
pub fn seeds() -> Vec<Seed> {
    let export = r#"{"header":{"cluster_id":14841639068965178418,"revision":3},"kvs":[
        {"key":"L2FwcC9jb2xvdXI=","create_revision":2,"mod_revision":2,"version":1,"value":"+/8AcmVkCg=="},
        {"key":"L2FwcC9sb2Nr","create_revision":3,"mod_revision":3,"version":1,"lease":7587883289012345679}],"count":2}"#;
    vec![
        ("etcdctl", export.into()),
        ("powershell", as_powershell_saves(export)),
        (
            "json-api",
            r#"{"kvs":[{"key":"YQ==","value":"Yg==","lease":"-7"}],"more":false,"count":"1"}"#.into(),
        ),
        ("empty", r#"{"header":{"revision":1}}"#.into()),
    ]
}
