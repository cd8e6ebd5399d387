//! `auth reset-root` and `auth disable`, which recover from a lost root password by editing the database of a stopped
//! member.
//!
//! All members must apply entries identically, which limits what may be changed outside the Raft log:
//!
//! - The stored password is used only at login, never while an entry is applied. So [`reset_root`] may change it on
//!   just one member of a running cluster. The user then logs in through that member and sets it everywhere with
//!   `etcdctl user passwd root`. The auth revision is compared with entries, so it is raised only in a single-member
//!   cluster that has applied all requests, and only after a Raft snapshot ([`raft_log`]).
//! - Whether authentication is enabled affects how every entry is applied. So [`disable`] must be run on all members
//!   while all are stopped. It refuses a database with several members unless `--on-every-member` confirms this.
//!   It also refuses if an entry that is left to apply would have another result.
//!
//! Both commands use one transaction, and log a prominent warning. They record a raised auth revision beside the
//! database, so that a repair does not undo the change ([`backend::offline`]).
//!
//! **Source**: etcd `server/auth/store.go` (the data that a login and an apply read).

mod raft_log;

use std::env::VarError;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use auth::password;
use backend::{BucketId, schema};
use bolt::WriteTx;
use env::{Disk, Random};
use prost::Message as _;
use proto::authpb::{Role, User, UserAddOptions};

use self::raft_log::RaftLog;
use super::Invocation;
use crate::failure::Failure;
use crate::files::{self, MemberFiles};
use crate::log;
use crate::print::write_stdout;

const ROOT: &str = "root";
/// The environment variable that passes the new password in scripts and containers. It is safer than the flag, because
/// all users of a machine can see a command line.
const NEW_PASSWORD: &str = "ETCDUTL_NEW_PASSWORD";

/// Which members a new root password reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reset {
    /// All present and future members have it.
    Final,
    /// The user must set it again through Raft.
    ToReplicate,
    /// The other members keep the option `no_password`, which no request changes.
    OnlyThisMember,
}

/// Runs `auth reset-root`.
pub fn run_reset_root(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    let cost = u32::try_from(flags.uint("bcrypt-cost")).unwrap_or(u32::MAX);
    let costs = password::MIN_COST..=password::MAX_COST;
    if !costs.contains(&cost) {
        let text = format!("--bcrypt-cost must be between {} and {}", costs.start(), costs.end());
        return Err(Failure::arguments(text));
    }
    let member = member_files(flags)?;
    let new_password = match (flags.is_given("new-password"), std::env::var(NEW_PASSWORD)) {
        (true, _) => flags.text("new-password"),
        (false, Ok(password)) => password,
        (false, Err(VarError::NotPresent)) => ask_for_password()?,
        (false, Err(error)) => return Err(Failure::arguments(format!("{NEW_PASSWORD}: {error}"))),
    };
    let mut salt = [0; 16];
    for half in salt.chunks_mut(8) {
        half.copy_from_slice(&env::real::OsRandom.next_u64().to_ne_bytes());
    }
    let hash = hash(&new_password, cost, salt)?;
    let next = match reset_root(files::disk(), &member, &hash, super::timeout(flags))? {
        Reset::Final => "Start the member and log in with the new password.",
        Reset::ToReplicate => {
            "Only this member knows the new password. Start it, then connect to this member only and set the password for the cluster:\n  \
             etcdctl --endpoints THIS_MEMBER --user root user passwd root\n\
             Check that another member accepts it. If root was created with --no-password, none will: \
             add another user with the role root through this member instead."
        }
        Reset::OnlyThisMember => {
            "root was created with --no-password, so the other members will never accept a password for it, even after `user passwd`. \
             Start this member, then connect to it only and add another administrator:\n  \
             etcdctl --endpoints THIS_MEMBER --user root user add NAME\n  \
             etcdctl --endpoints THIS_MEMBER --user root user grant-role NAME root\n\
             This member keeps accepting root's new password, so keep it secret."
        }
    };
    crate::print::write_advice(&format!(
        "The root password was changed in {}.\n{next}\n",
        member.db().display()
    ));
    Ok(())
}

fn member_files(flags: &cli::Flags) -> Result<MemberFiles, Failure> {
    let member = MemberFiles::new(&flags.text("data-dir"), &flags.text("wal-dir"));
    files::must_exist(&member.db())?;
    if !flags.text("wal-dir").is_empty() && !wal::exists(&*files::disk(), &member.wal_dir)? {
        return Err(wal::Error::NoSegments { dir: member.wal_dir }.into());
    }
    Ok(member)
}

/// Prompts for the password twice on a terminal, and otherwise reads the first line of stdin.
fn ask_for_password() -> Result<String, Failure> {
    use std::io::IsTerminal as _;
    let failed = |error: std::io::Error| {
        Failure::error(format!("cannot read the password: {}", files::reason(&error)))
    };
    if !std::io::stdin().is_terminal() {
        return cli::password::read_line(std::io::stdin().lock()).map_err(failed);
    }
    let first = cli::terminal::ask("New root password: ").map_err(failed)?;
    let second = cli::terminal::ask("Type it again: ").map_err(failed)?;
    match first == second {
        true => Ok(first),
        false => Err(Failure::arguments("given passwords are different")),
    }
}

fn hash(new_password: &str, cost: u32, salt: [u8; 16]) -> Result<String, Failure> {
    if new_password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    password::hash(new_password, cost, salt).map_err(Failure::arguments)
}

/// Runs `auth disable`.
pub fn run_disable(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    let member = member_files(flags)?;
    let done = disable(files::disk(), &member, flags.bool("on-every-member"), super::timeout(flags))?;
    write_stdout(match done {
        true => "Authentication switched off.\n",
        false => "Authentication was already off.\n",
    });
    Ok(())
}

fn open(disk: Arc<dyn Disk>, db: &Path, timeout: Duration) -> Result<bolt::Db, Failure> {
    let options = bolt::Options { lock_timeout: files::lock_timeout(timeout), ..bolt::Options::default() };
    bolt::Db::open(disk, db, options).map_err(files::open_failure)
}

/// Records a Raft snapshot at the database's position.
fn record_snapshot(
    log: Result<RaftLog, Failure>,
    db: &bolt::Db,
    disk: &dyn Disk,
    member: &MemberFiles,
) -> Result<(), Failure> {
    let log = log?;
    // A killed member may not have fsynced its last commit.
    files::repeat_commit(db)?;
    log.record_snapshot(disk, member)
}

/// Sets the password of root. Unless the result is [`Reset::Final`], nothing else is changed that affects how entries are
/// applied.
fn reset_root(
    disk: Arc<dyn Disk>,
    member: &MemberFiles,
    hash: &str,
    timeout: Duration,
) -> Result<Reset, Failure> {
    let path: &Path = &member.db();
    let log = RaftLog::read(&disk, member, &files::open_backend(disk.clone(), path, timeout, true)?);
    let db = open(disk.clone(), path, timeout)?;
    let members = members(&db)?;
    let mut root = root_user(&db, path)?;

    let is_applied = log.as_ref().is_ok_and(RaftLog::is_applied);
    if log.is_ok() && !is_applied {
        log::warn(
            "the WAL has requests that the database has not applied. If one of them sets the root password, the \
             login will fail: then stop the member with SIGTERM, and run this command again",
            &[],
        );
    }
    let is_final = members <= 1 && is_applied && record_snapshot(log, &db, &*disk, member).is_ok();
    let reset = if is_final {
        Reset::Final
    } else if members > 1 && root.options.is_some_and(|options| options.no_password) {
        Reset::OnlyThisMember
    } else {
        Reset::ToReplicate
    };

    root.password = hash.to_owned().into();
    root.options = Some(UserAddOptions { no_password: false });
    if (is_final || is_enabled(&db)?) && !root.roles.iter().any(|role| role == ROOT) {
        root.roles.push(ROOT.into());
        root.roles.sort();
    }

    let mut tx = db.write()?;
    tx.create_bucket_if_missing(BucketId::AuthUsers.name())?.put(ROOT.as_bytes(), &root.encode_to_vec())?;
    if is_final {
        // Root does not need this record, but it decides whether a later `role add root` succeeds.
        let mut roles = tx.create_bucket_if_missing(BucketId::AuthRoles.name())?;
        if roles.get(ROOT.as_bytes())?.is_none() {
            let role = Role { name: ROOT.into(), key_permission: Vec::new() };
            roles.put(ROOT.as_bytes(), &role.encode_to_vec())?;
        }
        commit_with_next_revision(tx, &*disk, path)?;
    } else {
        tx.commit()?;
    }
    files::repeat_commit(&db)?;

    log::warn(
        "THE ROOT PASSWORD WAS RESET OFFLINE without the old password; investigate if this is unexpected",
        &[("path", path.into()), ("members", members.into())],
    );
    Ok(reset)
}

fn get(db: &bolt::Db, bucket: BucketId, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
    let tx = db.read();
    let Some(bucket) = tx.bucket(bucket.name())? else { return Ok(None) };
    Ok(bucket.get(key)?.map(<[u8]>::to_vec))
}

fn is_enabled(db: &bolt::Db) -> Result<bool, Failure> {
    Ok(get(db, BucketId::Auth, schema::AUTH_ENABLED)?.is_some_and(|value| value == [1]))
}

fn root_user(db: &bolt::Db, path: &Path) -> Result<User, Failure> {
    let Some(stored) = get(db, BucketId::AuthUsers, ROOT.as_bytes())? else {
        let text = format!(
            "{}: there is no user root, so there is no root password to reset (authentication cannot be enabled \
             without that user); nothing was changed",
            path.display()
        );
        return Err(Failure::error(text));
    };
    auth::decode_user_message(&stored).map_err(|error| {
        Failure::error(format!("{}: the root user's record cannot be decoded: {error}", path.display()))
    })
}

/// Disables authentication. Returns whether it was enabled.
fn disable(
    disk: Arc<dyn Disk>,
    member: &MemberFiles,
    on_every_member: bool,
    timeout: Duration,
) -> Result<bool, Failure> {
    let path: &Path = &member.db();
    let (log, depends_on_auth) = {
        let backend = files::open_backend(disk.clone(), path, timeout, true)?;
        let log = RaftLog::read(&disk, member, &backend);
        let depends_on_auth = log.as_ref().map_or(Ok(false), |log| log.depends_on_auth(backend))?;
        (log, depends_on_auth)
    };

    let db = open(disk.clone(), path, timeout)?;
    let members = members(&db)?;
    if members > 1 && !on_every_member {
        return Err(Failure::error(format!(
            "{}: the cluster has {members} members, which would diverge if only one had authentication disabled. \
             Stop all members, run this command on each with --on-every-member, then start them. If you have only \
             lost the root password, run `etcdutl auth reset-root` on one member",
            path.display()
        )));
    }
    if depends_on_auth {
        return Err(Failure::error(format!(
            "{}: the WAL has requests that the database has not applied, and disabling authentication could change \
             their results; nothing was changed. Stop the clients, start the cluster, stop it with SIGTERM once it is \
             ready, and run this command again. If the command has already succeeded on other members, do not start \
             them together with this one: keep the side that has a quorum, and replace the other members",
            path.display()
        )));
    }
    if !is_enabled(&db)? {
        return Ok(false);
    }

    if log.is_err() {
        log::warn(
            "cannot read the WAL, for example because --wal-dir is missing. If the member was killed, requests that \
             it denied just before may take effect at its next start",
            &[],
        );
    }
    if let Err(failure) = record_snapshot(log, &db, &*disk, member) {
        log::warn(
            "cannot record a Raft snapshot. If upstream etcd runs on this directory, A NEW MEMBER COULD LOSE WRITES. \
             Before you add or replace a member, run `etcdctl snapshot save`, and restore all members from that file",
            &[("reason", failure.text.unwrap_or_default().into())],
        );
    }

    let mut tx = db.write()?;
    tx.create_bucket_if_missing(BucketId::Auth.name())?.put(schema::AUTH_ENABLED, &[0])?;
    commit_with_next_revision(tx, &*disk, path)?;
    files::repeat_commit(&db)?;

    log::warn(
        "AUTHENTICATION WAS DISABLED OFFLINE: any client that can reach the member can read and write all keys",
        &[("path", path.into()), ("members", members.into())],
    );
    Ok(true)
}

/// Returns the number of cluster members recorded in the database.
fn members(db: &bolt::Db) -> Result<usize, Failure> {
    let tx = db.read();
    let Some(members) = tx.bucket(BucketId::Members.name())? else { return Ok(0) };
    Ok(members.iter().filter(Result::is_ok).count())
}

/// Raises the auth revision, commits the database at `path`, and records the change in the member's directory.
fn commit_with_next_revision(mut tx: WriteTx<'_>, disk: &dyn Disk, path: &Path) -> Result<(), Failure> {
    let mut auth = tx.create_bucket_if_missing(BucketId::Auth.name())?;
    let stored = auth.get(schema::AUTH_REVISION)?.and_then(|value| <[u8; 8]>::try_from(value).ok());
    let revision = stored.map_or(1, u64::from_be_bytes) + 1;
    auth.put(schema::AUTH_REVISION, &revision.to_be_bytes())?;
    tx.commit()?;

    let member_dir = disk.parent_of(&disk.parent_of(path));
    let recorded = backend::offline::record_auth_revision(disk, &member_dir, revision);
    // The owner matters only if the umask has made the file private.
    let _ = raft_log::copy_owner(path, &member_dir.join(backend::offline::FILE_NAME));
    if let Err(error) = recorded {
        log::warn(
            "cannot record the change beside the database; a repair of a lost database may undo it",
            &[("path", member_dir.as_path().into()), ("error", files::reason(&error).into())],
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use env::sim::{Fault, SimDisk, Survival};
    use proto::etcdserverpb as pb;
    use types::{Entry, EntryKind, HardState, LogPosition};

    use super::*;
    use crate::test_files::{killed, killed_db, place, without_one_meta_page};

    const DB: &str = "d/member/snap/db";
    const APPLIED: u64 = 603;
    const SMALL: wal::Options = wal::Options { segment_bytes: 1 << 20, no_sync: false };

    /// Returns the fixture with authentication enabled and a root user that has the no-password option.
    fn with_auth(members: usize) -> SimDisk {
        let disk = SimDisk::new();
        place(&disk, DB, &killed_db());
        let db = bolt::Db::open(Arc::new(disk.clone()), Path::new(DB), bolt::Options::default()).unwrap();
        let mut tx = db.write().unwrap();
        let root = User {
            name: ROOT.into(),
            password: "old".into(),
            roles: vec!["reader".into()],
            options: Some(UserAddOptions { no_password: true }),
        };
        tx.create_bucket_if_missing(b"authUsers").unwrap().put(b"root", &root.encode_to_vec()).unwrap();
        tx.create_bucket_if_missing(b"auth").unwrap().put(schema::AUTH_ENABLED, &[1]).unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"members").unwrap();
        for number in 1..members {
            bucket.put(format!("{number:x}").as_bytes(), b"{}").unwrap();
        }
        tx.commit().unwrap();

        // The WAL ends at the database's last entry. It has no Raft snapshot, and its commit index lags.
        let old = wal::read(&killed(), &member().wal_dir, LogPosition::default()).unwrap();
        let mut log =
            wal::Wal::create(Arc::new(disk.clone()), &member().wal_dir, &old.metadata, SMALL).unwrap();
        let hard_state = Some(HardState { commit: APPLIED - 1, ..old.hard_state });
        log.append(&wal::Batch { entries: &old.entries[..APPLIED as usize], hard_state }).unwrap();
        log.close().unwrap();
        disk
    }

    fn member() -> MemberFiles {
        MemberFiles::new("d", "")
    }

    /// Returns a single member whose WAL ends with a request that the database has not applied.
    fn with_unapplied(user: &str, mut request: pb::InternalRaftRequest) -> SimDisk {
        let disk = with_auth(1);
        reset_root(Arc::new(disk.clone()), &member(), "old", timeout()).unwrap();
        request.header = Some(pb::RequestHeader {
            id: 1,
            username: user.to_owned().into(),
            auth_revision: revision(&disk),
        });

        let (mut log, _) =
            wal::Wal::open(Arc::new(disk.clone()), &member().wal_dir, LogPosition::default(), SMALL).unwrap();
        let entries = [Entry {
            index: APPLIED + 1,
            term: 3,
            kind: EntryKind::Normal,
            data: request.encode_to_vec().into(),
        }];
        log.append(&wal::Batch { entries: &entries, hard_state: None }).unwrap();
        log.close().unwrap();
        disk
    }

    fn put() -> pb::InternalRaftRequest {
        pb::InternalRaftRequest {
            put: Some(pb::PutRequest { key: "k".into(), ..Default::default() }),
            ..Default::default()
        }
    }

    fn stored(disk: &SimDisk, bucket: &[u8], key: &[u8]) -> Vec<u8> {
        let db = bolt::Db::open(Arc::new(disk.clone()), Path::new(DB), bolt::Options::default()).unwrap();
        db.read().bucket(bucket).unwrap().unwrap().get(key).unwrap().unwrap_or_default().to_vec()
    }

    fn revision(disk: &SimDisk) -> u64 {
        u64::from_be_bytes(stored(disk, b"auth", schema::AUTH_REVISION).try_into().unwrap())
    }

    fn timeout() -> Duration {
        Duration::from_millis(60)
    }

    #[test]
    fn root_gets_a_password_and_all_it_needs() {
        for (members, raised, reset) in [(1, 1, Reset::Final), (3, 0, Reset::OnlyThisMember)] {
            let disk = with_auth(members);
            let before = revision(&disk);
            let hash = password::hash("new", password::MIN_COST, [7; 16]).unwrap();
            assert_eq!(reset_root(Arc::new(disk.clone()), &member(), &hash, timeout()).unwrap(), reset);
            let root = User::decode(&stored(&disk, b"authUsers", b"root")[..]).unwrap();
            assert!(password::verify(&root.password, "new"));
            assert_eq!(root.roles, ["reader", "root"]);
            assert_eq!(root.options, Some(UserAddOptions { no_password: false }));
            assert_eq!(
                stored(&disk, b"authRoles", b"root").is_empty(),
                members > 1,
                "all members keep the same roles"
            );
            assert_eq!(stored(&disk, b"auth", schema::AUTH_ENABLED), [1]);
            assert_eq!(revision(&disk), before + raised, "{members} members");
            let alice = User::decode(&stored(&disk, b"authUsers", b"alice")[..]).unwrap();
            assert_eq!(alice.roles, ["reader"], "other users are unchanged");
        }
    }

    #[test]
    fn a_root_that_has_a_password_can_replicate_the_new_one() {
        let disk = Arc::new(with_auth(3));
        reset_root(disk.clone(), &member(), "old", timeout()).unwrap();

        assert_eq!(reset_root(disk, &member(), "new", timeout()), Ok(Reset::ToReplicate));
    }

    #[test]
    fn a_damaged_meta_page_does_not_undo_a_change() {
        let (disabled, reset) = (with_auth(1), with_auth(1));
        let before = revision(&reset);
        disable(Arc::new(disabled.clone()), &member(), false, timeout()).unwrap();
        reset_root(Arc::new(reset.clone()), &member(), "new", timeout()).unwrap();

        for disk in [disabled, reset].iter().flat_map(without_one_meta_page) {
            assert_eq!(revision(&disk), before + 1);
        }
    }

    #[test]
    fn without_root_nothing_changes() {
        let disk = SimDisk::new();
        place(&disk, DB, &killed_db());
        let failure = reset_root(Arc::new(disk.clone()), &member(), "h", timeout()).unwrap_err();
        assert!(failure.text.unwrap().contains("there is no user root"));
        assert!(stored(&disk, b"authUsers", b"root").is_empty());
    }

    #[test]
    fn authentication_is_switched_off_on_all_members_or_on_none() {
        let disk = with_auth(1);
        let before = revision(&disk);
        let off = |disk: &SimDisk, every| disable(Arc::new(disk.clone()), &member(), every, timeout());
        assert_eq!(off(&disk, false), Ok(true));
        assert_eq!(stored(&disk, b"auth", schema::AUTH_ENABLED), [0]);
        assert_eq!(revision(&disk), before + 1);
        assert_eq!(off(&disk, false), Ok(false));
        assert_eq!(revision(&disk), before + 1);

        let three = with_auth(3);
        assert!(off(&three, false).unwrap_err().text.unwrap().contains("3 members, which would diverge"));
        assert_eq!(stored(&three, b"auth", schema::AUTH_ENABLED), [1]);
        assert_eq!(off(&three, true), Ok(true));
    }

    #[test]
    fn a_running_member_is_refused() {
        let disk = with_auth(1);
        let running =
            bolt::Db::open(Arc::new(disk.clone()), Path::new(DB), bolt::Options::default()).unwrap();
        let failure = disable(Arc::new(disk.clone()), &member(), false, timeout()).unwrap_err();
        assert!(failure.text.unwrap().contains("another process has the file open"));
        drop(running);
    }

    #[test]
    fn passwords_that_bcrypt_would_cut_are_refused() {
        let hash = |password: &str| hash(password, password::MIN_COST, [0; 16]);
        assert_eq!(hash(""), Err(Failure::new(128, "empty password")));
        assert!(hash(&"x".repeat(73)).is_err());
        assert!(hash(&"x".repeat(72)).is_ok());
    }

    #[test]
    fn a_reset_keeps_the_auth_revision_if_entries_may_depend_on_it() {
        let without_wal = with_auth(1);
        without_wal.remove_dir_all(&member().wal_dir).unwrap();
        let torn = with_auth(1);
        let (segment, end) =
            wal::Wal::open(Arc::new(torn.clone()), &member().wal_dir, LogPosition::default(), SMALL)
                .unwrap()
                .0
                .position();
        torn.overwrite(&member().wal_dir.join(segment.file_name()), end + 4096, b"torn");

        for disk in [with_unapplied(ROOT, put()), without_wal, torn] {
            let before = revision(&disk);
            assert_eq!(
                reset_root(Arc::new(disk.clone()), &member(), "new", timeout()),
                Ok(Reset::ToReplicate)
            );
            assert_eq!(revision(&disk), before);
            assert_eq!(User::decode(&stored(&disk, b"authUsers", b"root")[..]).unwrap().password, "new");
        }
    }

    #[test]
    fn authentication_stays_on_if_an_unapplied_entry_depends_on_it() {
        let enable = pb::InternalRaftRequest { auth_enable: Some(Default::default()), ..Default::default() };
        for (user, request, is_refused) in
            [(ROOT, put(), false), ("alice", put(), true), (ROOT, enable, true)]
        {
            let disk = with_unapplied(user, request);
            let result = disable(Arc::new(disk.clone()), &member(), false, timeout());
            assert_eq!(result.is_err(), is_refused, "{user}: {result:?}");
            assert_eq!(stored(&disk, b"auth", schema::AUTH_ENABLED), [u8::from(is_refused)]);
        }
    }

    #[test]
    fn no_crash_leaves_the_change_without_its_raft_snapshot() {
        let original = with_auth(1);
        for operation in 1.. {
            let disk = original.crash(Survival::Everything);
            disk.fail_after(operation, Fault::PowerLoss);
            let result = disable(Arc::new(disk.clone()), &member(), false, timeout());

            let disk = disk.crash(Survival::Random(operation));
            let snapshot = crate::commands::v2store::newest_snapshot(&disk, &member()).unwrap();
            if snapshot.position.index > 0 || stored(&disk, b"auth", schema::AUTH_ENABLED) == [0] {
                assert_eq!(snapshot.position.index, APPLIED, "{operation}");
                assert_eq!(membership::read_v2_store(&snapshot.data).unwrap().members.len(), 1);
            }
            if result == Ok(true) {
                break;
            }
            assert!(operation < 100, "{result:?}");
        }
    }
}
