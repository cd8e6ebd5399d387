//! The `backup --data-dir … --backup-dir …` command of etcd 3.5, which copies a member as a new single-member cluster.
//!
//! The member may be running. Its database is copied first, then the WAL entries that the database lacks are applied to
//! the copy. That includes entries not yet marked as committed, because the commit index in the WAL lags behind
//! acknowledged writes. The result has new member and cluster IDs, so it cannot disturb the original cluster, and it
//! starts with or without `--force-new-cluster`.
//!
//! Unlike etcd 3.5, the copy always includes the v3 data.

use std::cell::OnceCell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backend::schema;
use backup::chunk::{Rules, Timed};
use backup::{Moment, Replay, Target};
use bytes::Bytes;
use cli::Flags;
use env::Disk;
use types::{CompatVersion, Entry};

use super::restore::{Material, Restore};
use super::v2store;
use crate::failure::Failure;
use crate::files::{self, MemberFiles, refused};
use crate::log;

/// How often reading the WAL is attempted. A read can fail while the running member appends to the WAL or purges it.
const WAL_ATTEMPTS: usize = 10;
const WAL_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest lease TTL of a member with the default election timeout.
const MINIMUM_TTL_SECONDS: u32 = 2;

/// Runs the command.
pub fn run(flags: &Flags) -> Result<(), Failure> {
    let missing: Vec<_> =
        ["backup-dir", "data-dir"].into_iter().filter(|name| flags.text(name).is_empty()).collect();
    if !missing.is_empty() {
        return Err(Failure::error(format!(
            "required flag(s) \"{}\" not set\nhint: for the commands of continuous backup, see `etcdutl backup --help`",
            missing.join("\", \"")
        )));
    }
    if !flags.bool("with-v3") {
        log::warn("--with-v3=false is ignored: the backup always includes the v3 data", &[]);
    }
    let source = MemberFiles::new(&flags.text("data-dir"), &flags.text("wal-dir"));
    let target = MemberFiles::new(&flags.text("backup-dir"), &flags.text("backup-wal-dir"));
    files::must_exist(&source.db())?;
    back_up(&files::disk(), &source, &target)?;
    log::info("saved backup", &[("backup-dir", target.data_dir.as_path().into())]);
    Ok(())
}

fn back_up(disk: &Arc<dyn Disk>, source: &MemberFiles, target: &MemberFiles) -> Result<(), Failure> {
    // Require only `member` and the WAL directory to be empty. The backup directory itself may contain other files:
    // Kubespray stores a snapshot there.
    for dir in [&target.data_dir.join("member"), &target.wal_dir] {
        let exists = disk.exists(dir).map_err(refused("stat", dir))?;
        if exists && !disk.list(dir).map_err(refused("list", dir))?.is_empty() {
            return Err(Failure::error(format!(
                "{} is not empty: choose a new backup directory",
                dir.display()
            )));
        }
    }
    if !wal::exists(&**disk, &source.wal_dir)? {
        let dir = source.wal_dir.display();
        return Err(Failure::error(format!("{dir} has no WAL files: pass the member's --wal-dir")));
    }
    let unique_token = jiff::Timestamp::now().to_string();
    let member = Restore::single_member(source.db(), target.clone(), &unique_token)?;
    member.write(disk, &DataDirectory { files: source, v2_store: OnceCell::new() })
}

/// The member that is copied.
struct DataDirectory<'a> {
    files: &'a MemberFiles,
    v2_store: OnceCell<Bytes>,
}

impl Material for DataDirectory<'_> {
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure> {
        scratch::live_copy::copy(disk, &self.files.db(), db, &|| Ok(()))?;
        let rules = rules(disk, db)?;
        let mut replay = Replay::open(disk.clone(), db, rules, Target::Newest).map_err(Failure::error)?;
        let entries = with_retries(|| self.entries_after(&**disk, replay.position().index))?;
        let entries: Vec<_> =
            entries.into_iter().map(|entry| Timed { time: Moment::default(), entry }).collect();
        replay.apply(rules, &entries).map_err(Failure::error)?;
        log::info("copied the database", &[("revision", replay.revision().into())]);
        replay.finish().map_err(Failure::error)?;

        let v2_keys = with_retries(|| v2store::user_keys(&**disk, self.files))?;
        if !v2_keys.is_empty() {
            let snapshot = with_retries(|| v2store::newest_snapshot(&**disk, self.files))?;
            log::warn(
                "keys of the v2 API are copied as of the last Raft snapshot: to include later changes, make the \
                 backup with etcdctl 3.5",
                &[("keys", v2_keys.len().into()), ("snapshot-index", snapshot.position.index.into())],
            );
            self.v2_store.get_or_init(|| snapshot.data);
        }
        Ok(())
    }

    fn v2_store(&self) -> Bytes {
        self.v2_store.get().cloned().unwrap_or_default()
    }
}

impl DataDirectory<'_> {
    fn entries_after(&self, disk: &dyn Disk, index: u64) -> Result<Vec<Entry>, Failure> {
        let dir = &self.files.wal_dir;
        let from = wal::newest_valid_snapshot(disk, dir, |snapshot| snapshot.position.index <= index)?;
        let mut log = wal::read(disk, dir, from.unwrap_or_default().position)?;
        log.entries.retain(|entry| entry.index > index);
        let last = log.entries.last().map_or(index, |entry| entry.index);
        if log.hard_state.commit > last {
            return Err(Failure::error(format!(
                "the member has committed index {}, but its database and WAL end at {last}. It may be receiving a \
                 snapshot from the leader: try again later",
                log.hard_state.commit
            )));
        }
        Ok(log.entries)
    }
}

/// Returns the settings for applying entries, which depend on the cluster version stored in the database.
fn rules(disk: &Arc<dyn Disk>, db: &Path) -> Result<Rules, Failure> {
    let backend = files::open_backend(disk.clone(), db, Duration::ZERO, true)?;
    let compat = match schema::cluster_version(&backend.view())?.map(|version| version.minor) {
        Some(..=5) => CompatVersion::V3_5,
        Some(6) => CompatVersion::V3_6,
        _ => CompatVersion::default(),
    };
    Ok(Rules { compat, persist_checkpoints: false, minimum_ttl_seconds: MINIMUM_TTL_SECONDS })
}

fn with_retries<T>(read: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    for _ in 1..WAL_ATTEMPTS {
        match read() {
            Ok(found) => return Ok(found),
            Err(_) => std::thread::sleep(WAL_RETRY_INTERVAL),
        }
    }
    read()
}

#[cfg(test)]
mod tests {
    use env::sim::SimDisk;

    use super::*;
    use crate::test_files::{killed, place, put_v2_keys};

    fn back_up_to_b(disk: &SimDisk, wal_dir: &str) -> Result<(), String> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let done = back_up(&disk, &MemberFiles::new("d", wal_dir), &MemberFiles::new("b", ""));
        done.map_err(|failure| failure.text.unwrap())
    }

    #[test]
    fn the_backup_has_what_is_only_in_the_wal_and_the_v2_keys() {
        let disk = killed();
        put_v2_keys(&disk);
        place(&disk, "b/snapshot.db", b"kept");
        back_up_to_b(&disk, "").unwrap();
        let revision = |dir| {
            let db = MemberFiles::new(dir, "").db();
            let backend = files::open_backend(Arc::new(disk.clone()), &db, Duration::ZERO, true).unwrap();
            mvcc::Store::open(backend).unwrap().0.current_revision()
        };
        assert!(revision("b") > revision("d"));
        let v2_keys = v2store::user_keys(&disk, &MemberFiles::new("b", "")).unwrap();
        assert_eq!(v2_keys, ["/config/ttl", "/initialized"]);
        assert!(disk.exists(Path::new("b/snapshot.db")).unwrap());
        assert_eq!(
            back_up_to_b(&disk, "").unwrap_err(),
            "b/member is not empty: choose a new backup directory"
        );
    }

    #[test]
    fn a_failure_leaves_nothing_behind() {
        let disk = killed();
        assert!(back_up_to_b(&disk, "elsewhere").unwrap_err().contains("pass the member's --wal-dir"));
        place(&disk, "d/member/snap/db", &[7; 10_000]);
        assert!(back_up_to_b(&disk, "").unwrap_err().ends_with("cannot be read: invalid database"));
        assert!(!disk.exists(Path::new("b")).unwrap());
    }
}
