//! Bookmarks, which make a paginated list at an old revision linear in its keys.
//!
//! Each page must report the number of keys from its start to the end of the range. The index has that number only for
//! the current revision. At an older one, the first page walks the whole range to count it, and leaves a bookmark: the
//! number of keys that follow the page. The next page counts only as far as that bookmark, and moves it to its own end.
//!
//! A page uses the nearest bookmark ahead, so it need not start where the previous one ended. Kubernetes continues from
//! the middle of a page when it has found enough matching objects. A list may also take the bookmark of another list.
//! That list then counts again, but only the keys that the first one skipped.
//!
//! A bookmark never becomes wrong:
//! - Its revision is below the current one, so no transaction can change it or roll it back.
//! - A compaction either keeps the keys of that revision, or makes reads of it fail.
//! - The bookmarks are part of [`State`], so a snapshot replaces them together with the index.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use types::KeyRange;

use super::RangeQuery;
use crate::index::Key;
use crate::store::State;

/// The maximum number of bookmarks. The last page of a list removes its bookmark, so only unfinished lists have one.
const MAX_BOOKMARKS: usize = 1024;
/// The maximum total size of the keys in all bookmarks.
const MAX_BYTES: usize = 4 << 20;

/// The number of keys in `start..end` at a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Bookmark {
    revision: i64,
    start: Bytes,
    end: Option<Bytes>,
    count: usize,
}

impl Bookmark {
    fn bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }
}

/// The bookmarks of all lists, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Bookmarks(Mutex<VecDeque<Bookmark>>);

impl Bookmarks {
    /// Returns the first bookmark in `range`, among those with the same revision and range end.
    fn nearest(&self, range: &KeyRange, revision: i64) -> Option<Bookmark> {
        let is_usable = |bookmark: &&Bookmark| {
            bookmark.revision == revision
                && bookmark.end.as_ref() == end_of(range)
                && bookmark.start >= *range.start()
        };
        let bookmarks = self.0.lock();
        bookmarks.iter().filter(is_usable).min_by(|left, right| left.start.cmp(&right.start)).cloned()
    }

    /// Removes `old` and adds `new`. The oldest bookmarks are dropped if that exceeds a limit.
    fn replace(&self, old: Option<&Bookmark>, new: Option<Bookmark>) {
        let mut bookmarks = self.0.lock();
        if let Some(position) = bookmarks.iter().position(|bookmark| Some(bookmark) == old) {
            bookmarks.remove(position);
        }
        bookmarks.extend(new);

        let mut bytes: usize = bookmarks.iter().map(Bookmark::bytes).sum();
        while (bookmarks.len() > MAX_BOOKMARKS || bytes > MAX_BYTES)
            && let Some(oldest) = bookmarks.pop_front()
        {
            bytes -= oldest.bytes();
        }
    }
}

fn end_of(range: &KeyRange) -> Option<&Bytes> {
    match range {
        KeyRange::Span(_, end) => Some(end),
        KeyRange::Single(_) | KeyRange::From(_) => None,
    }
}

/// A read at an old revision that stops selecting records at its limit, but must count the whole range.
pub(super) struct Page {
    revision: i64,
    /// The bookmark at which counting can stop.
    ahead: Option<Bookmark>,
    limit_reached: Option<Position>,
}

/// A position in the walk of a page.
struct Position {
    next_key: Bytes,
    /// The number of keys between the start of the range and `next_key`.
    counted: usize,
}

impl Page {
    /// Returns `None` if reading `query` at revision `at` needs no bookmark.
    pub(super) fn begin(state: &State, query: &RangeQuery, at: i64) -> Option<Self> {
        let is_page = at < state.current
            && query.take() < usize::MAX
            && !query.count_only
            && !query.without_total
            && !matches!(query.range, KeyRange::Single(_));
        is_page.then(|| Self {
            revision: at,
            ahead: state.bookmarks.nearest(&query.range, at),
            limit_reached: None,
        })
    }

    /// Returns the part of `range` before the bookmark, if there is a bookmark.
    pub(super) fn before_bookmark(&self, range: &KeyRange) -> Option<KeyRange> {
        Some(KeyRange::Span(range.start().clone(), self.ahead.as_ref()?.start.clone()))
    }

    /// Returns the number of keys from the bookmark on, if `key` is at or after the bookmark.
    pub(super) fn count_from(&self, key: Key<'_>) -> Option<usize> {
        let ahead = self.ahead.as_ref()?;
        if key.is_less_than(&ahead.start) { None } else { Some(ahead.count) }
    }

    /// Records that the walk has reached the limit, and has counted `counted` keys before `next_key`. Only the first
    /// call has an effect.
    pub(super) fn reach_limit(&mut self, next_key: &[u8], counted: usize) {
        self.limit_reached
            .get_or_insert_with(|| Position { next_key: Bytes::copy_from_slice(next_key), counted });
    }

    /// Moves the bookmark to the end of this page, or removes it after the last page. `total` is the number of keys in
    /// `range`.
    pub(super) fn finish(self, state: &State, range: &KeyRange, total: usize) {
        let new = self.limit_reached.map(|position| Bookmark {
            revision: self.revision,
            start: position.next_key,
            // A clone would keep the whole buffer of the request in memory.
            end: end_of(range).map(|end| Bytes::copy_from_slice(end)),
            count: total - position.counted,
        });
        state.bookmarks.replace(self.ahead.as_ref(), new);
    }
}

#[cfg(test)]
mod tests;
