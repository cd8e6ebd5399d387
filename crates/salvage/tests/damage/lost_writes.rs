//! A lost write leaves a page with its earlier contents, in a database without checksums.

use bolt::format::{META_BYTES, PAGE_HEADER_BYTES};

use crate::support::{ENTRIES_PER_COMMIT, Files, PAGE, Workload};
use crate::{
    UNVERIFIED, assert_all_keys, assert_lossless, branch_pages, purged, seeds, unreported, without_wal,
};

/// Removes the checksums from the meta pages, as a commit by etcd does.
pub fn without_checksums(mut files: Files) -> Files {
    for meta in files.db().chunks_mut(PAGE).take(2) {
        meta[PAGE_HEADER_BYTES + META_BYTES..].fill(0);
    }
    files
}

/// Writes 200 keys, of which `key/NNN` has the revision NNN + 2, and compacts.
fn compacted_at(revision: i64) -> Workload {
    let mut workload = Workload::new(21);
    for number in 0..200 {
        workload.put(&format!("key/{number:03}"), 150, 0);
    }
    workload.compact(revision);
    workload
}

/// Overwrites the roots of all transactions with a leaf that holds `key`, and checks that every key is salvaged.
#[track_caller]
fn assert_survives_leaf_as_root(workload: &Workload, key: &str) {
    let sound = without_checksums(without_wal(&workload.files(0)));
    for offset in sound.find(key.as_bytes()) {
        let mut files = sound.clone();
        let leaf = offset / PAGE * PAGE;
        for root in branch_pages(&sound) {
            // A page starts with its own ID.
            files.db().copy_within(leaf + 8..leaf + PAGE, root * PAGE + 8);
        }
        assert_all_keys(workload, &files.salvage(), key);
    }
}

#[test]
fn a_recent_leaf_as_the_root_hides_no_key() {
    assert_survives_leaf_as_root(&compacted_at(100), "key/199");
    assert_survives_leaf_as_root(&compacted_at(100), "key/150");
}

#[test]
fn the_leaf_of_the_compaction_as_the_root_hides_no_key() {
    assert_survives_leaf_as_root(&compacted_at(100), "key/098");
}

#[test]
fn an_update_without_its_earlier_version_reveals_an_outdated_root() {
    let mut workload = compacted_at(201);
    workload.put("key/000", 10, 0);
    assert_survives_leaf_as_root(&workload, "key/199");
}

#[test]
fn a_sound_database_without_checksums_shows_no_fault() {
    for seed in seeds(2) {
        let workload = Workload::mixed(seed, 620, true);
        for unapplied in [0, 20, 21, 300] {
            let salvaged = without_checksums(purged(&workload.files(unapplied))).salvage();
            assert_lossless(&workload, &salvaged, UNVERIFIED, &format!("seed {seed}, {unapplied} unapplied"));
        }
    }
}

#[test]
fn a_lost_page_write_changes_no_key_unreported() {
    let mut failures = Vec::new();
    // Seed 18 has an outdated branch that leads to a deleted key.
    for seed in seeds(2).chain([18]) {
        // With 610 requests, the last writes include a compaction.
        let workload = Workload::mixed(seed, if seed % 2 == 0 { 610 } else { 730 }, true);
        let earlier = workload.files(workload.entries.len() % ENTRIES_PER_COMMIT).db.unwrap();
        let mut sound = without_checksums(workload.files(0));
        sound.segments.drain(..5);

        for (page, contents) in earlier.chunks(PAGE).enumerate().skip(2) {
            let mut files = sound.clone();
            files.db()[page * PAGE..][..PAGE].copy_from_slice(contents);
            if files.db != sound.db {
                failures.extend(unreported(
                    &workload,
                    &files.salvage(),
                    &format!("seed {seed}, page {page}"),
                ));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_value_that_ends_on_an_outdated_overflow_page_is_rebuilt() {
    for pages in 1..=3 {
        let mut workload = compacted_at(100);
        workload.put("long", pages * PAGE, 0);
        workload.put("last", 10, 0);

        let mut files = without_checksums(purged(&workload.files(0)));
        for offset in files.find(b"last") {
            files.db()[offset / PAGE * PAGE..][..PAGE].fill(b'y');
        }
        assert_all_keys(&workload, &files.salvage(), &format!("{pages} pages"));
    }
}

#[test]
fn an_outdated_overflow_page_after_the_last_anchor_is_noticed() {
    let mut workload = compacted_at(100);
    workload.put("long", 3 * PAGE, 0);
    workload.put("between", 10, 0);
    workload.put("long", 3 * PAGE, 0);

    // Without the meta pages, the consistent index is no anchor.
    let mut files = purged(&workload.files(0));
    (0..2).for_each(|page| files.zero(page));
    for offset in files.find(&workload.keys[&b"long"[..]].0[..30]) {
        files.db()[(offset / PAGE + 1) * PAGE..][..PAGE].fill(b'y');
    }
    assert_all_keys(&workload, &files.salvage(), "last value");
}
