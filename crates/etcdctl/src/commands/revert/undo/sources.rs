//! Opens and searches the sources of old values: a new snapshot, those of earlier searches, those that
//! the flags name, and the cluster's archive.
//!
//! A source that contradicts the cluster is not used. A search cannot always tell that a file is from before a
//! restore.

use std::path::{Path, PathBuf};

use backup::store::{Missing, Store};
use cli::text::lossy;
use cli::{FlagSpec, Flags, Kind};
use etcdutl::offline::history_output::progress_bar;
use etcdutl::offline::history_report::Report;
use etcdutl::offline::selection;
use etcdutl::offline::source_file::{SKIP_HASH_CHECK, SourceFile};
use history::{Archive, Findings, Purpose, Query, Revisions, Scope, Snapshot};
use scratch::OpenWal;

use super::cluster::Cluster;
use super::command_line::kubeadm_wal_dir;
use super::evidence::{self, Evidence};
use super::interruption::interruption;
use super::member_archive::MemberArchive;
use super::saved_snapshot;
use crate::commands::revert::local_replay::LocalReplay;
use crate::commands::revert::write::Consent;
use crate::commands::revert::{IDENTITY, failed, plugin};
use crate::commands::scratch_dir::ScratchDir;
use crate::failure::Failure;

/// The flags that `history` and `undo` share.
pub static FLAGS: &[FlagSpec] = &[
    selection::SINGLE_KEY,
    selection::EXACT_KEY,
    selection::PREFIX,
    selection::KUBE_NAMESPACE,
    selection::ALL_KEYS,
    selection::SINCE,
    selection::UNTIL,
    FlagSpec::path("snapshot", "also read this snapshot file; may be repeated"),
    FlagSpec::path(
        "source-wal-dir",
        "also search this WAL directory, such as /var/lib/etcd/member/wal, and keep a copy of it",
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
        "directory for saved snapshots and for replays (default: $TMPDIR, or /var/tmp)",
    ),
];

pub struct Sources {
    snapshots: Vec<String>,
    wal_dir: Option<PathBuf>,
    archive: Option<String>,
    timeline: Option<u64>,
    pub replay: LocalReplay,
    /// `history` or `undo`.
    pub command: &'static str,
    /// Without the environment variables.
    pub flags: Flags,
    pub evidence: Evidence,
    pub lists_keys: bool,
    /// Whether the last search has advised naming a WAL.
    lacks_wal: bool,
}

impl Sources {
    /// Call this before the environment variables are added to the flags.
    pub fn from_flags(command: &'static str, flags: &Flags) -> Result<Self, Failure> {
        let given = |name| flags.is_given(name).then(|| flags.text(name));
        let sources = Self {
            snapshots: flags.repeated("snapshot").iter().map(|path| lossy(path)).collect(),
            wal_dir: given("source-wal-dir").map(PathBuf::from),
            archive: given("archive"),
            timeline: selection::timeline(flags),
            replay: LocalReplay::from_flags(flags)?,
            command,
            flags: flags.clone(),
            evidence: Evidence::default(),
            lists_keys: flags.bool("keys"),
            lacks_wal: false,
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
        self.resume_with(&[self.repeated(query, self.wal())]);
        let header = cluster.header().await?;
        cluster.look_for_deletion_under_way(&scope).await;

        let scratch = self.open_scratch()?;
        let dir = scratch.path();

        let may_need_wal = self.wal_dir.is_none() && self.archive.is_none() && query.revisions.is_none();
        self.lacks_wal = may_need_wal
            && !plugin::is_caller()
            && cluster.is_compacted().await?
            && MemberArchive::find(cluster, &self.replay, dir, header.revision).await.is_none();
        if self.lacks_wal {
            eprintln!("{}", self.suggest_wal(query, header.cluster_id));
        }
        let wal = self.open_wal(header.cluster_id)?;

        // The next compaction can come at any time, so the snapshot precedes the other long steps if it is certain to be needed.
        let is_undo = !purpose.is_listing();
        let undone = query.revisions.filter(|_| is_undo);
        let mut current = match undone {
            None => Some(self.save(cluster, dir).await),
            Some(_) => None,
        };
        let files =
            self.snapshots.iter().map(|path| SourceFile::open(path)).collect::<Result<Vec<_>, _>>()?;
        let read = |file: &SourceFile| file.read(self.flags.bool(SKIP_HASH_CHECK.name));
        let snapshots = files.iter().map(read).collect::<Result<Vec<_>, _>>()?;

        if let Some(undone) = undone {
            // Only a new snapshot shows whether a file has this cluster's history, unless a search has saved that file.
            let newest = snapshots.iter().zip(&self.snapshots).max_by_key(|(snapshot, _)| snapshot.revision);
            let has_revisions = newest.is_some_and(|(snapshot, path)| {
                Path::new(path).canonicalize().is_ok_and(|path| evidence::is_saved(&path))
                    && snapshot.revision >= undone.last
                    && snapshot.has_member(header.member_id)
            });
            let is_useful = purpose == Purpose::Restore || self.evidence.has_snapshot_of(header.member_id)?;
            let wants_snapshot = self.has_files() || (self.archive.is_none() && is_useful);
            if wants_snapshot && !has_revisions {
                current = Some(self.save(cluster, dir).await);
            }
        }

        // The copy follows the snapshot, so that it reaches at least as far.
        if let Some(mut wal) = wal
            && cluster.is_compacted().await?
            && let Err(failure) = self.evidence.add_wal(&mut wal, header.cluster_id, header.revision, dir)
        {
            // The search then reads the member's own files.
            eprintln!(
                "Warning: cannot save the WAL: {}. Copy {} elsewhere now, before the member purges it.",
                failure.text.unwrap_or_default(),
                wal.dir().display()
            );
        }
        self.resume_with(&[self.repeated(query, self.wal())]);

        let archive = self.open_archive(header.cluster_id).await?;
        let last_revision = match (query.revisions, &current) {
            (Some(wanted), _) if purpose != Purpose::Restore => wanted.last.min(header.revision),
            (_, Some(Ok(current))) => current.revision,
            // The cluster's own history, or else the archive, must show what became of the keys after the snapshots.
            (Some(_), _) if is_undo => match snapshots.iter().map(|file| file.revision).max() {
                Some(newest) if !cluster.has_compacted(newest).await? => newest,
                _ => header.revision,
            },
            _ => header.revision,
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
            snapshots: snapshots
                .iter()
                .chain(self.evidence.earlier.iter().map(|(_, earlier)| earlier))
                .collect(),
            wal_dir: self.wal(),
            archive: archive.as_ref(),
            member_archive: member_archive.as_ref().map(|archive| archive as _),
        };
        let mut findings = sources.search(query, scope.clone(), purpose, dir, &mut progress_bar()).await?;

        // An unrelated snapshot must not appear in the printed commands, least of all in `rm`.
        if let Some(current) = &current
            && !self.are_named()
            && member_archive.is_none()
            && findings.journal.has_gap_in(Revisions::ALL)
            && !needs_history_until(current.compacted, &findings, query, purpose)
        {
            eprintln!("The earlier snapshots add nothing to this search, so it continues without them.");
            self.evidence.earlier.clear();
            let sources = history::Sources { current: Some(current), ..history::Sources::default() };
            findings = sources.search(query, scope, purpose, dir, &mut progress_bar()).await?;
        }
        findings.coverage.problems.extend(problem);

        let wanted = query.revisions.unwrap_or(Revisions::ALL);
        if findings.journal.revisions().first > wanted.first.max(2) || findings.journal.has_gap_in(wanted) {
            if let (Some(wal), Some(current), None) = (self.wal(), &current, undone) {
                if self.has_replayed_incident(current, &findings) {
                    eprintln!(
                        "To search the WAL for deletions before the oldest snapshot too, leave out --snapshot."
                    );
                } else {
                    findings.search_wal(wal, current, (query, purpose), dir, &mut progress_bar()).await?;
                }
            }
            self.report_unused_files(&mut findings, purpose);
        }
        cluster.warn_if_under_way(findings.under_way_warning());
        Ok(findings)
    }

    fn open_scratch(&mut self) -> Result<ScratchDir, Failure> {
        let scratch = match &self.replay.scratch_parent[..] {
            "" => {
                ScratchDir::new(&scratch::default_parent().to_string_lossy()).or_else(|_| ScratchDir::new(""))
            }
            parent => ScratchDir::new(parent),
        };
        let scratch = scratch.map_err(without_snapshot)?;
        interruption().remove_scratch = Some(Box::new(scratch.remover()));
        let named = self.snapshots.iter().map(PathBuf::from).chain(self.wal_dir.clone());
        self.evidence = Evidence::new(scratch.path(), named)?;
        Ok(scratch)
    }

    /// Offers the WAL of a kubeadm node on the terminal. Returns whether to search again.
    pub async fn offer_wal(&mut self, cluster: &Cluster) -> Result<bool, Failure> {
        let dir = kubeadm_wal_dir(cluster.header().await?.cluster_id);
        let Some(dir) = dir.filter(|dir| self.lacks_wal && dir.read_dir().is_ok()) else { return Ok(false) };

        let question =
            format!("No deletion was found. Search the WAL in {} too, and keep a copy of it?", dir.display());
        self.wal_dir = Consent::Ask.obtain(&question).await?.then_some(dir);
        Ok(self.wal_dir.is_some())
    }

    /// Sets the commands that are printed after a signal.
    pub fn resume_with(&self, commands: &[String]) {
        let outcome = if self.command == "undo" { "Nothing was written.\n" } else { "" };
        let files = self.evidence.remaining();
        interruption().text = format!("{outcome}To resume, run:\n  {}\n{files}", commands.join("\n  "));
    }

    /// An unused file makes a search incomplete only if an undo would otherwise claim that there is nothing to do.
    fn report_unused_files(&mut self, findings: &mut Findings, purpose: Purpose) {
        let finds_nothing = purpose == Purpose::Restore && findings.incidents.is_empty();
        if finds_nothing || !findings.coverage.problems.is_empty() {
            findings.coverage.problems.append(&mut self.evidence.problems);
        } else {
            findings.warnings.append(&mut self.evidence.problems);
        }
    }

    fn has_replayed_incident(&self, current: &Snapshot, findings: &Findings) -> bool {
        findings.coverage.problems.is_empty()
            && self.snapshots.iter().any(|path| !evidence::has_saved_name(Path::new(path)))
            && findings.incidents.iter().any(|incident| incident.revisions.first <= current.compacted)
    }

    async fn save(&mut self, cluster: &Cluster, dir: &Path) -> Result<Snapshot, Failure> {
        let saved =
            saved_snapshot::save(cluster, dir).await.and_then(|part| self.evidence.add_snapshot(&part));
        saved.map_err(|failure| {
            failed(format!("cannot save a snapshot: {}", failure.text.unwrap_or_default()))
        })
    }

    /// Returns the named WAL, or its copy.
    pub fn wal(&self) -> Option<&Path> {
        self.evidence.wal.as_deref().or(self.wal_dir.as_deref())
    }

    /// Returns the named WAL, unless it is already a saved copy.
    fn open_wal(&self, cluster_id: u64) -> Result<Option<OpenWal>, Failure> {
        let Some(dir) = &self.wal_dir else { return Ok(None) };
        let owner = trial::wal_owner(dir).map_err(failed)?.cluster;
        if owner.0 != cluster_id {
            return Err(failed(format!(
                "the WAL belongs to cluster {owner}, but the endpoints to cluster {cluster_id:x}: check --source-wal-dir and --endpoints"
            )));
        }
        if evidence::has_saved_name(dir) { Ok(None) } else { OpenWal::open(dir).map(Some).map_err(failed) }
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

    pub fn report<'a>(&'a self, findings: &'a Findings) -> Report<'a> {
        Report {
            findings,
            timeline: self.timeline,
            saved_snapshot: self.evidence.newest.as_deref(),
            undo: self.undo_command(),
            suggests_previews: false,
            lists_keys: self.lists_keys,
        }
    }
}

impl Drop for Sources {
    fn drop(&mut self) {
        interruption().is_left_to_command = true;
        eprint!("{}", self.evidence.remaining());
    }
}

/// Returns whether the query has a period, or the search has a result at or before `revision`.
fn needs_history_until(revision: i64, findings: &Findings, query: &Query, purpose: Purpose) -> bool {
    let has_incident = findings.incidents.iter().any(|incident| incident.revisions.first <= revision);
    let has_row = findings.rows(query).any(|row| row.revisions.first <= revision);
    query.has_period() || has_incident || (has_row && purpose != Purpose::Restore)
}

fn without_snapshot(failure: Failure) -> Failure {
    failed(format!(
        "{}\nhint: a search needs the root role and space for a snapshot. Until the history is compacted, `{} \
         --deletes-only --revisions FIRST-LAST` needs neither. `etcdctl get --rev N` shows whether a key existed at a revision",
        failure.text.unwrap_or_default(),
        plugin::command("undo")
    ))
}
