//! Damage to a page with a checksum is found by every operation that needs the page.

use std::io::Read;

use bolt::format::PageFault;
use env::sim::WriteFault;
use env::{Random, SeededRandom};

use super::*;

fn sound() -> (SimDisk, Db) {
    let disk = SimDisk::new();
    let db = open(&disk, Checksums::On);
    (0..3).for_each(|round| fill(&db, round).unwrap());
    drop(db);
    let db = Db::open(Arc::new(disk.clone()), path(), options()).unwrap();
    (disk, db)
}

/// Returns the offset of the value of a key in the bucket `tree`.
fn offset_of(db: &Db, key: &[u8]) -> u64 {
    let tx = db.read();
    let image = image(&tx).unwrap();
    let holds_key = |(id, pages): (PageId, u64)| {
        let start = id as usize * PAGE;
        let page = bolt::format::parse_page(&image[start..][..pages as usize * PAGE], id).unwrap();
        let element = page.leaf(page.search(key).unwrap().ok()?).ok()?;
        Some((start + element.position + key.len()) as u64)
    };
    spans(&tx).into_iter().find_map(holds_key).unwrap()
}

#[test]
fn a_flipped_bit_in_any_page_fails_reads_copies_and_defragmentation() {
    let tx = sound().1.read();
    let (sound, expected) = (image(&tx).unwrap(), contents(&tx).unwrap());
    let mut random = SeededRandom::new(1);
    for (id, pages) in spans(&tx) {
        for page in id..id + pages {
            let disk = disk_with(&sound);
            let db = Db::open(Arc::new(disk.clone()), path(), options()).unwrap();
            assert_eq!(contents(&db.read()).unwrap(), expected);
            disk.flip_bit(path(), page * PAGE as u64 + random.below(PAGE as u64), random.below(8) as u8);

            // These verify the page although it has been read before.
            let target = Db::open(Arc::new(disk.clone()), Path::new("target"), options()).unwrap();
            let failure = match page % 3 {
                0 => image(&db.read()).unwrap_err(),
                1 => bolt::compact_into(&db.read(), &target).unwrap_err(),
                _ => db.read().verify_checksums().unwrap_err().into(),
            };
            assert!(matches!(failure, Error::Corrupt(_)), "page {page}: {failure}");
            db.release_resident();
            assert!(
                matches!(contents(&db.read()), Err(Error::Corrupt(error)) if error.page == id),
                "page {page}"
            );
            assert!(db.read().check()[0].to_string().starts_with(&format!("page {id}: checksum mismatch")));
            assert!(damaged_pages(&db).contains(&id));
        }
    }
}

#[test]
fn a_damaged_freelist_is_found() {
    let (disk, db) = sound();
    let freelist = db.read().meta().freelist;
    disk.flip_bit(path(), (freelist + 1) * PAGE as u64 - 1, 0);
    scrub(&db, &disk);
    assert_eq!(damaged_pages(&db), [freelist]);
    assert!(image(&db.read()).is_err());
    drop(db);
    let refused = Db::open(Arc::new(disk), path(), options()).err().unwrap();
    assert!(matches!(refused, bolt::OpenError::Corrupt { source, .. } if source.page == freelist));
}

#[test]
fn only_operations_that_need_a_damaged_leaf_fail() {
    let (disk, db) = sound();
    disk.flip_bit(path(), offset_of(&db, b"00250"), 0);
    drop(db);
    let db = Db::open(Arc::new(disk), path(), options()).unwrap();
    let get =
        |key: &[u8]| db.read().bucket(b"tree")?.unwrap().get(key).map(|value| value.map(<[u8]>::to_vec));
    assert!(get(b"00250").is_err() && get(b"00000").unwrap().is_some());
    assert!(db.read().bucket(b"tree").unwrap().unwrap().get_all(&[b"00000", b"00250"]).is_err());

    // Nearly empty the neighbours, which would then be merged with the damaged leaf.
    for number in (200..300).filter(|number| number % 10 != 0) {
        let mut tx = db.write().unwrap();
        let key = format!("{number:05}");
        let deleted = tx.bucket(b"tree").unwrap().unwrap().delete(key.as_bytes());
        assert_eq!(deleted.is_ok(), get(key.as_bytes()).is_ok());
        tx.commit().unwrap();
    }
    assert!(get(b"00250").is_err(), "no commit has hidden the damage");
    assert_eq!(db.damage().len(), 1);
}

#[test]
fn a_page_is_verified_again_before_it_is_rewritten_or_moved() {
    let (disk, db) = sound();
    contents(&db.read()).unwrap();
    disk.flip_bit(path(), offset_of(&db, b"00250"), 0);
    let mut tx = db.write().unwrap();
    assert!(matches!(tx.bucket(b"tree").unwrap().unwrap().put(b"00250x", b""), Err(Error::Corrupt(_))));
    drop(tx);

    let (disk, db) = sound();
    contents(&db.read()).unwrap();
    let last_leaf =
        [&b"00000"[..], b"00250", b"00499"].map(|key| offset_of(&db, key)).into_iter().max().unwrap();
    disk.flip_bit(path(), last_leaf, 0);
    let mut sweep = bolt::Sweep::new(last_leaf / PAGE as u64);
    while !sweep.is_finished() {
        let mut tx = db.write().unwrap();
        let _ = tx.sweep(&mut sweep, 10);
        tx.commit().unwrap();
    }
    assert_eq!(damaged_pages(&db), [last_leaf / PAGE as u64]);
    assert!(contents(&db.read()).is_err());
}

/// The old contents of a page are valid by themselves, so only the chain from the meta page reveals these faults.
#[test]
fn lost_and_misplaced_writes_never_give_wrong_data() {
    let reference = sound().1;
    fill(&reference, 3).unwrap();
    let expected = contents(&reference.read()).unwrap();
    let mut noticed = 0;
    for skipped in 0..4 {
        for fault in [WriteFault::Lost, WriteFault::Misplaced(40 * PAGE as u64)] {
            let (disk, db) = sound();
            disk.corrupt_write(path(), skipped, fault);
            fill(&db, 3).unwrap();
            scrub(&db, &disk);
            match contents(&db.read()) {
                Ok(found) => assert_eq!(found, expected),
                Err(_) => assert!(!db.damage().is_empty()),
            }
            noticed += usize::from(!db.damage().is_empty());
        }
    }
    assert!(noticed >= 6, "{noticed}");
}

#[test]
fn a_copy_never_returns_the_end_of_a_damaged_page() {
    let (disk, db) = sound();
    let (id, pages) = spans(&db.read()).into_iter().max_by_key(|(_, pages)| *pages).unwrap();
    let expected = image(&db.read()).unwrap();
    let copy = |piece: usize| {
        let (mut reader, mut copy, mut buffer) = (db.read().copy_reader(), Vec::new(), vec![0; piece]);
        loop {
            match reader.read(&mut buffer) {
                Ok(0) => return (copy, None),
                Ok(count) => copy.extend_from_slice(&buffer[..count]),
                Err(error) => {
                    assert!(reader.read(&mut buffer).is_err(), "the error is permanent");
                    return (copy, Some(error.kind()));
                }
            }
        }
    };
    for piece in [7, PAGE, 3000] {
        assert!(copy(piece) == (expected.clone(), None));
    }
    disk.overwrite(path(), (id + pages / 2) * PAGE as u64, &[0; PAGE]);
    for piece in [7, PAGE, 3000] {
        let (copy, error) = copy(piece);
        assert_eq!(error, Some(std::io::ErrorKind::InvalidData));
        assert!(copy.len() < (id + pages) as usize * PAGE);
    }
}

#[test]
fn a_scrub_reads_each_page_once_and_continues_after_damage() {
    let (disk, db) = sound();
    let in_use: u64 = spans(&db.read()).iter().map(|(_, pages)| pages).sum();
    assert_eq!((scrub(&db, &disk).pages(), db.damage()), (in_use, Vec::new()));

    contents(&db.read()).unwrap();
    let [flipped, unreadable, last] = [&b"00000"[..], b"00250", b"large"].map(|key| offset_of(&db, key));
    disk.flip_bit(path(), flipped, 0);
    disk.flip_bit(path(), last + 5000, 0);
    // A direct read covers whole blocks of four pages, so the neighbours of this page become unreadable too.
    disk.fail_reads(path(), unreadable..unreadable + 1);
    scrub(&db, &disk);
    let fault =
        |offset| db.damage().into_iter().find(|error| error.page == offset / PAGE as u64).unwrap().fault;
    assert!(matches!(fault(flipped), PageFault::Checksum { .. }));
    assert!(matches!(fault(last), PageFault::Checksum { .. }));
    assert_eq!(fault(unreadable), PageFault::Unreadable);
}

#[test]
fn a_scrub_finds_a_lost_meta_page() {
    let (disk, db) = sound();
    let txid = db.read().txid();
    disk.overwrite(path(), txid % 2 * PAGE as u64, &[0; PAGE]);
    scrub(&db, &disk);
    assert_eq!(db.damage()[0].fault, PageFault::MetaLost { txid });
}

#[test]
fn a_scrub_ends_without_alarm_while_commits_outrun_it() {
    let (disk, db) = sound();
    let (mut scrub, file) = (Scrub::default(), UncachedFile::open(&disk, path()).unwrap());
    let mut next = 0_u32;
    while !scrub.is_finished() {
        db.scrub(&mut scrub, &file, 2).unwrap();
        let mut tx = db.write().unwrap();
        let mut bucket = tx.bucket(b"tree").unwrap().unwrap();
        for number in next..next + 8 {
            bucket.put(format!("z{number:09}").as_bytes(), &[1; 400]).unwrap();
        }
        next += 8;
        tx.commit().unwrap();
    }
    assert_eq!(db.damage(), []);
}
