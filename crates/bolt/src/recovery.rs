//! Recovery points: recent committed states that stay intact for a while, so that a file can be repaired after the disk
//! has lost writes that it had reported as durable.
//!
//! bbolt keeps only the state before the newest one, and reuses its pages in the next commit. With
//! [`Db::keep_recovery_points`], the state before every eighth commit becomes a recovery point, and the last five are
//! kept. Each meta page lists them: recovery point `n` (from 1) is a copy of the first 108 bytes of its own meta page,
//! with the seal, at offset `128 * n`. Other writers drop the list, and that is harmless.
//!
//! The pages that only recovery points need are *held*. They count as free, but are allocated last. The oldest recovery
//! point is given up if the file would otherwise grow while more than 1 % of it is held, and all are given up while the
//! file shrinks. No safety property depends on holding: a state is only used if all its pages match their checksums.

use std::collections::{HashSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use env::{Disk, File, LockKind, OpenMode};

use crate::db::Db;
use crate::error::OpenError;
use crate::format::{MAX_PAGE_SIZE, MIN_PAGE_SIZE, Meta, PageId, SEALED_META_BYTES, Seal, TxId};
use crate::freelist::{Pending, Span};
use crate::read::ReadTx;
use crate::snapshot::Snapshot;
use crate::verified::Verified;

/// The number of commits between two recovery points.
const COMMITS_PER_POINT: u64 = 8;
/// The number of recovery points. The oldest one is then 32 to 40 commits old.
const MAX_POINTS: usize = 5;
/// The distance between two recovery points in a meta page.
const POINT_BYTES: usize = 128;
/// The file may grow for the sake of held pages while they are at most `1 / HELD_DIVISOR` of it, or at most
/// `MIN_HELD_PAGES`.
const HELD_DIVISOR: u64 = 100;
const MIN_HELD_PAGES: u64 = 64;

const _: () = assert!(SEALED_META_BYTES <= POINT_BYTES && (MAX_POINTS + 1) * POINT_BYTES <= MIN_PAGE_SIZE);

/// The recovery points of an open database, and the pages that they hold.
#[derive(Default)]
pub(crate) struct RecoveryPoints {
    pub(crate) is_enabled: bool,
    /// Oldest first.
    points: VecDeque<Point>,
    /// The first page of each allocation since the newest recovery point. No recovery point needs these pages.
    young: HashSet<PageId>,
    held_count: u64,
}

struct Point {
    meta: Meta,
    /// The start of the state's meta page, with its seal.
    image: Vec<u8>,
    /// The pages that were freed while this was the newest recovery point. Later recovery points do not need them.
    held: Vec<Pending>,
}

impl RecoveryPoints {
    /// Makes `state` a recovery point if one is due. Call this before the transaction that follows `state`.
    pub(crate) fn add_if_due(&mut self, state: &Snapshot) {
        let is_due =
            self.points.back().is_none_or(|last| state.meta.txid >= last.meta.txid + COMMITS_PER_POINT);
        if self.is_enabled && is_due && state.root().is_complete() {
            let mut page = state.meta.page(0);
            state.seal.write(&mut page);
            let image = page[..SEALED_META_BYTES].to_vec();
            self.points.push_back(Point { meta: state.meta, image, held: Vec::new() });
            self.young.clear();
        }
    }

    pub(crate) fn has_too_many(&self) -> bool {
        self.points.len() > MAX_POINTS
    }

    /// Returns whether so many pages are held that the file must not grow for their sake.
    pub(crate) fn holds_too_much(&self) -> bool {
        let pages = self.points.back().map_or(0, |last| last.meta.high_water);
        self.held_count > MIN_HELD_PAGES.max(pages / HELD_DIVISOR)
    }

    /// Gives up the oldest recovery point, and returns the pages that it held. Readers may still need them.
    pub(crate) fn remove_oldest(&mut self) -> Option<Vec<Pending>> {
        let held = self.points.pop_front()?.held;
        self.held_count -= held.iter().map(Pending::page_count).sum::<u64>();
        Some(held)
    }

    /// Records a commit, and takes the pages that a recovery point needs out of `freed`.
    pub(crate) fn commit(&mut self, freed: &mut Pending, allocated: &[Span]) {
        let Some(newest) = self.points.back_mut() else { return };
        let held = freed.split_off(|(start, _)| !self.young.remove(&start));
        self.held_count += held.page_count();
        newest.held.push(held);
        self.young.extend(allocated.iter().map(|(start, _)| *start));
    }

    pub(crate) fn held_count(&self) -> u64 {
        self.held_count
    }

    pub(crate) fn held(&self) -> impl Iterator<Item = &Pending> {
        self.points.iter().flat_map(|point| &point.held)
    }

    /// Adds the list of recovery points to a meta page.
    pub(crate) fn write(&self, page: &mut [u8]) {
        let (slots, _) = page.as_chunks_mut::<POINT_BYTES>();
        for (point, slot) in self.points.iter().zip(slots.iter_mut().skip(1)) {
            slot[..SEALED_META_BYTES].copy_from_slice(&point.image);
        }
    }
}

impl Db {
    /// Makes later commits keep some recent states intact, for [`stored_states`].
    pub fn keep_recovery_points(&self) {
        self.shared.writer.lock().freelist.points.is_enabled = true;
    }
}

/// Returns every state that the meta pages of a file describe and that fits in the file, newest first. Any of them may
/// be damaged: a state is sound only if [`ReadTx::has_all_checksums`] and [`ReadTx::verify_checksums`] succeed.
///
/// The file is not modified, and stays locked against writers while a state is open.
///
/// # Errors
/// If the file cannot be read, or another process has it open for writing.
pub fn stored_states(disk: &dyn Disk, path: &Path) -> Result<Vec<ReadTx>, OpenError> {
    let error = |action| move |source| OpenError::Io { path: path.to_owned(), action, source };
    let file = disk.open(path, OpenMode::Read).map_err(error("open the file"))?;
    if !file.try_lock(LockKind::FlockShared).map_err(error("lock the file"))? {
        return Err(OpenError::LockTimeout { path: path.to_owned() });
    }
    let bytes = file.len().map_err(error("read the length of the file"))?;
    let mut states = listed_states(&*file).map_err(error("read the meta pages"))?;
    states.retain(|(meta, _)| meta.high_water * u64::from(meta.page_size) <= bytes);
    states.sort_by_key(|(meta, _)| std::cmp::Reverse::<TxId>(meta.txid));
    states.dedup();
    if states.is_empty() {
        return Ok(Vec::new());
    }
    let map = file.map(bytes as usize).map_err(error("map the file into memory"))?;
    let open = |(meta, seal): (Meta, Seal)| {
        // Each state has its own results, because a page may be sound in one state and overwritten in another.
        let verified = Verified::new(meta.high_water);
        ReadTx { snapshot: Arc::new(Snapshot::new(map.clone(), Some(file.clone()), (meta, seal), verified)) }
    };
    Ok(states.into_iter().map(open).collect())
}

/// Reads both meta pages and the recovery points in them. The page size is unknown if the first meta page is damaged,
/// so the second one is looked for at every possible offset.
fn listed_states(file: &dyn File) -> std::io::Result<Vec<(Meta, Seal)>> {
    let parse = |bytes: &[u8]| Meta::parse(bytes).ok().map(|meta| (meta, Seal::parse(bytes)));
    let mut states: Vec<(Meta, Seal)> = Vec::new();
    let page_sizes = (MIN_PAGE_SIZE.ilog2()..=MAX_PAGE_SIZE.ilog2()).map(|shift| 1_u64 << shift);
    for offset in [0].into_iter().chain(page_sizes) {
        let mut page = [0; MIN_PAGE_SIZE];
        env::read_errors::read_or_zeros(file, &mut page, offset)?;
        let is_here = |(meta, _): &(Meta, Seal)| offset == 0 || offset == u64::from(meta.page_size);
        let Some((meta, seal)) = parse(&page).filter(is_here) else { continue };
        states.push((meta, seal));
        if seal.root.is_some() {
            let (slots, _) = page.as_chunks::<POINT_BYTES>();
            states.extend(slots.iter().skip(1).take(MAX_POINTS).filter_map(|slot| parse(slot)));
        }
        if offset > 0 {
            break;
        }
    }
    Ok(states)
}
