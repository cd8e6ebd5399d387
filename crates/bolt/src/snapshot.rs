//! One committed state of the database: a meta page and a memory map. This is the crate's only module with `unsafe`
//! code.
//!
//! Reads from the map are sound because of these invariants:
//! - The first `meta.high_water * page_size` bytes are inside both the file and the map. This is checked when the
//!   snapshot is created, and [`crate::Db::cut`] never truncates bytes that a snapshot needs.
//! - Pages that a snapshot can reach are never written while the snapshot is alive. The writer uses copy-on-write, and
//!   only reuses pages that [`crate::freelist`] has released. A corrupt file cannot break this rule either: opening for
//!   writing always builds the freelist from the *unreachable* pages, and rejects a page that is referenced twice.
//!   Debug builds assert this rule at each write ([`crate::write_check`]).
//! - Only the holder of the file lock writes to the file.
//!
//! Pages 0 and 1 are overwritten in place, so they are always read with file I/O and never through the map.

use std::sync::Arc;

use env::{File, Mapping};

use crate::format::{
    Checksum, FREELIST_NOT_PERSISTED, Link, Meta, PAGE_HEADER_BYTES, Page, PageError, PageFault, PageHeader,
    PageId, Seal,
};
use crate::verified::Verified;

/// Pages at most this far apart share one readahead request. The request also reads the pages in between. That costs
/// little: they are few, and they may be overflow pages that are needed anyway.
const MAX_READ_AHEAD_GAP: PageId = 16;
/// A scan reads ahead at most this many pages of one long value. The rest is requested when the page is verified.
const MAX_READ_AHEAD_SPAN: u64 = 64;
/// A page with its overflow pages is requested from the disk in one piece if it has at least this many pages. For fewer
/// pages, the system call would cost too much when they are cached.
const MIN_READ_AHEAD_SPAN: u64 = 8;

/// A committed state, shared by its readers. It stays readable as long as a reference to it exists.
pub(crate) struct Snapshot {
    pub(crate) map: Arc<dyn Mapping>,
    /// The database file, for reading pages with file I/O. Free pages must not be read through the memory map, because
    /// the writer may be overwriting them. `None` for an in-memory database.
    pub(crate) file: Option<Arc<dyn File>>,
    pub(crate) meta: Meta,
    pub(crate) seal: Seal,
    pub(crate) verified: Verified,
    page_size: usize,
    /// The byte offset of the high-water mark.
    limit: usize,
}

impl Snapshot {
    /// Creates a snapshot. The caller must have checked that all of its pages are inside the file.
    ///
    /// # Panics
    /// If the map is smaller than the database.
    pub(crate) fn new(
        map: Arc<dyn Mapping>,
        file: Option<Arc<dyn File>>,
        (meta, seal): (Meta, Seal),
        verified: Verified,
    ) -> Self {
        let page_size = meta.page_size as usize;
        let limit = meta.high_water as usize * page_size;
        assert!(limit <= map.len(), "the map must cover all pages up to the high-water mark");
        Self { map, file, meta, seal, verified, page_size, limit }
    }

    /// Returns the link to the root page of the root bucket.
    pub(crate) fn root(&self) -> Link {
        Link { id: self.meta.root, checksum: self.seal.root }
    }

    /// Returns the link to the persisted freelist, if there is one.
    pub(crate) fn freelist(&self) -> Option<Link> {
        let id = self.meta.freelist;
        (id != FREELIST_NOT_PERSISTED).then_some(Link { id, checksum: self.seal.freelist })
    }

    pub(crate) fn page_size(&self) -> usize {
        self.page_size
    }

    /// Length of the database in bytes.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.limit as u64
    }

    /// Returns `len` bytes at a file offset. They must all be on pages that this state can reach.
    ///
    /// # Panics
    /// If the range extends past the end of the database or overlaps a meta page.
    #[inline]
    pub(crate) fn bytes(&self, offset: usize, len: usize) -> &[u8] {
        assert!(offset >= 2 * self.page_size && offset <= self.limit && len <= self.limit - offset);
        // SAFETY: the assertion ensures that the range is after the meta pages and below the high-water mark, and so
        // inside the file. It is not written while `self` is alive; see the module documentation.
        unsafe { self.map.slice(offset, len) }
    }

    /// Returns the header and the bytes of page `id`, including its overflow pages. This verifies no checksum.
    #[inline(always)]
    pub(crate) fn raw(&self, id: PageId) -> Result<(PageHeader, &[u8]), PageError> {
        let high_water = self.meta.high_water;
        if id < 2 || id >= high_water {
            return Err(PageFault::OutOfBounds { high_water }.on(id));
        }
        let offset = id as usize * self.page_size;
        let mut bytes = self.bytes(offset, self.page_size);
        let header = PageHeader::parse(bytes).ok_or(PageFault::Truncated { count: 0 }.on(id))?;
        if header.id != id {
            return Err(PageFault::WrongId { found: header.id }.on(id));
        }
        if header.overflow > 0 {
            let pages = u64::from(header.overflow) + 1;
            if pages > high_water - id {
                return Err(PageFault::OverflowOutOfBounds { overflow: header.overflow, high_water }.on(id));
            }
            bytes = self.bytes(offset, pages as usize * self.page_size);
        }
        Ok((header, bytes))
    }

    /// Like [`Snapshot::raw`], but verifies the page's checksum unless that was done before.
    #[inline(always)]
    pub(crate) fn load(&self, link: Link) -> Result<(PageHeader, &[u8]), PageError> {
        if !self.verified.contains(link.id) {
            self.verify(link)?;
        }
        self.raw(link.id)
    }

    /// Verifies the page's checksum, if it has one, even if that was done before.
    #[inline]
    pub(crate) fn verify(&self, link: Link) -> Result<(), PageError> {
        match link.checksum {
            Some(checksum) => self.verify_checksum(link.id, checksum),
            None => self.unchecked(link.id).map(drop),
        }
    }

    #[inline(never)]
    fn verify_checksum(&self, id: PageId, checksum: Checksum) -> Result<(), PageError> {
        let pages = self.span(Link { id, checksum: Some(checksum) })?;
        self.will_read(id, pages);
        self.check_readable(id, pages)?;
        let bytes = self.bytes(id as usize * self.page_size, pages as usize * self.page_size);
        checksum.verify(bytes, id).map_err(|error| self.verified.report(error))?;
        self.verified.insert(id);
        Ok(())
    }

    /// Like [`Snapshot::raw`], for a page that has not been verified, and so may be unreadable.
    pub(crate) fn unchecked(&self, id: PageId) -> Result<(PageHeader, &[u8]), PageError> {
        if id < self.meta.high_water {
            self.check_readable(id, 1)?;
        }

        let (header, bytes) = self.raw(id)?;
        if header.overflow > 0 {
            self.check_readable(id, u64::from(header.overflow) + 1)?;
        }
        Ok((header, bytes))
    }

    /// Reads pages that are not cached with file I/O, because a read error in the map would end the process.
    fn check_readable(&self, id: PageId, pages: u64) -> Result<(), PageError> {
        let Some(file) = &self.file else { return Ok(()) };

        for page in (id..id + pages).filter(|page| !self.is_cached(*page)) {
            // The read below would otherwise fetch either this page alone, or far more than these pages.
            if page == id && pages < MIN_READ_AHEAD_SPAN {
                self.map.will_need(id as usize * self.page_size, pages as usize * self.page_size);
            }

            let is_readable = match file.read_at(&mut vec![0; self.page_size], page * self.page_size as u64) {
                Ok(count) => count == self.page_size,
                Err(error) => !env::is_media_error(&error),
            };
            if !is_readable {
                return Err(self.verified.report(PageFault::Unreadable.on(id)));
            }
        }
        Ok(())
    }

    fn is_cached(&self, id: PageId) -> bool {
        self.verified
            .is_cached(id, |first| self.map.cached_blocks(first as usize * self.page_size, self.page_size))
    }

    /// Starts reading a page from the disk if it is not cached, so that the reads of several pages overlap.
    #[inline]
    pub(crate) fn request(&self, link: Link) {
        if !self.verified.contains(link.id) && link.id < self.meta.high_water && !self.is_cached(link.id) {
            self.will_need([link].into_iter());
        }
    }

    /// Returns the length of a page in pages, and checks that they are inside the database. The page is read only if it
    /// has no checksum.
    pub(crate) fn span(&self, link: Link) -> Result<u64, PageError> {
        let Some(checksum) = link.checksum else {
            return Ok(u64::from(self.unchecked(link.id)?.0.overflow) + 1);
        };
        let (id, pages, high_water) = (link.id, checksum.pages(), self.meta.high_water);
        if id < 2 || id >= high_water || pages == 0 || pages > high_water - id {
            return Err(self.verified.report(PageFault::OutOfBounds { high_water }.on(id)));
        }
        Ok(pages)
    }

    /// Announces that all of the `pages` pages at `id` are about to be read. Without this, each of them that is not
    /// cached would cost a disk read of its own.
    pub(crate) fn will_read(&self, id: PageId, pages: u64) {
        if pages >= MIN_READ_AHEAD_SPAN {
            self.map.will_need(id as usize * self.page_size, pages as usize * self.page_size);
        }
    }

    /// Asks the kernel to read these pages ahead, combining nearby pages into one request.
    pub(crate) fn will_need(&self, pages: impl Iterator<Item = Link>) {
        let advise = |first: PageId, last: PageId| {
            let pages = (last - first) as usize + 1;
            self.map.will_need(first as usize * self.page_size, pages * self.page_size);
        };
        let mut span: Option<(PageId, PageId)> = None;
        for link in pages.filter(|link| link.id < self.meta.high_water) {
            let page = link.id;
            let end = page + link.checksum.map_or(1, Checksum::pages).clamp(1, MAX_READ_AHEAD_SPAN) - 1;
            span = match span {
                Some((first, last)) if page > last && page - last <= MAX_READ_AHEAD_GAP => Some((first, end)),
                before => {
                    if let Some((first, last)) = before {
                        advise(first, last);
                    }
                    Some((page, end))
                }
            };
        }
        if let Some((first, last)) = span {
            advise(first, last);
        }
    }

    /// Prefetches the header of page `id` into the CPU cache, if the page exists.
    #[inline]
    pub(crate) fn prefetch(&self, id: PageId) {
        if (2..self.meta.high_water).contains(&id) {
            env::cpu_cache::prefetch(self.bytes(id as usize * self.page_size, PAGE_HEADER_BYTES));
        }
    }

    /// Like [`Snapshot::prefetch`], for the whole page without its overflow pages.
    pub(crate) fn prefetch_whole(&self, id: PageId) {
        if (2..self.meta.high_water).contains(&id) {
            let page = self.bytes(id as usize * self.page_size, self.page_size);
            page.chunks(env::cpu_cache::MAX_PREFETCH_BYTES).for_each(env::cpu_cache::prefetch);
        }
    }

    /// Returns a branch or leaf page, after verifying its checksum unless that was done before.
    #[inline(always)]
    pub(crate) fn page(&self, link: Link) -> Result<Page<'_>, PageError> {
        let (header, bytes) = self.load(link)?;
        Page::of(bytes, header, link)
    }
}

/// Implements [`Mapping`] for an in-memory database.
pub(crate) struct Image(pub(crate) Vec<u8>);

impl Mapping for Image {
    fn len(&self) -> usize {
        self.0.len()
    }

    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        &self.0[offset..offset + len]
    }

    fn release_resident(&self) {}

    fn will_need(&self, _: usize, _: usize) {}

    fn lock(&self, _: usize) -> std::io::Result<()> {
        Ok(())
    }

    fn unlock(&self) {}
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::path::Path;

    use env::sim::SimDisk;
    use parking_lot::Mutex;

    use super::*;
    use crate::read::Bucket;
    use crate::{Db, Options};

    /// A mapping that records all readahead requests.
    struct RecordingMap(Image, Mutex<Vec<std::ops::Range<usize>>>);

    impl Mapping for RecordingMap {
        fn len(&self) -> usize {
            self.0.len()
        }
        unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
            // SAFETY: the caller upholds the same contract.
            unsafe { self.0.slice(offset, len) }
        }
        fn release_resident(&self) {}
        fn will_need(&self, offset: usize, len: usize) {
            self.1.lock().push(offset..offset + len);
        }
        fn lock(&self, _: usize) -> std::io::Result<()> {
            Ok(())
        }
        fn unlock(&self) {}
    }

    /// Returns a database that is not cached, with the keys 0 to 1,999 in bucket `b`.
    fn recorded() -> (Snapshot, Arc<RecordingMap>) {
        let db = Db::open(Arc::new(SimDisk::new()), Path::new("db"), Options::default()).unwrap();
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
        for key in 0..2000_u32 {
            bucket.put(&key.to_be_bytes(), &[7; 1000]).unwrap();
        }
        tx.commit().unwrap();
        let mut image = Vec::new();
        db.read().copy_reader().read_to_end(&mut image).unwrap();
        let (meta, seal) = (db.read().snapshot.meta, db.read().snapshot.seal);
        let map = Arc::new(RecordingMap(Image(image), Mutex::default()));
        (Snapshot::new(map.clone(), None, (meta, seal), Verified::new(meta.high_water)), map)
    }

    #[test]
    fn a_batch_lookup_requests_its_leaves_from_the_disk_once() {
        let (snapshot, map) = recorded();
        let bucket = Bucket::root_of(&snapshot).bucket(b"b").unwrap().unwrap();
        let keys = [5_u32, 900, 1500].map(u32::to_be_bytes);

        for value in bucket.get_all(&keys).unwrap() {
            let at = value.unwrap().as_ptr() as usize - map.0.0.as_ptr() as usize;
            assert!(map.1.lock().iter().any(|range| range.contains(&at)));
        }
        assert!(snapshot.verified.has_missed_cache());

        map.1.lock().clear();
        bucket.get_all(&keys).unwrap();
        assert!(map.1.lock().is_empty());
    }

    /// A compaction scans gigabytes, which would take minutes if each page were read from disk separately.
    #[test]
    fn only_long_scans_read_ahead() {
        let (snapshot, map) = recorded();

        // Opening the file or starting a copy must not read all leaves an extra time.
        crate::reach::pages_in_use(&snapshot).unwrap();
        let requested: usize = map.1.lock().drain(..).map(|range| range.len()).sum();
        assert!(requested < map.len() / 10, "{requested} bytes");

        let mut cursor = Bucket::root_of(&snapshot).bucket(b"b").unwrap().unwrap().cursor();
        let mut next = cursor.seek(&100_u32.to_be_bytes()).unwrap();
        for _ in 0..5 {
            next = cursor.next().unwrap();
        }
        assert!(map.1.lock().is_empty());
        let (mut pages, mut misses) = (0, 0);
        while let Some((key, _)) = next {
            let at = key.as_ptr() as usize - map.0.0.as_ptr() as usize;
            pages += 1;
            misses += usize::from(!map.1.lock().iter().any(|range| range.contains(&at)));
            next = cursor.next().unwrap();
        }
        assert!(pages > 1800 && misses < pages / 20, "{misses} of {pages}");
        assert!(map.1.lock().len() < 50, "requests should be combined: {:?}", map.1.lock());
    }
}
