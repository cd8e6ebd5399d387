//! `salvage`: creates a new one-member cluster from whatever is readable in a damaged data directory or database file.
//!
//! The `salvage` crate builds the database. It is then turned into a member in the same way as a snapshot file, so the
//! new directory appears complete or not at all. The report is printed, and saved in the new `member` directory.

use std::cell::RefCell;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use backup::records::{self, DESTINATION_FILE, Destination, ORIGIN_FILE, Origin, Parent};
use cli::progress::Watched;
use cli::text::{printable_json, shell_word};
use env::{Disk, OpenMode, small_file};
use salvage::{Auth, Code, Finding, Report, Severity, Source, Span};
use serde_json::{Value, json};
use types::MemberId;

use super::Invocation;
use super::restore::{Material, Restore, with_suffix};
use crate::compressed::Compressed;
use crate::failure::{BAD_FEATURE, Failure, INCOMPLETE};
use crate::files::{self, MemberFiles, refused};
use crate::json::Fields as _;
use crate::print::{self, Format, write_stdout};
use crate::program::as_invoked;

/// The name of the saved report in the new `member` directory.
const REPORT_FILE: &str = "salvage-report.json";
/// The number of items that the text report shows of each list. The JSON report has all.
const SHOWN: usize = 10;
/// The size up to which a backup record of the damaged member is read, in bytes.
const MAX_RECORD_BYTES: usize = 16 << 10;

/// Runs the command.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    let format = print::format(&flags.text("write-out"))?;
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Failure::new(BAD_FEATURE, "salvage supports only the output formats simple and json"));
    }
    let bump = flags.uint("bump-revision");
    if !(1..1 << 60).contains(&bump) {
        return Err(Failure::arguments("--bump-revision must be at least 1 and less than 2^60"));
    }
    if flags.text("data-dir").is_empty() {
        return Err(Failure::arguments("--data-dir must name the directory to create"));
    }
    let path = PathBuf::from(invocation.arg_text(0));
    let damaged = Damaged::locate(&path, &flags.text("source-wal-dir"))?;
    let target = MemberFiles::new(&flags.text("data-dir"), &flags.text("wal-dir"));
    damaged.must_be_apart_from(&target)?;
    let (name, peer_urls) = (flags.text("name"), flags.text("initial-advertise-peer-urls"));
    let token = flags.text("initial-cluster-token");
    let restore = Restore::only_member(path, target.clone(), &name, &peer_urls, &token)?.bumped_by(bump);
    let (member, wal_dir) = (restore.own_id(), flags.text("wal-dir"));
    let job = Job { damaged, member, target, name, peer_urls, wal_dir, bump, report: RefCell::default() };
    // The log records of a restore refer to a snapshot, which would be misleading here.
    crate::log::silence();
    restore.run_with(files::disk(), || Ok(&job))?;
    let report = job.report.borrow();
    write_stdout(&if format == Format::Json {
        printable_json(job.json(&report))
    } else {
        as_invoked(&job.text(&report))
    });
    match report.severity() {
        Severity::Note => Ok(()),
        Severity::Doubt | Severity::Loss => Err(Failure { code: INCOMPLETE, text: None }),
    }
}

/// The files to salvage.
enum Damaged {
    File(PathBuf),
    Member { dir: PathBuf, snap_dir: PathBuf, wal_dir: PathBuf },
}

impl Damaged {
    /// Accepts a file, a data directory, or its `member` directory.
    fn locate(path: &Path, wal_dir: &str) -> Result<Self, Failure> {
        if !std::fs::metadata(path).map_err(refused("stat", path))?.is_dir() {
            return match wal_dir {
                "" => Ok(Self::File(path.to_owned())),
                _ => Err(Failure::arguments(
                    "--source-wal-dir needs a data directory as the source, not a file",
                )),
            };
        }
        let is_member_dir = ["snap", "wal"].iter().any(|name| path.join(name).is_dir());
        let member = if is_member_dir && !path.join("member").is_dir() {
            path.to_owned()
        } else {
            path.join("member")
        };
        let wal_dir = match Path::new(wal_dir) {
            _ if wal_dir.is_empty() => member.join("wal"),
            given => files::must_exist(given).map(|()| given.to_owned())?,
        };
        Ok(Self::Member { dir: path.to_owned(), snap_dir: member.join("snap"), wal_dir })
    }

    /// Returns the record with which the new cluster may upload to the damaged member's archive despite its new ID.
    fn backup_origin(&self, disk: &dyn Disk) -> Option<Origin> {
        let Self::Member { snap_dir, .. } = self else { return None };
        let read = |name| small_file::read_text(disk, &snap_dir.with_file_name(name), MAX_RECORD_BYTES);

        let archive = match read(DESTINATION_FILE) {
            Some(text) => records::read::<Destination>(text.as_bytes()).ok()?.manifest.archive,
            None => records::read::<Origin>(read(ORIGIN_FILE)?.as_bytes()).ok()?.archive,
        };
        Some(Origin { archive, parent: Parent::default() })
    }

    /// Refuses a target inside the source. Also refuses a source inside the target or its staging directories, which a
    /// restore empties.
    fn must_be_apart_from(&self, target: &MemberFiles) -> Result<(), Failure> {
        let sources = match self {
            Self::File(file) => vec![file],
            Self::Member { dir, snap_dir, wal_dir } => vec![dir, snap_dir, wal_dir],
        };
        let staged_wal = with_suffix(&target.wal_dir, ".restoring");
        for source in sources.into_iter().filter(|source| source.exists()) {
            for new in [&target.data_dir, &target.wal_dir, &staged_wal] {
                let (real_source, real_new) = (resolve(source)?, resolve(new)?);
                if real_new.starts_with(&real_source) || real_source.starts_with(&real_new) {
                    return Err(Failure::error(format!(
                        "{} overlaps with {}, which salvage never changes: choose a new directory elsewhere",
                        new.display(),
                        source.display()
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Returns the absolute path without symbolic links and `..`, even if parts of it do not exist yet.
fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path).map_err(refused("stat", path))?.components() {
        match component {
            Component::ParentDir => drop(resolved.pop()),
            name => resolved.push(name),
        }
        resolved = resolved.canonicalize().unwrap_or(resolved);
    }
    Ok(resolved)
}

/// The damaged files as the source of a member's database.
struct Job {
    damaged: Damaged,
    member: MemberId,
    target: MemberFiles,
    name: String,
    peer_urls: String,
    /// The value of `--wal-dir`.
    wal_dir: String,
    bump: u64,
    report: RefCell<Report>,
}

impl Material for &Job {
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure> {
        let mut unpacking_failure = None;
        let source = match &self.damaged {
            Damaged::Member { snap_dir, wal_dir, .. } => Source::member(&**disk, snap_dir, wal_dir)?,
            Damaged::File(path) => {
                let file = disk.open(path, OpenMode::Read).map_err(refused("open", path))?;
                match Compressed::detect(path, &file)? {
                    None => Source::file(&**disk, path)?,
                    Some(archive) => {
                        let copy = db.with_extension("unpacked");
                        let target =
                            disk.open(&copy, OpenMode::CreateNew(0o600)).map_err(refused("open", &copy))?;
                        unpacking_failure = archive.decompress(&*target, &disk.parent_of(db)).err();
                        let source = Source::file(&**disk, &copy)?;
                        disk.remove_file(&copy).map_err(refused("remove", &copy))?;
                        source
                    }
                }
            }
        };
        let _progress = Watched::start("salvaging", 0, || 0);
        let mut report = match salvage::salvage(source, disk, db, self.member) {
            Ok(report) => report,
            Err(error) => return Err(unpacking_failure.unwrap_or_else(|| error.into())),
        };
        if let Some(failure) = unpacking_failure {
            let text = format!("the file was only partly decompressed: {}", failure.text.unwrap_or_default());
            report.add(Finding::new(Severity::Doubt, Code::DatabaseDamaged, text));
        }
        self.report.replace(report);
        Ok(())
    }

    fn add_files(&self, disk: &dyn Disk, member_dir: &Path) -> Result<(), Failure> {
        if let Some(origin) = self.damaged.backup_origin(disk) {
            files::create(disk, &member_dir.join(ORIGIN_FILE), &records::write(&origin))?;
        }
        files::create(disk, &member_dir.join(REPORT_FILE), self.json(&self.report.borrow()).as_bytes())
    }
}

fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Note => "note",
        Severity::Doubt => "doubt",
        Severity::Loss => "loss",
    }
}

/// Returns the conclusion of the text report. Only verified data is said to have no loss.
fn verdict(report: &Report) -> &'static str {
    let mut doubts = report.findings.iter().filter(|finding| finding.severity > Severity::Note);
    match report.severity() {
        Severity::Note => "No loss was found.",
        Severity::Doubt if doubts.all(|finding| finding.code == Code::UnverifiedData) => {
            "THE DATA COULD NOT BE VERIFIED: keys may be missing or outdated."
        }
        Severity::Doubt => "DATA MAY BE MISSING OR WRONG.",
        Severity::Loss => "DATA IS MISSING.",
    }
}

/// Formats the first items of a list as a line of the text report.
fn list(name: &str, items: impl ExactSizeIterator<Item = String>) -> String {
    let more = match items.len() {
        0 => return String::new(),
        1..=SHOWN => String::new(),
        total => format!(", and {} more", total - SHOWN),
    };
    format!("       {name}: {}{more}\n", items.take(SHOWN).collect::<Vec<_>>().join(", "))
}

fn word(path: &Path) -> String {
    shell_word(path.as_os_str().as_encoded_bytes())
}

impl Job {
    /// Returns the revision of the new member.
    fn revision(&self, report: &Report) -> u64 {
        // A restore counts a database without records as revision 0.
        let found = if report.revision > 1 { report.revision.unsigned_abs() } else { 0 };
        found + self.bump
    }

    fn summary(&self, report: &Report) -> String {
        let verdict = verdict(report);
        let auth = match report.auth {
            Auth::Disabled => "disabled",
            Auth::Enabled | Auth::Locked => "enabled",
        };
        format!(
            "Salvaged {} {} into {}. {verdict}\nThe revision is now {}, and all older revisions are compacted. \
             Authentication is {auth}.",
            report.keys,
            if report.keys == 1 { "key" } else { "keys" },
            word(&self.target.data_dir),
            self.revision(report)
        )
    }

    fn next_steps(&self, report: &Report) -> Vec<String> {
        let dir = word(&self.target.data_dir);
        let has = |code| report.findings.iter().any(|finding| finding.code == code);
        let mut steps = Vec::new();
        if report.severity() > Severity::Note {
            steps.push(format!(
                "Review the findings; {} has the complete lists. A healthy member or a recent backup is a better source, \
                 if one exists.",
                word(&self.target.data_dir.join("member").join(REPORT_FILE))
            ));
        }
        match &self.damaged {
            Damaged::File(_) if has(Code::WalEnd) => steps.push(
                "If the member's WAL still exists, run salvage again on the whole data directory.".to_owned(),
            ),
            Damaged::Member { wal_dir, .. } if !wal_dir.exists() => steps.push(
                "If the member's WAL is in another directory, run salvage again with --source-wal-dir."
                    .to_owned(),
            ),
            _ => {}
        }
        if report.auth == Auth::Locked {
            steps.push(format!(
                "Set the root password with `etcdutl auth reset-root --data-dir {dir}`. If the cluster did not use \
                 authentication, run `etcdutl auth disable --data-dir {dir}` instead."
            ));
        }
        let wal_dir = if self.wal_dir.is_empty() {
            String::new()
        } else {
            format!(" --wal-dir {}", shell_word(&self.wal_dir))
        };
        steps.push(format!(
            "Make sure that no member of the old cluster runs. Then start the new member with its usual settings and \
             these, which must be keys if it has a configuration file: \
             --data-dir {dir}{wal_dir} --name {} --initial-advertise-peer-urls {}",
            shell_word(&self.name),
            shell_word(&self.peer_urls)
        ));
        steps.push(
            "Check the data, take a backup, and add any other members with empty data directories."
                .to_owned(),
        );
        steps.push("Keep the damaged files until the cluster is healthy.".to_owned());
        steps
    }

    fn text(&self, report: &Report) -> String {
        let mut text = String::new();
        for finding in &report.findings {
            let severity = severity_name(finding.severity);
            let severity =
                if finding.severity > Severity::Note { severity.to_uppercase() } else { severity.to_owned() };
            text += &format!("{severity:<6} {}: {}\n", finding.code.name(), finding.text);
            let span = |span: &Span| match span.last {
                Some(last) if last == span.first => last.to_string(),
                Some(last) => format!("{}-{last}", span.first),
                None => format!("{} and later", span.first),
            };
            let Finding { revisions, entries, keys, leases, .. } = finding;
            text += &list("revisions", revisions.iter().map(span));
            text += &list("entries", entries.iter().map(span));
            text += &list("keys", keys.iter().map(gotext::quote));
            text += &list("leases", leases.iter().map(|id| format!("{id:016x}")));
        }
        let gap = if text.is_empty() { "" } else { "\n" };
        let steps =
            self.next_steps(report).into_iter().zip(1..).map(|(step, number)| format!("{number}. {step}\n"));
        format!("{text}{gap}{}\n\nNext steps:\n{}", self.summary(report), steps.collect::<String>())
    }

    fn json(&self, report: &Report) -> String {
        let span = |span: &Span| json!({"first": span.first, "last": span.last});
        let finding = |finding: &Finding| {
            json!({
                "severity": severity_name(finding.severity),
                "code": finding.code.name(),
                "text": finding.text,
                "revisions": Value::from_iter(finding.revisions.iter().map(span)),
                "entries": Value::from_iter(finding.entries.iter().map(span)),
                "keys": Value::from_iter(finding.keys.iter().map(|key| json!({}).bytes("key", key))),
                "leases": Value::from_iter(finding.leases.iter().map(|id| format!("{id:016x}"))),
            })
        };
        let auth = match report.auth {
            Auth::Disabled => "disabled",
            Auth::Enabled => "enabled",
            Auth::Locked => "locked",
        };
        let result = match report.severity() {
            Severity::Note => "complete",
            Severity::Doubt => "doubtful",
            Severity::Loss => "incomplete",
        };
        let json = json!({
            "version": 1,
            "result": result,
            "keys": report.keys,
            "foundRevision": report.revision,
            "revision": self.revision(report),
            "auth": auth,
            "findings": Value::from_iter(report.findings.iter().map(finding)),
        });

        // The stored report escapes these characters, as Go does. They can occur only in strings.
        let escape = |json: String, character: char| {
            json.replace(character, &format!("\\u{:04x}", u32::from(character)))
        };
        ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(json.to_string(), escape) + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_and_target_must_not_overlap() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["old/member/snap", "new/member.restoring/snap", "wal.restoring"] {
            std::fs::create_dir_all(path(name)).unwrap();
        }
        std::fs::write(path("wal.restoring/db"), "").unwrap();
        std::os::unix::fs::symlink(path("old"), path("link")).unwrap();
        let is_allowed = |source, data_dir, wal_dir| {
            let target = MemberFiles { data_dir: path(data_dir), wal_dir: path(wal_dir) };
            Damaged::locate(&path(source), "").unwrap().must_be_apart_from(&target).is_ok()
        };
        assert!(is_allowed("old", "new", "wal") && is_allowed("old", "old2", "old2/member/wal"));
        for inside in ["old", "old/new", "link/new", "missing/../old/new", "missing/../link/new"] {
            assert!(!is_allowed("old", inside, "wal") && !is_allowed("old", "new", inside), "{inside}");
        }
        assert!(!is_allowed("new/member.restoring", "new", "wal"));
        assert!(!is_allowed("wal.restoring/db", "new", "wal"));
    }

    #[test]
    fn only_verified_data_is_said_to_have_no_loss() {
        let mut report = Report::default();
        assert_eq!(verdict(&report), "No loss was found.");

        report.add(Finding::new(Severity::Doubt, Code::UnverifiedData, "why"));
        assert_eq!(verdict(&report), "THE DATA COULD NOT BE VERIFIED: keys may be missing or outdated.");
    }

    #[test]
    fn the_json_report_keeps_its_format() {
        let finding = Finding {
            revisions: vec![Span { first: 5, last: None }],
            entries: vec![Span { first: 7, last: Some(9) }],
            keys: vec!["a\"".into(), vec![0xff].into()],
            leases: vec![26],
            ..Finding::new(Severity::Doubt, Code::LeasesLost, "why")
        };
        let report = Report { findings: vec![finding], keys: 2, revision: 40, auth: Auth::Locked };
        let job = Job {
            damaged: Damaged::File("db".into()),
            member: MemberId(1),
            target: MemberFiles::new("new", ""),
            name: String::new(),
            peer_urls: String::new(),
            wal_dir: String::new(),
            bump: 100,
            report: RefCell::default(),
        };
        let expected = concat!(
            r#"{"version":1,"result":"doubtful","keys":2,"foundRevision":40,"revision":140,"auth":"locked","#,
            r#""findings":[{"severity":"doubt","code":"leases-lost","text":"why","#,
            r#""revisions":[{"first":5,"last":null}],"entries":[{"first":7,"last":9}],"#,
            r#""keys":[{"key":"a\""},{"key_base64":"/w=="}],"leases":["000000000000001a"]}]}"#,
            "\n"
        );
        assert_eq!(job.json(&report), expected);

        let findings = vec![Finding::new(Severity::Doubt, Code::LeasesLost, "<&>\u{2028}")];
        assert!(job.json(&Report { findings, ..report }).contains(r#""text":"\u003c\u0026\u003e\u2028""#));
    }
}
