//! An LRU cache of Range responses, used for serializable reads.
//!
//! Linearizable reads also fill the cache, but are never served from it. A write through this proxy invalidates the
//! entries that it may have changed. Writes that bypass the proxy do not, so a serializable read can be stale. The
//! cache is limited by both entry count and size.
//!
//! Invariant: a response is never cached if it is older than a write through this proxy to a key in its range.
//! Responses can arrive out of order, so the cache remembers recent writes with their revisions. It also rejects any
//! response that is older than a write it no longer remembers.
//!
//! **Source**: etcd `server/proxy/grpcproxy/cache` (the caching policy and the entry limit).

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;

const MAX_ENTRIES: usize = 2048;
const MAX_BYTES: usize = 64 << 20;
/// One entry may take the cache's size divided by this.
const ENTRY_DIVISOR: usize = 8;
/// A larger response is never cached.
pub(crate) const MAX_ENTRY_BYTES: usize = MAX_BYTES / ENTRY_DIVISOR;
/// The number of recent writes that are remembered.
const MAX_WRITES: usize = 1024;

/// A key or key range that a request reads or writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) key: Bytes,
    /// The exclusive end of the range. Empty means the single key, and `\0` means no upper bound.
    pub(crate) range_end: Bytes,
}

impl Span {
    /// Copies the keys. A span outlives its request, whose whole buffer a shared key would keep in memory.
    pub(crate) fn new(key: &[u8], range_end: &[u8]) -> Self {
        Self { key: Bytes::copy_from_slice(key), range_end: Bytes::copy_from_slice(range_end) }
    }

    fn is_key(&self) -> bool {
        self.range_end.is_empty()
    }

    fn begins_before_end_of(&self, other: &Self) -> bool {
        match &other.range_end[..] {
            b"" => self.key <= other.key,
            b"\0" => true,
            end => self.key < end,
        }
    }

    /// Returns whether the span contains `key`.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        match &self.range_end[..] {
            b"" => self.key == key,
            b"\0" => self.key <= key,
            end => self.key <= key && key < end,
        }
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.begins_before_end_of(other) && other.begins_before_end_of(self)
    }
}

struct Entry {
    span: Span,
    response: pb::RangeResponse,
    bytes: usize,
    used: u64,
    /// Whether the request reads the latest revision. Only such entries are invalidated by writes.
    newest: bool,
}

/// A write that was made through this proxy.
struct Write {
    span: Span,
    revision: i64,
}

/// The result of a cache lookup.
#[derive(Debug, PartialEq)]
pub(crate) enum Lookup {
    Hit(pb::RangeResponse),
    Compacted,
    Miss,
}

/// The cached responses, and the state needed to invalidate them.
pub(crate) struct Cache {
    entries: HashMap<Bytes, Entry>,
    /// The cache keys in order of last use. The first one is evicted next.
    order: BTreeMap<u64, Bytes>,
    /// Maps an etcd key to the cache keys of the requests that read only that key at the latest revision. The cache
    /// keys of range reads at the latest revision are in `ranges`.
    by_key: HashMap<Bytes, Vec<Bytes>>,
    ranges: Vec<Bytes>,
    bytes: usize,
    clock: u64,
    compacted_revision: i64,
    writes: VecDeque<Write>,
    /// The revision of the newest write that has been dropped from `writes`. Responses older than this are not cached,
    /// because it is no longer known whether a later write changed their keys.
    forgotten_revision: i64,
    /// The number of times that the cache has been cleared.
    epoch: u64,
    limits: (usize, usize),
}

impl Default for Cache {
    fn default() -> Self {
        Self::with_limits(MAX_ENTRIES, MAX_BYTES)
    }
}

/// Returns the cache key of a request. Serializable and linearizable variants of a request share one entry.
fn cache_key(request: &pb::RangeRequest) -> Bytes {
    pb::RangeRequest { serializable: true, ..request.clone() }.encode_to_vec().into()
}

impl Cache {
    fn with_limits(entries: usize, bytes: usize) -> Self {
        Self {
            entries: HashMap::new(),
            order: BTreeMap::new(),
            by_key: HashMap::new(),
            ranges: Vec::new(),
            bytes: 0,
            clock: 0,
            compacted_revision: -1,
            writes: VecDeque::new(),
            forgotten_revision: 0,
            epoch: 0,
            limits: (entries, bytes),
        }
    }

    /// Returns the number of cached responses.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Looks up the response to a request.
    pub(crate) fn get(&mut self, request: &pb::RangeRequest) -> Lookup {
        let entry_key = cache_key(request);
        if request.revision > 0 && request.revision < self.compacted_revision {
            self.remove(&entry_key);
            return Lookup::Compacted;
        }
        let Some(entry) = self.entries.get_mut(&entry_key) else { return Lookup::Miss };
        self.clock += 1;
        self.order.remove(&entry.used);
        entry.used = self.clock;
        self.order.insert(entry.used, entry_key);
        Lookup::Hit(entry.response.clone())
    }

    /// Caches a response, unless it is too large or outdated, or the cache has been cleared since the request was sent.
    /// `epoch` is the value of [`Cache::epoch`] from before the request.
    pub(crate) fn add(&mut self, epoch: u64, request: &pb::RangeRequest, response: &pb::RangeResponse) {
        if epoch != self.epoch {
            return;
        }
        let entry_key = cache_key(request);
        let (newest, bytes) = (request.revision == 0, entry_key.len() + response.encoded_len());
        if bytes > self.limits.1 / ENTRY_DIVISOR || (!newest && request.revision <= self.compacted_revision) {
            return;
        }
        let span = Span::new(&request.key, &request.range_end);
        if newest && self.is_outdated(&span, response.header.as_ref().map_or(0, |header| header.revision)) {
            return;
        }
        self.remove(&entry_key);
        self.clock += 1;
        match (newest, span.is_key()) {
            (true, true) => self.by_key.entry(span.key.clone()).or_default().push(entry_key.clone()),
            (true, false) => self.ranges.push(entry_key.clone()),
            (false, _) => {}
        }
        self.bytes += bytes;
        self.order.insert(self.clock, entry_key.clone());
        let entry = Entry { span, response: response.clone(), bytes, used: self.clock, newest };
        self.entries.insert(entry_key, entry);
        while self.entries.len() > self.limits.0 || self.bytes > self.limits.1 {
            let Some((_, oldest)) = self.order.first_key_value() else { break };
            self.remove(&oldest.clone());
        }
    }

    fn is_outdated(&self, span: &Span, revision: i64) -> bool {
        let is_newer = |write: &Write| write.revision > revision && write.span.overlaps(span);
        revision < self.forgotten_revision || self.writes.iter().any(is_newer)
    }

    /// Removes the entries that a write to `span` could affect.
    pub(crate) fn invalidate(&mut self, span: &Span) {
        let entries = &self.entries;
        let overlaps =
            |entry_key: &&Bytes| entries.get(*entry_key).is_some_and(|entry| entry.span.overlaps(span));
        let mut entry_keys: Vec<Bytes> = self.ranges.iter().filter(overlaps).cloned().collect();
        match span.is_key() {
            true => entry_keys.extend(self.by_key.get(&span.key).into_iter().flatten().cloned()),
            false => entry_keys.extend(self.by_key.values().flatten().filter(overlaps).cloned()),
        }
        entry_keys.iter().for_each(|entry_key| self.remove(entry_key));
    }

    /// Records a completed write at `revision`, and invalidates the affected entries.
    pub(crate) fn written(&mut self, span: Span, revision: i64) {
        self.invalidate(&span);
        if self.writes.len() == MAX_WRITES
            && let Some(write) = self.writes.pop_front()
        {
            self.forgotten_revision = self.forgotten_revision.max(write.revision);
        }
        self.writes.push_back(Write { span, revision });
    }

    /// Records that all revisions before `revision` have been compacted.
    pub(crate) fn compact(&mut self, revision: i64) {
        self.compacted_revision = self.compacted_revision.max(revision);
    }

    /// Returns the current epoch, which is the number of times that the cache has been cleared. Read the epoch before
    /// sending a request, and pass it to [`Cache::add`] with the response.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Removes all entries and starts a new epoch.
    pub(crate) fn clear(&mut self) {
        self.epoch += 1;
        self.entries.clear();
        self.order.clear();
        self.by_key.clear();
        self.ranges.clear();
        self.bytes = 0;
    }

    fn remove(&mut self, entry_key: &Bytes) {
        let Some(entry) = self.entries.remove(entry_key) else { return };
        self.order.remove(&entry.used);
        self.bytes -= entry.bytes;
        if !entry.newest {
            return;
        }
        if !entry.span.is_key() {
            self.ranges.retain(|other| other != entry_key);
        } else if let Some(entry_keys) = self.by_key.get_mut(&entry.span.key) {
            entry_keys.retain(|other| other != entry_key);
            if entry_keys.is_empty() {
                self.by_key.remove(&entry.span.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::mvccpb::KeyValue;

    fn request(key: &'static str, range_end: &'static str) -> pb::RangeRequest {
        pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
    }

    fn response(revision: i64, value: &'static str) -> pb::RangeResponse {
        pb::RangeResponse {
            header: Some(pb::ResponseHeader { revision, ..Default::default() }),
            kvs: vec![KeyValue { value: value.into(), ..Default::default() }],
            ..Default::default()
        }
    }

    fn span(key: &'static str, range_end: &'static str) -> Span {
        Span { key: key.into(), range_end: range_end.into() }
    }

    fn is_cached(cache: &mut Cache, request: &pb::RangeRequest) -> bool {
        cache.get(request) != Lookup::Miss
    }

    #[test]
    fn a_remembered_write_does_not_keep_its_request_in_memory() {
        let message = Bytes::from(b"key and value".to_vec());
        let mut cache = Cache::default();
        cache.written(Span::new(&message.slice(..3), b""), 6);

        assert!(message.is_unique());
        assert!(cache.is_outdated(&span("key", ""), 5));
    }

    #[test]
    fn linearizable_answers_serve_serialisable_requests() {
        let mut cache = Cache::default();
        cache.add(0, &request("a", ""), &response(5, "x"));
        let serialisable = pb::RangeRequest { serializable: true, ..request("a", "") };
        assert_eq!(cache.get(&serialisable), Lookup::Hit(response(5, "x")));
        assert_eq!(cache.get(&pb::RangeRequest { limit: 1, ..serialisable }), Lookup::Miss);
    }

    #[test]
    fn writes_invalidate_overlapping_entries() {
        let all = [("a", ""), ("b", ""), ("a", "c"), ("c", "d"), ("b", "\0"), ("\0", "\0")];
        let check = |write: Span, gone: &[(&'static str, &'static str)]| {
            let mut cache = Cache::default();
            all.iter().for_each(|(key, end)| cache.add(0, &request(key, end), &response(5, "x")));
            cache.written(write.clone(), 6);
            for (key, end) in all {
                let kept = is_cached(&mut cache, &request(key, end));
                assert_eq!(kept, !gone.contains(&(key, end)), "{write:?} and {key:?}..{end:?}");
            }
            assert_eq!(cache.len(), all.len() - gone.len());
        };
        check(span("a", ""), &[("a", ""), ("a", "c"), ("\0", "\0")]);
        check(span("bb", ""), &[("a", "c"), ("b", "\0"), ("\0", "\0")]);
        check(span("b", "c"), &[("b", ""), ("a", "c"), ("b", "\0"), ("\0", "\0")]);
        check(span("b", "\0"), &[("b", ""), ("a", "c"), ("c", "d"), ("b", "\0"), ("\0", "\0")]);
    }

    #[test]
    fn an_answer_from_before_a_write_is_not_kept() {
        let mut cache = Cache::default();
        cache.written(span("a", ""), 7);
        cache.add(0, &request("a", ""), &response(6, "old"));
        cache.add(0, &request("a", "b"), &response(6, "old"));
        cache.add(0, &request("z", ""), &response(6, "other"));
        assert!(!is_cached(&mut cache, &request("a", "")) && !is_cached(&mut cache, &request("a", "b")));
        assert!(is_cached(&mut cache, &request("z", "")));
        cache.add(0, &request("a", ""), &response(7, "new"));
        assert!(is_cached(&mut cache, &request("a", "")));
        (0..2_000).for_each(|number| cache.written(span("y", ""), 8 + number));
        cache.add(0, &request("b", ""), &response(6, "possibly stale"));
        assert!(!is_cached(&mut cache, &request("b", "")));
    }

    #[test]
    fn an_answer_asked_for_before_a_clear_is_not_kept() {
        let mut cache = Cache::default();
        let before = cache.epoch();
        cache.clear();
        cache.add(before, &request("a", ""), &response(6, "before the clear"));
        assert!(!is_cached(&mut cache, &request("a", "")));
        cache.add(cache.epoch(), &request("a", ""), &response(6, "after the clear"));
        assert!(is_cached(&mut cache, &request("a", "")));
    }

    #[test]
    fn fixed_revisions_outlive_writes_and_end_with_a_compaction() {
        let mut cache = Cache::default();
        let at = |revision| pb::RangeRequest { revision, ..request("a", "") };
        cache.add(0, &at(4), &response(9, "x"));
        cache.written(span("a", ""), 10);
        assert!(is_cached(&mut cache, &at(4)));
        cache.compact(5);
        assert_eq!(cache.get(&at(4)), Lookup::Compacted);
        assert_eq!(cache.len(), 0);
        cache.add(0, &at(4), &response(9, "x"));
        assert_eq!(cache.len(), 0);
        cache.add(0, &request("a", ""), &response(10, "y"));
        assert!(is_cached(&mut cache, &request("a", "")));
    }

    #[test]
    fn the_least_recently_used_entry_is_evicted() {
        let mut cache = Cache::with_limits(2, 1 << 20);
        cache.add(0, &request("a", ""), &response(1, "x"));
        cache.add(0, &request("b", ""), &response(1, "x"));
        assert!(is_cached(&mut cache, &request("a", "")));
        cache.add(0, &request("c", ""), &response(1, "x"));
        assert!(!is_cached(&mut cache, &request("b", "")));
        assert!(is_cached(&mut cache, &request("a", "")) && is_cached(&mut cache, &request("c", "")));
        let mut small = Cache::with_limits(100, 100);
        small.add(0, &request("a", ""), &response(1, "a value that is longer than an eighth of all"));
        assert_eq!(small.len(), 0);
        ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"].iter().for_each(|key| {
            small.add(0, &request(key, ""), &response(1, ""));
        });
        assert!(small.bytes <= 100 && small.len() > 3);
        small.clear();
        assert_eq!((small.len(), small.bytes, small.by_key.len()), (0, 0, 0));
    }
}
