//! Builds a new database from whatever is readable in a damaged database and WAL. This is the core of `etcdutl salvage`.
//!
//! ```text
//! database file ──▶ pages ──▶ database, history ──┐
//!                                                 ├──▶ align ──▶ infer ──▶ output, findings
//! WAL segments ──▶ frames ──▶ log ──▶ requests ───┘
//! ```
//!
//! The keys are determined by the first of three methods that applies:
//!
//! 1. If the log is complete from the first entry, a member's state machine applies all of it to an empty database. The
//!    result must agree with the records that have survived.
//! 2. If the database has no visible damage and the log continues it, the state machine applies the remaining entries.
//! 3. Otherwise, `infer` merges the records with the entries, and the state machine applies only the entries that change
//!    users, roles or the cluster version.
//!
//! Invariants:
//! - The source is never written. It is locked while it is read.
//! - Whatever is lost or could not be verified is a [`Finding`] above [`Severity::Note`]. Only method 1, and method 2 on a
//!   snapshot that matches its checksum, can end without such a finding. retcd's page checksums only add findings.
//! - If it is unknown whether authentication was enabled, it is enabled.
//! - No input causes a panic or an endless loop. Memory grows linearly with the number of records and entries, and
//!   values stay on disk.
//!
//! The caller turns the database into a member, raises its revision and marks it as compacted.

#![forbid(unsafe_code)]

mod access;
mod align;
mod database;
mod findings;
mod frames;
mod history;
mod infer;
mod key_tree;
mod leases;
mod log;
mod output;
mod pages;
mod reader;
mod records;
mod report;
mod requests;
mod runs;
mod search;
mod source;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::{BucketId, Change, schema};
use env::Disk;
use types::MemberId;

use align::Anchor;
use database::{Database, RootSource};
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
    /// See [`backend::offline::recorded_auth_revision`].
    offline_auth_revision: Option<u64>,
}

/// How the keys were determined. The crate's documentation describes the methods.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    ReplayAll,
    Continue,
    Infer,
}

/// Writes what can be recovered from `source` to a new database at `path`, for a cluster whose only member is `member`.
///
/// # Errors
/// Nothing is readable, or the new database cannot be written. The caller must then discard the file at `path`.
pub fn salvage(source: Source, disk: &Arc<dyn Disk>, path: &Path, member: MemberId) -> Result<Report, Error> {
    let mut report = Report::default();
    let offline_auth_revision = source.offline_auth_revision;
    let (mut database, mut log, _locks) = source.read(&mut report);
    if database.position.is_none() && database.history.records.is_empty() && log.indexes().next().is_none() {
        return Err(Error::NothingReadable);
    }
    let survey = Survey::new(&mut log, &database)?;
    let alignment = align::align(&mut database, &log, &survey);
    let evidence = Evidence { database, log, survey, anchors: alignment.anchors, offline_auth_revision };
    let Evidence { database, survey, .. } = &evidence;

    findings::database(&evidence, alignment.damaged_values, &mut report);
    if alignment.contradicts_position {
        let text = "the consistent index in the database contradicts the WAL, so leases, users and roles may be outdated";
        report.add(Finding::doubt(Code::FilesDisagree, text));
    }

    let output = Output { disk, path, evidence: &evidence };
    let stored_auth = write_settings(&output)?;
    let method = write_keys(&output, &stored_auth, &mut report)?;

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

    let has_all_leases = method == Method::ReplayAll || database.is_complete(BucketId::Lease);
    leases::replace_lost(&backend, restored.attachments, has_all_leases, &mut report)?;
    report.auth = access::settle(&evidence, method, &stored_auth, &backend, &mut report)?;
    finish(&backend, database, method, member, &mut report)?;

    let is_verifiable = match method {
        Method::ReplayAll => true,
        Method::Continue => database.matches_checksum == Some(true),
        Method::Infer => false,
    };
    assert!(is_verifiable || report.severity() > Severity::Note, "an unverified result must be reported");
    Ok(report)
}

/// Writes the new database by the first method that applies, and reports what is missing or doubtful about its keys.
fn write_keys(output: &Output<'_>, auth: &auth::AuthStore, report: &mut Report) -> Result<Method, Error> {
    let evidence = output.evidence;
    let Evidence { database, log, .. } = evidence;
    let applied = database.applied();

    let is_log_complete =
        log.starts_empty() && log.missing_after(0).is_empty() && log.last().index >= applied;
    if is_log_complete {
        if replay_all(output)? {
            findings::replay(evidence, report);
            findings::log(evidence, 0, report)?;
            return Ok(Method::ReplayAll);
        }
        let text = "replaying the whole WAL does not produce the records in the database: the WAL may have lost its \
                    end, or the files may belong to different clusters";
        report.add(Finding::doubt(Code::FilesDisagree, text));
    }

    findings::log(evidence, applied, report)?;
    let inference = infer::infer(evidence, auth)?;
    let may_continue =
        looks_sound(database) && inference.rebuilt_entries == 0 && log.missing_after(applied).is_empty();
    let method = if may_continue && continue_database(output)? {
        Method::Continue
    } else {
        write_settings(output)?;
        output.write_leases()?;
        output.write_inferred(&inference)?;
        findings::inference(evidence, &inference, report);
        Method::Infer
    };

    findings::values(evidence, &inference, report);
    findings::unverified(evidence, method, report);
    Ok(method)
}

/// Returns whether the keys, leases, users and roles in the database show no damage.
fn looks_sound(database: &Database) -> bool {
    database.root == RootSource::NewestMeta
        && database.history.gaps.is_empty()
        && database.history.reattached == 0
        && !database.history.records.iter().any(|record| record.may_be_compacted)
        && database.has_complete_auth()
        && database.is_complete(BucketId::Lease)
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
    let Evidence { database, log, anchors, .. } = output.evidence;
    output.discard()?;

    let mut anchors = anchors.iter().peekable();
    let mut reached = 1;
    let matches_anchors = output.replay(log.indexes(), |index, revision| {
        reached = revision;
        while let Some(anchor) = anchors.next_if(|anchor| anchor.index <= index) {
            // The last pages of the database may be older than its consistent index.
            let may_be_outdated = anchor.put.is_none() && anchor.revision < revision;
            if anchor.revision != revision && !may_be_outdated {
                return false;
            }
        }
        true
    })?;
    Ok(matches_anchors && database.last_revision() <= reached && has_most_puts_in_log(output.evidence))
}

/// A few stored puts that no entry holds are damaged. If most are unknown, the database belongs to another cluster.
fn has_most_puts_in_log(evidence: &Evidence) -> bool {
    let Evidence { database, survey, .. } = evidence;
    let records = database.history.records.iter().filter(|record| !survey.kept_values.contains(&record.key));
    let puts = records.filter_map(|record| record.put);

    let unknown = puts.clone().filter(|put| !survey.puts.contains_key(&put.fingerprint)).count();
    unknown <= puts.count().div_ceil(2)
}

/// Removes the alarms of the old members, and writes the new member's configuration, which etcd requires in a database
/// without a storage version.
fn finish(
    backend: &backend::Backend,
    damaged: &Database,
    method: Method,
    member: MemberId,
    report: &mut Report,
) -> Result<(), Error> {
    let alarms = backend.view().scan(BucketId::Alarm)?;
    let has_uncopied_alarms = method == Method::Infer && damaged.rows(BucketId::Alarm).next().is_some();
    if !alarms.is_empty() || has_uncopied_alarms {
        report.add(Finding::note(Code::AlarmsCleared, "alarms of the old members were not carried over"));
    }
    let mut changes: Vec<_> =
        alarms.into_iter().map(|(key, _)| Change::delete(BucketId::Alarm, key)).collect();
    let conf_state = schema::encode_conf_state(&[member.0], &[], &[], &[], false);
    changes.push(Change::put(BucketId::Meta, schema::CONF_STATE, conf_state));
    output::commit(backend, changes)
}
