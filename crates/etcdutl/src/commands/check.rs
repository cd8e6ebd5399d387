//! `check`: verifies the files of a stopped member, individually and against each other, and says whether it can start.
//!
//! The report has four parts:
//!
//! ```text
//! database    structure, every record, leases, members, users, storage version
//! log         every WAL segment: checksum chain, order, gaps
//! snapshots   the file for the newest snapshot record in the WAL; leftover files
//! together    consistency of database and WAL: where replay begins, and which entries are applied
//! ```
//! Nothing is modified, not even damage that the member would repair at startup. There are three verdicts: sound, sound
//! with notes, and damaged (a start would fail or lose data). Only the last is an error.
//!
//! **Source**: the startup rules in etcd `server/etcdserver/bootstrap.go` and `server/verify/verify.go`.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, BucketId, View, schema};
use bytes::Bytes;
use cli::text::{printable, printable_json};
use env::{DirEntry, Disk, OpenMode};
use gotext::{counted, size};
use membership::{Cluster, EntryError};
use mvcc::Store;
use serde_json::{Value, json};
use types::{
    ClusterId, CompatVersion, Entry, EntryKind, LeaseId, LogPosition, MemberId, Revision, Snapshot, Version,
};
use wal::WalSnapshot;

use super::Invocation;
use crate::failure::{ERROR, Failure};
use crate::files::{self, MemberFiles};
use crate::print::{self, Format, write_stdout};
use crate::progress::Progress;

/// Runs the command.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    if !invocation.args.is_empty() {
        return Err(Failure::arguments("check takes no arguments, only --data-dir and --wal-dir"));
    }
    let flags = &invocation.flags;
    let format = print::format(&flags.text("write-out"))?;
    let files = MemberFiles::new(&flags.text("data-dir"), &flags.text("wal-dir"));
    let report = check(files::disk(), &files, super::timeout(flags))?;
    write_stdout(&match format {
        Format::Simple => crate::program::as_invoked(&report.to_text()),
        Format::Json => printable_json(report.to_json()),
        _ => {
            return Err(Failure::new(
                crate::failure::BAD_FEATURE,
                "check supports only the output formats simple and json",
            ));
        }
    });
    match report.verdict() {
        Severity::Fault => Err(Failure { code: ERROR, text: None }),
        Severity::Fact | Severity::Note => Ok(()),
    }
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Everything is as expected.
    Fact,
    /// Worth knowing, but harmless or repaired at startup.
    Note,
    /// The member would fail to start or lose data.
    Fault,
}

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Self::Fact => "ok",
            Self::Note => "note",
            Self::Fault => "FAULT",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The part of the report that the finding belongs to.
    pub part: &'static str,
    /// The severity of the finding.
    pub severity: Severity,
    pub text: String,
}

/// The member that the files belong to, and how far its WAL goes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Owner {
    pub member: MemberId,
    pub cluster: ClusterId,
    /// The position of the last WAL entry.
    pub last: LogPosition,
    /// Whether the member was removed from its cluster.
    pub is_removed: bool,
}

/// The result of checking a member's files.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The findings, in the order in which they were made.
    pub findings: Vec<Finding>,
    /// The member's identity, or `None` if the WAL or the database cannot be read.
    pub owner: Option<Owner>,
}

impl Report {
    fn add(&mut self, part: &'static str, severity: Severity, text: impl Into<String>) {
        self.findings.push(Finding { part, severity, text: text.into() });
    }

    fn verdict(&self) -> Severity {
        self.findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Fact)
    }

    fn verdict_text(&self) -> &'static str {
        match self.verdict() {
            Severity::Fact => "The member is sound: it can be started.",
            Severity::Note => "The member is sound and can be started; see the notes above.",
            Severity::Fault => {
                "The member is damaged. retcd tries to repair it at the next start, unless --self-repair is off. If that \
                 fails, remove the member from its cluster and add it again, or restore it from a snapshot. \
                 If no healthy member and no backup is left, run `etcdutl salvage`."
            }
        }
    }

    fn to_text(&self) -> String {
        let line = |finding: &Finding| {
            format!("{:<10} {:<6} {}\n", finding.part, finding.severity.name(), printable(&finding.text))
        };
        let lines: String = self.findings.iter().map(line).collect();
        format!("{lines}\n{}\n", self.verdict_text())
    }

    fn to_json(&self) -> String {
        let findings = Value::from_iter(self.findings.iter().map(|finding| {
            json!({"part": finding.part, "weight": finding.severity.name().to_lowercase(), "text": finding.text})
        }));
        let is_sound = self.verdict() != Severity::Fault;
        json!({"sound": is_sound, "findings": findings, "verdict": self.verdict_text()}).to_string() + "\n"
    }
}

/// The state from the database that the other files are compared with.
struct Database {
    position: LogPosition,
    members: Cluster,
}

impl Database {
    /// Whether the member was removed from the cluster.
    fn has_removed(&self, member: MemberId) -> bool {
        self.members.is_removed(member) && self.members.member(member).is_none()
    }
}

/// Checks all files of a member.
pub fn check(disk: Arc<dyn Disk>, files: &MemberFiles, timeout: Duration) -> Result<Report, Failure> {
    must_be_readable(&*disk, files)?;
    let (dir, db) = (files.snap_dir(), files.db());
    if !disk.exists(&dir).map_err(files::refused("stat", &dir))? {
        let why = match disk.exists(&files.wal_dir).map_err(files::refused("stat", &files.wal_dir))? {
            true => "the WAL exists, but the database does not",
            false => "not the data directory of a member",
        };
        return Err(Failure::error(format!("stat {}: no such file or directory: {why}", dir.display())));
    }
    let mut report = Report::default();
    // The lock is held until the end, so that the member cannot start during the check.
    let opened = files::open_to_read(disk.clone(), &db, timeout);
    let lock = match opened {
        Ok(opened) => opened,
        Err(failure) => {
            let text = failure.text.unwrap_or_default();
            if text.contains("another process has the file open") {
                return Err(Failure::error(text));
            }
            report.add("database", Severity::Fault, text);
            check_log(&*disk, files, &mut report);
            return Ok(report);
        }
    };
    let database = check_database(&disk, &db, &lock, timeout, &mut report);
    check_markers(&*disk, files, &mut report);
    let log = check_log(&*disk, files, &mut report);
    check_snapshots(&*disk, files, log.as_ref(), &mut report);
    check_v2_keys(&*disk, files, &mut report);
    if let (Some(mut database), Some(log)) = (database, log) {
        correct_members(&*disk, files, &mut database, &log, &mut report);
        let own = log.metadata.member;
        let end = log.entries.last().map(|entry| LogPosition { index: entry.index, term: entry.term });
        let last = end.unwrap_or(log.newest.position);
        let (cluster, is_removed) = (log.metadata.cluster, database.has_removed(own));
        report.owner = Some(Owner { member: own, cluster, last, is_removed });
        check_together(&*disk, files, &database, &log, &mut report);
    }
    Ok(report)
}

/// Reports what the member has recorded about its own data. Its files may be intact all the same.
fn check_markers(disk: &dyn Disk, files: &MemberFiles, report: &mut Report) {
    for (name, meaning) in [
        (
            "quarantine",
            "the member has found that its data differ from a quorum's, or that its WAL is incomplete",
        ),
        ("lost-entries", "a leader has found that the member lacks writes that it had acknowledged"),
    ] {
        let path = files.data_dir.join("member").join(name);
        if disk.exists(&path).is_ok_and(|exists| exists) {
            let text = format!("{}: {meaning}. Prefer another member for a recovery", path.display());
            report.add("database", Severity::Note, text);
        }
    }
}

/// Fails if permission to read a file is denied, because the file would otherwise be reported as damaged.
fn must_be_readable(disk: &dyn Disk, files: &MemberFiles) -> Result<(), Failure> {
    for dir in [files.snap_dir(), files.wal_dir.clone()] {
        let open = |entry: &DirEntry| disk.open(&dir.join(&entry.name), OpenMode::Read).map(drop);
        let opened = disk.list(&dir).and_then(|entries| entries.iter().try_for_each(open));
        // Other errors are reported by the checks of the individual files.
        if opened.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            let text = "permission denied: run this command as root or as the user that runs the member";
            return Err(Failure::error(format!("{}: {text}", dir.display())));
        }
    }
    Ok(())
}

fn check_database(
    disk: &Arc<dyn Disk>,
    path: &Path,
    db: &bolt::Db,
    timeout: Duration,
    report: &mut Report,
) -> Option<Database> {
    const PART: &str = "database";
    let tx = db.read();
    let faults = tx.check();
    if !faults.is_empty() {
        for fault in faults.iter().take(20) {
            report.add(PART, Severity::Fault, fault.to_string());
        }
        if faults.len() > 20 {
            report.add(PART, Severity::Fault, format!("and {} more", faults.len() - 20));
        }
        return None;
    }

    // A member would create these buckets again, and start without its keys or apply its WAL a second time.
    for bucket in [BucketId::Key, BucketId::Meta] {
        if matches!(tx.bucket(bucket.name()), Ok(None)) {
            let name = String::from_utf8_lossy(bucket.name());
            report.add(PART, Severity::Fault, format!("{}: the bucket {name:?} is missing", path.display()));
            return None;
        }
    }

    let pages = tx.size_bytes() / u64::from(tx.meta().page_size);
    let described =
        format!("{}: {} in {pages} pages, structure sound", path.display(), size(tx.size_bytes()));
    report.add(PART, Severity::Fact, described);
    drop(tx);
    let backend = match files::open_backend(disk.clone(), path, timeout, true) {
        Ok(backend) => backend,
        Err(failure) => {
            report.add(PART, Severity::Fault, failure.text.unwrap_or_default());
            return None;
        }
    };
    match examine(&backend, report) {
        Ok(database) => Some(database),
        Err(failure) => {
            report.add(PART, Severity::Fault, failure.text.unwrap_or_default());
            None
        }
    }
}

fn examine(backend: &Backend, report: &mut Report) -> Result<Database, Failure> {
    const PART: &str = "database";
    let view = backend.view();
    let (store, restored) = Store::open(backend.clone())?;
    let compacted = match store.compacted_revision() {
        -1 => "never compacted".to_owned(),
        revision => format!("compacted at {revision}"),
    };
    report.add(
        PART,
        Severity::Fact,
        format!(
            "{} at revision {}, {compacted}",
            counted(store.live_keys(), "key"),
            store.current_revision()
        ),
    );
    if restored.resume_compaction.is_some() {
        report.add(PART, Severity::Note, "a compaction was interrupted; the member completes it at startup");
    }
    check_records(&view, backend.size_bytes(), report)?;
    check_leases(&view, &restored.attachments, report)?;
    let position = backend.stored_consistent_position();
    report.add(
        PART,
        Severity::Fact,
        format!("holds all entries up to index {}, term {}", position.index, position.term),
    );
    check_version(&view, report);
    let auth = auth::AuthStore::load(
        view.scan(BucketId::Auth)?,
        view.scan(BucketId::AuthUsers)?,
        view.scan(BucketId::AuthRoles)?,
    );
    match auth {
        Ok(auth) if auth.is_enabled() => report.add(
            PART,
            Severity::Fact,
            format!("authentication is enabled: {} users, {} roles", auth.users().len(), auth.roles().len()),
        ),
        Ok(_) => {}
        Err(error) => report.add(PART, Severity::Fault, types::error_chain(&error)),
    }
    for (key, _) in view.scan(BucketId::Alarm)? {
        let text = match schema::parse_alarm_key(&key) {
            Some((member, 1)) => {
                format!("alarm NOSPACE of member {member}: writes are refused until it is disarmed")
            }
            Some((member, 2)) => format!("alarm CORRUPT of member {member}: reads and writes are refused"),
            Some((member, kind)) => format!("alarm {kind} of member {member}"),
            None => "an alarm record cannot be decoded".to_owned(),
        };
        report.add(PART, Severity::Note, text);
    }
    check_members(&view, position, report)
}

/// Checks that the revisions inside each record match the revision that it is stored under.
fn check_records(view: &View, total: u64, report: &mut Report) -> Result<(), Failure> {
    let mut progress = Progress::start("checking records", total);
    let mut wrong = 0;
    let mut first = None;
    for record in view.records(Revision::default(), Revision::new(i64::MAX, i64::MAX))? {
        let (key, value) = record?;
        progress.advance(value.len() as u64 + 17);
        // Skip tombstones, and the empty record that a restore with `--bump-revision` writes.
        if key.tombstone || value.is_empty() {
            continue;
        }
        let sound = mvcc::record::parse(&value).is_ok_and(|fields| {
            fields.mod_revision == key.revision.main
                && fields.create_revision <= fields.mod_revision
                && fields.version > 0
        });
        if !sound {
            wrong += 1;
            first.get_or_insert(key.revision);
        }
    }
    if let Some(first) = first {
        let text = format!(
            "{wrong} records do not match the revision they are stored under; the first is at {first}"
        );
        report.add("database", Severity::Fault, text);
    }
    Ok(())
}

fn check_leases(view: &View, attached: &[(Bytes, LeaseId)], report: &mut Report) -> Result<(), Failure> {
    let mut leases = HashSet::new();
    for (key, value) in view.scan(BucketId::Lease)? {
        match lease::decode_record(&key, &value) {
            Ok(record) => drop(leases.insert(record.id)),
            Err(error) => report.add("database", Severity::Fault, types::error_chain(&error)),
        }
    }
    let lost = attached.iter().filter(|(_, lease)| !leases.contains(lease)).count();
    let attached = counted(attached.len() - lost, "key");
    let text = format!("{}, {attached} attached", counted(leases.len(), "lease"));
    report.add("database", Severity::Fact, text);
    if lost > 0 {
        report.add(
            "database",
            Severity::Note,
            format!(
                "{} attached to a lease that does not exist; such keys are kept without a lease",
                counted(lost, "key")
            ),
        );
    }
    Ok(())
}

fn check_version(view: &View, report: &mut Report) {
    match schema::detect_version(view) {
        Ok(version) if schema::validate(view, CompatVersion::V3_7).is_err() => {
            report.add(
                "database",
                Severity::Fault,
                format!("storage version {version} is newer than this release"),
            );
        }
        Ok(version) => {
            report.add(
                "database",
                Severity::Fact,
                format!("storage version {}.{}", version.major, version.minor),
            );
        }
        Err(schema::VersionError::MissingTerm) => {
            report.add("database", Severity::Note, "storage version unknown: no entry has been applied yet");
        }
        Err(error) => report.add("database", Severity::Fault, types::error_chain(&error)),
    }
}

fn check_members(view: &View, position: LogPosition, report: &mut Report) -> Result<Database, Failure> {
    let pairs = |bucket| view.scan(bucket);
    let (members, removed, versions) =
        (pairs(BucketId::Members)?, pairs(BucketId::MembersRemoved)?, pairs(BucketId::Cluster)?);
    fn borrowed(pairs: &[(Bytes, Bytes)]) -> impl Iterator<Item = (&[u8], &[u8])> {
        pairs.iter().map(|(key, value)| (&key[..], &value[..]))
    }
    let loaded = membership::Cluster::load(
        types::ClusterId(0),
        usize::MAX,
        borrowed(&members),
        borrowed(&removed),
        borrowed(&versions),
    );
    match loaded {
        Ok(cluster) => {
            let names: Vec<_> =
                cluster.members().map(|member| format!("{}={}", member.id, member.attributes.name)).collect();
            report.add(
                "database",
                Severity::Fact,
                format!("{}: {}", counted(names.len(), "member"), names.join(", ")),
            );
            Ok(Database { position, members: cluster })
        }
        Err(error) => Err(Failure::error(types::error_chain(&error))),
    }
}

/// The state from the WAL that the other files are compared with.
struct Log {
    metadata: wal::Metadata,
    /// The newest valid snapshot record.
    newest: WalSnapshot,
    /// The positions of all valid snapshot records.
    valid: Vec<LogPosition>,
    /// The entries after the newest snapshot.
    entries: Vec<Entry>,
    commit: u64,
}

fn check_log(disk: &dyn Disk, files: &MemberFiles, report: &mut Report) -> Option<Log> {
    match read_log(disk, files, report) {
        Ok(log) => Some(log),
        Err(failure) => {
            report.add("log", Severity::Fault, failure.text.unwrap_or_default());
            None
        }
    }
}

fn read_log(disk: &dyn Disk, files: &MemberFiles, report: &mut Report) -> Result<Log, Failure> {
    const PART: &str = "log";
    let dir = &files.wal_dir;
    if !disk.exists(dir).map_err(files::refused("stat", dir))? {
        return Err(Failure::error(format!(
            "stat {}: no such file or directory: if the member's WAL is in another directory, pass --wal-dir",
            dir.display()
        )));
    }
    let names = wal::segments(disk, dir)?;
    let valid = wal::valid_snapshots(disk, dir)?;
    let newest = valid.iter().max_by_key(|snapshot| snapshot.position.index).cloned().unwrap_or_default();
    let replayed = wal::read(disk, dir, newest.position)?;
    let metadata = wal::format::decode_metadata(&replayed.metadata).map_err(|error| {
        Failure::error(format!("WAL in {}: its metadata record cannot be read: {error}", dir.display()))
    })?;
    let commit = replayed.hard_state.commit;
    let last = replayed.entries.last().map_or(newest.position.index, |entry| entry.index);
    let described = format!(
        "{}: {}, entries up to index {last}, term {}, committed up to {commit}",
        dir.display(),
        counted(names.len(), "segment"),
        replayed.hard_state.term
    );
    report.add(PART, Severity::Fact, described);
    report.add(
        PART,
        Severity::Fact,
        format!("belongs to member {} of cluster {}", metadata.member, metadata.cluster),
    );
    if replayed.torn {
        let text = "ends in a write that was not completed, which is normal after a crash; the member truncates it at startup";
        report.add(PART, Severity::Note, text);
    }
    if commit > last {
        report.add(
            PART,
            Severity::Fault,
            format!("entries up to {commit} were committed, but the WAL ends at {last}"),
        );
    }
    for entry in &replayed.entries {
        if entry.kind == EntryKind::Normal
            && let Err(error) = membership::decode_outline(&entry.data)
            && !matches!(error, EntryError::V2Request { .. })
        {
            report.add(
                PART,
                Severity::Fault,
                format!("entry {}: {}", entry.index, types::error_chain(&error)),
            );
        }
    }
    let copies = disk.list(dir).map_err(files::refused("list", dir))?;
    for entry in copies.iter().filter(|entry| entry.name.ends_with(".broken")) {
        report.add(
            PART,
            Severity::Note,
            format!("{}: a copy made before a repair; it is not used", entry.name),
        );
    }
    let valid = valid.iter().map(|snapshot| snapshot.position).collect();
    Ok(Log { metadata, newest, valid, entries: replayed.entries, commit })
}

/// Adds a note if the member has v2 keys. Read errors are reported by the checks of the individual files.
fn check_v2_keys(disk: &dyn Disk, files: &MemberFiles, report: &mut Report) {
    let keys = super::v2store::user_keys(disk, files).unwrap_or_default();
    if let Some(first) = keys.first() {
        let text = format!(
            "{} of the retired v2 API, starting with {first}: from 3.6 on, a member refuses to start with them; to \
             keep them, start the member with --compat-version=3.5",
            counted(keys.len(), "key")
        );
        report.add("snapshots", Severity::Note, text);
    }
}

fn check_snapshots(disk: &dyn Disk, files: &MemberFiles, log: Option<&Log>, report: &mut Report) {
    const PART: &str = "snapshots";
    let dir = files.snap_dir();
    let entries = match disk.list(&dir) {
        Ok(entries) => entries,
        Err(error) => {
            let text = format!("cannot list {}: {}", dir.display(), types::os_reason(&error));
            return report.add(PART, Severity::Fault, text);
        }
    };
    let mut usable = Vec::new();
    for entry in &entries {
        let path = dir.join(&entry.name);
        if let Some(position) = wal::snap::parse_file_name(&entry.name) {
            match wal::snap::load(disk, &path) {
                Ok(Ok(snapshot)) if snapshot.position == position => usable.push(position),
                Ok(Ok(_)) => report.add(
                    PART,
                    Severity::Note,
                    format!("{}: the snapshot in this file has a different term or index than the file name states", entry.name),
                ),
                Ok(Err(reason)) => report.add(
                    PART,
                    Severity::Note,
                    format!("{}: {reason}; the member sets it aside (renames it to *.broken) at startup", entry.name),
                ),
                Err(error) => report.add(PART, Severity::Fault, types::error_chain(&error)),
            }
        } else if entry.name.ends_with(".broken") {
            report.add(
                PART,
                Severity::Note,
                format!("{}: was found to be damaged earlier; it is not used", entry.name),
            );
        } else if entry.name.starts_with("db.tmp") || entry.name.starts_with("tmp") {
            report.add(
                PART,
                Severity::Note,
                format!("{}: left by an interrupted operation; the member removes it at startup", entry.name),
            );
        }
    }
    let Some(log) = log else { return };
    let wanted = log.newest.position;
    let known = usable.iter().filter(|position| log.valid.contains(position)).count();
    report.add(PART, Severity::Fact, format!("{} referenced by the WAL", counted(known, "file")));
    if wanted.index > 0 && !usable.contains(&wanted) {
        let text = format!(
            "{}: missing; this release and etcd 3.7 start without this file, but etcd 3.5 and 3.6 do not",
            wal::snap::file_name(wanted)
        );
        report.add(PART, Severity::Note, text);
    }
}

/// Corrects the member list from the database in the same way as the member does at startup. If the cluster version is
/// below 3.6, the list is rebuilt from the newest Raft snapshot and the WAL entries after it, because many etcd
/// releases before 3.6 leave stale members in the database.
fn correct_members(
    disk: &dyn Disk,
    files: &MemberFiles,
    database: &mut Database,
    log: &Log,
    report: &mut Report,
) {
    if database.members.version().is_some_and(|version| version >= Version::new(3, 6, 0)) {
        return;
    }
    let WalSnapshot { position, conf_state } = log.newest.clone();
    let found = wal::snap::load(disk, &files.snap_dir().join(wal::snap::file_name(position)));
    let known = || Snapshot { position, conf_state: conf_state.unwrap_or_default(), ..Snapshot::default() };
    let snapshot = found.ok().and_then(Result::ok).unwrap_or_else(known);
    let applied = log.entries.partition_point(|entry| entry.index <= database.position.index);
    match database.members.correct(&snapshot, &log.entries[..applied]) {
        Ok(wrong) if wrong.is_empty() => {}
        Ok(_) => report.add(
            "together",
            Severity::Note,
            "the member list in the database is stale, which etcd 3.5 can cause; the member corrects it at startup",
        ),
        Err(error) => report.add("together", Severity::Fault, types::error_chain(&error)),
    }
}

fn check_together(disk: &dyn Disk, files: &MemberFiles, database: &Database, log: &Log, report: &mut Report) {
    const PART: &str = "together";
    let faults_before = report.verdict() == Severity::Fault;
    let (position, newest) = (database.position, log.newest.position);
    let last = log.entries.last().map_or(newest.index, |entry| entry.index);
    if position.index < newest.index {
        let received = files.snap_dir().join(wal::snap::db_file_name(newest.index));
        match disk.open(&received, OpenMode::Read) {
            Ok(_) => report.add(
                PART,
                Severity::Note,
                format!("{} was received but not installed yet; the member installs it at startup", received.display()),
            ),
            Err(_) => report.add(
                PART,
                Severity::Fault,
                format!(
                    "the database holds entries up to {}, but the WAL begins after {}: the entries in between are lost",
                    position.index, newest.index
                ),
            ),
        }
    }

    let awaits_entries = log.commit < position.index
        && backend::ahead_of_wal::is_recorded(disk, &files.db(), newest.index, position.index);
    if awaits_entries {
        let text = format!(
            "a leader has sent this database, and must still send the entries up to {}. The member can start, but not with \
             --force-new-cluster",
            position.index
        );
        report.add(PART, Severity::Note, text);
    } else if position.index > last {
        report.add(
            PART,
            Severity::Fault,
            format!(
                "the database holds entries up to {}, but the WAL ends at {last}: the WAL was truncated or replaced",
                position.index
            ),
        );
    }
    let mut to_apply = log.entries.iter().filter(|entry| entry.index > position.index);
    let in_the_way = to_apply.find_map(|entry| match membership::decode_outline(&entry.data) {
        Err(error @ EntryError::V2Request { .. }) if entry.kind == EntryKind::Normal => {
            Some(format!("entry {} is still to be applied: {error}", entry.index))
        }
        _ => None,
    });
    if let Some(text) = in_the_way {
        report.add(PART, Severity::Note, text);
    }
    if let Some(entry) = log.entries.iter().find(|entry| entry.index == position.index)
        && position.term > 0
        && !awaits_entries
        && entry.term != position.term
    {
        report.add(
            PART,
            Severity::Fault,
            format!(
                "entry {} has term {} in the WAL and term {} in the database: the files belong to different members",
                entry.index, entry.term, position.term
            ),
        );
    }
    let own = log.metadata.member;
    if database.has_removed(own) {
        let text = format!("member {own} was removed from its cluster: it cannot be started again");
        report.add(PART, Severity::Fault, text);
    } else if database.members.members().next().is_some() && database.members.member(own).is_none() {
        let text = format!("member {own} is not in the database's member list");
        // If the WAL has entries that are not applied yet, one of them may add the member, so this is only a note.
        let severity = if position.index < last { Severity::Note } else { Severity::Fault };
        report.add(PART, severity, text);
    }
    if !faults_before && report.verdict() != Severity::Fault {
        let commit = log.commit.max(position.index);
        let again = commit.saturating_sub(position.index);
        let entries = |count: u64| if count == 1 { "1 entry".to_owned() } else { format!("{count} entries") };
        report.add(
            PART,
            Severity::Fact,
            format!("at startup, the member applies {} and reaches index {commit}", entries(again)),
        );
    }
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;
