//! Files that other writers have created or modified, and the stored format.

use std::io::Read;

use super::*;

fn unpack(bytes: &[u8]) -> Vec<u8> {
    let mut unpacked = Vec::new();
    flate2::read::GzDecoder::new(bytes).read_to_end(&mut unpacked).unwrap();
    unpacked
}

/// Adds checksums in small steps until there is nothing left to do. Returns the number of steps.
fn seal(db: &Db) -> usize {
    (0..).find(|_| db.add_checksums(4).unwrap() == 0).unwrap()
}

#[test]
fn version_1_is_still_verified() {
    let stored = unpack(include_bytes!("../../fixtures/checksums-1.db.gz"));
    let reference = open(&SimDisk::new(), Checksums::On);
    (0..3).for_each(|round| fill(&reference, round).unwrap());
    let tx = ReadTx::from_image(stored.clone()).unwrap();
    assert!(tx.has_all_checksums());
    assert_eq!(tx.check(), []);
    assert_eq!(contents(&tx).unwrap(), contents(&reference.read()).unwrap());

    // The documented layout, read without this crate's parser.
    let word = |at: usize| u32::from_le_bytes(stored[at..at + 4].try_into().unwrap());
    let meta = tx.txid() as usize % 2 * PAGE;
    assert_eq!((&stored[meta + 80..meta + 84], word(meta + 84)), (&b"rcks"[..], 1));
    assert_eq!(word(meta + 104), crc32c::crc32c(&stored[meta + 16..meta + 104]));
    let crc_of = |page: u64| crc32c::crc32c(&stored[page as usize * PAGE..][..PAGE]);
    assert_eq!((word(meta + 88), word(meta + 92)), (crc_of(tx.meta().root), 0xC000_0001));
    let entry = (tx.meta().root as usize + 1) * PAGE - 2 * 8;
    let second_bucket = tx.bucket(b"single").unwrap().unwrap().root_page();
    assert_eq!((word(entry), word(entry + 4)), (crc_of(second_bucket), 0x4000_0001));

    let states = bolt::stored_states(&disk_with(&stored), path()).unwrap();
    assert_eq!(states.iter().map(ReadTx::txid).collect::<Vec<_>>(), [4, 3, 2]);
    assert!(states.iter().all(ReadTx::has_all_checksums));
    // Only the older meta page lists the recovery point. The last commit gave it up and reused its pages.
    let is_sound: Vec<bool> = states.iter().map(|state| state.verify_checksums().is_ok()).collect();
    assert_eq!(is_sound, [true, true, false]);
}

#[test]
fn a_file_of_etcd_gets_checksums_without_rewriting_its_leaves() {
    let disk = disk_with(&unpack(include_bytes!("../../fixtures/snapshot-3.5.30.db.gz"))[..122_880]);
    let db = open(&disk, Checksums::On);
    let (before, old_image) = (contents(&db.read()).unwrap(), image(&db.read()).unwrap());
    scrub(&db, &disk);
    assert!(!db.read().has_all_checksums() && db.damage().is_empty());
    assert!(seal(&db) > 1 && db.read().has_all_checksums());
    assert_eq!(contents(&db.read()).unwrap(), before);

    let new_image = image(&db.read()).unwrap();
    let is_rewritten = |(id, _): &(PageId, u64)| {
        let page = *id as usize * 4096..(*id as usize + 1) * 4096;
        old_image.get(page.clone()) != new_image.get(page)
    };
    assert_eq!(spans(&db.read()).into_iter().filter(is_rewritten).count(), 2, "the root and one branch");
    let txid = db.read().txid();
    assert_eq!((db.add_checksums(4).unwrap(), db.read().txid()), (0, txid));
}

/// With checksums off, this crate leaves tables with wrong contents in the pages that it writes and in their neighbours.
/// That is worse than what etcd leaves.
#[test]
fn writers_in_turn_raise_no_alarm() {
    let disk = SimDisk::new();
    for round in 0..12 {
        let checksums = if round % 3 == 1 { Checksums::Off } else { Checksums::On };
        let db = open(&disk, checksums);
        assert_eq!(db.read().has_all_checksums(), round > 0 && round % 3 == 0, "round {round}");
        let mut tx = db.write().unwrap();
        tx.create_bucket_if_missing(b"tree")
            .unwrap()
            .put(format!("{:05}", round * 40).as_bytes(), b"new")
            .unwrap();
        tx.commit().unwrap();
        // Mix ordinary commits with a partly finished addition of checksums.
        db.add_checksums(3).unwrap();
        if round % 4 == 0 {
            fill(&db, round as u8).unwrap();
        }
        let expected = contents(&db.read()).unwrap();
        seal(&db);
        scrub(&db, &disk);
        assert_eq!((db.read().has_all_checksums(), db.damage()), (checksums == Checksums::On, Vec::new()));
        assert_eq!(contents(&ReadTx::from_image(image(&db.read()).unwrap()).unwrap()).unwrap(), expected);
    }
}

#[test]
fn pages_that_got_checksums_later_are_verified() {
    let disk = SimDisk::new();
    fill(&open(&disk, Checksums::Off), 1).unwrap();
    let db = open(&disk, Checksums::On);
    seal(&db);
    let sound = image(&db.read()).unwrap();
    for (id, pages) in spans(&db.read()) {
        let mut damaged = sound.clone();
        damaged[(id + pages) as usize * PAGE - 1] ^= 1;
        assert!(contents(&ReadTx::from_image(damaged).unwrap()).is_err(), "page {id}");
    }
}

#[test]
fn an_unchecked_page_that_cannot_be_parsed_is_reported_and_skipped() {
    let disk = SimDisk::new();
    fill(&open(&disk, Checksums::Off), 1).unwrap();
    let db = Db::open(Arc::new(disk.clone()), path(), options()).unwrap();
    let broken = db.read().bucket(b"single").unwrap().unwrap().root_page();
    disk.overwrite(path(), broken * PAGE as u64, &[0; PAGE]);
    assert!(seal(&db) > 1);
    assert_eq!((db.read().has_all_checksums(), damaged_pages(&db)), (false, vec![broken]));
}

#[test]
fn checksums_can_be_turned_off_to_read_a_damaged_file() {
    let disk = SimDisk::new();
    let db = open(&disk, Checksums::On);
    fill(&db, 1).unwrap();
    let (expected, root) = (contents(&db.read()).unwrap(), db.read().meta().root);
    drop(db);
    disk.flip_bit(path(), root * PAGE as u64 + 900, 0);
    assert!(Db::open(Arc::new(disk.clone()), path(), options()).is_err());
    assert_eq!(contents(&open(&disk, Checksums::Off).read()).unwrap(), expected);
}
