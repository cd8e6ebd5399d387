//! The union of some key ranges.

use bytes::Bytes;
use types::KeyRange;

/// Invariant: the spans are sorted, and neither overlap nor touch.
pub(super) struct KeySet(Vec<Span>);

struct Span {
    start: Bytes,
    end: End,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn of(range: &KeyRange) -> Self {
        match range {
            KeyRange::Single(key) => Self::Before([&key[..], b"\0"].concat().into()),
            KeyRange::Span(_, end) => Self::Before(end.clone()),
            KeyRange::From(_) => Self::Unbounded,
        }
    }
}

impl KeySet {
    pub(super) fn all() -> Self {
        Self(vec![Span { start: Bytes::new(), end: End::Unbounded }])
    }

    pub(super) fn union<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> Self {
        let mut ranges: Vec<_> = ranges.collect();
        ranges.sort_unstable_by_key(|range| range.start());

        let mut spans: Vec<Span> = Vec::new();
        for range in ranges {
            let (start, end) = (range.start().clone(), End::of(range));
            match spans.pop_if(|last| last.end >= End::Before(start.clone())) {
                Some(last) => spans.push(Span { start: last.start, end: last.end.max(end) }),
                None => spans.push(Span { start, end }),
            }
        }
        Self(spans)
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.last_from(key).is_some_and(|span| match &span.end {
            End::Before(end) => key < &end[..],
            End::Unbounded => true,
        })
    }

    pub(super) fn covers(&self, range: &KeyRange) -> bool {
        self.last_from(range.start()).is_some_and(|span| span.end >= End::of(range))
    }

    /// Returns the last span that starts at or before `key`.
    fn last_from(&self, key: &[u8]) -> Option<&Span> {
        self.0[..self.0.partition_point(|span| &span.start[..] <= key)].last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_union_holds_exactly_the_keys_of_its_ranges() {
        let keys = ["a", "a\0", "a\0\0", "b", "b\0", "c", "c\0"].map(Bytes::from);
        let mut ranges = Vec::new();
        for start in ["a", "a\0", "b", "c"].map(Bytes::from) {
            ranges.extend([KeyRange::Single(start.clone()), KeyRange::From(start.clone())]);
            ranges.extend(
                keys.iter().filter(|end| **end > start).map(|end| KeyRange::Span(start.clone(), end.clone())),
            );
        }

        for (one, other) in ranges.iter().flat_map(|one| ranges.iter().map(move |other| (one, other))) {
            let set = KeySet::union([one, other].into_iter());
            for key in &keys {
                assert_eq!(
                    set.contains(key),
                    one.contains(key) || other.contains(key),
                    "{one:?} {other:?} {key:?}"
                );
            }
            for range in &ranges {
                let is_covered = keys.iter().all(|key| !range.contains(key) || set.contains(key));
                assert_eq!(set.covers(range), is_covered, "{one:?} {other:?} {range:?}");
            }
        }
    }
}
