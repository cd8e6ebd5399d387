//! Write transactions. Puts, deletes and bucket changes happen in memory, and [`crate::commit`] makes them durable.
//!
//! Nothing is written and no page is allocated before the commit, so dropping a transaction rolls it back. Nodes are
//! merged and split into pages only at commit time. Until then the trees keep their shape, and leaves may grow far
//! larger than a page. A bucket can therefore cache the leaf that it used last ([`Hint`]), so that a put in ascending
//! key order costs one comparison and one append.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use parking_lot::MutexGuard;

use crate::db::{Db, Writer};
use crate::error::Error;
use crate::format::{
    BUCKET_HEADER_BYTES, BucketHeader, Checksum, FLAG_LEAF, Link, MAX_DEPTH, MAX_KEY_BYTES, MAX_VALUE_BYTES,
    Meta, PAGE_HEADER_BYTES, Page, PageError, PageFault, PageHeader, PageId,
};
use crate::freelist::Span;
use crate::node::{Body, BranchEntry, LeafEntry, Location, NodeId, Nodes};
use crate::reach::for_each_span;

/// The default fraction of a page that is filled when a node is split.
pub(crate) const DEFAULT_FILL_PERCENT: f32 = 0.5;

/// A callback that receives a key and its value (`None` for a bucket), and returns whether to continue.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()>;

/// An in-memory leaf with more entries than this is split in half after an insertion into its middle, because such an
/// insertion shifts all later entries. Appending shifts none, so it never causes this split.
const LONG_LEAF_ENTRIES: usize = 1024;

/// Values of at least this length are held by reference. For a shorter value, a copy costs no more than a reference.
const SHARED_BYTES: usize = 256;

/// A write transaction. Only one exists at a time, and dropping it rolls it back.
pub struct WriteTx<'db> {
    pub(crate) db: &'db Db,
    pub(crate) writer: MutexGuard<'db, Writer>,
    pub(crate) trees: Trees,
}

/// The index of a bucket within its transaction. 0 is the root bucket, and parents come before their children.
pub(crate) type BucketIndex = usize;
pub(crate) const ROOT: BucketIndex = 0;

/// The trees that a transaction has modified.
pub(crate) struct Trees {
    pub(crate) nodes: Nodes,
    pub(crate) buckets: Vec<BucketState>,
    pub(crate) meta: Meta,
    /// Pages of the old state that the new one does not use.
    pub(crate) freed: Vec<Span>,
    /// The damaged leaves among them. See [`crate::discard`].
    pub(crate) discarded: Vec<PageId>,
    /// The root pages of the buckets that this transaction has deleted. All pages of those buckets are already in
    /// `freed`.
    deleted_roots: HashSet<PageId>,
}

/// A bucket that the transaction has opened.
pub(crate) struct BucketState {
    pub(crate) parent: BucketIndex,
    pub(crate) name: Vec<u8>,
    pub(crate) header: BucketHeader,
    /// The checksum of the root page that the bucket had when it was opened.
    checksum: Option<Checksum>,
    /// The location and length of the bucket's page, if the bucket was inline when it was opened.
    inline: Option<(Location, usize)>,
    /// The root node. It is loaded as soon as anything in the bucket changes.
    pub(crate) root: Option<NodeId>,
    pub(crate) sequence_changed: bool,
    pub(crate) deleted: bool,
    pub(crate) fill_percent: f32,
    pub(crate) hint: Option<Hint>,
    children: HashMap<Vec<u8>, BucketIndex>,
}

/// The most recently used leaf, and the exclusive upper bound of its keys.
#[derive(Clone, Copy)]
pub(crate) struct Hint {
    leaf: NodeId,
    upper: Option<(Location, u16)>,
}

impl BucketState {
    fn new(
        parent: BucketIndex,
        name: &[u8],
        header: BucketHeader,
        checksum: Option<Checksum>,
        inline: Option<(Location, usize)>,
    ) -> Self {
        Self {
            parent,
            name: name.to_vec(),
            header,
            checksum,
            inline,
            root: None,
            sequence_changed: false,
            deleted: false,
            fill_percent: DEFAULT_FILL_PERCENT,
            hint: None,
            children: HashMap::new(),
        }
    }

    /// Returns the link to the root page in the last committed state. Must not be called during the commit.
    pub(crate) fn root_link(&self) -> Link {
        Link { id: self.header.root, checksum: self.checksum }
    }

    pub(crate) fn changed(&self) -> bool {
        !self.deleted && (self.root.is_some() || self.sequence_changed)
    }
}

impl<'db> WriteTx<'db> {
    pub(crate) fn new(db: &'db Db, writer: MutexGuard<'db, Writer>, nodes: Nodes) -> Self {
        let meta = Meta { txid: nodes.base.meta.txid + 1, ..nodes.base.meta };
        let header = BucketHeader { root: meta.root, sequence: meta.root_sequence };
        let buckets = vec![BucketState::new(ROOT, b"", header, nodes.base.seal.root, None)];
        let trees = Trees {
            nodes,
            buckets,
            meta,
            freed: Vec::new(),
            discarded: Vec::new(),
            deleted_roots: HashSet::new(),
        };
        Self { db, writer, trees }
    }

    /// The id that this transaction will commit under.
    pub fn txid(&self) -> u64 {
        self.trees.meta.txid
    }

    /// Returns the top-level bucket `name`, if it exists.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<BucketMut<'_>>, Error> {
        self.root().into_bucket(name)
    }

    /// Returns the top-level bucket `name`, and creates it if it does not exist.
    pub fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        self.root().into_created_bucket(name)
    }

    /// Deletes a top-level bucket and everything in it.
    pub fn delete_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.root().delete_bucket(name)
    }

    fn root(&mut self) -> BucketMut<'_> {
        BucketMut { trees: &mut self.trees, index: ROOT }
    }
}

impl Drop for WriteTx<'_> {
    fn drop(&mut self) {
        let mut arena = std::mem::take(&mut self.trees.nodes.arena);
        arena.clear();
        self.writer.arena = arena;
        self.writer.freelist.empty_from(None);
    }
}

/// A value to store under a key.
pub(crate) enum NewValue<'a> {
    Copied(&'a [u8]),
    /// A value that is held by reference until the transaction ends, instead of being copied.
    Shared(&'a Bytes),
    /// A bucket's header and its inline page. The page is empty unless the bucket is inline.
    Bucket(&'a [u8], &'a [u8]),
}

/// A bucket in a write transaction.
pub struct BucketMut<'tx> {
    pub(crate) trees: &'tx mut Trees,
    pub(crate) index: BucketIndex,
}

impl<'tx> BucketMut<'tx> {
    /// Sets the fraction of a page that is filled when a node is split, from 0.1 to 1.0. The default is 0.5, and higher
    /// values suit keys that are inserted in ascending order. The setting lasts until the transaction ends.
    pub fn set_fill_percent(&mut self, fill_percent: f32) {
        self.trees.buckets[self.index].fill_percent = fill_percent.clamp(0.1, 1.0);
    }

    /// Stores a value.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_lengths(key, value)?;
        self.trees.put(self.index, key, NewValue::Copied(value))
    }

    /// Like [`BucketMut::put`], but holds a large value by reference until the transaction ends. The value is only
    /// copied when the commit writes it.
    pub fn put_shared(&mut self, key: &[u8], value: &Bytes) -> Result<(), Error> {
        if value.len() < SHARED_BYTES {
            return self.put(key, value);
        }
        check_lengths(key, value)?;
        self.trees.put(self.index, key, NewValue::Shared(value))
    }

    /// Removes a key. Returns `false` if it did not exist.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        match self.trees.lookup(self.index, key)? {
            None => Ok(false),
            Some(entry) if entry.is_bucket => Err(Error::IncompatibleValue),
            Some(_) => self.trees.remove(self.index, key).map(|()| true),
        }
    }

    /// Returns the value of `key`, or `None` if the key does not exist or holds a bucket.
    pub fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        let entry = self.trees.lookup(self.index, key)?;
        Ok(entry.filter(|entry| !entry.is_bucket).map(|entry| self.trees.nodes.value(&entry)))
    }

    /// Whether the bucket has no keys.
    pub fn is_empty(&self) -> Result<bool, Error> {
        let mut empty = true;
        self.scan(b"", &mut |_, _| {
            empty = false;
            ControlFlow::Break(())
        })?;
        Ok(empty)
    }

    /// Calls `visit` for each key from `from` onwards, in order, until it breaks. The value is `None` for a bucket.
    pub fn scan(&self, from: &[u8], visit: Visit<'_>) -> Result<(), Error> {
        let root = self.trees.root_ref(self.index)?;
        let _complete = self.trees.scan(root, from, 0, visit)?;
        Ok(())
    }

    /// Returns the first key at or after `from` and its value. The value is `None` for a bucket.
    #[allow(clippy::type_complexity, reason = "the type is only a key with an optional value")]
    pub fn seek(&self, from: &[u8]) -> Result<Option<(Vec<u8>, Option<Vec<u8>>)>, Error> {
        let mut found = None;
        self.scan(from, &mut |key, value| {
            found = Some((key.to_vec(), value.map(<[u8]>::to_vec)));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Returns the bucket's sequence counter.
    pub fn sequence(&self) -> u64 {
        self.trees.buckets[self.index].header.sequence
    }

    /// Sets the bucket's sequence counter.
    pub fn set_sequence(&mut self, sequence: u64) {
        let state = &mut self.trees.buckets[self.index];
        state.sequence_changed |= state.header.sequence != sequence;
        state.header.sequence = sequence;
    }

    /// Returns the nested bucket `name`, if it exists.
    pub fn bucket(&mut self, name: &[u8]) -> Result<Option<BucketMut<'_>>, Error> {
        let index = self.trees.open_bucket(self.index, name)?;
        Ok(index.map(|index| BucketMut { trees: self.trees, index }))
    }

    /// Like [`BucketMut::bucket`], but consumes `self`.
    pub(crate) fn into_bucket(self, name: &[u8]) -> Result<Option<BucketMut<'tx>>, Error> {
        let index = self.trees.open_bucket(self.index, name)?;
        Ok(index.map(|index| BucketMut { trees: self.trees, index }))
    }

    /// Returns the nested bucket `name`, and creates it if it does not exist.
    pub fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<BucketMut<'_>, Error> {
        let index = self.trees.create_bucket(self.index, name)?;
        Ok(BucketMut { trees: self.trees, index })
    }

    /// Like [`BucketMut::create_bucket_if_missing`], but consumes `self`.
    pub fn into_created_bucket(self, name: &[u8]) -> Result<BucketMut<'tx>, Error> {
        let index = self.trees.create_bucket(self.index, name)?;
        Ok(BucketMut { trees: self.trees, index })
    }

    /// Deletes a nested bucket and everything in it.
    pub fn delete_bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.trees.delete_bucket(self.index, name)
    }
}

fn check_lengths(key: &[u8], value: &[u8]) -> Result<(), Error> {
    if key.is_empty() {
        return Err(Error::KeyRequired);
    }
    if key.len() > MAX_KEY_BYTES {
        return Err(Error::KeyTooLarge);
    }
    if value.len() > MAX_VALUE_BYTES {
        return Err(Error::ValueTooLarge);
    }
    Ok(())
}

/// A position in a bucket's tree: either a node that this transaction has loaded for modification, or an unmodified
/// page.
#[derive(Clone, Copy)]
pub(crate) enum TreeRef<'a> {
    Node(NodeId),
    /// A page and the location of its first byte.
    Page(Page<'a>, Location),
}

impl Trees {
    fn page_ref(&self, link: Link) -> Result<TreeRef<'_>, PageError> {
        let location = Location::in_file((link.id as usize).wrapping_mul(self.nodes.base.page_size()));
        Ok(TreeRef::Page(self.nodes.base.page(link)?, location))
    }

    fn root_ref(&self, bucket: BucketIndex) -> Result<TreeRef<'_>, PageError> {
        let state = &self.buckets[bucket];
        match (state.root, state.inline) {
            (Some(node), _) => Ok(TreeRef::Node(node)),
            (None, Some((location, len))) => {
                Ok(TreeRef::Page(Page::inline(self.nodes.bytes(location, len), 0)?, location))
            }
            (None, None) => self.page_ref(state.root_link()),
        }
    }

    /// Returns child `index` of a branch.
    fn child_ref<'a>(&'a self, parent: TreeRef<'a>, index: usize) -> Result<TreeRef<'a>, PageError> {
        match parent {
            TreeRef::Page(page, _) => self.page_ref(page.link(index)?),
            TreeRef::Node(id) => match &self.nodes[id].body {
                Body::Branch(entries) => match entries[index].node {
                    Some(node) => Ok(TreeRef::Node(node)),
                    None => self.page_ref(entries[index].child),
                },
                Body::Leaf(_) => unreachable!("a leaf has no children"),
            },
        }
    }

    fn is_leaf(&self, at: TreeRef<'_>) -> bool {
        match at {
            TreeRef::Node(id) => matches!(self.nodes[id].body, Body::Leaf(_)),
            TreeRef::Page(page, _) => page.is_leaf(),
        }
    }

    fn count(&self, at: TreeRef<'_>) -> usize {
        match at {
            TreeRef::Node(id) => self.nodes[id].body.len(),
            TreeRef::Page(page, _) => page.count(),
        }
    }

    fn search(&self, at: TreeRef<'_>, key: &[u8]) -> Result<Result<usize, usize>, PageError> {
        match at {
            TreeRef::Node(id) => Ok(self.nodes.search(id, key)),
            TreeRef::Page(page, _) => page.search(key),
        }
    }

    fn child_index(&self, at: TreeRef<'_>, key: &[u8]) -> Result<usize, PageError> {
        match at {
            TreeRef::Node(id) => Ok(self.nodes.child_index(id, key)),
            TreeRef::Page(page, _) => page.child_index(key),
        }
    }

    /// Returns element `index` of a leaf.
    fn leaf_entry(&self, at: TreeRef<'_>, index: usize) -> Result<LeafEntry, PageError> {
        match at {
            TreeRef::Page(page, location) => {
                let element = page.leaf(index)?;
                Ok(LeafEntry {
                    location: location.plus(element.position),
                    value_len: element.value.len() as u32,
                    key_len: element.key.len() as u16,
                    is_bucket: element.is_bucket,
                    is_shared: false,
                })
            }
            TreeRef::Node(id) => match &self.nodes[id].body {
                Body::Leaf(entries) => Ok(entries[index]),
                Body::Branch(_) => unreachable!("a branch has no values"),
            },
        }
    }

    /// Looks up the entry of a key without loading any nodes.
    fn lookup(&self, bucket: BucketIndex, key: &[u8]) -> Result<Option<LeafEntry>, PageError> {
        self.locate(bucket, key)?.map(|(leaf, index)| self.leaf_entry(leaf, index)).transpose()
    }

    /// Like [`Trees::lookup`], but also returns the link to the root page if the entry is a bucket.
    fn lookup_bucket(
        &self,
        parent: BucketIndex,
        name: &[u8],
    ) -> Result<Option<(LeafEntry, Option<Link>)>, PageError> {
        let Some((leaf, index)) = self.locate(parent, name)? else { return Ok(None) };
        let entry = self.leaf_entry(leaf, index)?;
        let root = match leaf {
            _ if !entry.is_bucket => None,
            TreeRef::Page(page, _) => Some(page.bucket_link(index)?),
            TreeRef::Node(_) => Some(self.nodes.bucket_link(&entry)),
        };
        Ok(Some((entry, root)))
    }

    /// Returns the leaf that holds a key, and the key's index in it.
    fn locate(&self, bucket: BucketIndex, key: &[u8]) -> Result<Option<(TreeRef<'_>, usize)>, PageError> {
        if let Some(leaf) = self.hinted_leaf(bucket, key) {
            return Ok(self.nodes.search(leaf, key).ok().map(|index| (TreeRef::Node(leaf), index)));
        }
        let mut at = self.root_ref(bucket)?;
        for _ in 0..MAX_DEPTH {
            if self.is_leaf(at) {
                return Ok(self.search(at, key)?.ok().map(|index| (at, index)));
            }
            at = self.child_ref(at, self.child_index(at, key)?)?;
        }
        Err(PageFault::TooDeep.on(self.buckets[bucket].header.root))
    }

    fn scan(
        &self,
        at: TreeRef<'_>,
        from: &[u8],
        depth: usize,
        visit: Visit<'_>,
    ) -> Result<ControlFlow<()>, PageError> {
        if depth >= MAX_DEPTH {
            return Err(PageFault::TooDeep.on(self.nodes.base.meta.root));
        }
        if self.is_leaf(at) {
            let start = self.search(at, from)?.unwrap_or_else(|index| index);
            for index in start..self.count(at) {
                let entry = self.leaf_entry(at, index)?;
                let value = (!entry.is_bucket).then(|| self.nodes.value(&entry));
                if visit(self.nodes.key((entry.location, entry.key_len)), value).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            return Ok(ControlFlow::Continue(()));
        }
        for index in self.child_index(at, from)?..self.count(at) {
            if self.scan(self.child_ref(at, index)?, from, depth + 1, visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the most recently used leaf if it covers `key`.
    fn hinted_leaf(&self, bucket: BucketIndex, key: &[u8]) -> Option<NodeId> {
        let hint = self.buckets[bucket].hint?;
        let below = hint.upper.is_none_or(|upper| key < self.nodes.key(upper));
        let belongs = below && self.nodes[hint.leaf].body.len() > 0 && key >= self.nodes.key_of(hint.leaf, 0);
        belongs.then_some(hint.leaf)
    }

    /// Returns the leaf node that covers `key`, after loading it and all its ancestors.
    pub(crate) fn leaf_for(&mut self, bucket: BucketIndex, key: &[u8]) -> Result<NodeId, PageError> {
        if let Some(leaf) = self.hinted_leaf(bucket, key) {
            return Ok(leaf);
        }
        let mut node = self.root_node(bucket)?;
        let mut upper = None;
        for _ in 0..MAX_DEPTH {
            if matches!(self.nodes[node].body, Body::Leaf(_)) {
                self.buckets[bucket].hint = Some(Hint { leaf: node, upper });
                return Ok(node);
            }
            let index = self.nodes.child_index(node, key);
            if index + 1 < self.nodes[node].body.len() {
                upper = Some(self.nodes.key_location(node, index + 1));
            }
            node = self.child_node(node, index)?;
        }
        Err(PageFault::TooDeep.on(self.buckets[bucket].header.root))
    }

    pub(crate) fn root_node(&mut self, bucket: BucketIndex) -> Result<NodeId, PageError> {
        let state = &self.buckets[bucket];
        if let Some(node) = state.root {
            return Ok(node);
        }
        let node = match state.inline {
            Some((location, len)) => self.nodes.load_inline(location, len)?,
            None => self.nodes.load(state.root_link())?,
        };
        self.buckets[bucket].root = Some(node);
        Ok(node)
    }

    /// Returns child `index` of a branch node, and loads it if necessary.
    pub(crate) fn child_node(&mut self, parent: NodeId, index: usize) -> Result<NodeId, PageError> {
        let Body::Branch(entries) = &self.nodes[parent].body else { unreachable!("a leaf has no children") };
        if let Some(node) = entries[index].node {
            return Ok(node);
        }
        let node = self.nodes.load(entries[index].child)?;
        if self.nodes[node].body.len() == 0 {
            return Err(PageFault::Empty.on(self.nodes[node].origin.map_or(0, |(id, _)| id)));
        }
        if let Body::Branch(entries) = &mut self.nodes[parent].body {
            entries[index].node = Some(node);
        }
        Ok(node)
    }

    /// Stores a value or a bucket under `key`.
    pub(crate) fn put(&mut self, bucket: BucketIndex, key: &[u8], value: NewValue<'_>) -> Result<(), Error> {
        let is_bucket = matches!(value, NewValue::Bucket(..));
        let leaf = self.leaf_for(bucket, key)?;
        let count = self.nodes[leaf].body.len();
        let at = match count > 0 && self.nodes.key_of(leaf, count - 1) < key {
            true => Err(count),
            false => self.nodes.search(leaf, key),
        };
        if let Ok(index) = at
            && self.leaf_entry(TreeRef::Node(leaf), index)?.is_bucket != is_bucket
        {
            return Err(Error::IncompatibleValue);
        }
        let arena = &mut self.nodes.arena;
        let (location, value_len) = match value {
            NewValue::Copied(value) => (arena.push(&[key, value]), value.len()),
            NewValue::Shared(value) => (arena.push_shared(key, value), value.len()),
            NewValue::Bucket(header, image) => {
                (arena.push(&[key, header, image]), header.len() + image.len())
            }
        };
        let entry = LeafEntry {
            location,
            value_len: value_len as u32,
            key_len: key.len() as u16,
            is_bucket,
            is_shared: matches!(value, NewValue::Shared(_)),
        };
        let Body::Leaf(entries) = &mut self.nodes[leaf].body else {
            unreachable!("`leaf_for` returns a leaf")
        };
        match at {
            Ok(index) => entries[index] = entry,
            Err(index) if index == entries.len() => entries.push(entry),
            Err(index) => {
                entries.insert(index, entry);
                if entries.len() > LONG_LEAF_ENTRIES {
                    self.halve(bucket, leaf, key);
                }
            }
        }
        Ok(())
    }

    /// Splits a leaf in half, so that insertions into its middle stay cheap. `key` is one of the leaf's keys.
    fn halve(&mut self, bucket: BucketIndex, leaf: NodeId, key: &[u8]) {
        self.buckets[bucket].hint = None;
        let Body::Leaf(entries) = &mut self.nodes[leaf].body else { return };
        let upper_half = entries.split_off(entries.len() / 2);
        let unbalanced = self.nodes[leaf].unbalanced;
        let added = self.nodes.add(Body::Leaf(upper_half), None);
        self.nodes[added].unbalanced = unbalanced;
        let branch_entry = |nodes: &Nodes, node| {
            let (location, key_len) = nodes.key_location(node, 0);
            BranchEntry { location, key_len, node: Some(node), child: Link::unchecked(0) }
        };
        let Some(mut parent) = self.buckets[bucket].root else { return };
        if parent == leaf {
            let entries = [leaf, added].map(|node| branch_entry(&self.nodes, node)).to_vec();
            self.buckets[bucket].root = Some(self.nodes.add(Body::Branch(entries), None));
            return;
        }
        // Find the leaf's parent. The leaf is loaded, so all its ancestors are too.
        loop {
            let index = self.nodes.child_index(parent, key);
            let entry = branch_entry(&self.nodes, added);
            let Body::Branch(entries) = &mut self.nodes[parent].body else {
                unreachable!("the ancestors of a leaf are branches")
            };
            match entries[index].node {
                Some(node) if node == leaf => return entries.insert(index + 1, entry),
                Some(node) => parent = node,
                None => unreachable!("the ancestors of a loaded leaf are loaded"),
            }
        }
    }

    /// Removes a key that is known to exist.
    fn remove(&mut self, bucket: BucketIndex, key: &[u8]) -> Result<(), Error> {
        let leaf = self.leaf_for(bucket, key)?;
        let Ok(index) = self.nodes.search(leaf, key) else { return Ok(()) };
        let node = &mut self.nodes[leaf];
        node.unbalanced = true;
        if let Body::Leaf(entries) = &mut node.body {
            entries.remove(index);
        }
        Ok(())
    }

    pub(crate) fn open_bucket(
        &mut self,
        parent: BucketIndex,
        name: &[u8],
    ) -> Result<Option<BucketIndex>, PageError> {
        if let Some(index) = self.buckets[parent].children.get(name) {
            return Ok(Some(*index));
        }
        let Some((entry, Some(root))) = self.lookup_bucket(parent, name)? else { return Ok(None) };
        let value = self.nodes.value(&entry);
        let header = BucketHeader::parse(value, 0)?;
        let image = (entry.value_location().plus(BUCKET_HEADER_BYTES), value.len() - BUCKET_HEADER_BYTES);
        let inline = (header.root == 0).then_some(image);
        let index = self.buckets.len();
        self.buckets.push(BucketState::new(parent, name, header, root.checksum, inline));
        self.buckets[parent].children.insert(name.to_vec(), index);
        Ok(Some(index))
    }

    fn create_bucket(&mut self, parent: BucketIndex, name: &[u8]) -> Result<BucketIndex, Error> {
        if name.is_empty() {
            return Err(Error::BucketNameRequired);
        }
        if name.len() > MAX_KEY_BYTES {
            return Err(Error::KeyTooLarge);
        }
        if let Some(index) = self.open_bucket(parent, name)? {
            return Ok(index);
        }
        let mut image = [0; PAGE_HEADER_BYTES];
        PageHeader { id: 0, flags: FLAG_LEAF, count: 0, overflow: 0 }.write(&mut image);
        let header = BucketHeader { root: 0, sequence: 0 };
        self.put(parent, name, NewValue::Bucket(&header.to_bytes(), &image))?;
        self.open_bucket(parent, name)?.ok_or(Error::BucketNotFound)
    }

    fn delete_bucket(&mut self, parent: BucketIndex, name: &[u8]) -> Result<(), Error> {
        let (_, root) = self.lookup_bucket(parent, name)?.ok_or(Error::BucketNotFound)?;
        let root = root.ok_or(Error::IncompatibleValue)?;
        // Free the pages that the bucket had in the last committed state. The bucket's header still points to those
        // pages, because only a commit updates it. Changes made by this transaction have no pages yet, so there is
        // nothing else to free.
        if root.id != 0 {
            let (freed, deleted) = (&mut self.freed, &self.deleted_roots);
            for_each_span(&self.nodes.base, root, |Link { id, .. }, count| {
                let first_visit = !deleted.contains(&id);
                if first_visit {
                    freed.push((id, count));
                }
                Ok(first_visit)
            })?;
            self.deleted_roots.insert(root.id);
        }
        let mut forgotten: Vec<_> = self.buckets[parent].children.remove(name).into_iter().collect();
        while let Some(index) = forgotten.pop() {
            self.buckets[index].deleted = true;
            forgotten.extend(std::mem::take(&mut self.buckets[index].children).into_values());
        }
        self.remove(parent, name)
    }
}
