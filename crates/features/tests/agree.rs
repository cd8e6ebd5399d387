//! Checks that building one binary after another does not recompile the dependencies that they share, and that
//! their features do not reach a program that uses the client.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

const BINARIES: [&str; 4] = ["etcd", "etcdctl", "etcdutl", "bench"];

/// Returns the crates that Cargo builds for these binaries, each with its enabled features.
fn built_for(binaries: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--edges", "normal,build", "--prefix", "none", "--format", "{p} [{f}]"]);
    cargo.env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION");
    for binary in binaries {
        cargo.args(["--package", binary]);
    }
    let output =
        cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR"))).output().expect("failed to run cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("the output of cargo tree is UTF-8");
    text.lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn binaries_enable_the_same_features() {
    let together = built_for(&BINARIES);
    for binary in BINARIES {
        let alone = built_for(&[binary]);
        assert!(alone.len() > 50, "{binary} is built from {alone:?}");
        let different: Vec<_> = alone.difference(&together).collect();
        assert!(
            different.is_empty(),
            "these crates have fewer features when {binary} is built alone than with the other binaries: {different:?}. \
             Add the missing features to crates/features/Cargo.toml"
        );
    }
}

/// Cargo unifies features, so these would change what the host program's own code does.
#[test]
fn the_client_enables_no_feature_that_alters_its_host() {
    const ALTERING: [(&str, &[&str]); 5] = [
        ("rustls", &["ring", "fips", "custom-provider", "prefer-post-quantum", "logging", "brotli", "zlib"]),
        ("serde_json", &["preserve_order", "arbitrary_precision", "float_roundtrip"]),
        ("prost", &["no-recursion-limit"]),
        ("tokio", &["test-util", "parking_lot"]),
        ("tracing", &["log", "max_level_", "release_max_level_"]),
    ];

    let built = built_for(&["client"]);
    for (name, altering) in ALTERING {
        let line = built.iter().find(|line| line.starts_with(&format!("{name} v"))).expect(name);
        let mut enabled = line.split(['[', ',']).skip(1);
        assert!(!enabled.any(|feature| altering.iter().any(|start| feature.starts_with(start))), "{line}");
    }
}
