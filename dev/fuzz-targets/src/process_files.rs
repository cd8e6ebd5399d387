//! The files in `/proc` from which `etcd preflight --pid` reads a process. The same input serves as each of them.
//!
//! Properties: no panic; no word is lost; every variable can be put into an environment.

use server::preflight::process::{parse_user, parse_variables, parse_words};

use crate::Seed;

/// Runs one input.
pub fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    parse_user(&text);

    assert_eq!(parse_words(data).join("\0"), text.strip_suffix('\0').unwrap_or(&text));
    for (name, value) in parse_variables(data) {
        assert!(!name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0'));
    }
}

/// One example of each format.
pub fn seeds() -> Vec<Seed> {
    vec![
        ("cmdline", "etcd\0--auth-token\0\0--name=m1\0".into()),
        ("status", "Name:\tetcd\nUid:\t7\t7\t7\t7\nGid:\t8\t8\t8\t8\nGroups:\t8 9 \n".into()),
    ]
}
