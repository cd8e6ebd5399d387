//! The keys and the revisions that a search or an undo is about.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use kubeobject::{ROOTS, Roots};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Selector {
    /// A key that may be changed even if it is a lock. Only the user's own `undo --exact-key` selects a key like this.
    Key(Bytes),
    /// A key that is left alone if it is a lock.
    Single(Bytes),
    /// An empty prefix selects all keys.
    Prefix(Bytes),
    /// A Kubernetes Namespace and the objects in it, without Events.
    Namespace(Bytes),
}

/// The union of some selectors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection(pub Vec<Selector>);

impl Selector {
    pub fn contains(&self, key: &[u8]) -> bool {
        self.contains_under(&Roots::default(), key)
    }

    pub(crate) fn contains_under(&self, roots: &Roots, key: &[u8]) -> bool {
        match self {
            Self::Key(wanted) | Self::Single(wanted) => wanted == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Namespace(wanted) => roots.locate(key).is_some_and(|object| {
                let namespace = if object.is_namespace() { Some(object.name) } else { object.namespace };
                !object.is_event() && namespace.is_some_and(|namespace| wanted == namespace)
            }),
        }
    }

    /// Returns ranges that include all selected keys, as the `key` and `range_end` of a request.
    pub fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        match self {
            Self::Key(key) | Self::Single(key) => vec![(key.clone(), Bytes::new())],
            Self::Prefix(prefix) => vec![prefix_range(prefix)],
            Self::Namespace(_) => ROOTS.map(|root| prefix_range(root.as_bytes())).into(),
        }
    }

    /// Returns the flag and the value that select the same keys. The value is empty if the flag takes none.
    pub fn flag(&self) -> (&'static str, &Bytes) {
        match self {
            Self::Key(key) => ("--exact-key", key),
            Self::Single(key) => ("--single-key", key),
            Self::Prefix(prefix) if prefix.is_empty() => ("--all-keys", prefix),
            Self::Prefix(prefix) => ("--prefix", prefix),
            Self::Namespace(name) => ("--kube-namespace", name),
        }
    }
}

fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let start = if prefix.is_empty() { &[0] } else { prefix };
    (Bytes::copy_from_slice(start), types::prefix_end(prefix))
}

impl Selection {
    /// Returns whether a value has a zero byte, which no command line can hold.
    pub fn has_zero_byte(&self) -> bool {
        self.0.iter().any(|selector| selector.flag().1.contains(&0))
    }

    /// Refuses an empty selection, and empty values. Those usually come from an unset variable.
    pub fn new(selectors: Vec<Selector>) -> Result<Self, String> {
        if selectors.is_empty() {
            return Err("select keys with --single-key, --prefix, --kube-namespace or --all-keys".to_owned());
        }

        let is_label = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        for selector in &selectors {
            let (flag, value) = selector.flag();
            if value.is_empty() {
                return Err(
                    "a key, a prefix or a namespace must not be empty: to select all keys, pass --all-keys"
                        .to_owned(),
                );
            }
            if matches!(selector, Selector::Namespace(_)) && !value.iter().all(is_label) {
                return Err(format!(
                    "{flag} {}: give the name of one namespace, and repeat the flag for more",
                    gotext::quote(value)
                ));
            }
        }
        Ok(Self(selectors))
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|selector| selector.contains(key))
    }
}

const WAL_INDEX_ZERO: i64 = i64::MIN / 2;

/// An inclusive range of revisions, written as `A`, `A-B`, or `A-` if it has no end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    pub first: i64,
    pub last: i64,
}

impl Revisions {
    pub const ALL: Self = Self { first: 1, last: i64::MAX };

    pub fn only(revision: i64) -> Self {
        Self { first: revision, last: revision }
    }

    /// Returns the number that stands for the unknown revision of a WAL entry. It is negative, so no flag selects it.
    pub(crate) fn at_wal_index(index: u64) -> i64 {
        WAL_INDEX_ZERO.saturating_add_unsigned(index)
    }

    /// Returns the Raft indexes if this is a range of WAL entries.
    pub fn wal_indexes(self) -> Option<Self> {
        (self.last < 0).then(|| Self { first: self.first - WAL_INDEX_ZERO, last: self.last - WAL_INDEX_ZERO })
    }

    pub fn contains(self, revision: i64) -> bool {
        (self.first..=self.last).contains(&revision)
    }

    /// Returns the smallest range that includes both.
    pub fn spanning(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }

    /// Returns `revision 4`, `revisions 4-9` or `WAL index 7`.
    pub fn in_words(self) -> String {
        match (self.wal_indexes(), self.first == self.last) {
            (None, true) => format!("revision {self}"),
            (None, false) => format!("revisions {self}"),
            (Some(index), true) => format!("WAL index {index}"),
            (Some(indexes), false) => format!("WAL indexes {indexes}"),
        }
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

impl FromStr for Revisions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.trim().split_once('-').unwrap_or((text, text));
        let last = if last.is_empty() { Ok(i64::MAX) } else { last.trim().parse() };
        match (first.trim().parse(), last) {
            (Ok(first), Ok(last)) if (1..=last).contains(&first) => Ok(Self { first, last }),
            _ => Err(format!(
                "--revisions {text:?}: expected a revision such as 19404, or an ascending range such as 19404-19450"
            )),
        }
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self { first, last } if first == last => write!(f, "{first}"),
            Self { first, last: i64::MAX } => write!(f, "{first}-"),
            Self { first, last } => write!(f, "{first}-{last}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_selected_by_its_exact_name() {
        let selects =
            |name: &'static str, key: &str| Selector::Namespace(name.into()).contains(key.as_bytes());
        for key in [
            "/registry/namespaces/shop",
            "/registry/pods/shop/a",
            "/registry/services/specs/shop/a",
            "/registry/example.com/events/shop/a",
            "/kubernetes.io/secrets/shop/a",
            "/openshift.io/routes/shop/a",
        ] {
            assert!(selects("shop", key), "{key}");
        }

        for (name, key) in [
            ("shop", "/registry/namespaces/shop-staging"),
            ("shop", "/registry/pods/shop-staging/shop"),
            ("shop", "/registry/events/shop/a"),
            ("shop", "/registry/clusterroles/shop"),
            ("shop", "/registry/example.com/shop/cluster-scoped"),
            ("shop", "/registry/example.com/namespaces/shop"),
            ("shop", "/app/pods/shop/a"),
            ("specs", "/registry/services/specs/other/a"),
            ("clients", "/openshift.io/oauth/clients/a"),
        ] {
            assert!(!selects(name, key), "{key}");
        }
    }

    #[test]
    fn revisions_are_positive_and_ascending() {
        for text in ["7", "7-9", "7-"] {
            assert_eq!(format!(" {text}\r").parse::<Revisions>().unwrap().to_string(), text);
        }
        for text in ["", "-", "0", "-7", "9-7", "7-8-9", "7,8", "99999999999999999999"] {
            assert!(text.parse::<Revisions>().is_err(), "{text}");
        }
    }
}
