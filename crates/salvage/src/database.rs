//! Finds the newest usable root of a damaged database, and reads its buckets.
//!
//! The root comes from the newer meta page, or else from the older one. If neither leads to a readable `meta` bucket,
//! every page that looks like a root is tried, and the one with the highest consistent index is used. A newer meta
//! page that leads to an older state than the other one has an outdated root page.
//!
//! Each record of the small buckets is validated, because etcd panics on many that are malformed. Members are only
//! counted: the new cluster has its own.

use std::collections::{BTreeMap, BTreeSet};

use backend::{BucketId, schema};
use bolt::format::PageId;
use bytes::Bytes;
use types::{LogPosition, RecordKey, Version};

use crate::history::{History, PreviousTree, Trees, Trust};
use crate::pages::{Pages, Tree};
use crate::reader::Reader;
use crate::records::{FIRST_REVISION, Gap, MAX_REVISION, OPEN_END};

/// The readable part of a small bucket.
#[derive(Clone, Debug, Default)]
pub struct Table {
    pub rows: BTreeMap<Bytes, Bytes>,
    pub is_complete: bool,
    /// The pages that hold the rows.
    leaves: BTreeSet<PageId>,
}

/// How the root was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RootSource {
    /// Through the newer of two valid meta pages.
    NewestMeta,
    /// Through a meta page that may not be the newest.
    OtherMeta,
    /// By searching all pages.
    Search,
    #[default]
    Lost,
}

/// The readable part of a database.
#[derive(Default)]
pub struct Database {
    pub reader: Option<Reader>,
    pub root: RootSource,
    /// The last applied entry, according to the root.
    pub position: Option<LogPosition>,
    /// The revision of the last compaction that was started.
    pub compacted: i64,
    /// The revision of the last compaction that was completed.
    pub finished_compaction: i64,
    pub history: History,
    pub tables: BTreeMap<BucketId, Table>,
    pub damaged_pages: BTreeSet<PageId>,
    failing_checksums: BTreeSet<PageId>,
    /// For a snapshot file, whether it matches the checksum at its end.
    pub matches_checksum: Option<bool>,
    /// Whether pages were left unread, because they claim to overlap each other.
    pub is_partly_unread: bool,
}

/// The buckets of one root.
struct Root {
    buckets: BTreeMap<BucketId, Tree>,
    meta: Table,
    damaged_pages: BTreeSet<PageId>,
}

impl Root {
    fn read(pages: &Pages<'_>, id: PageId) -> Self {
        let mut buckets = BTreeMap::new();
        let mut damaged_pages = BTreeSet::new();
        pages.walk(&Tree::Page(id), |leaf| {
            for element in &leaf.elements {
                let bucket = element.and_then(|element| Some((element.key, leaf.bucket(&element)?)));
                let Some((name, tree)) = bucket else {
                    damaged_pages.insert(leaf.id);
                    continue;
                };
                if let Some(id) = BucketId::ALL.into_iter().find(|id| id.name() == name) {
                    buckets.insert(id, tree);
                }
            }
        });

        let meta = read_table(pages, BucketId::Meta, buckets.get(&BucketId::Meta), &mut damaged_pages);
        Self { buckets, meta, damaged_pages }
    }

    fn position(&self) -> Option<LogPosition> {
        let number = |key| Some(u64::from_be_bytes(self.meta.rows.get(key)?[..].try_into().ok()?));
        Some(LogPosition {
            index: number(schema::CONSISTENT_INDEX)?,
            term: number(schema::TERM).unwrap_or(0),
        })
    }

    /// Returns whether this root holds a later state than `other`, and all its buckets are readable. The root of an
    /// interrupted commit is later too, but may lead to pages that were never written.
    fn supersedes(&self, other: &Self, pages: &Pages<'_>) -> bool {
        let progress = |root: &Self| (root.position().map(|position| position.index), root.compactions());
        // A restore lowers the index, and starts again in term 1.
        let is_restored = other.position().is_some_and(|position| position.term == 1);
        if is_restored || progress(self) <= progress(other) {
            return false;
        }

        let mut is_readable = self.damaged_pages.is_empty();
        for tree in self.buckets.values() {
            pages.walk(tree, |leaf| is_readable &= leaf.elements.iter().all(Option::is_some));
        }
        is_readable
    }

    fn compactions(&self) -> Compactions {
        let revision =
            |key| self.meta.rows.get(key).and_then(|value| compaction_revision(value)).unwrap_or(0);
        let finished = revision(schema::FINISHED_COMPACT_REVISION);
        Compactions { started: revision(schema::SCHEDULED_COMPACT_REVISION).max(finished), finished }
    }

    /// Returns the `key` bucket of this root, which belongs to the transaction before that of `newest`.
    fn into_previous_tree(mut self, newest: &Self) -> Option<PreviousTree> {
        let before = self.compactions();
        let after = newest.compactions();
        Some(PreviousTree {
            root: self.buckets.remove(&BucketId::Key)?,
            compacted: before.started,
            precedes_compaction: after.started != after.finished || before != after,
        })
    }
}

/// The revisions of the last started and the last completed compaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Compactions {
    started: i64,
    finished: i64,
}

/// The root from which the database is read.
struct ChosenRoot {
    root: Root,
    source: RootSource,
    /// Known only for [`RootSource::NewestMeta`].
    previous: Option<PreviousTree>,
}

/// Chooses among `roots`, which are those of the valid meta pages, newest first. `is_verified` says that checksums
/// confirm the newest one.
fn choose_root(pages: &Pages<'_>, mut roots: Vec<Root>, is_verified: bool) -> Option<ChosenRoot> {
    assert!(roots.len() <= 2, "a file has two meta pages");
    let fallback = |root, source| ChosenRoot { root, source, previous: None };

    let Some(usable) = roots.iter().position(|root| root.position().is_some()) else {
        return Some(fallback(search_root(pages)?, RootSource::Search));
    };
    let root = roots.remove(usable);

    // The newest meta page is unusable, or only one is valid and the other may have been newer.
    if usable > 0 || roots.is_empty() {
        return Some(fallback(root, RootSource::OtherMeta));
    }

    let older = roots.remove(0);
    if !is_verified && older.supersedes(&root, pages) {
        return Some(fallback(older, RootSource::OtherMeta));
    }
    Some(ChosenRoot { previous: older.into_previous_tree(&root), root, source: RootSource::NewestMeta })
}

impl Database {
    pub fn read(reader: Reader) -> Self {
        let pages = Pages::new(&reader);
        let mut database = Self { matches_checksum: reader.matches_checksum(), ..Self::default() };
        let is_intact_snapshot = database.matches_checksum == Some(true);

        let roots: Vec<Root> = pages.metas.iter().map(|meta| Root::read(&pages, meta.root)).collect();
        let mut trees = Trees { failing_checksums: pages.failing_checksums(), ..Trees::default() };
        let matches_page_checksums = pages.has_checksums() && trees.failing_checksums.is_empty();
        let mut damaged = trees.failing_checksums.clone();
        if let Some(newest) = roots.first() {
            damaged.extend(&newest.damaged_pages);
        }

        if let Some(ChosenRoot { mut root, source, previous }) =
            choose_root(&pages, roots, matches_page_checksums)
        {
            let compactions = root.compactions();
            database.root = source;
            database.position = root.position();
            database.compacted = compactions.started;
            database.finished_compaction = compactions.finished;

            damaged.append(&mut root.damaged_pages);
            for id in BucketId::ALL.into_iter().filter(|id| *id != BucketId::Key) {
                database.tables.insert(id, read_table(&pages, id, root.buckets.get(&id), &mut damaged));
            }

            trees.current = root.buckets.remove(&BucketId::Key);
            trees.previous = previous;
            trees.compacted = compactions.started;
            trees.trust = match source {
                RootSource::NewestMeta if matches_page_checksums || is_intact_snapshot => Trust::Verified,
                RootSource::NewestMeta => Trust::Newest,
                RootSource::OtherMeta | RootSource::Search | RootSource::Lost => Trust::MayBeOlder,
            };
        }

        database.history = History::read(&pages, &trees, &mut damaged);
        if is_intact_snapshot {
            database.history.records.iter_mut().for_each(|record| record.may_be_damaged = false);
        }

        database.damaged_pages = damaged;
        database.failing_checksums = trees.failing_checksums;
        database.is_partly_unread = pages.is_exhausted();
        Self { reader: Some(reader), ..database }
    }

    /// Returns a database of which nothing is left.
    pub fn missing() -> Self {
        let gaps = vec![Gap { first: FIRST_REVISION, last: OPEN_END }];
        Self { history: History { gaps, ..History::default() }, ..Self::default() }
    }

    /// Returns the index of the last applied entry, or 0 if it is unknown.
    pub fn applied(&self) -> u64 {
        self.position.map_or(0, |position| position.index)
    }

    /// Returns the revision of the last readable record, or 1 if there is none.
    pub fn last_revision(&self) -> i64 {
        self.history.records.last().map_or(1, |record| record.revision.main)
    }

    pub fn rows(&self, bucket: BucketId) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.tables.get(&bucket).into_iter().flat_map(|table| &table.rows)
    }

    pub fn is_complete(&self, bucket: BucketId) -> bool {
        self.tables.get(&bucket).is_some_and(|table| table.is_complete)
    }

    /// Returns whether a page of the bucket fails its checksum. Its rows may then be wrong, even if all are readable.
    pub fn fails_checksum(&self, bucket: BucketId) -> bool {
        self.tables.get(&bucket).is_some_and(|table| !table.leaves.is_disjoint(&self.failing_checksums))
    }

    pub fn has_complete_auth(&self) -> bool {
        AUTH_BUCKETS.iter().all(|bucket| self.is_complete(*bucket))
    }

    pub fn cluster_version(&self) -> Option<Version> {
        version(self.tables.get(&BucketId::Cluster)?.rows.get(schema::CLUSTER_VERSION)?)
    }
}

pub const AUTH_BUCKETS: [BucketId; 3] = [BucketId::Auth, BucketId::AuthUsers, BucketId::AuthRoles];

fn search_root(pages: &Pages<'_>) -> Option<Root> {
    let names = BucketId::ALL.map(BucketId::name);
    let roots =
        pages.all().filter(|id| pages.starts_with_one_of(*id, &names)).map(|id| Root::read(pages, id));
    let usable = roots.filter_map(|root| Some((root.position()?.index, root)));
    usable.max_by_key(|(index, root)| (*index, root.buckets.len(), root.compactions())).map(|(_, root)| root)
}

fn read_table(pages: &Pages<'_>, id: BucketId, tree: Option<&Tree>, damaged: &mut BTreeSet<PageId>) -> Table {
    // etcd creates every bucket at its first start, so a missing bucket is a lost bucket.
    let Some(tree) = tree else { return Table::default() };
    let mut table = Table { is_complete: true, ..Table::default() };
    pages.walk(tree, |leaf| {
        table.leaves.insert(leaf.id);
        for element in &leaf.elements {
            match element {
                Some(row)
                    if !row.is_bucket && !leaf.has_zeroed_block(row) && is_valid(id, row.key, row.value) =>
                {
                    table.rows.insert(Bytes::copy_from_slice(row.key), Bytes::copy_from_slice(row.value));
                }
                Some(_) | None => {
                    table.is_complete = false;
                    damaged.insert(leaf.id);
                }
            }
        }
    });
    table
}

fn is_valid(bucket: BucketId, key: &[u8], value: &[u8]) -> bool {
    let owned = || Bytes::copy_from_slice(value);
    match (bucket, key) {
        (BucketId::Auth, schema::AUTH_ENABLED) => matches!(value, [0 | 1]),
        (BucketId::Auth, schema::AUTH_REVISION) => value.len() == 8 && value[0] == 0,
        (BucketId::Auth, _) => false,
        (BucketId::AuthUsers, _) => auth::User::decode(owned()).is_ok_and(|user| user.name == key),
        (BucketId::AuthRoles, _) => auth::Role::decode(owned()).is_ok_and(|role| role.name == key),
        (BucketId::Lease, _) => lease::decode_record(key, value).is_ok_and(|lease| {
            let ttls = [lease.ttl_seconds, lease.remaining_ttl_seconds];
            lease::record_key(lease.id) == key
                && lease.id.0 != 0
                && ttls.iter().all(|ttl| (0..=lease::MAX_TTL_SECONDS).contains(ttl))
        }),
        (BucketId::Meta, schema::CONSISTENT_INDEX | schema::TERM) => value.len() == 8,
        (BucketId::Meta, schema::SCHEDULED_COMPACT_REVISION | schema::FINISHED_COMPACT_REVISION) => {
            compaction_revision(value).is_some()
        }
        (BucketId::Meta, schema::STORAGE_VERSION) | (BucketId::Cluster, schema::CLUSTER_VERSION) => {
            version(value).is_some()
        }
        _ => true,
    }
}

fn compaction_revision(value: &[u8]) -> Option<i64> {
    Some(RecordKey::decode(value).ok()?.revision.main).filter(|main| (0..=MAX_REVISION).contains(main))
}

fn version(value: &[u8]) -> Option<Version> {
    std::str::from_utf8(value).ok()?.parse::<Version>().ok().filter(|version| version.major == 3)
}
