//! Tests when a member may trust its own WAL, and which copies it accepts from its peers.

use super::*;

/// Peers that all hold the same database.
pub(super) struct Peers {
    database: Vec<u8>,
    data: (u64, u32),
    pub has_quorum: bool,
}

impl Peers {
    pub(super) fn like(member: Member) -> Self {
        Self { data: member.data(), database: read(&member.stop(), db()), has_quorum: true }
    }

    /// Returns peers that have the history on `disk`, and one more entry.
    pub(super) fn continuing(disk: &SimDisk) -> Self {
        let mut member = Member::start(&disk.crash(Survival::Everything)).unwrap();
        member.put("barrier", b"");
        Self::like(member)
    }

    pub(super) fn assert_repair(&self, disk: &SimDisk) {
        let parts = start_beside(disk, Integrity::default(), Options::example(), self).unwrap();
        assert_eq!(Member { disk: disk.clone(), parts }.data(), self.data);
    }
}

impl Sources for Peers {
    fn copy_from_peer(
        &self,
        _: &str,
        request: &CopyRequest,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        if request.after_barrier && !self.has_quorum {
            return Err(CopyError::Unavailable("no quorum".to_owned()));
        }
        write(&self.database).map_err(CopyError::Write)
    }
}

pub(super) fn unpublished() -> Member {
    let mut member = Member::with_marked_value();
    (2..=3).for_each(|id| member.change(&ConfChange::Add(peer(id))));
    member
}

pub(super) fn one_of_three() -> Member {
    let mut member = unpublished();
    let attributes = proto::membershippb::Attributes {
        name: "m".into(),
        client_urls: vec!["http://127.0.0.1:2379".into()],
    };
    let set = proto::membershippb::ClusterMemberAttrSetRequest {
        member_id: member.parts.member_id.0,
        member_attributes: Some(attributes),
    };
    member
        .request(pb::InternalRaftRequest { cluster_member_attr_set: Some(set.into()), ..Default::default() });

    member.parts.backend.commit().unwrap();
    let position = member.parts.backend.consistent_position();
    let cluster = member.parts.shared.cluster();
    let snapshot = types::Snapshot {
        position,
        conf_state: apply::members::conf_state(&cluster),
        data: cluster.to_v2_store().into(),
    };
    wal::snap::save(&member.disk, Path::new("d/member/snap"), &snapshot).unwrap();
    member.snapshot(position);
    member
}

pub(super) fn segment() -> &'static Path {
    Path::new("d/member/wal/0000000000000000-0000000000000000.wal")
}

/// Writes some keys and stops the member. Also returns the offset of their first WAL record.
pub(super) fn write_and_stop(mut member: Member) -> (SimDisk, u64) {
    let offset = wal::format::read_records(&read(&member.disk, segment())).end.offset;
    (0..10).for_each(|_| member.put("precious", &[b'p'; 300]));
    assert_eq!(wal::segments(&member.disk, Path::new("d/member/wal")).unwrap().len(), 1);
    (member.stop(), offset)
}

/// Does what the manual tells an operator to do if both the database and the WAL are damaged.
fn ask_for_copy(disk: &SimDisk) {
    disk.open(&Marker::path(Path::new("d/member")), OpenMode::CreateNew(0o600)).unwrap();
}

#[test]
fn a_member_that_cannot_confirm_its_wal_waits_for_a_quorum() {
    let (sound, offset) = write_and_stop(one_of_three());
    let with_quorum = Peers::continuing(&sound);
    let lagging = Peers { has_quorum: false, ..Peers::like(one_of_three()) };

    // The longer run of zeros leaves a WAL that looks complete.
    for zeros in [1024, 4096] {
        for destroy in DESTRUCTIONS {
            let disk = sound.crash(Survival::Everything);
            disk.overwrite(segment(), offset, &vec![0; zeros]);
            destroy(&disk);

            assert_refused(&disk, &lagging);
            if zeros == 1024 {
                assert_refused(&disk, &with_quorum);
                ask_for_copy(&disk);
                assert_refused(&disk, &lagging);
            }
            with_quorum.assert_repair(&disk);
        }
    }
}

#[test]
fn a_corrected_root_page_confirms_the_wal() {
    let (disk, offset) = write_and_stop(one_of_three());
    damage_root(&disk);

    let cut = disk.crash(Survival::Everything);
    cut.overwrite(segment(), offset, &[0; 4096]);
    assert_refused(&cut, &NoSources);

    assert!(Member::start(&disk).is_ok());
}

#[test]
fn a_single_member_keeps_the_records_after_a_gap_in_its_wal() {
    let (disk, offset) = write_and_stop(Member::with_marked_value());
    disk.overwrite(segment(), offset, &[0; 1024]);
    assert_refused(&disk, &NoSources);

    for destroy in DESTRUCTIONS {
        let disk = disk.crash(Survival::Everything);
        destroy(&disk);
        assert_refused(&disk, &NoSources);
    }
}

/// Applies `count` writes that the damaged member does not have.
pub(super) fn diverged(mut member: Member, count: usize) -> Member {
    (0..count).for_each(|_| member.put("other", b""));
    member
}

#[test]
fn the_copy_of_another_history_is_rejected() {
    let (disk, offset) = write_and_stop(one_of_three());
    let sound = Peers::continuing(&disk);
    disk.overwrite(segment(), offset + 100, b"damage");

    // The peers were rolled back, and are behind this member or ahead of it.
    for count in [1, 30] {
        assert_refused(&disk, &Peers::like(diverged(one_of_three(), count)));
    }

    // The peers were emptied, and have compacted every revision that could be compared.
    let mut emptied = diverged(unpublished(), 30);
    let compaction =
        pb::CompactionRequest { revision: emptied.parts.store.current_revision(), physical: false };
    emptied.request(pb::InternalRaftRequest { compaction: Some(compaction.into()), ..Default::default() });
    assert_refused(&disk, &Peers::like(emptied));

    sound.assert_repair(&disk);
}

#[test]
fn the_records_after_a_damaged_page_are_compared_too() {
    let (disk, offset) = write_and_stop(one_of_three());
    disk.overwrite(segment(), offset + 100, b"damage");
    damage_marked_value(&disk, 0);
    assert_refused(&disk, &Peers::like(diverged(one_of_three(), 30)));
}

#[test]
fn without_a_database_the_wal_rejects_another_history() {
    let (disk, _) = write_and_stop(one_of_three());
    disk.remove_file(db()).unwrap();
    assert_refused(&disk, &Peers::like(diverged(one_of_three(), 1)));
    assert_refused(&disk, &Peers::like(diverged(unpublished(), 30)));
}

#[test]
fn an_outvoted_member_gets_a_copy_only_if_it_is_preserved_and_has_the_same_keys() {
    let member_dir = Path::new("d/member");
    let quorum = vec![MemberId(2), MemberId(3)];
    let (disk, _) = write_and_stop(one_of_three());
    let same = Peers::continuing(&disk);
    outvoted::record(&disk, member_dir, quorum.clone()).unwrap();

    let unpreserved = disk.crash(Survival::Everything);
    Marker::LostEntries.save(&unpreserved, member_dir).unwrap();
    assert_refused(&unpreserved, &same);

    let member = Member::start(&disk).unwrap();
    outvoted::preserve(&disk, member_dir, &member.parts.backend).unwrap();
    let disk = member.stop();
    Marker::LostEntries.save(&disk, member_dir).unwrap();
    assert_refused(&disk, &Peers::like(diverged(one_of_three(), 30)));

    same.assert_repair(&disk);
    assert_eq!(Marker::load(&disk, member_dir), Some(Marker::WrongHash(quorum)));
    assert!(!disk.exists(Path::new("d/member/quarantine.hash")).unwrap());
}

#[test]
fn a_later_quarantine_keeps_the_databases_of_earlier_ones() {
    let member_dir = Path::new("d/member");
    let mut member = one_of_three();
    let disk = member.disk.clone();

    let mut preserved = Vec::new();
    for _ in 0..3 {
        member.put("key", b"value");
        outvoted::record(&disk, member_dir, vec![MemberId(2)]).unwrap();
        assert!(outvoted::is_unpreserved(&disk, member_dir));

        outvoted::preserve(&disk, member_dir, &member.parts.backend).unwrap();
        outvoted::record(&disk, member_dir, vec![MemberId(3)]).unwrap();
        assert!(!outvoted::is_unpreserved(&disk, member_dir));

        preserved.push(read(&disk, &outvoted::path(member_dir)));
        outvoted::forget(&disk, member_dir).unwrap();
    }

    let kept =
        ["outvoted.1.db", "outvoted.2.db", "outvoted.db"].map(|name| read(&disk, &member_dir.join(name)));
    assert!(preserved == kept && kept[0] != kept[1]);
}

#[test]
fn the_members_that_a_forced_member_has_removed_supply_no_copy() {
    let old_cluster = Peers::like(diverged(one_of_three(), 30));
    let (disk, offset) = write_and_stop(one_of_three());
    let options = Options { force_new_cluster: true, ..Options::example() };
    let mut forced =
        Member::resume(&disk, start_from(&disk, Integrity::default(), options).unwrap()).unwrap();
    forced.put("after", b"");
    let sound = forced.stop();

    // The gap hides the removals from a replay, which therefore still lists the old members.
    for destroy in DESTRUCTIONS {
        let disk = sound.crash(Survival::Everything);
        disk.overwrite(segment(), offset, &[0; 1024]);
        destroy(&disk);
        assert_refused(&disk, &old_cluster);
        ask_for_copy(&disk);
        assert_refused(&disk, &old_cluster);

        let without_removals = sound.crash(Survival::Everything);
        without_removals.open(segment(), OpenMode::ReadWrite).unwrap().set_len(offset + 100).unwrap();
        destroy(&without_removals);
        assert_refused(&without_removals, &old_cluster);
    }
}

#[test]
fn a_single_member_is_not_rebuilt_from_a_wal_that_has_visibly_lost_its_end() {
    let (sound, offset) = write_and_stop(Member::with_marked_value());
    let snapshot = types::Snapshot { position: LogPosition { index: 20, term: 2 }, ..Default::default() };

    let truncate: fn(&SimDisk) = |disk| replace_db(disk, &read(disk, db())[..2 * PAGE as usize]);
    for destroy in [DESTRUCTIONS[2], truncate] {
        let torn = sound.crash(Survival::Everything);
        torn.open(segment(), OpenMode::ReadWrite).unwrap().set_len(offset + 100).unwrap();
        let zeroed = sound.crash(Survival::Everything);
        zeroed.overwrite(segment(), offset, &[0; 4096]);
        wal::snap::save(&zeroed, Path::new("d/member/snap"), &snapshot).unwrap();

        for disk in [torn, zeroed] {
            destroy(&disk);
            assert_refused(&disk, &NoSources);
        }
    }
}

#[test]
fn a_peer_may_have_salted_a_password_differently_but_must_have_the_same_roles() {
    let (sound, _) = write_and_stop(operators::enable_auth(one_of_three()));

    for (password, role, is_accepted) in
        [("salted", "root", true), ("", "root", true), ("old", "other", false)]
    {
        let peer = sound.crash(Survival::Everything);
        let stored =
            Member::start(&peer).unwrap().parts.backend.view().get(backend::BucketId::AuthUsers, b"root");
        let stored = proto::authpb::User::decode(stored.unwrap().unwrap()).unwrap();
        let root = proto::authpb::User { password: password.into(), roles: vec![role.into()], ..stored };
        operators::edit_offline(
            &peer,
            vec![backend::Change::put(backend::BucketId::AuthUsers, "root", root.encode_to_vec())],
        );

        let disk = sound.crash(Survival::Everything);
        ask_for_copy(&disk);
        match is_accepted {
            true => Peers::continuing(&peer).assert_repair(&disk),
            false => assert_refused(&disk, &Peers::continuing(&peer)),
        }
    }
}

#[test]
fn a_flipped_bit_is_corrected_beside_a_torn_record_only_if_the_wal_covers_the_database() {
    let (sound, before_writes) = write_and_stop(one_of_three());
    let end = wal::format::read_records(&read(&sound, segment())).end.offset;
    let data = Member::start(&sound.crash(Survival::Everything)).unwrap().data();
    let torn_at = |offset| {
        let disk = sound.crash(Survival::Everything);
        disk.overwrite(segment(), offset, &[0; 4096]);
        disk.overwrite(
            segment(),
            offset,
            &[&2000_u64.to_le_bytes()[..], b"\x08\x02\x10\x05\x1azzzz"].concat(),
        );
        damage_marked_value(&disk, 0);
        disk
    };

    assert_eq!(Member::start(&torn_at(end)).unwrap().data(), data);
    assert_refused(&torn_at(before_writes), &NoSources);
}
