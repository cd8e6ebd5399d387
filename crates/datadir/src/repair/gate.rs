//! Decides whether a candidate database continues a member's history. This module does no I/O.
//!
//! Only [`check`] creates an [`Approved`], and only an [`Approved`] can be installed.
//!
//! - The *candidate* is a sound database file that is to replace the damaged one.
//! - The [`Evidence`] is what the member's damaged database and its WAL still show.
//! - The *last commit* is the database's newest transaction. If it is readable, it shows the last applied entry.
//! - An *offline change* is one that a tool such as `etcdutl auth` has made without a Raft entry. A replay of the WAL
//!   lacks it, and etcd's tools leave no mark.
//!
//! | The candidate is rejected if | Check |
//! |---|---|
//! | It could undo a restore | [`check_not_restored`] |
//! | It would replace the only copy of data that a quorum contradicts | [`check`] |
//! | It is behind the member, or has another Raft log | [`check_position`] |
//! | It comes from another cluster with the same IDs | [`identity::check`] |
//! | It differs from a readable part of the damaged database | [`compare`] |
//! | It is a replay that may lack an offline change | [`check_replay`] |
//! | Neither the database nor the WAL shows what the member had | [`check_witness`] |
//! | The member would keep a WAL that may lack acknowledged entries | [`check_wal`] |

use std::path::{Path, PathBuf};

use types::{HardState, LogPosition, Snapshot};

use super::comparison::{Report, compare};
use super::evidence::{DatabaseFile, Evidence, WalState};
use super::identity;
use super::own_log::OwnLog;
use super::summary::{Records, Summary};

/// Where a candidate came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A state of the damaged file at this index, or an empty database.
    OwnWal {
        from: u64,
    },
    Peer {
        url: String,
        /// Whether a quorum without this member committed a new entry first. Such a copy has all that the member may have
        /// acknowledged, so it can replace the WAL too.
        after_barrier: bool,
    },
    Archive,
    /// The last commit of the damaged file, with flipped bits corrected.
    Corrected,
    /// The file that the member built before it restarted.
    Prepared,
}

impl Source {
    pub fn replaces_wal(&self) -> bool {
        matches!(self, Self::Peer { after_barrier: true, .. })
    }

    /// Returns whether the candidate is an earlier state with the Raft log applied to it.
    pub fn is_replay(&self) -> bool {
        matches!(self, Self::OwnWal { .. } | Self::Archive)
    }

    /// Returns whether the candidate was certainly built from this member's files alone.
    pub fn is_own_data(&self) -> bool {
        matches!(self, Self::OwnWal { .. } | Self::Corrected)
    }

    pub fn describe(&self) -> String {
        match self {
            Self::OwnWal { from } => format!("its own WAL after index {from}"),
            Self::Peer { url, .. } => url.clone(),
            Self::Archive => "the backup archive and its own WAL".to_owned(),
            Self::Corrected => "its own database, with flipped bits corrected".to_owned(),
            Self::Prepared => "the database that it prepared before the restart".to_owned(),
        }
    }
}

/// A database file whose checksums match.
pub(super) struct Candidate {
    pub path: PathBuf,
    pub source: Source,
    /// The position at which the source supplied it.
    pub supplied_at: LogPosition,
    /// Its state at [`Evidence::checkpoint`], or as it was supplied if that is later.
    pub compared: Summary,
    /// How that state's keys compare with those of the damaged database.
    pub records: Records,
    /// The last replayed entry whose outcome depends on an offline change or a flag.
    pub last_ambiguous: Option<u64>,
    /// The auth revision of the finished file.
    pub auth_revision: u64,
    /// The Raft snapshot that describes the finished file.
    pub snapshot: Snapshot,
}

/// Why a candidate is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Objection {
    #[error(
        "a restore or a salvage has just written the database, and a repair could undo that. If --wal-dir holds the WAL \
         from before, move that WAL away. Then restore again, with the member's --wal-dir"
    )]
    Restored,
    #[error(
        "this member's data differ from a quorum's, and may be the wanted ones. Copy its data directory elsewhere before \
         you replace the member"
    )]
    Outvoted,
    #[error("the WAL is damaged or incomplete")]
    WalDamaged,
    #[error(
        "the WAL is readable up to index {last}, but a later record shows that index {commit} was committed"
    )]
    WalHasGap { last: u64, commit: u64 },
    #[error(
        "this member cannot verify that its WAL holds all that it acknowledged, so it needs a quorum of the other members"
    )]
    WalUnconfirmed,
    #[error(
        "both the last commit of the database and the WAL are damaged, so nothing shows what this member had. If the \
         other members hold the data that you want, create the empty file member/quarantine and start again"
    )]
    NoWitness,
    #[error("it ends at index {found}, but this member had reached index {needed}")]
    Behind { found: u64, needed: u64 },
    #[error("it does not continue this member's Raft log at index {0}")]
    OtherLog(u64),
    #[error("it does not list this member")]
    NotListed,
    #[error("it has never seen this member run, so the other members were probably emptied or restored")]
    NeverRan,
    #[error(
        "its members contradict this member's WAL, as those of the old cluster do after --force-new-cluster"
    )]
    OtherMembers,
    #[error("it differs from this member's database in its {0}")]
    Differs(&'static str),
    #[error("it differs from this member's database at revision {0}")]
    OtherRecord(i64),
    #[error(
        "the data at index {0} depends on whether etcdutl auth was run or --max-learners was changed, and the \
         database no longer shows that. If neither happened, the database is missing and there is no Raft snapshot \
         yet, start once with --self-repair=off"
    )]
    Ambiguous(u64),
    #[error("it lacks a change by etcdutl auth, which is recorded in member/offline-auth")]
    LacksOfflineChange,
}

/// What the WAL needs so that the member can start on a new database.
pub(super) enum WalChange {
    None,
    /// The database is ahead of the WAL, so it is recorded like a snapshot from the leader.
    Extend {
        newest_snapshot: LogPosition,
        stored: HardState,
    },
    /// The WAL is replaced by one that starts at the database.
    Replace(wal::Metadata),
}

/// A candidate that has passed [`check`].
pub(super) struct Approved {
    candidate: Candidate,
    wal: WalChange,
    report: Report,
}

impl Approved {
    /// Asserts what an installation relies on, whichever checks led here.
    fn new(evidence: &Evidence, candidate: Candidate, wal: WalChange, report: Report) -> Self {
        let position = candidate.snapshot.position;
        assert!(position.index >= evidence.target().index, "a repair must keep every applied entry");
        assert!(candidate.records.first_difference.is_none(), "a repair must keep every readable record");

        match (&wal, &evidence.wal) {
            (WalChange::Replace(_), _) => {
                assert!(candidate.source.replaces_wal(), "only a copy after a barrier may replace the WAL");
                assert!(
                    position.index >= evidence.survey.commit,
                    "a new WAL must cover every committed entry"
                );
            }
            (_, WalState::Damaged) => unreachable!("a damaged WAL must be replaced"),
            (WalChange::None, WalState::Readable(log)) => {
                assert!(log.has(position), "the WAL must continue the database")
            }
            (WalChange::Extend { .. }, WalState::InUse) => unreachable!("a running member owns its WAL"),
            (WalChange::None, WalState::InUse) | (WalChange::Extend { .. }, WalState::Readable(_)) => {}
        }
        Self { candidate, wal, report }
    }

    pub fn path(&self) -> &Path {
        &self.candidate.path
    }

    pub fn source(&self) -> &Source {
        &self.candidate.source
    }

    pub fn snapshot(&self) -> &Snapshot {
        &self.candidate.snapshot
    }

    pub fn wal_change(&self) -> &WalChange {
        &self.wal
    }

    pub fn report(&self) -> &Report {
        &self.report
    }
}

/// Approves `candidate` if it agrees with all of `evidence`.
pub(super) fn check(evidence: &Evidence, candidate: Candidate) -> Result<Approved, Objection> {
    check_not_restored(evidence)?;
    require(candidate.source.is_own_data() || !evidence.is_only_copy, Objection::Outvoted)?;

    if candidate.source == Source::Corrected {
        // Only a restore gives the last commit a lower index than the one before it.
        let has_lower_index = evidence
            .database
            .as_ref()
            .is_some_and(|known| candidate.supplied_at.index < known.position.index);
        require(!has_lower_index && !candidate.compared.is_restored(), Objection::Restored)?;
    }
    check_position(evidence, &candidate)?;
    identity::check(evidence, &candidate)?;

    let mut report = compare(evidence, &candidate)?;
    check_replay(evidence, &candidate)?;

    // The last entry that the member applied, if that is known.
    let applied = if recovers_last_commit(evidence, &candidate) {
        Some(candidate.supplied_at)
    } else {
        evidence.applied
    };
    check_witness(evidence, applied)?;

    if candidate.source.replaces_wal() {
        report.verified.push("a quorum committed a new entry before the copy was made".to_owned());
        return Ok(Approved::new(evidence, candidate, WalChange::Replace(evidence.ids), report));
    }

    if is_corrected_within_torn_wal(evidence, &candidate) {
        report
            .unverified
            .push("the torn record at the end of the WAL, which is dropped as after any crash".to_owned());
    } else {
        check_wal(evidence, applied)?;
    }
    let claim = "the WAL has the last applied entry".to_owned();
    if applied.is_some() {
        report.verified.push(claim);
    } else {
        report.unverified.push(claim);
        report.unverified.push("offline changes after the last readable commit".to_owned());
    }

    let wal = change_to_kept_wal(evidence, &candidate)?;
    Ok(Approved::new(evidence, candidate, wal, report))
}

/// Returns what a WAL that the member keeps needs, so that it continues the candidate.
fn change_to_kept_wal(evidence: &Evidence, candidate: &Candidate) -> Result<WalChange, Objection> {
    let position = candidate.snapshot.position;
    match evidence.log() {
        // The member is running, and writes its WAL itself.
        None => Ok(WalChange::None),
        Some(log) if log.has(position) => Ok(WalChange::None),
        // Only a peer can have entries that this member never received.
        Some(log) if matches!(candidate.source, Source::Peer { .. }) => {
            Ok(WalChange::Extend { newest_snapshot: log.snapshot.position, stored: log.hard_state })
        }
        Some(_) => Err(Objection::OtherLog(position.index)),
    }
}

/// Returns whether a correction has restored the last commit, and the WAL covers it and has only a torn last record. The files
/// are then those of an ordinary crash. Every page of a candidate has been verified.
fn is_corrected_within_torn_wal(evidence: &Evidence, candidate: &Candidate) -> bool {
    let covers = |log: &OwnLog| {
        let newest_known = evidence.survey.commit.max(evidence.newest_snap_file);
        log.is_torn && log.has(candidate.supplied_at) && newest_known <= log.last_index()
    };
    candidate.source == Source::Corrected
        && evidence.applied == Some(candidate.supplied_at)
        && !evidence.survey.has_gap
        && evidence.log().is_some_and(covers)
}

/// Returns whether a correction has made the last commit readable again. It is newer than [`Evidence::database`], and may
/// differ from that state by an offline change.
pub(super) fn recovers_last_commit(evidence: &Evidence, candidate: &Candidate) -> bool {
    candidate.source == Source::Corrected
        && evidence.file == DatabaseFile::Present
        && evidence.applied.is_none()
}

/// The part of [`check`] that rules out every candidate.
pub(super) fn check_not_restored(evidence: &Evidence) -> Result<(), Objection> {
    // If the restore's own commit is unreadable, the file's older state is that of the snapshot.
    let has_restored_wal = evidence.log().is_some_and(OwnLog::is_restored);
    let may_be_restored = (evidence.has_unused_restore || has_restored_wal) && evidence.applied.is_none();
    let is_restored = evidence.database.as_ref().is_some_and(Summary::is_restored);
    require(!may_be_restored && !is_restored, Objection::Restored)
}

/// The part of [`check`] that requires the database or the WAL to show the member's last state. What both have lost may
/// be a restore, `--force-new-cluster`, or writes that only salvage can find.
pub(super) fn check_witness(evidence: &Evidence, applied: Option<LogPosition>) -> Result<(), Objection> {
    let is_readable = evidence.has_clean_wal() || (evidence.needs_no_database() && !evidence.survey.has_gap);
    let is_complete = evidence.log().is_some_and(|log| log.last_index() >= evidence.newest_snap_file);
    let wal_shows_it = is_readable && is_complete;

    // With `has_lost_entries`, the operator or an earlier repair has already chosen the other members' data.
    require(applied.is_some() || wal_shows_it || evidence.has_lost_entries, Objection::NoWitness)
}

/// The part of [`check`] that decides whether the member may keep its WAL, and vote with it. `applied` is the last entry
/// that it applied, if that is known.
pub(super) fn check_wal(evidence: &Evidence, applied: Option<LogPosition>) -> Result<(), Objection> {
    let log = match &evidence.wal {
        WalState::InUse => return Ok(()),
        WalState::Damaged => return Err(Objection::WalDamaged),
        WalState::Readable(log) => log,
    };
    let last = log.last_index();
    let commit = evidence.survey.commit;
    require(commit <= last, Objection::WalHasGap { last, commit })?;

    // The only voter cannot outvote a member that knows more.
    if evidence.is_forced || log.is_only_voter(evidence.database.as_ref()) {
        return Ok(());
    }

    // A WAL that has lost its end looks complete, and only the database can show the loss. But before the first Raft
    // snapshot, etcd too starts on the WAL alone.
    if evidence.needs_no_database() {
        return require(!evidence.survey.has_gap, Objection::WalUnconfirmed);
    }

    let is_confirmed = applied.is_some_and(|applied| applied.index >= log.snapshot.position.index);
    require(is_confirmed && evidence.has_clean_wal(), Objection::WalUnconfirmed)
}

/// Requires the candidate to reach every entry that the member may have applied, on the same Raft log.
fn check_position(evidence: &Evidence, candidate: &Candidate) -> Result<(), Objection> {
    let found = candidate.snapshot.position;
    let mut needed = evidence.target().index.max(evidence.checkpoint().index);
    if candidate.source.replaces_wal() {
        needed = needed.max(evidence.survey.commit);
    }
    require(found.index >= needed, Objection::Behind { found: found.index, needed })?;

    // In one Raft log, an index has one term, and terms never fall.
    let follows = |later: LogPosition, earlier: LogPosition| {
        let is_after = later.index > earlier.index && later.term >= earlier.term;
        require(later == earlier || is_after, Objection::OtherLog(earlier.index))
    };
    follows(candidate.compared.position, evidence.checkpoint())?;
    if let Some(log) = evidence.log() {
        follows(found, log.position_at(found.index.min(log.hard_state.commit)))?;
    }
    Ok(())
}

/// An entry is *ambiguous* if its outcome depends on an offline change or on a flag. A replay of it is acceptable only if
/// [`compare`] has seen the members and the auth status after it.
fn check_replay(evidence: &Evidence, candidate: &Candidate) -> Result<(), Objection> {
    // An ordinary start would apply the same entries to that commit.
    if recovers_last_commit(evidence, candidate) {
        return Ok(());
    }
    if candidate.source.is_replay() {
        let recorded = evidence.offline_auth_revision.unwrap_or(0);
        require(candidate.auth_revision >= recorded, Objection::LacksOfflineChange)?;
    }

    // The entries that the archive has replayed were checked against the revisions recorded in it.
    let Some(index) = candidate.last_ambiguous else { return Ok(()) };
    let confirms =
        |known: &Summary| known.position.index >= index && known.members.is_some() && known.auth.is_some();
    require(evidence.database.as_ref().is_some_and(confirms), Objection::Ambiguous(index))
}

pub(super) fn require(condition: bool, objection: Objection) -> Result<(), Objection> {
    if condition { Ok(()) } else { Err(objection) }
}
