//! A prefix quota rule, which any client can write as a key.
//!
//! The input is the key without `__retcd/quota/`, a newline, and the key's value.
//!
//! Properties: no panic; an error message has no control characters; a rule that was read is written so that it reads
//! the same again.

use prefix_quota::{Entry, Rule, rule_key};

use crate::Seed;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let (prefix, value) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    match Rule::decode(&rule_key(prefix), value) {
        Ok(rule) => {
            let read = |Entry { key, value }| Some(Rule::decode(&key, &value?));
            let again: Vec<_> = rule.entries().into_iter().filter_map(read).collect();
            assert_eq!(again, [Ok(rule)]);
        }
        Err(error) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
    }
}

/// A rule with all fields, a minimal one with a byte order mark, and a write rate.
pub fn seeds() -> Vec<Seed> {
    let full = r#"{"version":1,"max_keys":10,"max_bytes":1048576,"each_child":true,"mode":"warn"}"#;
    let rate = r#"{"version":1,"bytes_per_second":102400,"each_child":true,"mode":"warn"}"#;
    vec![
        ("rate", format!("__retcd/quota/write-rate//tenants/\n{rate}").into_bytes()),
        ("full", format!("/tenants/\n{full}").into_bytes()),
        ("minimal", "\n\u{feff}{\"version\":1,\"max_keys\":0}\r\n".into()),
    ]
}
