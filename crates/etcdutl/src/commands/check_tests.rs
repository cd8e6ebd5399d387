use std::io;

use env::File;
use env::sim::SimDisk;

use super::*;
use crate::test_files::{KILLED_SNAP, SEGMENT, killed, killed_wal, place, put_v2_keys, snapshot};

fn inspect(disk: &SimDisk) -> Result<Report, String> {
    let timeout = Duration::from_millis(60);
    check(Arc::new(disk.clone()), &MemberFiles::new("d", ""), timeout)
        .map_err(|failure| failure.text.unwrap())
}

/// Returns the findings with this severity.
fn texts(report: &Report, severity: Severity) -> Vec<String> {
    let found = report.findings.iter().filter(|finding| finding.severity == severity);
    found.map(|finding| format!("{}: {}", finding.part, finding.text)).collect()
}

fn check_fault(disk: &SimDisk, expected: &str) {
    let report = inspect(disk).unwrap();
    let faults = texts(&report, Severity::Fault);
    assert!(faults.iter().any(|fault| fault.contains(expected)), "{expected:?} is not among {faults:?}");
    assert!(report.to_text().ends_with(
        "\nThe member is damaged. retcd tries to repair it at the next start, unless --self-repair is off. If that \
         fails, remove the member from its cluster and add it again, or restore it from a snapshot. \
         If no healthy member and no backup is left, run `etcdutl salvage`.\n"
    ));
}

fn remove(disk: &SimDisk, path: &str) {
    disk.remove_file(Path::new(path)).unwrap();
}

#[test]
fn a_killed_member_is_sound() {
    let report = inspect(&killed()).unwrap();
    assert_eq!(texts(&report, Severity::Fault), [""; 0]);
    assert_eq!(texts(&report, Severity::Note), [""; 0]);
    let facts = texts(&report, Severity::Fact).join("\n");
    for expected in [
        "structure sound",
        "database: holds all entries up to index 603, term 3",
        "database: storage version 3.5",
        "log: d/member/wal: 1 segment, entries up to index 624, term 3",
        "log: belongs to member f1805392ad554020 of cluster 8408e75e887d4f16",
        "snapshots: 1 file referenced by the WAL",
        "together: at startup, the member applies 21 entries and reaches index 624",
    ] {
        assert!(facts.contains(expected), "{expected:?} is not among\n{facts}");
    }
    assert!(report.to_text().ends_with("\nThe member is sound: it can be started.\n"));
    assert!(
        report
            .to_json()
            .starts_with("{\"sound\":true,\"findings\":[{\"part\":\"database\",\"weight\":\"ok\",")
    );
}

#[test]
fn a_damaged_name_of_an_essential_bucket_is_a_fault() {
    let path = "d/member/snap/db";
    for (name, damaged) in [("meta", "metc"), ("meta", "meua"), ("key", "kex")] {
        let disk = killed();
        let file = disk.open(Path::new(path), OpenMode::ReadWrite).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        for (offset, _) in
            bytes.windows(name.len()).enumerate().filter(|(_, found)| *found == name.as_bytes())
        {
            file.write_at(damaged.as_bytes(), offset as u64).unwrap();
        }
        drop(file);

        check_fault(&disk, &format!("the bucket {name:?} is missing"));
    }
}

#[test]
fn a_database_that_a_leader_has_sent_may_be_ahead_of_the_wal() {
    let disk = killed();
    let wal_dir = Path::new("d/member/wal");
    remove(&disk, &format!("d/member/wal/{SEGMENT}"));
    let metadata = wal::read(&killed(), wal_dir, LogPosition::default()).unwrap().metadata;
    wal::Wal::create(Arc::new(disk.clone()), wal_dir, &metadata, wal::Options::default()).unwrap();
    check_fault(&disk, "the database holds entries up to 603, but the WAL ends at 0");

    place(&disk, "d/member/snap/ahead-of-wal", b"retcd-ahead-of-wal 1\n0 603\n");

    let report = inspect(&disk).unwrap();
    assert_eq!(texts(&report, Severity::Fault), [""; 0]);
    assert!(texts(&report, Severity::Note).join("\n").contains("must still send the entries up to 603"));
}

#[test]
fn a_record_of_wrong_or_missing_data_is_a_note() {
    for path in ["d/member/quarantine", "d/member/lost-entries"] {
        let disk = killed();
        place(&disk, path, b"");

        let notes = texts(&inspect(&disk).unwrap(), Severity::Note);
        assert!(matches!(&notes[..], [note] if note.contains(path)), "{notes:?}");
    }
}

#[test]
fn what_a_start_repairs_is_a_note() {
    let disk = killed();
    remove(&disk, &format!("d/member/snap/{KILLED_SNAP}"));
    place(&disk, "d/member/snap/db.tmp.5", b"x");
    let log = killed_wal();
    place(&disk, &format!("d/member/wal/{SEGMENT}"), &log[..log.len() - 100]);
    let report = inspect(&disk).unwrap();
    assert_eq!(texts(&report, Severity::Fault), [""; 0]);
    let notes = texts(&report, Severity::Note).join("\n");
    for expected in
        ["log: ends in a write that was not completed", "db.tmp.5: left by", "etcd 3.5 and 3.6 do not"]
    {
        assert!(notes.contains(expected), "{expected:?} is not among\n{notes}");
    }
    assert!(report.to_text().contains("\nThe member is sound and can be started; see the notes above.\n"));
}

#[test]
fn keys_of_the_v2_api_are_a_note() {
    let disk = killed();
    put_v2_keys(&disk);
    let notes = texts(&inspect(&disk).unwrap(), Severity::Note).join("\n");
    assert!(notes.contains("2 keys of the retired v2 API, starting with /config/ttl"), "{notes}");
}

#[test]
fn each_damage_is_found() {
    let disk = killed();
    disk.flip_bit(Path::new("d/member/wal").join(SEGMENT).as_path(), 50_000, 3);
    check_fault(&disk, "damaged at byte");

    let disk = killed();
    remove(&disk, "d/member/snap/db");
    check_fault(&disk, "database: d/member/snap/db: cannot open the file: no such file or directory");

    let disk = killed();
    remove(&disk, &format!("d/member/wal/{SEGMENT}"));
    check_fault(&disk, "log: wal: no segment in d/member/wal");

    let disk = killed();
    place(&disk, "d/member/snap/db", &snapshot()[..122_880]);
    check_fault(
        &disk,
        "the database holds entries up to 578, but the WAL begins after 603: the entries in between are lost",
    );

    let disk = killed();
    let log = killed_wal();
    place(&disk, &format!("d/member/wal/{SEGMENT}"), &log[..log.len() / 2]);
    check_fault(&disk, "the database holds entries up to 603, but the WAL ends at ");

    let disk = killed();
    let mut torn = crate::test_files::killed_db();
    torn[16_384..40_960].fill(0);
    place(&disk, "d/member/snap/db", &torn);
    check_fault(&disk, "database: ");

    let disk = killed();
    place(&disk, "d/member/snap/db", b"junk");
    check_fault(&disk, "database: invalid database");
}

/// Returns the killed member, with a database that records its removal from a cluster of this version.
fn removed_from(version: &str) -> SimDisk {
    let disk = killed();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let db = bolt::Db::open(shared, Path::new("d/member/snap/db"), bolt::Options::default()).unwrap();
    let mut tx = db.write().unwrap();
    tx.create_bucket_if_missing(b"members_removed").unwrap().put(b"f1805392ad554020", b"removed").unwrap();
    tx.create_bucket_if_missing(b"members").unwrap().delete(b"f1805392ad554020").unwrap();
    tx.create_bucket_if_missing(b"cluster").unwrap().put(b"clusterVersion", version.as_bytes()).unwrap();
    tx.commit().unwrap();
    drop(db);
    disk
}

#[test]
fn a_member_that_was_removed_cannot_start() {
    let text = "member f1805392ad554020 was removed from its cluster: it cannot be started again";
    check_fault(&removed_from("3.6.0"), text);
}

/// Before 3.6, the member list in the Raft snapshot takes precedence.
#[test]
fn members_that_a_start_corrects_are_a_note() {
    let report = inspect(&removed_from("3.5.0")).unwrap();
    assert_eq!(texts(&report, Severity::Fault), [""; 0]);
    let notes = texts(&report, Severity::Note);
    assert!(notes[0].contains("the member list in the database is stale"), "{notes:?}");
}

#[test]
fn records_that_lie_about_their_revision_are_counted() {
    let disk = killed();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let db = bolt::Db::open(shared, Path::new("d/member/snap/db"), bolt::Options::default()).unwrap();
    let mut tx = db.write().unwrap();
    let fields = mvcc::record::RecordFields {
        key: b"k",
        create_revision: 3,
        mod_revision: 4,
        version: 2,
        ..Default::default()
    };
    let key = types::RecordKey::put(Revision::new(5_000, 0)).encode();
    tx.bucket(b"key").unwrap().unwrap().put(&key, &mvcc::record::encode(&fields)).unwrap();
    tx.commit().unwrap();
    drop(db);
    check_fault(&disk, "1 records do not match the revision they are stored under; the first is at 5000/0");
}

/// A disk that denies permission to open files with the given suffix.
struct Foreign(SimDisk, &'static str);

impl Disk for Foreign {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        match path.to_string_lossy().ends_with(self.1) {
            true => Err(ErrorKind::PermissionDenied.into()),
            false => self.0.open(path, mode),
        }
    }
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(path)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }
    fn create_dir_all(&self, _: &Path, _: u32) -> io::Result<()> {
        unreachable!("nothing is changed")
    }
    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        unreachable!("nothing is changed")
    }
    fn remove_file(&self, _: &Path) -> io::Result<()> {
        unreachable!("nothing is changed")
    }
    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        unreachable!("nothing is changed")
    }
    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        unreachable!("nothing is changed")
    }
}

/// Regression test: such files were reported as damaged.
#[test]
fn files_that_may_not_be_read_have_no_verdict() {
    for (kind, dir) in [("/db", "d/member/snap"), (".snap", "d/member/snap"), (".wal", "d/member/wal")] {
        let disk = Arc::new(Foreign(killed(), kind));
        let failure = check(disk, &MemberFiles::new("d", ""), Duration::from_millis(60)).unwrap_err();
        assert!(failure.text.unwrap().starts_with(&format!("{dir}: permission denied: ")), "{kind}");
    }
}

#[test]
fn a_running_member_and_a_strange_directory_are_refused() {
    let disk = killed();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let running = bolt::Db::open(shared, Path::new("d/member/snap/db"), bolt::Options::default()).unwrap();
    assert!(inspect(&disk).unwrap_err().contains("another process has the file open"));
    drop(running);
    assert!(inspect(&SimDisk::new()).unwrap_err().ends_with("not the data directory of a member"));
}

#[test]
fn snapshots_that_cannot_be_listed_are_a_fault() {
    let mut report = Report::default();
    check_snapshots(&SimDisk::new(), &MemberFiles::new("d", ""), None, &mut report);
    assert!(texts(&report, Severity::Fault)[0].starts_with("snapshots: cannot list d/member/snap"));
}
