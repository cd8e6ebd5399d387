//! One committed state of the database: a meta and a view of the file. The only module with `unsafe`.
//!
//! Invariants that make the reads sound:
//! - `meta.high_water * page_size` bytes lie inside the file and inside the map (checked when the
//!   snapshot is made; [`crate::Db::cut`] never shortens the file below what a snapshot needs);
//! - pages that a snapshot can reach are never written while the snapshot lives: the writer works
//!   by copy-on-write and takes only pages from the freelist, which are released by the rules in
//!   [`crate::freelist`]. At open for writing the freelist is always made from the pages that are
//!   *not* reachable, and a page that is referenced twice is refused, so that also a damaged file
//!   cannot break this rule;
//! - only the holder of the file's lock writes to it.
//!
//! Pages 0 and 1 are rewritten in place, so they are read through the file and never from here.

use std::sync::Arc;

use env::{File, Mapping};

use crate::format::{Meta, PAGE_HEADER_BYTES, Page, PageError, PageFault, PageHeader, PageId};

/// Pages that are so near to each other are read together: what lies between belongs to the first one, or costs little.
const NEAR: PageId = 16;

/// A committed state. Readers share it; it stays readable as long as anybody holds it.
pub(crate) struct Snapshot {
    pub(crate) map: Arc<dyn Mapping>,
    /// For reading free pages, which must not be read from the map; `None` for an image in memory.
    pub(crate) file: Option<Arc<dyn File>>,
    pub(crate) meta: Meta,
    page_size: usize,
    /// End of the last page below the high-water mark.
    limit: usize,
}

impl Snapshot {
    /// A state whose pages all lie inside the file, which the caller has checked.
    ///
    /// # Panics
    /// If the map is smaller than the database.
    pub(crate) fn new(map: Arc<dyn Mapping>, file: Option<Arc<dyn File>>, meta: Meta) -> Self {
        let page_size = meta.page_size as usize;
        let limit = meta.high_water as usize * page_size;
        assert!(limit <= map.len(), "the map covers all pages up to the high-water mark");
        Self { map, file, meta, page_size, limit }
    }

    pub(crate) fn page_size(&self) -> usize {
        self.page_size
    }

    /// Length of the database in bytes.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.limit as u64
    }

    /// Bytes at a position of the file, all of them on pages that this state can reach.
    ///
    /// # Panics
    /// If they reach outside the database or into a meta page.
    #[inline]
    pub(crate) fn bytes(&self, offset: usize, len: usize) -> &[u8] {
        assert!(offset >= 2 * self.page_size && offset <= self.limit && len <= self.limit - offset);
        // SAFETY: the range was just checked to lie below the high-water mark and so inside the
        // file, and behind the meta pages. Nobody writes it while `self` lives: see the module.
        unsafe { self.map.slice(offset, len) }
    }

    /// The complete bytes of page `id`, overflow pages included, and its header.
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

    /// Has the system read these pages from the disk, neighbours together.
    pub(crate) fn will_need(&self, pages: impl Iterator<Item = PageId>) {
        let tell = |first: PageId, last: PageId| {
            let pages = (last - first) as usize + 1;
            self.map.will_need(first as usize * self.page_size, pages * self.page_size);
        };
        let mut span: Option<(PageId, PageId)> = None;
        for page in pages.filter(|page| *page < self.meta.high_water) {
            span = match span {
                Some((first, last)) if page > last && page - last <= NEAR => Some((first, page)),
                before => {
                    if let Some((first, last)) = before {
                        tell(first, last);
                    }
                    Some((page, page))
                }
            };
        }
        if let Some((first, last)) = span {
            tell(first, last);
        }
    }

    /// Asks the processor for the beginning of page `id`, if there is such a page.
    #[inline]
    pub(crate) fn prefetch(&self, id: PageId) {
        if (2..self.meta.high_water).contains(&id) {
            env::cache::prefetch(self.bytes(id as usize * self.page_size, PAGE_HEADER_BYTES));
        }
    }

    /// Page `id` of a tree.
    #[inline(always)]
    pub(crate) fn page(&self, id: PageId) -> Result<Page<'_>, PageError> {
        let (header, bytes) = self.raw(id)?;
        Page::of(bytes, header, id)
    }
}

/// A database image in memory as a [`Mapping`].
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

    /// Notes what it is told.
    struct Listening(Image, Mutex<Vec<std::ops::Range<usize>>>);

    impl Mapping for Listening {
        fn len(&self) -> usize {
            self.0.len()
        }
        unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
            // SAFETY: as the caller promises.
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

    /// A compaction walks through gigabytes, which takes minutes if each page is read by itself.
    #[test]
    fn a_long_way_is_read_ahead_and_a_short_one_is_not() {
        let db = Db::open(Arc::new(SimDisk::new()), Path::new("db"), Options::default()).unwrap();
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
        for key in 0..2000_u32 {
            bucket.put(&key.to_be_bytes(), &[7; 1000]).unwrap();
        }
        tx.commit().unwrap();
        let mut image = Vec::new();
        db.read().copy_reader().read_to_end(&mut image).unwrap();
        let meta = db.read().snapshot.meta;
        let map = Arc::new(Listening(Image(image), Mutex::default()));
        let snapshot = Snapshot::new(map.clone(), None, meta);

        let mut cursor = Bucket::root_of(&snapshot).bucket(b"b").unwrap().unwrap().cursor();
        let mut next = cursor.seek(&100_u32.to_be_bytes()).unwrap();
        for _ in 0..5 {
            next = cursor.next().unwrap();
        }
        assert!(map.1.lock().is_empty());
        let (mut pages, mut surprises) = (0, 0);
        while let Some((key, _)) = next {
            let at = key.as_ptr() as usize - map.0.0.as_ptr() as usize;
            pages += 1;
            surprises += usize::from(!map.1.lock().iter().any(|told| told.contains(&at)));
            next = cursor.next().unwrap();
        }
        assert!(pages > 1800 && surprises < pages / 20, "{surprises} of {pages}");
        assert!(map.1.lock().len() < 50, "many at once: {:?}", map.1.lock());
    }
}
