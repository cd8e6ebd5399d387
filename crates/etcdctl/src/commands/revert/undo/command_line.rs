//! Builds the commands that a search or an undo prints. Passwords and tokens are never printed.

use std::path::{Path, PathBuf};

use cli::Flags;
use cli::text::shell_word;
use etcdutl::offline::selection;
use history::Selection;

use super::evidence::quoted;
use crate::commands::revert::plugin;

/// The connection and the sources, apart from the WAL.
const SHARED: &[&str] = &[
    "endpoints",
    "cacert",
    "cert",
    "key",
    "insecure-transport",
    "insecure-skip-tls-verify",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-discovery",
    "snapshot",
    "archive",
    "timeline",
    "identity",
    "skip-hash-check",
    "scratch-dir",
];
/// The same for `kubectl etcd undo`, which supplies the connection and the private key itself.
const SHARED_FOR_PLUGIN: &[&str] = &["snapshot"];
const UNDO_RULES: &[&str] = &["without-leases", "allow-unverified"];
/// The flags that only a repetition of the same command keeps.
const OTHERS: &[&str] = &[
    "revisions",
    "since",
    "until",
    "by-user",
    "deletes-only",
    "keys",
    "diff",
    "show-secrets",
    "accept-wal-values",
    "force",
    "controllers-stopped",
    "write-out",
    "dry-run",
    "yes",
];

const KUBEADM_WAL_DIR: &str = "/var/lib/etcd/member/wal";

pub struct CommandLine {
    /// `history` or `undo`.
    pub name: &'static str,
    flags: Flags,
}

impl CommandLine {
    /// Call this before the environment variables are added to the flags.
    pub fn new(name: &'static str, flags: &Flags) -> Self {
        Self { name, flags: flags.clone() }
    }

    /// Returns the start of the command `name`, with the user's connection and sources.
    pub fn start(&self, name: &str, wal_dir: Option<&Path>) -> String {
        let shared = if plugin::is_caller() { SHARED_FOR_PLUGIN } else { SHARED };
        let mut command = plugin::command(name) + &self.given(shared);
        command.extend(wal_dir.map(|dir| format!(" --source-wal-dir={}", quoted(dir))));
        if name == "undo" {
            command += &self.given(UNDO_RULES);
        }

        if self.flags.is_given("user") {
            let login = self.flags.text("user");
            command += &format!(" --user={}", shell_word(login.split(':').next().unwrap_or_default()));
        }
        command
    }

    /// Returns the user's command with this WAL.
    pub fn repeated(&self, selection: &Selection, wal_dir: Option<&Path>) -> String {
        format!(
            "{} {}{}",
            self.start(self.name, wal_dir),
            selection::shell_words(selection),
            self.given(OTHERS)
        )
    }

    /// Returns those of the flags that the user gave, each after a space.
    pub fn given(&self, names: &[&str]) -> String {
        selection::repeat(&self.flags, names)
    }

    /// Says how to continue if the accident is compacted.
    pub fn suggest_wal(&self, selection: &Selection, cluster_id: u64) -> String {
        let (place, dir) = match kubeadm_wal_dir(cluster_id) {
            Some(dir) if dir.read_dir().is_ok() => ("Run", dir),
            Some(dir) => ("As root, run", dir),
            None => {
                ("On a member's host, with its --data-dir for DATA_DIR, run", "DATA_DIR/member/wal".into())
            }
        };
        format!(
            "The cluster's older history is compacted. If the accident is not found below, search a member's WAL now, \
             before it is purged.\n  {place}: {}",
            self.repeated(selection, Some(&dir))
        )
    }
}

/// Returns the directory unless it is known to be absent, or to belong to another cluster.
pub fn kubeadm_wal_dir(cluster_id: u64) -> Option<PathBuf> {
    let dir = Path::new(KUBEADM_WAL_DIR);
    let is_foreign = trial::wal_owner(dir).is_ok_and(|owner| owner.cluster.0 != cluster_id);
    (dir.try_exists().unwrap_or(true) && !is_foreign).then(|| dir.to_owned())
}
