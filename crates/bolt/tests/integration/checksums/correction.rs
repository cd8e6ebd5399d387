//! Single flipped bits are corrected in a copy, and all other damage is refused.

use env::{Random, SeededRandom};

use super::*;

/// Returns the file, without a persisted freelist as a member writes it, and the spans of its pages.
fn sound() -> (Vec<u8>, Vec<(PageId, u64)>) {
    let options = Options { no_freelist_sync: true, ..options() };
    let db = Db::open(Arc::new(SimDisk::new()), path(), options).unwrap();
    (1..4).for_each(|round| fill(&db, round).unwrap());
    (image(&db.read()).unwrap(), spans(&db.read()))
}

fn corrected(damaged: &[u8]) -> Result<(Vec<u8>, Vec<PageId>), Error> {
    let (state, mut copy) = (bolt::stored_states(&disk_with(damaged), path()).unwrap().remove(0), Vec::new());
    let pages = state.copy_corrected_to(&mut |piece| {
        copy.extend_from_slice(piece);
        Ok(())
    })?;
    Ok((copy, pages))
}

#[test]
fn one_flipped_bit_in_every_page_is_corrected() {
    let (sound, spans) = sound();
    for seed in 0..20 {
        let (mut damaged, mut random) = (sound.clone(), SeededRandom::new(seed));
        for (id, pages) in &spans {
            let bits = 8 * pages * PAGE as u64;
            let bit = [0, bits - 1].get(seed as usize).copied().unwrap_or_else(|| random.below(bits));
            damaged[*id as usize * PAGE + bit as usize / 8] ^= 1 << (bit % 8);
        }
        let (copy, pages) = corrected(&damaged).unwrap();
        assert!(copy == sound && pages.len() == spans.len(), "seed {seed}");
    }
}

#[test]
fn two_flipped_bits_and_zeroed_sectors_are_refused() {
    let (sound, spans) = sound();
    let mut random = SeededRandom::new(1);
    for (id, pages) in spans {
        let start = id as usize * PAGE;
        let (mut flipped, mut zeroed) = (sound.clone(), sound.clone());
        flipped[start + random.below(PAGE as u64) as usize] ^= 1;
        flipped[start + random.below(pages * PAGE as u64) as usize] ^= 2;
        zeroed[start + pages as usize / 2 * PAGE..][..512].fill(0);
        for damaged in [flipped, zeroed] {
            assert!(
                matches!(corrected(&damaged), Err(Error::Corrupt(error)) if error.page == id),
                "page {id}"
            );
        }
    }
}

/// Zeros may be the real damage, and the matching bit a coincidence. That coincidence is likelier in a longer page.
#[test]
fn a_page_that_is_long_or_holds_zeros_is_refused() {
    for value in [vec![0; 600], vec![1; 70_000]] {
        let db = open(&SimDisk::new(), Checksums::On);
        let mut tx = db.write().unwrap();
        tx.create_bucket_if_missing(b"bucket").unwrap().put(b"key", &value).unwrap();
        tx.commit().unwrap();
        let id = db.read().bucket(b"bucket").unwrap().unwrap().root_page();
        let mut damaged = image(&db.read()).unwrap();
        damaged[id as usize * PAGE + 100] ^= 2;
        assert!(matches!(corrected(&damaged), Err(Error::Corrupt(error)) if error.page == id));
    }
}
