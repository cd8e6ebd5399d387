//! Checks the versions of the third-party crates whose types occur in `released.txt`. A program that passes such a type
//! no longer compiles after an incompatible upgrade.

const EXPOSED: &[(&str, &str)] = &[
    ("bytes", "1"),
    ("crossbeam-channel", "0.5"),
    ("futures-core", "0.3"),
    ("http", "1"),
    ("hyper", "1"),
    ("jiff", "0.2"),
    ("parking_lot", "0.12"),
    ("prost", "0.14"),
    ("raft", "0.7"),
    ("rcgen", "0.14"),
    ("serde_core", "1"),
    ("serde_json", "1"),
    ("tokio", "1"),
    ("tokio-rustls", "0.26"),
    ("tonic", "0.14"),
    ("url", "2"),
];

#[test]
fn exposed_dependencies_keep_their_released_series() {
    let lock = include_str!("../../../Cargo.lock");
    let own_crates: String =
        lock.split("[[package]]").filter(|package| !package.contains("\nsource = ")).collect();

    for (name, series) in EXPOSED {
        let package = format!("name = \"{name}\"\nversion = \"");
        let mut versions: Vec<_> =
            lock.split(&package).skip(1).filter_map(|rest| rest.split('"').next()).collect();

        // A version that only third-party crates use is not exposed.
        if versions.len() > 1 {
            versions.retain(|version| own_crates.contains(&format!("\"{name} {version}\"")));
        }

        let is_released = matches!(versions[..], [only] if only.starts_with(&format!("{series}.")));
        assert!(is_released, "the API exposes {name} {series}, but the build uses {versions:?}");
    }
}
