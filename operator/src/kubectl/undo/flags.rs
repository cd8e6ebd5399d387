//! The flags of `history` and `undo`. All but `--image` are etcdctl's, and are passed on.

use anyhow::Context as _;
use cli::{FlagSpec, Flags, Kind};
use gotext::GoDuration;

use crate::kubectl::YES;

const IMAGE: FlagSpec = FlagSpec::new(
    "image",
    Kind::Text,
    "retcd image that provides etcdctl (default: the members' image, or the operator's default for upstream members)",
);

pub static SHARED: &[FlagSpec] = &[
    FlagSpec::new("single-key", Kind::Text, "select this key; may be repeated"),
    FlagSpec::new(
        "exact-key",
        Kind::Text,
        "like --single-key, but an undo changes the key even if it is a lock",
    ),
    FlagSpec::new("prefix", Kind::Text, "select the keys with this prefix; may be repeated"),
    FlagSpec::new(
        "kube-namespace",
        Kind::Text,
        "if the cluster stores a Kubernetes control plane, select this namespace in it; may be repeated",
    ),
    FlagSpec::new("all-keys", Kind::Bool, "select all keys"),
    FlagSpec::new(
        "since",
        Kind::Text,
        "search from this time, such as 10m (ago), 10:42 or 2026-12-20T09:42:07Z; local time if it has no zone",
    ),
    FlagSpec::new("until", Kind::Text, "search up to this time"),
    FlagSpec::new("snapshot", Kind::Text, "also read this snapshot in the PVC CLUSTER-undo; may be repeated"),
    FlagSpec::new("keys", Kind::Bool, "list every key instead of counts"),
    FlagSpec::new("write-out", Kind::Text, "output format: simple or json").short('w').default("simple"),
    IMAGE,
];

pub static HISTORY: &[FlagSpec] = &[
    FlagSpec::new(
        "revisions",
        Kind::Text,
        "search these revisions, such as 19404 or 19404-19450; 1- searches the whole timeline",
    ),
    FlagSpec::new("by-user", Kind::Text, "show only the changes of this etcd user"),
    FlagSpec::new("deletes-only", Kind::Bool, "show only deletions"),
    FlagSpec::new("diff", Kind::Bool, "show how each value changed"),
    FlagSpec::new("show-secrets", Kind::Bool, "with --diff, also show Kubernetes Secrets"),
];

pub static UNDO: &[FlagSpec] = &[
    FlagSpec::new(
        "revisions",
        Kind::Text,
        "revisions to reverse, such as 19404 or 19404-19450 (default: search for deletions, and ask)",
    ),
    FlagSpec::new(
        "deletes-only",
        Kind::Bool,
        "with --revisions, only bring back deleted keys, and never overwrite or delete a key",
    ),
    FlagSpec::new("allow-unverified", Kind::Bool, "use old values from a replay that could not be verified"),
    FlagSpec::new(
        "force",
        Kind::Bool,
        "also restore keys that were deleted again, and objects that have lost their owner; with --revisions and without --deletes-only, discard later changes",
    ),
    FlagSpec::new("without-leases", Kind::Bool, "restore keys whose lease is gone as keys that never expire"),
    FlagSpec::new(
        "controllers-stopped",
        Kind::Bool,
        "confirm that the controllers of the Kubernetes control plane that this cluster stores are stopped",
    ),
    FlagSpec::new("dry-run", Kind::Bool, "show what would change, without changing anything"),
    YES,
];

/// The flags that etcdctl's hints name, and that the plugin lacks.
pub static REPLACED: &[(&str, &str)] = &[
    ("identity", "the key `identity` in the Secret that spec.backup.secret names"),
    ("scratch-dir", "more space in the PVC CLUSTER-undo, which you can expand"),
    ("archive", "etcdctl itself; the plugin reads the cluster's own archive without a flag"),
    ("source-wal-dir", "etcdctl itself, with a copy of a member's WAL"),
    ("user", "spec.auth, with which the plugin logs in as root"),
];

/// Returns the arguments of etcdctl.
pub fn for_etcdctl(command: &str, flags: &Flags) -> anyhow::Result<Vec<String>> {
    let own = if command == "undo" { UNDO } else { HISTORY };
    let mut words = vec![command.to_owned()];

    for FlagSpec { name, .. } in SHARED.iter().chain(own).filter(|spec| spec.name != IMAGE.name) {
        for value in flags.repeated(name) {
            let text = std::str::from_utf8(value).with_context(|| {
                format!("--{name}: Kubernetes passes only UTF-8 text to a pod. Select a shorter --prefix")
            })?;
            let text = match *name {
                "since" | "until" => {
                    with_zone(text).map_err(|reason| anyhow::anyhow!("--{name} {reason}"))?
                }
                _ => text.to_owned(),
            };
            words.push(format!("--{name}={text}"));
        }
    }

    anyhow::ensure!(
        ["single-key", "exact-key", "prefix", "kube-namespace", "all-keys"]
            .iter()
            .any(|name| flags.is_given(name)),
        "select keys with --prefix, --single-key, --kube-namespace or --all-keys"
    );
    Ok(words)
}

/// Reads a time in the user's zone, which the pod does not know. A duration counts from now, because the pod may take minutes
/// to start.
fn with_zone(text: &str) -> Result<String, String> {
    let is_duration = text.trim().to_lowercase().parse::<GoDuration>().is_ok();
    let millis =
        cli::time::millis(&if is_duration { format!("{} ago", text.trim()) } else { text.to_owned() })?;
    Ok(format!("@{}.{:03}", millis / 1000, millis % 1000))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use cli::{Outcome, parse};

    use super::*;
    use crate::kubectl::ROOT;

    fn passed(words: &[&'static [u8]]) -> anyhow::Result<Vec<String>> {
        let words = Vec::from_iter(words.iter().map(|word| Bytes::from_static(word)));
        let Outcome::Run(invocation) = parse::parse(&ROOT, &words) else { panic!("{words:?} are refused") };
        for_etcdctl(invocation.command().name, &invocation.flags)
    }

    /// Returns the flags of an etcdctl command, and whether each takes a value, from the reference that is generated from
    /// etcdctl's own table.
    fn flags_of_etcdctl(command: &str) -> BTreeMap<&'static str, bool> {
        let reference = include_str!("../../../../docs/reference/etcdctl.md");
        let (_, rest) = reference.split_once(&format!("\n### etcdctl {command}\n")).expect("a section");

        let mut flags = BTreeMap::new();
        for line in rest.lines().take_while(|line| !line.starts_with('#')) {
            let mut quoted = line.split('`').skip(1).step_by(2);
            if line.starts_with("| `--") {
                let flag = quoted.next().unwrap();
                flags.insert(flag[2..].split(' ').next().unwrap(), flag.contains(' '));
            } else if line.starts_with("It shares these flags") {
                let shared = flags_of_etcdctl(quoted.next().unwrap().trim_start_matches("etcdctl "));
                flags.extend(quoted.map(|flag| (&flag[2..], shared[&flag[2..]])));
            }
        }
        flags
    }

    #[test]
    fn the_flags_are_those_of_etcdctl() {
        // These apply only to other archives, and to files from a member's data directory.
        let left_out = ["timeline", "skip-hash-check", "accept-wal-values"];
        // `--write-out` is a global flag of etcdctl.
        let added = [IMAGE.name, "write-out"];

        for (command, own) in [("history", HISTORY), ("undo", UNDO)] {
            let mut expected = flags_of_etcdctl(command);
            expected.retain(|name, _| {
                !left_out.contains(name) && REPLACED.iter().all(|(other, _)| other != name)
            });

            let specs = SHARED.iter().chain(own).filter(|spec| !added.contains(&spec.name));
            let actual = BTreeMap::from_iter(specs.map(|spec| (spec.name, !matches!(spec.kind, Kind::Bool))));
            assert_eq!(actual, expected, "{command}");
        }
    }

    #[test]
    fn only_the_flags_of_etcdctl_are_passed_on_unchanged() {
        let words = passed(&[
            b"undo",
            b"demo",
            b"-nshop",
            b"--image=i",
            b"--prefix",
            b"--yes $(x) 'y'",
            b"--prefix=/b",
            b"--force=false",
            b"--dry-run",
        ]);
        assert_eq!(
            words.unwrap(),
            ["undo", "--prefix=--yes $(x) 'y'", "--prefix=/b", "--force=false", "--dry-run=true"]
        );
    }

    #[test]
    fn a_time_means_the_same_in_the_pod() {
        let words =
            passed(&[b"history", b"demo", b"--all-keys", b"--since=10m", b"--until=2026-12-20 10:42"]);
        let words = words.unwrap();
        let since: f64 = words[2].strip_prefix("--since=@").unwrap().parse().unwrap();
        assert!((599.0..660.0).contains(&(jiff::Timestamp::now().as_second() as f64 - since)), "{since}");

        let until = words[3].strip_prefix("--until=").unwrap();
        let elsewhere = jiff::Timestamp::now().in_tz("Asia/Kathmandu").unwrap();
        assert_eq!(
            cli::time::parse(until, &elsewhere),
            cli::time::parse("2026-12-20 10:42", &jiff::Zoned::now())
        );
    }

    #[test]
    fn bad_input_is_refused_before_a_pod_starts() {
        let refusal = |flag| passed(&[b"history", b"demo", flag]).unwrap_err().to_string();

        assert!(refusal(b"--diff").starts_with("select keys"));
        assert!(refusal(b"--since=soon").starts_with("--since soon: write it as"));
        assert!(refusal(b"--prefix=\xff").contains("UTF-8"));
    }
}
