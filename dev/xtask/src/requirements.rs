//! What the tests need besides Rust, how it is fetched, and which tests cannot run without it.

use std::process::Stdio;

use anyhow::Result;

use crate::process::{command, run};

#[derive(PartialEq)]
pub struct Requirement {
    /// What cannot run without it.
    suite: &'static str,
    /// A shell command that succeeds if the requirement is met. It may fetch files into the cache.
    provider: &'static str,
    /// What the user can do if that command fails.
    remedy: &'static str,
    /// Tests whose names contain one of these texts are skipped without it.
    pub tests: &'static [&'static str],
}

/// Without it, the tests run under `cargo test`.
const NEXTEST: Requirement = Requirement {
    suite: "nextest, which runs the same tests faster",
    provider: r#"cargo nextest show-config version 2> /dev/null ||
        tools/fetch-conda "$RETCD_CACHE/bin" cargo-nextest=0.9.132 -- cargo-nextest"#,
    remedy: "cargo install --locked cargo-nextest",
    tests: &[],
};

/// Without it, the feature `interop/real` stays off.
pub const UPSTREAM: Requirement = Requirement {
    suite: "end-to-end tests and comparisons with etcd 3.5, 3.6 and 3.7 (dev/interop)",
    provider: "command -v curl && command -v openssl && tools/fetch-etcd 3.7 3.6 3.5",
    remedy: "install curl, openssl, and either Go 1.27 or micromamba; then run tools/fetch-etcd 3.5 3.6 3.7",
    tests: &[],
};

const OPENSSL: Requirement = Requirement {
    suite: "keys and certificates from OpenSSL",
    provider: "command -v openssl",
    remedy: "apt install openssl",
    tests: &["openssl_files::", "refusals_that_etcd_does_not_make_are_not_fatal"],
};

const USER_NAMESPACES: Requirement = Requirement {
    suite: "detection of local addresses, and signals to process 1",
    provider: "unshare --map-root-user --net --pid --fork true",
    remedy: "allow user namespaces, so that `unshare --map-root-user --net --pid --fork true` succeeds",
    tests: &["an_address_that_can_be_bound_is_not_always_local", "process_1"],
};

const LOCKED_MEMORY: Requirement = Requirement {
    suite: "--memory-mlock",
    // Bit 14 is CAP_IPC_LOCK.
    provider: r#"[ "$(ulimit -l)" = unlimited ] || [ "$(ulimit -l)" -gt 32768 ] ||
        (( 0x$(sed -n 's/^CapEff:\s*//p' /proc/self/status) >> 14 & 1 ))"#,
    remedy: "raise the limit of locked memory with `ulimit -l 65536`, or run the tests with CAP_IPC_LOCK",
    tests: &["the_database_is_kept_in_memory"],
};

const ROOT: Requirement = Requirement {
    suite: "files of another user",
    provider: r#"[ "$(id -u)" = 0 ]"#,
    remedy: "run the tests as root",
    tests: &["defragmentation_keeps_the_owner"],
};

/// The requirements of `--quick`. None of them fetches anything.
pub const QUICK: &[Requirement] = &[OPENSSL, USER_NAMESPACES, LOCKED_MEMORY, ROOT];

pub const ALL: &[Requirement] = &[
    NEXTEST,
    OPENSSL,
    USER_NAMESPACES,
    LOCKED_MEMORY,
    ROOT,
    UPSTREAM,
    Requirement {
        suite: "the commands of the manual",
        provider: "command -v jq && command -v python3 && tools/go version",
        remedy: "apt install jq python3, and install Go 1.27 or micromamba",
        tests: &["the_commands_of_the_manual_work"],
    },
    Requirement {
        suite: "etcd 3.4",
        provider: "tools/fetch-etcd 3.4",
        remedy: "on Debian, run tools/fetch-etcd 3.4; elsewhere, put etcd and etcdctl into .cache/etcd/3.4/",
        tests: &["of_etcd_3_4", "join_etcd_3_4", "cluster_with_etcd_3_4", "clients::etcdctl_3_4"],
    },
    Requirement {
        suite: "certificate validation compared with Go",
        provider: "GOTOOLCHAIN=go1.26.12 tools/go version",
        remedy: "install Go 1.27 or micromamba, and let Go download another toolchain",
        tests: &["no_chain_is_accepted_that_go_rejects"],
    },
    Requirement {
        suite: "backup to S3",
        provider: "tools/fetch-s3",
        remedy: "install micromamba, then run tools/fetch-s3",
        tests: &["backup::drill::lost_clusters", "backup::claims::"],
    },
    Requirement {
        suite: "client libraries for Python, Node.js and Rust",
        provider: "command -v python3 && command -v npm && tools/fetch-clients",
        remedy: "apt install python3-venv npm, then run tools/fetch-clients",
        tests: &["clients::python_", "clients::node_", "clients::rust_"],
    },
    Requirement {
        suite: "the Rust client behind load balancers",
        provider: "PATH=$PATH:/usr/sbin; command -v haproxy && command -v nginx",
        remedy: "apt install haproxy nginx",
        tests: &["client_faults::"],
    },
    Requirement {
        suite: "DNS discovery and the systemd journal",
        provider: r#"unshare $([ "$(id -u)" = 0 ] || echo --map-root-user) --net --mount \
            sh -c 'ip link set lo up && test -w /proc/sys/net/unix/max_dgram_qlen'"#,
        remedy: "apt install iproute2, and allow user namespaces or run the tests as root",
        tests: &["_by_the_dns", "records_reach_the_journal"],
    },
    Requirement {
        suite: "the list of system calls",
        provider: "command -v systemd-analyze && strace -D -o /dev/null true",
        remedy: "apt install strace systemd",
        tests: &["system_calls::strace_", "system_calls::systemd_"],
    },
];

/// Installs the Debian packages that the tests need.
pub fn install_packages() -> Result<()> {
    run(&mut command("tools/needs"))
}

/// Fetches what it can without installing a system package. Returns the requirements that are still not met.
pub fn provide<'a>(requirements: impl IntoIterator<Item = &'a Requirement>) -> Vec<&'a Requirement> {
    requirements.into_iter().filter(|requirement| run_provider(requirement).is_err()).collect()
}

/// Returns the requirements of the tests with these names.
pub fn of_tests(names: &[String], needs_upstream: bool) -> Vec<&'static Requirement> {
    let is_named = |part: &&str| names.iter().any(|name| name.contains(part));
    ALL.iter()
        .filter(|requirement| {
            (needs_upstream && **requirement == UPSTREAM) || requirement.tests.iter().any(is_named)
        })
        .collect()
}

/// Returns whether a recent enough nextest is installed, or has been fetched earlier.
pub fn has_nextest() -> bool {
    run(command("cargo nextest show-config version").stdout(Stdio::null()).stderr(Stdio::null())).is_ok()
}

fn run_provider(requirement: &Requirement) -> Result<()> {
    run(command("bash -c").arg(requirement.provider).env("RETCD_INSTALL", "no").stdout(Stdio::null()))
}

/// Returns whether CI may run without these. An ordinary user may lack what needs privileges, and root may lack nothing.
pub fn suffice_for_ci(missing: &[&Requirement]) -> bool {
    let excused: &[Requirement] = if missing.contains(&&ROOT) { &[ROOT, LOCKED_MEMORY] } else { &[] };
    missing.iter().all(|requirement| excused.contains(requirement))
}

/// Lists missing requirements with their remedies.
pub fn describe(missing: &[&Requirement]) -> String {
    missing
        .iter()
        .map(|missing| format!("  {}\n    to enable: {}\n", missing.suite, missing.remedy))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_test_needs_only_its_own_requirements() {
        let suites = |name: &str, needs_upstream| -> Vec<_> {
            of_tests(&[name.to_owned()], needs_upstream).iter().map(|requirement| requirement.suite).collect()
        };

        assert_eq!(suites("wal::reopens", false), [""; 0]);
        assert_eq!(suites("openssl_files::rsa", false), [OPENSSL.suite]);
        assert_eq!(suites("clients::etcdctl_3_4", true), [UPSTREAM.suite, "etcd 3.4"]);
    }
}
