//! Compacts a running member whose old revisions are damaged.

use bolt::format::{FLAG_LEAF, PageHeader};

use super::*;

/// Runs a compaction to the current revision. The error has the keys that prevent it.
fn compact(member: &Member) -> Result<(), Vec<Vec<u8>>> {
    let Parts { store, backend, .. } = &member.parts;
    let mvcc::CompactionTicket { change, job } = store.compact(store.current_revision()).unwrap();
    backend.append(backend::WriteSet { changes: vec![change], ..Default::default() });

    let mut job = job.with_batch(50);
    loop {
        let step = store.compaction_step(&mut job).map_err(|_| job.blocking_keys().to_vec())?;
        backend.commit().unwrap();
        if step.finished {
            return Ok(());
        }
    }
}

/// Writes values of `#`, short and long, that are all overwritten or deleted.
fn with_dead_history() -> Member {
    let mut member = Member::with_marked_value();
    for round in 0..40 {
        member.put("deleted", &vec![b'#'; 1000 + round % 7 * 900]);
        let delete = pb::DeleteRangeRequest { key: "deleted".into(), ..Default::default() };
        member.request(pb::InternalRaftRequest { delete_range: Some(delete), ..Default::default() });
    }
    (0..20).for_each(|_| member.put("filler", &[b'f'; 500]));
    member.put("marked", b"new");
    member
}

#[test]
fn damaged_leaves_that_no_key_needs_are_compacted_away() {
    let sound = with_dead_history().stop();
    let reference = Member::start(&sound.crash(Survival::Everything)).unwrap();
    compact(&reference).unwrap();

    let is_dead_leaf = |(id, page): &(u64, &[u8])| {
        PageHeader::parse(page).is_some_and(|header| header.id == *id && header.flags == FLAG_LEAF)
            && page.windows(100).any(|window| window == [b'#'; 100])
    };
    let bytes = read(&sound, db());
    let leaves: Vec<u64> =
        (0..).zip(bytes.chunks(PAGE as usize)).filter(is_dead_leaf).map(|(id, _)| id).collect();
    assert!(leaves.len() > 10);

    for damaged in leaves.chunks(3).chain([&leaves[..1], &leaves[..]]) {
        let member = Member::start(&sound.crash(Survival::Everything)).unwrap();
        damaged.iter().for_each(|page| member.disk.overwrite(db(), page * PAGE, &[0; 512]));
        member.parts.backend.release_resident();
        assert!(member.parts.store.hash_kv(0).is_err());

        assert_eq!(compact(&member), Ok(()), "{damaged:?}");
        assert!(
            member.parts.backend.damage().is_empty() && member.parts.backend.check().is_empty(),
            "{damaged:?}"
        );
        assert!(member.parts.store.compaction_hashes().is_empty(), "the hash would differ from the peers'");

        let disk = member.stop();
        assert_eq!(Member::start(&disk).unwrap().data(), reference.data(), "{damaged:?}");
        assert_eq!(repairs(&disk), 0);
    }
}

#[test]
fn a_damaged_leaf_stays_until_its_live_keys_are_overwritten() {
    let mut member = Member::start(&Member::with_marked_value().stop()).unwrap();
    let marked = read(&member.disk, db()).windows(1000).position(|window| window == &MARKED_VALUE[..1000]);
    member.disk.overwrite(db(), marked.unwrap() as u64, b"damage");
    member.parts.backend.release_resident();

    assert_eq!(compact(&member), Err(vec![b"marked".to_vec()]));
    assert_eq!(member.parts.backend.damage().len(), 1);

    member.put("marked", b"new");
    assert_eq!(compact(&member), Ok(()));
    assert!(member.parts.backend.damage().is_empty());
}
