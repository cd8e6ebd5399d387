//! Combines damage with offline changes, changed flags and restores.

use backend::{BucketId, Change, WriteSet, schema};

use super::*;
use crate::embed::RunError;
use crate::start::ending::etcd_refuses_too;

/// Changes the database of a stopped member without leaving a mark.
fn edit_offline(disk: &SimDisk, changes: Vec<Change>) {
    let protection = Integrity::default().protection();
    let backend =
        backend::Backend::open_with(Arc::new(disk.clone()), db(), backend::Options::default(), protection)
            .unwrap();
    backend.append(WriteSet { changes, ..WriteSet::default() });
    backend.commit().unwrap();
}

/// The auth revision after [`with_auth`].
const AUTH_REVISION: u64 = 3;

fn with_auth() -> Member {
    let mut member = Member::with_marked_value();
    let user =
        pb::AuthUserAddRequest { name: "root".into(), hashed_password: "b2xk".into(), ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    member.request(pb::InternalRaftRequest { auth_user_add: Some(user.into()), ..Default::default() });
    member
        .request(pb::InternalRaftRequest { auth_user_grant_role: Some(grant.into()), ..Default::default() });
    member.request(pb::InternalRaftRequest { auth_enable: Some(Default::default()), ..Default::default() });

    assert!(member.parts.shared.auth().is_enabled());
    assert_eq!(member.parts.shared.auth().revision(), AUTH_REVISION);
    member
}

fn raised_auth_revision() -> Change {
    Change::put(BucketId::Auth, schema::AUTH_REVISION, (AUTH_REVISION + 1).to_be_bytes().to_vec())
}

fn disable_auth(disk: &SimDisk) {
    edit_offline(
        disk,
        vec![Change::put(BucketId::Auth, schema::AUTH_ENABLED, vec![0]), raised_auth_revision()],
    );
}

fn new_root_password() -> Change {
    let root = proto::authpb::User {
        name: "root".into(),
        password: "new".into(),
        roles: vec!["root".into()],
        options: None,
    };
    Change::put(BucketId::AuthUsers, &b"root"[..], root.encode_to_vec())
}

/// The replay is rejected, so one flipped bit is corrected, and more damage is left alone.
fn assert_only_a_correction_works(member: Member) {
    let data = member.data();
    let disk = member.stop();
    damage_marked_value(&disk, 0);

    let worse = disk.crash(Survival::Everything);
    damage_marked_value(&worse, 1);
    assert_refused(&worse, &NoSources);

    assert_eq!(Member::start(&disk).unwrap().data(), data);
    assert_eq!(repairs(&disk), 1);
}

#[test]
fn a_replay_does_not_enable_authentication_again() {
    for later_commits in [0, 3] {
        let disk = with_auth().stop();
        disable_auth(&disk);
        let mut member = Member::start(&disk).unwrap();
        member.work(later_commits);
        assert_only_a_correction_works(member);
    }
}

#[test]
fn a_replay_does_not_bring_back_an_old_password() {
    let disk = with_auth().stop();
    edit_offline(&disk, vec![new_root_password()]);
    assert_only_a_correction_works(Member::start(&disk).unwrap());
}

#[test]
fn the_wal_alone_reveals_an_offline_change() {
    let disk = with_auth().stop();
    disable_auth(&disk);
    let mut disabled = Member::start(&disk).unwrap();
    disabled.put("later", b"written");

    let disk = with_auth().stop();
    edit_offline(&disk, vec![new_root_password(), raised_auth_revision()]);
    let mut reset = Member::start(&disk).unwrap();
    let header = pb::RequestHeader { id: 1, username: "root".into(), auth_revision: AUTH_REVISION + 1 };
    let put = pb::PutRequest { key: "later".into(), ..Default::default() };
    reset.request(pb::InternalRaftRequest { header: Some(header), put: Some(put), ..Default::default() });

    for disk in [disabled.stop(), reset.stop()] {
        for destroy in DESTRUCTIONS {
            let disk = disk.crash(Survival::Everything);
            destroy(&disk);
            assert_refused(&disk, &NoSources);
        }
    }
}

#[test]
fn a_replay_does_not_bring_back_a_record_that_was_deleted_offline() {
    let disk = Member::with_marked_value().stop();
    {
        let file =
            bolt::Db::open_with(Arc::new(disk.clone()), db(), bolt::Options::default(), bolt::Checksums::On)
                .unwrap();
        let mut tx = file.write().unwrap();
        let key = types::RecordKey::put(types::Revision::new(9, 0)).encode();
        tx.create_bucket_if_missing(b"key").unwrap().delete(&key).unwrap();
        tx.commit().unwrap();
    }

    let refusal = Member::start(&disk).unwrap().prepare().unwrap_err().to_string();
    assert!(refusal.contains("at revision 9"), "{refusal}");
}

/// An archive that restores to this database.
struct Archive(Vec<u8>);

impl Sources for Archive {
    fn copy_from_peer(
        &self,
        url: &str,
        request: &CopyRequest,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        NoSources.copy_from_peer(url, request, write)
    }

    fn restore_archive(
        &self,
        disk: &Arc<dyn Disk>,
        _: &Path,
        _: LogPosition,
        file: &Path,
    ) -> Option<Result<(), String>> {
        disk.open(file, OpenMode::Truncate(0o600)).unwrap().write_at(&self.0, 0).unwrap();
        Some(Ok(()))
    }
}

#[test]
fn an_archive_that_has_missed_an_offline_change_is_rejected() {
    let mut replayed = with_auth();
    replayed.put("later", b"written");
    let archive = Archive(read(&replayed.stop(), db()));

    let disk = with_auth().stop();
    disable_auth(&disk);
    let mut member = Member::start(&disk).unwrap();
    member.put("later", b"written");
    let disk = member.stop();

    (0..2).for_each(|bit| damage_marked_value(&disk, bit));
    assert_refused(&disk, &archive);

    disk.remove_file(db()).unwrap();
    assert_refused(&disk, &archive);
}

#[test]
fn a_request_that_was_really_denied_does_not_prevent_a_repair() {
    let mut member = with_auth();
    member.put("denied", b"");
    let data = member.data();
    let disk = member.stop();
    (0..2).for_each(|bit| damage_marked_value(&disk, bit));
    assert_eq!(Member::start(&disk).unwrap().data(), data);
}

#[test]
fn a_running_member_prepares_no_database_that_undoes_an_offline_change() {
    let disk = with_auth().stop();
    disable_auth(&disk);
    let refusal = Member::start(&disk).unwrap().prepare().unwrap_err().to_string();
    assert!(refusal.contains("in its auth status"), "{refusal}");
}

#[test]
fn a_prepared_database_does_not_undo_a_later_offline_change() {
    let member = with_auth();
    member.prepare().unwrap();
    let disk = member.stop();
    disable_auth(&disk);
    assert!(!Member::start(&disk).unwrap().parts.shared.auth().is_enabled());
}

#[test]
fn a_changed_learner_limit_neither_drops_nor_adds_a_member() {
    let start = |disk: &SimDisk, max_learners| {
        start_from(disk, Integrity::default(), Config { max_learners, ..Config::default() })
    };
    for (earlier, later) in [(2, 1), (1, 2)] {
        let disk = Member::with_marked_value().stop();
        let mut member = Member { parts: start(&disk, earlier).unwrap(), disk };
        for id in [2, 3] {
            member.change(&ConfChange::Add(membership::Member { is_learner: true, ..peer(id) }));
        }
        member.change(&ConfChange::Remove(MemberId(2)));
        let members: Vec<_> = member.parts.shared.cluster().members().cloned().collect();
        let disk = member.stop();

        let without_db = disk.crash(Survival::Everything);
        without_db.remove_file(db()).unwrap();
        assert!(start(&without_db, later).is_err());

        damage_marked_value(&disk, 0);
        assert_eq!(start(&disk, later).unwrap().members, members);
    }
}

#[test]
fn a_restored_database_is_not_continued_from_the_old_wal() {
    // The old WAL has no Raft snapshot in the first case, so nothing looks damaged.
    for commits in [0, 10] {
        let mut member = Member::with_marked_value();
        member.work(commits);
        let disk = member.stop();
        edit_offline(&disk, schema::overwrite_position(LogPosition { index: 1, term: 1 }).to_vec());
        assert_refused(&disk, &NoSources);

        let error = RunError::Start(Member::start(&disk).err().unwrap().into());
        assert!(!etcd_refuses_too(&error), "a start script could delete the restored data");

        damage_marked_value(&disk, 0);
        assert_refused(&disk, &NoSources);
    }
}

#[test]
fn a_restored_database_is_not_replaced_from_the_old_cluster() {
    let disk = peers::one_of_three().stop();
    let peers = peers::Peers::continuing(&disk);
    edit_offline(&disk, schema::overwrite_position(LogPosition { index: 3, term: 1 }).to_vec());
    assert_refused(&disk, &peers);
}

#[test]
fn a_failed_start_keeps_the_record_of_lost_entries() {
    let disk = Member::with_marked_value().stop();
    Marker::LostEntries.save(&disk, Path::new("d/member")).unwrap();
    damage_marked_value(&disk, 0);

    assert!(start_with(&disk, Integrity { self_repair: false, ..Integrity::default() }).is_err());
    assert_eq!(Marker::load(&disk, Path::new("d/member")), Some(Marker::LostEntries));
}

#[test]
fn a_forced_start_overrides_recorded_damage_during_a_repair() {
    for marker in [Marker::LostEntries, Marker::WrongHash(vec![MemberId(2)])] {
        let disk = Member::with_marked_value().stop();
        marker.save(&disk, Path::new("d/member")).unwrap();
        damage_marked_value(&disk, 0);

        start_from(&disk, Integrity::default(), Config { force_new_cluster: true, ..Config::default() })
            .unwrap();
        assert_eq!(repairs(&disk), 1);
    }
}
