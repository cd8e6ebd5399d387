//! Makes single blocks of a member's files fail with `EIO`.

use super::peers::{Peers, one_of_three, segment, write_and_stop};
use super::*;

#[test]
fn any_unreadable_page_is_repaired_or_unused() {
    let (sound, _) = write_and_stop(Member::with_marked_value());
    let data = Member::start(&sound).unwrap().data();
    let pages = bolt::stored_states(&sound, db()).unwrap()[0].meta().high_water;

    let mut repaired = 0;
    for page in 0..pages {
        let disk = sound.crash(Survival::Everything);
        disk.fail_reads(db(), page * PAGE..(page + 1) * PAGE);
        let member = Member::start(&disk).unwrap_or_else(|error| panic!("page {page}: {error}"));

        assert_eq!(member.data(), data, "page {page}");
        io::copy(&mut member.parts.backend.snapshot().unwrap(), &mut io::sink()).unwrap();
        repaired += repairs(&disk);
    }
    assert!(repaired >= 5, "{repaired}");
}

#[test]
fn a_running_member_reports_an_unreadable_page() {
    let member = Member::with_marked_value();
    member.parts.backend.commit().unwrap();
    member.disk.fail_reads(db(), 2 * PAGE..u64::MAX);
    member.parts.backend.release_resident();

    assert!(member.parts.store.hash_kv(0).is_err());
    assert_eq!(member.parts.backend.damage()[0].fault, bolt::format::PageFault::Unreadable);
}

#[test]
fn an_unreadable_wal_is_replaced_from_a_peer() {
    let (disk, offset) = write_and_stop(one_of_three());
    let peers = Peers::continuing(&disk);
    disk.fail_reads(segment(), offset..offset + 1);

    assert!(Member::start(&disk).is_err());
    peers.assert_repair(&disk);
}

#[test]
fn an_unreadable_raft_snapshot_is_ignored() {
    let member = one_of_three();
    let data = member.data();
    let name = wal::snap::file_name(member.parts.backend.consistent_position());
    let disk = member.stop();

    disk.fail_reads(&Path::new("d/member/snap").join(name), 0..1);
    assert_eq!(Member::start(&disk).unwrap().data(), data);
}

#[test]
fn an_unreadable_record_of_an_offline_change_still_rules_out_a_replay() {
    let disk = Member::with_marked_value().stop();
    backend::offline::record_auth_revision(&disk, Path::new("d/member"), 5).unwrap();
    disk.fail_reads(Path::new("d/member/offline-auth"), 0..1);
    Member::start(&disk).expect("a sound member starts");

    damage_marked_value(&disk, 0);
    damage_marked_value(&disk, 1);
    assert_refused(&disk, &NoSources);
}

#[test]
fn an_unreadable_wal_of_a_restore_rules_out_a_repair_from_the_separate_wal() {
    let options = Options { wal_dir: Some("w".into()), ..Options::example() };
    let start = |disk: &SimDisk| start_from(disk, Integrity::default(), options.clone());

    let mut restored = Member::start(&SimDisk::new()).unwrap();
    restored.snapshot(LogPosition { index: 1, term: 1 });
    let restored_wal = read(&restored.stop(), segment());

    let disk = SimDisk::new();
    let mut member = Member { disk: disk.clone(), parts: start(&disk).unwrap() };
    let first = wal::read(&disk, Path::new("w"), LogPosition::default()).unwrap().entries;
    first.iter().for_each(|entry| member.apply(entry));
    member.put("mistake", b"");
    let disk = member.stop();

    disk.create_dir_all(Path::new("d/member/wal"), 0o700).unwrap();
    env::small_file::replace(&disk, segment(), &restored_wal).unwrap();
    disk.fail_reads(segment(), 0..1);
    start(&disk).expect("a sound member starts");

    disk.overwrite(db(), 0, &[0; 2 * PAGE as usize]);
    assert!(start(&disk).is_err());
    assert_eq!(repairs(&disk), 0);
}
