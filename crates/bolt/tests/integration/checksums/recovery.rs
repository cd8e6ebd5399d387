//! Recovery points keep earlier states intact, at a bounded cost in space.

use env::sim::Survival;

use super::*;

/// Commits like a member: appends records, deletes old ones, and updates a small bucket.
fn commit(db: &Db, round: u32, records: u32) {
    let mut tx = db.write().unwrap();
    let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
    for number in round * records..(round + 1) * records {
        bucket.put(&number.to_be_bytes(), &[round as u8; 100]).unwrap();
        if let Some(old) = number.checked_sub(20 * records) {
            bucket.delete(&old.to_be_bytes()).unwrap();
        }
    }
    tx.create_bucket_if_missing(b"meta").unwrap().put(b"round", &round.to_be_bytes()).unwrap();
    tx.commit().unwrap();
}

fn is_sound(state: &ReadTx) -> bool {
    state.has_all_checksums() && state.verify_checksums().is_ok()
}

#[test]
fn a_sound_state_survives_the_loss_of_twenty_commits() {
    let mut recovered_from_a_point = 0;
    for seed in 0..60 {
        let disk = SimDisk::new();
        let db = open(&disk, Checksums::On);
        db.keep_recovery_points();
        let mut history = BTreeMap::new();
        let (durable, lost) = (45 + seed as u32 % 8, 1 + seed as u32 % 20);
        for round in 0..durable + lost {
            if round == durable {
                disk.ignore_syncs(Some(path()));
            }
            commit(&db, round, 3);
            history.insert(db.read().txid(), contents(&db.read()).unwrap());
        }
        let states = bolt::stored_states(&disk.crash(Survival::Random(seed)), path()).unwrap();
        assert!(states.iter().any(is_sound), "seed {seed}");
        for state in states.iter().filter(|state| is_sound(state)) {
            assert_eq!(contents(state).unwrap(), history[&state.txid()], "seed {seed}");
        }
        recovered_from_a_point += usize::from(!states[..2].iter().any(is_sound));
    }
    assert!(recovered_from_a_point > 30, "{recovered_from_a_point}");
}

#[test]
fn held_pages_count_as_free_and_hardly_grow_the_file() {
    let sizes = |keeps_points: bool| {
        let db = Db::open(Arc::new(SimDisk::new()), path(), Options { no_freelist_sync: true, ..options() })
            .unwrap();
        if keeps_points {
            db.keep_recovery_points();
        }
        (0..100).for_each(|round| commit(&db, round, 200));
        db.free_pending_pages();
        let stats = db.stats();
        (stats.size_bytes / PAGE as u64, stats.size_bytes / PAGE as u64 - stats.free_pages)
    };
    let ((plain, plain_in_use), (kept, kept_in_use)) = (sizes(false), sizes(true));
    assert_eq!(plain_in_use, kept_in_use);
    assert!(kept <= plain + 64, "{kept} pages instead of {plain}");
}

#[test]
fn giving_up_a_recovery_point_leaves_readers_alone() {
    let db = open(&SimDisk::new(), Checksums::On);
    db.keep_recovery_points();
    let mut readers = Vec::new();
    for round in 0..90 {
        commit(&db, round, 30);
        if round % 7 == 0 {
            readers.push((db.read(), contents(&db.read()).unwrap()));
        }
        if round % 20 == 19 {
            let mut tx = db.write().unwrap();
            tx.sweep(&mut bolt::Sweep::new(db.stats().size_bytes / PAGE as u64 / 2), 20).unwrap();
            tx.commit().unwrap();
            readers.remove(0);
        }
    }
    db.release_resident();
    for (reader, expected) in readers {
        assert_eq!(contents(&reader).unwrap(), expected);
    }
}

#[test]
fn states_are_found_without_the_first_meta_page_and_not_beyond_the_end_of_the_file() {
    let disk = SimDisk::new();
    let db = open(&disk, Checksums::On);
    db.keep_recovery_points();
    (0..18).for_each(|round| commit(&db, round, 10));
    assert!(matches!(bolt::stored_states(&disk, path()), Err(bolt::OpenError::LockTimeout { .. })));
    drop(db);
    disk.overwrite(path(), 0, &[0; PAGE]);
    let states = bolt::stored_states(&disk, path()).unwrap();
    let (newest, oldest_bytes) = (states[0].txid(), states.last().unwrap().size_bytes());
    assert!(states.len() == 4 && states.iter().all(is_sound));
    drop(states);
    disk.open(path(), OpenMode::ReadWrite).unwrap().set_len(oldest_bytes).unwrap();
    let states = bolt::stored_states(&disk, path()).unwrap();
    assert!(states.len() == 1 && states[0].txid() < newest);
}
