//! Combines damage with offline changes, changed flags and restores.

use backend::{BucketId, Change, WriteSet, schema};

use super::*;

/// Changes the database of a stopped member without leaving a mark.
pub(super) fn edit_offline(disk: &SimDisk, changes: Vec<Change>) {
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
    enable_auth(Member::with_marked_value())
}

pub(super) fn enable_auth(mut member: Member) -> Member {
    let user = pb::InternalUserAddRequest {
        name: "root".into(),
        hashed_password: "b2xk".into(),
        ..Default::default()
    };
    let grant = pb::InternalUserGrantRoleRequest { user: "root".into(), role: "root".into() };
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

pub(super) fn disable_auth(disk: &SimDisk) {
    edit_offline(
        disk,
        vec![Change::put(BucketId::Auth, schema::AUTH_ENABLED, vec![0]), raised_auth_revision()],
    );
}

/// Leaves the record that `etcdutl auth` writes. Its earlier releases write none.
pub(super) fn record_offline_change(disk: &SimDisk) {
    backend::offline::record_auth_revision(disk, Path::new("d/member"), AUTH_REVISION + 1).unwrap();
}

fn new_root_password() -> Change {
    let root = proto::authpb::User {
        name: "root".into(),
        password: "new".into(),
        roles: vec!["root".into()],
        options: Some(proto::authpb::UserAddOptions { no_password: false }),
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

/// In a cluster or after a kill, `reset-root` leaves no record, and `etcdctl user passwd root` completes it.
#[test]
fn a_completed_reset_of_the_root_password_survives_a_repair() {
    let disk = with_auth().stop();
    edit_offline(&disk, vec![new_root_password()]);

    let mut member = Member::restart(&disk);
    let header = pb::RequestHeader { id: 1, username: "root".into(), auth_revision: AUTH_REVISION };
    let change = pb::InternalUserChangePasswordRequest {
        name: "root".into(),
        hashed_password: "ZmluYWw=".into(),
        ..Default::default()
    };
    member.request(pb::InternalRaftRequest {
        header: Some(header),
        auth_user_change_password: Some(change.into()),
        ..Default::default()
    });
    let disk = member.stop();

    // Two flipped bits cannot be corrected, so this needs a replay too.
    let damage_page: fn(&SimDisk) = |disk| (0..2).for_each(|bit| damage_marked_value(disk, bit));
    for damage in DESTRUCTIONS.into_iter().chain([damage_page]) {
        let disk = disk.crash(Survival::Everything);
        damage(&disk);

        let repaired = Member::start(&disk).unwrap();
        let password = repaired.parts.shared.auth().store().user("root").unwrap().password_hash.clone();
        assert_eq!(password, "final");
    }
}

#[test]
fn the_wal_alone_reveals_an_offline_change() {
    let disk = with_auth().stop();
    disable_auth(&disk);
    let mut disabled = Member::restart(&disk);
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

    record_offline_change(&disk);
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
        start_from(disk, Integrity::default(), Options { max_learners, ..Options::example() })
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

        let error = Member::start(&disk).err().unwrap();
        assert!(
            matches!(error, bootstrap::Error::OldWal { .. } | bootstrap::Error::BackendBehind { .. }),
            "after a fatal record, a start script could delete the restored data: {error}"
        );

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

        start_from(&disk, Integrity::default(), Options { force_new_cluster: true, ..Options::example() })
            .unwrap();
        assert_eq!(repairs(&disk), 1);
    }
}

#[test]
fn damage_to_the_commit_of_an_offline_change_does_not_undo_it() {
    let disk = with_auth().stop();
    disable_auth(&disk);
    damage_root(&disk);
    assert!(!Member::start(&disk).unwrap().parts.shared.auth().is_enabled());

    record_offline_change(&disk);
    assert_eq!(
        read(&disk, Path::new("d/member/offline-auth")),
        include_bytes!("../../../tests/data/offline-auth-1")
    );
    for destroy in DESTRUCTIONS {
        let disk = disk.crash(Survival::Everything);
        destroy(&disk);
        assert_refused(&disk, &NoSources);
    }
}

#[test]
fn a_write_after_the_stored_commit_index_reveals_an_offline_change() {
    let disk = with_auth().stop();
    disable_auth(&disk);

    let mut member = Member::restart(&disk);
    let put = pb::PutRequest { key: "later".into(), ..Default::default() };
    let data = pb::InternalRaftRequest { put: Some(put), ..Default::default() }.encode_to_vec().into();
    let commit = member.parts.wal.last_index();
    member.append_entry(
        Entry { index: commit + 1, term: member.term(), kind: EntryKind::Normal, data },
        commit,
    );
    let disk = member.stop();

    for destroy in DESTRUCTIONS {
        let disk = disk.crash(Survival::Everything);
        destroy(&disk);
        assert_refused(&disk, &NoSources);
    }
}

#[test]
fn a_denied_request_does_not_prevent_the_rebuild_of_a_lost_database() {
    let mut member = with_auth();
    member.put("denied", b"");
    let data = member.data();
    let disk = member.stop();

    for destroy in DESTRUCTIONS {
        let disk = disk.crash(Survival::Everything);
        destroy(&disk);
        assert_eq!(Member::start(&disk).unwrap().data(), data);
    }
}

#[test]
fn the_archive_replaces_a_lost_database_with_users() {
    let mut member = with_auth();
    member.work(60);
    member.purge(1);
    let data = member.data();
    let disk = member.stop();

    let archive = Archive(read(&disk, db()));
    disk.remove_file(db()).unwrap();
    let parts = start_beside(&disk, Integrity::default(), Options::example(), &archive).unwrap();
    assert_eq!(Member { disk, parts }.data(), data);
}

const RESTORED: LogPosition = LogPosition { index: 1, term: 1 };

#[test]
fn the_restore_of_a_snapshot_without_keys_is_not_undone() {
    let restored = Member::start(&SimDisk::new()).unwrap().stop();
    edit_offline(&restored, vec![Change::put(BucketId::Cluster, schema::CLUSTER_VERSION, "3.7.0")]);

    for commits in [1, 10] {
        let mut member = Member::start(&SimDisk::new()).unwrap();
        member.work(commits);
        let disk = member.stop();
        replace_db(&disk, &read(&restored, db()));
        assert_refused(&disk, &NoSources);
    }
}

#[test]
fn the_separate_wal_of_an_earlier_restore_is_refused() {
    let mut member = Member::start(&SimDisk::new()).unwrap();
    member.snapshot(RESTORED);
    let disk = member.stop();
    edit_offline(&disk, vec![Change::put(BucketId::Cluster, schema::CLUSTER_VERSION, "3.7.0")]);
    let restored = files(&disk);
    let place = |bytes: &[u8], path: &Path| {
        disk.create_dir_all(path.parent().unwrap(), 0o700).unwrap();
        env::small_file::replace(&disk, path, bytes).unwrap();
    };
    place(&read(&disk, peers::segment()), &Path::new("w").join(peers::segment().file_name().unwrap()));
    let start = || {
        start_from(&disk, Integrity::default(), Options { wal_dir: Some("w".into()), ..Options::example() })
    };

    // The member is killed before its first commit, so its database still looks restored.
    Member { disk: disk.clone(), parts: start().unwrap() }.put("mistake", b"");
    assert!(start().is_ok());

    disk.remove_dir_all(Path::new("d")).unwrap();
    restored.iter().for_each(|(bytes, path)| place(bytes, path));
    assert!(start().is_err_and(|error| error.to_string().contains("older than the restore")));
}

#[test]
fn the_raft_log_has_no_entry_from_before_an_offline_change() {
    let disable_with_record = |disk: &SimDisk| {
        disable_auth(disk);
        record_offline_change(disk);
    };
    let reset_root = |disk: &SimDisk| edit_offline(disk, vec![new_root_password(), raised_auth_revision()]);
    let changes: [fn(&SimDisk); 3] = [disable_with_record, disable_auth, reset_root];

    for change in changes {
        let mut disk = with_auth().stop();
        change(&disk);

        for _ in 0..2 {
            let member = Member::start(&disk).unwrap();
            assert_eq!(member.parts.member.progress().log.0, member.parts.applied + 1);
            disk = member.stop();
        }
    }

    let unchanged = Member::start(&Member::with_marked_value().stop()).unwrap();
    assert_eq!(unchanged.parts.member.progress().log.0, 1);
}
