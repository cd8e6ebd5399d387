//! Key ranges, which etcd's API expresses as `key` and `range_end`.

use bytes::Bytes;

/// A range of keys: a single key, `[start, end)`, or all keys from a start key onwards.
///
/// **Source**: etcd's `RangeRequest.key` and `range_end`. An empty `range_end` selects one key, and a single zero byte
/// means that there is no upper bound.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyRange {
    /// Exactly this key.
    Single(Bytes),
    /// All keys with `start <= key < end`. The range is valid but empty if `end <= start`.
    Span(Bytes, Bytes),
    /// All keys with `start <= key`.
    From(Bytes),
}

impl KeyRange {
    /// Converts the two fields of a request. If both are `"\0"`, the range covers every key, including the empty key.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        match &range_end[..] {
            [] => Self::Single(key),
            [0] if key[..] == [0] => Self::From(Bytes::new()),
            [0] => Self::From(key),
            _ => Self::Span(key, range_end),
        }
    }

    /// Returns the inclusive lower bound of the range.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::Single(key) | Self::Span(key, _) | Self::From(key) => key,
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Single(single) => single == key,
            Self::Span(start, end) => start <= key && key < &end[..],
            Self::From(start) => start <= key,
        }
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Span(start, end) if end <= start)
    }
}

/// Returns the `range_end` for a prefix: the first key after all keys that begin with `prefix`.
///
/// If the prefix consists only of 0xff bytes, there is no such key. The result is then `"\0"`, which means "no upper
/// bound".
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|byte| *byte != 0xff) else { return Bytes::from_static(b"\0") };

    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_the_first_key_without_it() {
        assert_eq!(prefix_end(b"name/"), "name0");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
        assert_eq!(prefix_end(b""), "\0");
    }

    #[test]
    fn wire_forms() {
        let range = |key: &'static [u8], end: &'static [u8]| KeyRange::from_wire(key.into(), end.into());
        assert_eq!(range(b"a", b""), KeyRange::Single("a".into()));
        assert_eq!(range(b"a", b"\0"), KeyRange::From("a".into()));
        assert!(range(b"\0", b"\0").contains(b""));
        assert!(range(b"a", b"c").contains(b"b"));
        assert!(!range(b"a", b"c").contains(b"c"));
        assert!(range(b"b", b"a").is_empty());
        assert!(!range(b"b", b"a").contains(b"b"));
    }
}
