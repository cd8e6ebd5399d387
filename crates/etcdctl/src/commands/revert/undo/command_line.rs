//! Builds the commands that a search or an undo prints. Passwords and tokens are never printed.

use std::path::{Path, PathBuf};

use cli::text::shell_word;
use etcdutl::offline::selection;
use history::{Query, Selection};

use super::evidence::quoted;
use super::sources::Sources;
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
/// A repetition of the same command keeps these too, besides the command's own flags.
const OTHERS: &[&str] = &["since", "until", "write-out"];

const KUBEADM_WAL_DIR: &str = "/var/lib/etcd/member/wal";

impl Sources {
    /// Returns the start of an undo command that reads the same sources, even after a compaction or a purge.
    pub fn undo_command(&self) -> String {
        let snapshots =
            self.evidence.used_snapshots().into_iter().map(|path| format!(" --snapshot={}", quoted(path)));
        self.start("undo", self.wal()) + &String::from_iter(snapshots)
    }

    /// Returns a new search by the command `name`, which finds the saved snapshots itself.
    pub fn search_command(&self, name: &str, keys: &Selection) -> String {
        format!("{} {}", self.start(name, self.wal()), selection::covering_words(keys))
    }

    /// Returns the start of the command `name`, with the user's connection and sources.
    fn start(&self, name: &str, wal_dir: Option<&Path>) -> String {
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
    pub fn repeated(&self, query: &Query, wal_dir: Option<&Path>) -> String {
        let own = if self.command == "undo" { super::FLAGS } else { super::history::FLAGS };
        let own = Vec::from_iter(own.iter().map(|flag| flag.name).filter(|name| !UNDO_RULES.contains(name)));
        let keys = selection::covering_words(&query.selection);
        format!("{} {keys}{}{}", self.start(self.command, wal_dir), self.given(OTHERS), self.given(&own))
    }

    /// Returns those of the flags that the user gave, each after a space.
    pub fn given(&self, names: &[&str]) -> String {
        selection::repeat(&self.flags, names)
    }

    /// Says how to continue if the accident is compacted.
    pub fn suggest_wal(&self, query: &Query, cluster_id: u64) -> String {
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
            self.repeated(query, Some(&dir))
        )
    }
}

/// Returns the directory unless it is known to be absent, or to belong to another cluster.
pub fn kubeadm_wal_dir(cluster_id: u64) -> Option<PathBuf> {
    let dir = Path::new(KUBEADM_WAL_DIR);
    let is_foreign = trial::wal_owner(dir).is_ok_and(|owner| owner.cluster.0 != cluster_id);
    (dir.try_exists().unwrap_or(true) && !is_foreign).then(|| dir.to_owned())
}
