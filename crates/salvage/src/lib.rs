//! Builds a new database from whatever is readable in a damaged database and WAL. This is the core of `etcdutl salvage`.
//!
//! ```text
//! database file ──▶ pages ──▶ database, records ──┐
//!                                                 ├──▶ align ──▶ infer ──▶ output, findings
//! WAL segments ──▶ frames ──▶ log ──▶ requests ───┘
//! ```
//!
//! The keys are determined by the first of three methods that applies:
//!
//! 1. If the database is complete and the log continues it, a member's state machine applies the remaining entries.
//! 2. If the log is complete from the first entry, the state machine applies all of it to an empty database. The result
//!    must agree with the records that have survived.
//! 3. Otherwise, `infer` merges the records with the entries, and the state machine applies only the entries that change
//!    users, roles or the cluster version.
//!
//! Invariants:
//! - The source is never written. It is locked while it is read.
//! - Whatever is lost or could not be verified is a [`Finding`] above [`Severity::Note`].
//! - If it is unknown whether authentication was enabled, it is enabled.
//! - No input causes a panic or an endless loop. Memory grows linearly with the number of records and entries, and
//!   values stay on disk.
//!
//! The caller turns the database into a member, raises its revision and marks it as compacted.

#![forbid(unsafe_code)]

mod align;
mod database;
mod findings;
mod frames;
mod infer;
mod log;
mod output;
mod pages;
mod reader;
mod records;
mod report;
mod requests;
mod source;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::{BucketId, Change, schema};
use env::Disk;
use types::MemberId;

use align::Anchor;
use database::{AUTH_BUCKETS, Database, RootSource};
use findings::count;
use log::Log;
use output::Output;
pub use report::{Auth, Code, Finding, Report, Severity, Span};
use requests::Survey;
pub use source::Source;

/// Why nothing was salvaged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("{action} {}: {}", path.display(), types::os_reason(source))]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A running member holds a file of the source.
    #[error("{}: another process has the file open: stop the member first, then try again", .0.display())]
    InUse(PathBuf),
    /// The source holds neither a record nor an entry.
    #[error("found no readable database page and no WAL entry: check the path, or restore a backup")]
    NothingReadable,
    /// The same bytes were read twice, with different results.
    #[error(
        "the source changed while it was read, or its disk is unreliable: copy it to another disk, for example with \
         ddrescue, and salvage the copy"
    )]
    Unstable,
    /// The new database cannot be written.
    #[error("cannot write the new database: {0}")]
    Output(String),
}

macro_rules! output_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::Output(types::error_chain(&error))
            }
        }
    )*};
}

output_errors!(backend::Error, mvcc::ReadError, apply::restore::RestoreError, backup::ReplayError);

/// Everything that was read from the source.
struct Evidence {
    database: Database,
    log: Log,
    survey: Survey,
    anchors: Vec<Anchor>,
}

/// How the keys were determined. The crate's documentation describes the methods.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Continue,
    ReplayAll,
    Infer,
}

/// Writes what can be recovered from `source` to a new database at `path`, for a cluster whose only member is `member`.
///
/// # Errors
/// Nothing is readable, or the new database cannot be written. The caller must then discard the file at `path`.
pub fn salvage(source: Source, disk: &Arc<dyn Disk>, path: &Path, member: MemberId) -> Result<Report, Error> {
    let mut report = Report::default();
    let (mut database, mut log, _locks) = source.read(&mut report);
    if database.position.is_none() && database.history.records.is_empty() && log.indexes().next().is_none() {
        return Err(Error::NothingReadable);
    }
    let survey = Survey::new(&mut log, &database)?;
    let alignment = align::align(&mut database, &log, &survey);
    let evidence = Evidence { database, log, survey, anchors: alignment.anchors };
    let Evidence { database, log, survey, .. } = &evidence;
    findings::database(&evidence, alignment.damaged_values, &mut report);
    if alignment.contradicts_position {
        let text = "the consistent index in the database contradicts the WAL, so leases, users and roles may be outdated";
        report.add(Finding::doubt(Code::FilesDisagree, text));
    }

    let output = Output { disk, path, evidence: &evidence };
    let applied = database.applied();
    let auth = write_settings(&output)?;
    let inference = infer::infer(&evidence, &auth)?;
    let is_sound = database.root == RootSource::NewestMeta
        && database.history.gaps.is_empty()
        && database.history.reattached == 0
        && database.has_complete_auth()
        && database.is_complete(BucketId::Lease)
        && inference.rebuilt_entries == 0;
    let method = if is_sound && log.missing_after(applied).is_empty() && continue_database(&output)? {
        Method::Continue
    } else if log.starts_empty()
        && log.missing_after(0).is_empty()
        && log.last().index >= applied
        && replay_all(&output)?
    {
        Method::ReplayAll
    } else {
        write_settings(&output)?;
        output.write_leases()?;
        output.write_inferred(&inference)?;
        Method::Infer
    };

    findings::log(&evidence, if method == Method::ReplayAll { 0 } else { applied }, &mut report)?;
    match method {
        Method::ReplayAll => report_replay(&evidence, &mut report),
        Method::Infer => findings::inference(&evidence, &inference, &mut report),
        Method::Continue => {}
    }
    if method != Method::ReplayAll {
        findings::values(&evidence, &inference, &mut report);
        findings::checksums(&evidence, &mut report);
    }

    let backend = output.open()?;
    let (store, restored) = mvcc::Store::open(backend.clone())?;
    let everything =
        mvcc::RangeQuery { count_only: true, ..mvcc::RangeQuery::new(types::KeyRange::From(vec![0].into())) };
    report.keys = store.range(&everything)?.count as usize;
    report.revision = match method {
        Method::Infer => store.current_revision().max(database.compacted).max(survey.highest_revision),
        _ => store.current_revision(),
    };
    output::raise_revision(&backend, report.revision)?;
    if method == Method::Infer {
        check_leases(&evidence, &backend, restored.attachments, &mut report)?;
    }
    report.auth = check_auth(&evidence, method, &backend, &mut report)?;
    finish(&evidence, &backend, member, &mut report)?;
    Ok(report)
}

/// Starts a new file with the users, roles and cluster version after the last entry, and returns the users and roles.
fn write_settings(output: &Output<'_>) -> Result<auth::AuthStore, Error> {
    let Evidence { database, survey, .. } = output.evidence;
    output.discard()?;
    output.copy_settings()?;
    let known_until = if database.is_complete(BucketId::Auth) { database.applied() } else { 0 };
    if !output.replay(survey.settings.iter().copied().filter(|index| *index > known_until), |_, _| true)? {
        return Err(Error::Output("an entry that changes users or roles cannot be applied".to_owned()));
    }
    Ok(apply::restore::auth(&output.open()?.view())?)
}

/// Copies the database, and applies the entries after it. Returns whether that worked.
fn continue_database(output: &Output<'_>) -> Result<bool, Error> {
    let Evidence { database, log, .. } = output.evidence;
    output.discard()?;
    output.copy_settings()?;
    output.copy_tables(&[BucketId::Lease, BucketId::Alarm])?;
    output.write_stored()?;
    output.replay(log.indexes().filter(|index| *index > database.applied()), |_, _| true)
}

/// Applies the whole log to an empty database. Returns whether the result agrees with the surviving records.
fn replay_all(output: &Output<'_>) -> Result<bool, Error> {
    let Evidence { database, log, survey, anchors } = output.evidence;
    output.discard()?;
    let (mut anchors, mut reached) = (anchors.iter().peekable(), 1);
    let agrees = output.replay(log.indexes(), |index, revision| {
        reached = revision;
        let mut passed = std::iter::from_fn(|| anchors.next_if(|anchor| anchor.index <= index));
        // The last pages of the database may be older than its consistent index.
        passed.all(|anchor| anchor.revision == revision || anchor.put.is_none() && anchor.revision < revision)
    })?;
    let last_put = database.history.records.iter().rfind(|record| record.put.is_some());
    if !agrees || last_put.is_some_and(|record| record.revision.main > reached) {
        return Ok(false);
    }
    // `etcdutl auth` changes the database without an entry.
    if database.has_complete_auth() && survey.last_auth_change <= database.applied() {
        output.copy_tables(&AUTH_BUCKETS)?;
    }
    Ok(true)
}

fn report_replay(evidence: &Evidence, report: &mut Report) {
    let text = "the WAL is complete from its first entry, so the whole database was rebuilt from it";
    report.add(Finding::note(Code::Rebuilt, text));
    let confirmed = evidence.anchors.last().map_or(0, |anchor| anchor.index);
    let unconfirmed = evidence.survey.anonymous_writes.iter().filter(|index| **index > confirmed).count();
    if unconfirmed > 0 && !evidence.database.has_complete_auth() {
        let text = format!(
            "{} without credentials followed `auth enable` and counted as refused, which is wrong if \
             `etcdutl auth disable` was run on this member",
            count(unconfirmed, "write", "writes")
        );
        report.add(Finding::doubt(Code::UnverifiedRequests, text));
    }
}

fn check_leases(
    evidence: &Evidence,
    backend: &backend::Backend,
    attachments: Vec<(bytes::Bytes, types::LeaseId)>,
    report: &mut Report,
) -> Result<(), Error> {
    let (mut keys, mut leases): (Vec<_>, Vec<_>) = output::replace_lost_leases(backend, attachments)?
        .into_iter()
        .map(|(key, lease)| (key, lease.0))
        .unzip();
    keys.sort();
    leases.sort_unstable();
    leases.dedup();
    if !keys.is_empty() {
        let text = format!(
            "{} lost or revoked, but keys are still attached; each was granted again with a TTL of {} seconds, after \
             which its keys are deleted unless a client renews it",
            count(leases.len(), "lease was", "leases were"),
            output::REPLACED_LEASE_TTL_SECONDS
        );
        report.add(Finding { keys, leases, ..Finding::doubt(Code::LeasesLost, text) });
    } else if !evidence.database.is_complete(BucketId::Lease) {
        report.add(Finding::doubt(
            Code::LeasesLost,
            "the list of leases is damaged; leases without keys may be lost",
        ));
    }
    Ok(())
}

/// Enables authentication unless it is known to have been disabled, and reports lost users and roles.
fn check_auth(
    evidence: &Evidence,
    method: Method,
    backend: &backend::Backend,
    report: &mut Report,
) -> Result<Auth, Error> {
    let Evidence { database, log, survey, .. } = evidence;
    let is_enabled = schema::auth_enabled(&backend.view())?;
    if method != Method::Infer {
        return if is_enabled { output::lock(backend) } else { Ok(Auth::Disabled) };
    }
    // After missing entries, an `auth enable` may have been lost, or may have failed for want of a lost root user.
    let (switched, enables) = survey.auth_switches.last().copied().unwrap_or_default();
    let last_sign = survey.last_login.max(if enables { switched } else { 0 });
    let first_missing = log.missing_after(database.applied()).first().map(|missing| *missing.start());
    let was_enabled_later = last_sign >= switched && first_missing.is_some_and(|missing| last_sign > missing);
    // A root that was found by a search may be of any age.
    let is_outdated = database.root == RootSource::Search
        && !database.history.gaps.is_empty()
        && database.history.reattached > 0
        && !log.has_segments();
    let is_unknown = !database.is_complete(BucketId::Auth) || was_enabled_later || is_outdated;
    let auth = if is_enabled || is_unknown { output::lock(backend)? } else { Auth::Disabled };
    if auth == Auth::Locked {
        let text = match is_enabled {
            true => "the root user is lost, and was created again without a password",
            false => {
                "it is unknown whether authentication was enabled, so it is enabled in the new member; users and roles may be lost"
            }
        };
        report.add(Finding::doubt(Code::AuthLost, text));
    } else if !database.has_complete_auth() {
        report.add(Finding::doubt(
            Code::AuthLost,
            "the list of users or roles is damaged, so some may be lost",
        ));
    }
    Ok(auth)
}

/// Removes the alarms of the old members, and writes what etcd reads to detect the storage version.
fn finish(
    evidence: &Evidence,
    backend: &backend::Backend,
    member: MemberId,
    report: &mut Report,
) -> Result<(), Error> {
    let alarms = backend.view().scan(BucketId::Alarm)?;
    if !alarms.is_empty() || evidence.database.rows(BucketId::Alarm).next().is_some() {
        report.add(Finding::note(Code::AlarmsCleared, "alarms of the old members were not carried over"));
    }
    let mut changes: Vec<_> =
        alarms.into_iter().map(|(key, _)| Change::delete(BucketId::Alarm, key)).collect();
    let conf_state = schema::encode_conf_state(&[member.0], &[], &[], &[], false);
    changes.push(Change::put(BucketId::Meta, schema::CONF_STATE, conf_state));
    // Without a storage version, the member derives one from the cluster version.
    output::commit(backend, changes)
}
