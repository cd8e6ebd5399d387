//! Opens and searches the sources of old values: a new snapshot, those that the flags name, and the cluster's archive.

use std::path::{Path, PathBuf};

use backup::store::{Missing, Store};
use cli::text::{lossy, shell_word};
use cli::{FlagSpec, Flags, Kind};
use client::proto::etcdserverpb::ResponseHeader;
use etcdutl::offline::history_output::progress_bar;
use etcdutl::offline::history_report::Report;
use etcdutl::offline::selection;
use etcdutl::offline::source_file::{SKIP_HASH_CHECK, SourceFile};
use history::{Archive, Findings, Purpose, Query, Scope, Snapshot};

use super::cluster::Cluster;
use super::member_archive::MemberArchive;
use super::saved_snapshot;
use crate::commands::revert::local_replay::LocalReplay;
use crate::commands::revert::{IDENTITY, failed, plugin};
use crate::commands::scratch_dir::ScratchDir;
use crate::failure::Failure;

/// The flags that `history` and `undo` share.
pub static FLAGS: &[FlagSpec] = &[
    selection::EXACT_KEY,
    selection::PREFIX,
    selection::KUBE_NAMESPACE,
    selection::ALL_KEYS,
    selection::SINCE,
    selection::UNTIL,
    FlagSpec::path("snapshot", "also read this snapshot file; may be repeated"),
    FlagSpec::path(
        "source-wal-dir",
        "also replay this WAL directory, such as /var/lib/etcd/member/wal, from each --snapshot",
    ),
    FlagSpec::new(
        "archive",
        Kind::Text,
        "also read the backup archive at this URL (default: the cluster's own, through a member)",
    ),
    selection::TIMELINE,
    IDENTITY,
    SKIP_HASH_CHECK,
    FlagSpec::path(
        "scratch-dir",
        "directory for the new snapshot and for replays (default: $TMPDIR, or /var/tmp)",
    ),
];

/// The flags that a printed command repeats. Passwords and tokens are never printed.
const REPEATED: [&str; 18] = [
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
    "source-wal-dir",
    "archive",
    "timeline",
    "identity",
    "skip-hash-check",
    "scratch-dir",
    "without-leases",
    "allow-unverified",
];
/// The same for `kubectl etcd undo`, which supplies the connection and the private key itself.
const REPEATED_FOR_PLUGIN: [&str; 3] = ["snapshot", "without-leases", "allow-unverified"];

pub struct Sources {
    snapshots: Vec<String>,
    skips_hash_check: bool,
    wal_dir: Option<PathBuf>,
    archive: Option<String>,
    timeline: Option<u64>,
    pub replay: LocalReplay,
    /// The start of an undo command with the same connection and sources.
    command: String,
    saved: Option<PathBuf>,
}

impl Sources {
    /// Call this before the environment variables are added to the flags.
    pub fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        let given = |name| flags.is_given(name).then(|| flags.text(name));
        let repeated = if plugin::is_caller() { &REPEATED_FOR_PLUGIN[..] } else { &REPEATED };
        let mut command = plugin::command("undo") + &selection::repeat(flags, repeated);
        if let Some(user) = given("user") {
            command += &format!(" --user={}", shell_word(user.split(':').next().unwrap_or_default()));
        }

        let sources = Self {
            snapshots: flags.repeated("snapshot").iter().map(|path| lossy(path)).collect(),
            skips_hash_check: flags.bool(SKIP_HASH_CHECK.name),
            wal_dir: given("source-wal-dir").map(PathBuf::from),
            archive: given("archive"),
            timeline: selection::timeline(flags),
            replay: LocalReplay::from_flags(flags)?,
            command,
            saved: None,
        };
        if sources.timeline.is_some() && sources.archive.is_none() {
            return Err(Failure::arguments("--timeline requires --archive"));
        }
        Ok(sources)
    }

    pub fn are_named(&self) -> bool {
        self.archive.is_some() || self.has_files()
    }

    fn has_files(&self) -> bool {
        self.wal_dir.is_some() || !self.snapshots.is_empty()
    }

    pub async fn search(
        &mut self,
        cluster: &Cluster,
        query: &Query,
        scope: Scope,
        purpose: Purpose,
    ) -> Result<Findings, Failure> {
        let header = cluster.header().await?;
        cluster.look_for_deletion_under_way(&scope).await;

        let scratch = match &self.replay.scratch_parent[..] {
            "" => {
                ScratchDir::new(&scratch::default_parent().to_string_lossy()).or_else(|_| ScratchDir::new(""))
            }
            parent => ScratchDir::new(parent),
        };
        let search = Search { cluster, header, query, scope, purpose };
        let findings =
            scratch.map_err(without_snapshot)?.run(async |dir| self.search_in(dir, search).await).await?;

        cluster.warn_if_under_way(findings.under_way_warning());
        Ok(findings)
    }

    async fn search_in(&mut self, dir: &Path, search: Search<'_>) -> Result<Findings, Failure> {
        let Search { cluster, header, query, scope, purpose } = search;
        self.check_wal(header.cluster_id)?;

        // The next compaction can come at any time, so the snapshot precedes the other long steps if it is certain to be needed.
        let is_undo = matches!(purpose, Purpose::Restore | Purpose::Reverse(_));
        let undone = query.revisions.filter(|_| is_undo);
        let mut current = match undone {
            None => Some(self.save(cluster, dir).await),
            Some(_) => None,
        };
        let files =
            self.snapshots.iter().map(|path| SourceFile::open(path)).collect::<Result<Vec<_>, _>>()?;
        let snapshots =
            files.iter().map(|file| file.read(self.skips_hash_check)).collect::<Result<Vec<_>, _>>()?;

        if let Some(undone) = undone {
            // Only a new snapshot shows whether a file has this cluster's history, unless a search has saved that file.
            let newest = snapshots.iter().zip(&self.snapshots).max_by_key(|(snapshot, _)| snapshot.revision);
            let has_revisions = newest.is_some_and(|(snapshot, path)| {
                saved_snapshot::is_saved(Path::new(path))
                    && snapshot.revision >= undone.last
                    && snapshot.has_member(header.member_id)
            });
            let wants_snapshot = self.has_files() || (self.archive.is_none() && purpose == Purpose::Restore);
            if wants_snapshot && !has_revisions {
                current = Some(self.save(cluster, dir).await);
            }
        }

        let archive = self.open_archive(header.cluster_id).await?;
        let last_revision = match (query.revisions, &current) {
            (Some(wanted), _) if purpose != Purpose::Restore => wanted.last.min(header.revision),
            (_, Some(Ok(current))) => current.revision,
            _ => snapshots
                .iter()
                .map(|snapshot| snapshot.revision)
                .max()
                .filter(|_| undone.is_some())
                .unwrap_or(header.revision),
        };
        let member_archive = match archive {
            Some(_) => None,
            None => MemberArchive::find(cluster, &self.replay, dir, last_revision).await,
        };

        let (current, problem) = match current.transpose() {
            Ok(current) => (current, None),
            Err(failure) if self.has_files() && is_undo && !self.replay.allows_unverified => {
                return Err(failed(format!(
                    "{}\nhint: without it, the named files cannot be verified. To accept that risk, pass --allow-unverified",
                    failure.text.unwrap_or_default()
                )));
            }
            Err(failure) if archive.is_some() || member_archive.is_some() || !snapshots.is_empty() => {
                (None, failure.text)
            }
            Err(failure) => return Err(without_snapshot(failure)),
        };
        let sources = history::Sources {
            current: current.as_ref(),
            snapshots: snapshots.iter().collect(),
            wal_dir: self.wal_dir.as_deref(),
            archive: archive.as_ref(),
            member_archive: member_archive.as_ref().map(|archive| archive as _),
        };
        let mut findings = sources.search(query, scope, purpose, dir, &mut progress_bar()).await?;
        findings.coverage.problems.extend(problem);
        Ok(findings)
    }

    async fn save(&mut self, cluster: &Cluster, dir: &Path) -> Result<Snapshot, Failure> {
        let saved = saved_snapshot::save(cluster, dir).await;
        let (snapshot, path) = saved.map_err(|failure| {
            failed(format!("cannot save a snapshot: {}", failure.text.unwrap_or_default()))
        })?;
        self.saved = Some(path);
        Ok(snapshot)
    }

    fn check_wal(&self, cluster_id: u64) -> Result<(), Failure> {
        match self.wal_dir.as_deref().map(trial::wal_owner).transpose().map_err(failed)? {
            Some(owner) if owner.cluster.0 != cluster_id => Err(failed(format!(
                "the WAL belongs to cluster {}, but the endpoints to cluster {cluster_id:x}: check --source-wal-dir and --endpoints",
                owner.cluster
            ))),
            _ => Ok(()),
        }
    }

    async fn open_archive(&mut self, cluster_id: u64) -> Result<Option<Archive>, Failure> {
        let Some(url) = &self.archive else { return Ok(None) };
        let store = Store::open_patient(url, Missing::Refused, &|name| std::env::var(name).ok())
            .map_err(|error| failed(format!("--archive: {error}")))?;
        let archive =
            Archive::open(store.with_identities(self.replay.identities.clone()), self.timeline).await?;

        let owner = archive.cluster().await?;
        if owner.0 != cluster_id {
            return Err(failed(format!(
                "timeline {} belongs to cluster {owner}, but the endpoints to cluster {cluster_id:x}: check --archive, --timeline and --endpoints",
                archive.timeline
            )));
        }
        self.timeline = Some(archive.timeline);
        Ok(Some(archive))
    }

    /// Returns the start of an undo command with the same connection and sources.
    pub fn undo_command(&self) -> String {
        let saved = self.saved.as_deref().map(|path| format!(" --snapshot={}", saved_snapshot::quoted(path)));
        self.command.clone() + &saved.unwrap_or_default()
    }

    pub fn report<'a>(&'a self, findings: &'a Findings) -> Report<'a> {
        Report {
            findings,
            timeline: self.timeline,
            saved_snapshot: self.saved.as_deref(),
            undo: self.undo_command(),
            suggests_previews: false,
        }
    }

    /// Deletes the snapshot after a complete undo, unless it shows that more was deleted than selected.
    pub fn finish(&mut self, scope: &Scope, first_revision: i64) {
        let Some(path) = &self.saved else { return };
        let snapshot = Snapshot::open(path, "the new snapshot");
        match snapshot.and_then(|snapshot| snapshot.has_deletions_outside(scope, first_revision)) {
            Ok(false) => self.delete_snapshot(),
            Ok(true) => {
                eprintln!("Keys outside the selection were deleted too. To see them, search with --all-keys.")
            }
            Err(error) => eprintln!("Warning: {error}"),
        }
    }

    /// Deletes the snapshot that this command has saved. A file that the user has named is never deleted.
    fn delete_snapshot(&mut self) {
        if self.saved.take_if(|path| std::fs::remove_file(path).is_ok()).is_some() {
            eprintln!("Deleted the snapshot.");
        }
    }
}

impl Drop for Sources {
    fn drop(&mut self) {
        // The plugin lists the snapshots itself, and says how to delete their volume.
        if plugin::is_caller() {
            return;
        }

        let earlier = self
            .snapshots
            .iter()
            .map(Path::new)
            .filter(|path| saved_snapshot::is_saved(path) && path.exists());
        earlier.chain(self.saved.as_deref()).for_each(saved_snapshot::remind);
    }
}

struct Search<'a> {
    cluster: &'a Cluster,
    header: ResponseHeader,
    query: &'a Query,
    scope: Scope,
    purpose: Purpose,
}

fn without_snapshot(failure: Failure) -> Failure {
    failed(format!(
        "{}\nhint: a search needs the root role and space for a snapshot. Until the history is compacted, `{} \
         --deletes-only --revisions FIRST-LAST` needs neither. `etcdctl get --rev N` shows whether a key existed at a revision",
        failure.text.unwrap_or_default(),
        plugin::command("undo")
    ))
}
