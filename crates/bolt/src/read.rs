//! Read transactions and read-only buckets.

use std::sync::Arc;

use crate::cursor::{Cursor, Value};
use crate::error::Error;
use crate::format::{
    BUCKET_HEADER_BYTES, Bounds, BucketHeader, Checksum, Link, MAX_DEPTH, Meta, MetaError, Page, PageError,
    PageFault, PageId, leading_number,
};
use crate::snapshot::{Image, Snapshot};
use crate::verified::Verified;

/// The maximum number of keys that a batch lookup prefetches per page. More would not help, because this many
/// prefetches already load most of the page into the CPU cache.
const PREFETCHED_KEYS: usize = 4;

/// A read transaction: a committed state that does not change until the last clone is dropped.
///
/// Its pages cannot be reused while it is open, so a long-lived transaction makes the file grow. It also keeps the file
/// open and locked.
#[derive(Clone)]
pub struct ReadTx {
    pub(crate) snapshot: Arc<Snapshot>,
}

impl ReadTx {
    /// Creates a read transaction over an in-memory database, such as the contents of a snapshot file.
    pub fn from_image(bytes: Vec<u8>) -> Result<Self, MetaError> {
        let (meta, seal) = crate::open::choose_meta(&mut |buffer, offset| {
            let start = (offset as usize).min(bytes.len());
            let count = buffer.len().min(bytes.len() - start);
            buffer[..count].copy_from_slice(&bytes[start..start + count]);
            Ok(count)
        })
        .map_err(|error| match error {
            crate::open::MetaReadError::Io(_) => MetaError::NotADatabase,
            crate::open::MetaReadError::Meta(error) => error,
        })?;
        if meta.high_water * u64::from(meta.page_size) > bytes.len() as u64 {
            return Err(MetaError::Field {
                txid: meta.txid,
                field: "high-water mark",
                value: meta.high_water,
            });
        }
        let snapshot =
            Snapshot::new(Arc::new(Image(bytes)), None, (meta, seal), Verified::new(meta.high_water));
        Ok(Self { snapshot: Arc::new(snapshot) })
    }

    /// Returns the id of the transaction that committed this state.
    pub fn txid(&self) -> u64 {
        self.snapshot.meta.txid
    }

    /// Returns the meta page of this state.
    pub fn meta(&self) -> &Meta {
        &self.snapshot.meta
    }

    /// Returns the size up to the high-water mark. This is the length of a copy, and what etcd reports as the database
    /// size.
    pub fn size_bytes(&self) -> u64 {
        self.snapshot.size_bytes()
    }

    /// Returns whether any reader has needed the disk since [`crate::Db::release_resident`].
    pub fn has_missed_cache(&self) -> bool {
        self.snapshot.verified.has_missed_cache()
    }

    /// Returns whether every page in use has a checksum.
    pub fn has_all_checksums(&self) -> bool {
        self.snapshot.root().is_complete()
    }

    /// Verifies every page that has a checksum, even if that was done before. Stops at the first damaged page.
    pub fn verify_checksums(&self) -> Result<(), PageError> {
        /// The number of pages that are read ahead together.
        const BATCH: usize = 256;
        for links in crate::reach::checked_pages(&self.snapshot)?.chunks(BATCH) {
            self.snapshot.will_need(links.iter().copied());
            links.iter().try_for_each(|link| self.snapshot.verify(*link))?;
        }
        Ok(())
    }

    /// Returns the root bucket, which contains the top-level buckets.
    pub fn root(&self) -> Bucket<'_> {
        Bucket::root_of(&self.snapshot)
    }

    /// Returns the top-level bucket `name`, if it exists.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_>>, Error> {
        self.root().bucket(name)
    }

    /// Iterates over all top-level buckets in name order.
    pub fn buckets(&self) -> impl Iterator<Item = Result<(&[u8], Bucket<'_>), Error>> {
        self.root().iter().filter_map(|item| match item {
            Ok((name, Value::Bucket(bucket))) => Some(Ok((name, bucket))),
            Ok((_, Value::Data(_))) => None,
            Err(error) => Some(Err(error)),
        })
    }
}

/// A read-only view of a bucket. It is small and cheap to copy.
#[derive(Clone, Copy)]
pub struct Bucket<'tx> {
    snapshot: &'tx Snapshot,
    header: BucketHeader,
    /// The checksum of the root page.
    checksum: Option<Checksum>,
    /// The only page of an inline bucket.
    inline: Option<Page<'tx>>,
}

impl<'tx> Bucket<'tx> {
    pub(crate) fn root_of(snapshot: &'tx Snapshot) -> Self {
        let header = BucketHeader { root: snapshot.meta.root, sequence: snapshot.meta.root_sequence };
        Self { snapshot, header, checksum: snapshot.seal.root, inline: None }
    }

    /// Parses the bucket in element `index` of `leaf`.
    pub(crate) fn parse(snapshot: &'tx Snapshot, leaf: &Page<'tx>, index: usize) -> Result<Self, PageError> {
        let (value, holder) = (leaf.leaf(index)?.value, leaf.id());
        let header = BucketHeader::parse(value, holder)?;
        let inline = match header.root {
            0 => Some(Page::inline(&value[BUCKET_HEADER_BYTES..], holder)?),
            _ => None,
        };
        Ok(Self { snapshot, header, checksum: leaf.bucket_link(index)?.checksum, inline })
    }

    pub(crate) fn root_link(&self) -> Link {
        Link { id: self.header.root, checksum: self.checksum }
    }

    pub(crate) fn snapshot(&self) -> &'tx Snapshot {
        self.snapshot
    }

    /// Returns the root page of the bucket's tree, or 0 if the bucket is inline.
    pub fn root_page(&self) -> PageId {
        self.header.root
    }

    /// Returns the bucket's sequence counter, which etcd leaves at 0.
    pub fn sequence(&self) -> u64 {
        self.header.sequence
    }

    pub(crate) fn first_page(&self) -> Result<Page<'tx>, PageError> {
        match self.inline {
            Some(page) => Ok(page),
            None => self.snapshot.page(self.root_link()),
        }
    }

    /// Returns the value of `key`, or `None` if the key does not exist or holds a bucket.
    pub fn get(&self, key: &[u8]) -> Result<Option<&'tx [u8]>, Error> {
        Ok(self.leaf_for(key)?.found(key)?.filter(|found| !found.is_bucket).map(|found| found.value))
    }

    /// Returns the nested bucket `name`, or `None` if the key does not exist or holds a plain value.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'tx>>, Error> {
        let leaf = self.leaf_for(name)?;
        Ok(match leaf.found(name)? {
            Some(found) if found.is_bucket => Some(Bucket::parse(self.snapshot, &leaf.page, found.index)?),
            _ => None,
        })
    }

    /// Returns a cursor that is positioned before the first key.
    pub fn cursor(&self) -> Cursor<'tx> {
        Cursor::new(*self)
    }

    /// Iterates over all keys in order. The iterator ends after an error.
    pub fn iter(&self) -> Iter<'tx> {
        Iter { cursor: self.cursor(), failed: false }
    }

    /// Returns keys that divide the bucket into ranges of `leaves` leaf pages each. The keys need not exist. Only
    /// branch pages and the first leaf are read. In a corrupt file, the keys may be out of order.
    pub fn dividing_keys(&self, leaves: usize) -> Result<Vec<&'tx [u8]>, Error> {
        let mut level = vec![self.first_page()?];
        if level[0].is_leaf() {
            return Ok(Vec::new());
        }
        for _ in 0..MAX_DEPTH {
            let is_last = self.snapshot.page(level[0].link(0)?)?.is_leaf();
            let children = level.iter().flat_map(|page| (0..page.count()).map(move |index| (page, index)));
            let children = children.take(self.snapshot.meta.high_water as usize);
            if is_last {
                let firsts = children.step_by(leaves.max(1)).skip(1);
                return Ok(firsts.map(|(page, index)| page.key(index)).collect::<Result<_, _>>()?);
            }
            let below = children.map(|(page, index)| self.snapshot.page(page.link(index)?));
            level = below.collect::<Result<_, _>>()?;
            if level.is_empty() || level.iter().any(|page| page.is_leaf()) {
                // The leaves are at different depths, which happens only in a corrupt file.
                return Ok(Vec::new());
            }
        }
        Err(PageFault::TooDeep.on(self.header.root).into())
    }

    /// Looks up several keys at once, returning for each what [`Bucket::get`] would.
    ///
    /// All keys descend the tree together, one level at a time. Most pages are not in the CPU cache, and this lets
    /// their cache misses overlap. If the first eight bytes of several keys show that they lead to the same child, the
    /// branch page is searched only once for all of them. In a corrupt tree, this shortcut can reach a different leaf
    /// than `get` would.
    pub fn get_all<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<&'tx [u8]>>, Error> {
        let mut values = vec![None; keys.len()];
        if keys.is_empty() {
            return Ok(values);
        }
        let wanted = |(index, key): (usize, &K)| Wanted { number: leading_number(key.as_ref()), index };
        let mut all: Vec<Wanted> = keys.iter().enumerate().map(wanted).collect();
        all.sort_unstable_by_key(|wanted| wanted.number);
        let key = |wanted: &Wanted| keys[wanted.index].as_ref();
        let page = self.first_page()?;
        let (mut groups, mut children) = (Vec::with_capacity(keys.len()), Vec::with_capacity(keys.len()));
        groups.push((SearchStep { page, bounds: page.bounds()? }, &all[..]));
        for _ in 0..MAX_DEPTH {
            for (step, mut group) in groups.drain(..) {
                if step.page.is_leaf() {
                    for wanted in group {
                        values[wanted.index] = self.value_on(&step, key(wanted))?;
                    }
                    continue;
                }
                while let Some((first, others)) = group.split_first() {
                    let (child, bounds) = step.child(key(first))?;
                    self.snapshot.prefetch(child.id);
                    self.snapshot.request(child);
                    // Find the following keys that lead to the same child. `bounds` is `None` for the last child of a
                    // branch, which has no upper bound, so all greater keys lead to it.
                    let follows = |other: &&Wanted| {
                        bounds.map_or(other.number > first.number, |bounds| bounds.surround(other.number))
                    };
                    let (together, rest) = group.split_at(1 + others.iter().take_while(follows).count());
                    children.push((child, bounds, together));
                    group = rest;
                }
            }
            if children.is_empty() {
                return Ok(values);
            }
            for (child, bounds, group) in children.drain(..) {
                let page = self.snapshot.page(child)?;
                group.iter().take(PREFETCHED_KEYS).for_each(|wanted| page.prefetch(key(wanted), bounds));
                groups.push((SearchStep { page, bounds }, group));
            }
        }
        Err(PageFault::TooDeep.on(self.header.root).into())
    }

    /// Looks up one key of a batch in `leaf`. If the key is not there, looks it up again from the root. The batch
    /// lookup takes shortcuts, and may have reached the wrong leaf if a branch page is corrupt.
    #[inline(always)]
    fn value_on(&self, leaf: &SearchStep<'tx>, key: &[u8]) -> Result<Option<&'tx [u8]>, Error> {
        match leaf.found(key)? {
            Some(found) if found.is_bucket => Ok(None),
            Some(found) => Ok(Some(found.value)),
            None => self.get(key),
        }
    }

    /// Returns the leaf that covers `key`.
    #[inline]
    fn leaf_for(&self, key: &[u8]) -> Result<SearchStep<'tx>, PageError> {
        let mut step = self.top()?;
        for _ in 0..MAX_DEPTH {
            if step.page.is_leaf() {
                return Ok(step);
            }
            let (child, bounds) = step.child(key)?;
            step = SearchStep { page: self.snapshot.page(child)?, bounds };
        }
        Err(PageFault::TooDeep.on(step.page.id()))
    }

    fn top(&self) -> Result<SearchStep<'tx>, PageError> {
        Ok(SearchStep { page: self.first_page()?, bounds: None })
    }
}

/// One of the keys in a batch lookup.
struct Wanted {
    /// The first eight bytes of the key as a number (see [`leading_number`]).
    number: u64,
    index: usize,
}

/// A page that a search has reached, with the bounds of its keys if they are known.
#[derive(Clone, Copy)]
struct SearchStep<'tx> {
    page: Page<'tx>,
    bounds: Option<Bounds>,
}

impl<'tx> SearchStep<'tx> {
    /// Returns the child of this branch page that covers `key`, and the bounds of that child's keys.
    #[inline(always)]
    fn child(&self, key: &[u8]) -> Result<(Link, Option<Bounds>), PageError> {
        let index = self.page.child_index_within(key, self.bounds)?;
        Ok((self.page.link(index)?, self.page.bounds_below(index)?))
    }

    /// Looks up `key` in this leaf page.
    #[inline(always)]
    fn found(&self, key: &[u8]) -> Result<Option<Found<'tx>>, PageError> {
        let Ok(index) = self.page.search_within(key, self.bounds)? else { return Ok(None) };
        let element = self.page.leaf(index)?;
        Ok(Some(Found { value: element.value, is_bucket: element.is_bucket, index }))
    }
}

/// The result of a successful lookup.
struct Found<'tx> {
    value: &'tx [u8],
    is_bucket: bool,
    /// The index of the element in its leaf.
    index: usize,
}

/// An iterator over the keys and values of a bucket, in key order.
pub struct Iter<'tx> {
    cursor: Cursor<'tx>,
    failed: bool,
}

impl<'tx> Iterator for Iter<'tx> {
    type Item = Result<(&'tx [u8], Value<'tx>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let item = self.cursor.next().transpose();
        self.failed = matches!(item, Some(Err(_)));
        item
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use env::sim::SimDisk;

    use super::*;
    use crate::{Db, Options};

    #[test]
    fn dividing_keys_give_ranges_of_similar_size() {
        // With small pages, the larger bucket has several levels of branch pages.
        for (count, min_ranges) in [(3, 1), (20_000, 50)] {
            let options = Options { page_size: 1024, ..Options::default() };
            let db = Db::open(Arc::new(SimDisk::new()), Path::new("db"), options).unwrap();
            let mut tx = db.write().unwrap();
            let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
            (0..count).for_each(|key: u32| bucket.put(&key.to_be_bytes()[..], &b"value"[..]).unwrap());
            tx.commit().unwrap();
            let tx = db.read();
            let keys = tx.bucket(b"b").unwrap().unwrap().dividing_keys(8).unwrap();
            let inner = keys.iter().map(|key| u32::from_be_bytes((*key).try_into().unwrap()));
            let bounds: Vec<u32> = [0].into_iter().chain(inner).chain([count]).collect();
            assert!(bounds.len() > min_ranges, "{bounds:?}");
            // A page holds at most 40 of these keys.
            assert!(
                bounds.windows(2).all(|pair| pair[0] < pair[1] && pair[1] - pair[0] <= 8 * 40),
                "{bounds:?}"
            );
        }
    }
}
