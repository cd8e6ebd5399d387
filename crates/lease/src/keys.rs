//! The set of keys attached to one lease. Most leases have zero or one key, and a few have very many.

use std::collections::BTreeSet;
use std::sync::Arc;

/// A set of keys that allocates no tree node until it holds two keys.
#[derive(Debug, Default)]
pub(crate) enum KeySet {
    #[default]
    Empty,
    One(Arc<[u8]>),
    Many(BTreeSet<Arc<[u8]>>),
}

impl KeySet {
    pub(crate) fn insert(&mut self, key: Arc<[u8]>) {
        *self = match std::mem::take(self) {
            Self::Empty => Self::One(key),
            Self::One(only) if only == key => Self::One(only),
            Self::One(only) => Self::Many(BTreeSet::from([only, key])),
            Self::Many(mut set) => {
                set.insert(key);
                Self::Many(set)
            }
        };
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        match self {
            Self::Empty => {}
            Self::One(only) if only[..] != *key => {}
            Self::One(_) => *self = Self::Empty,
            Self::Many(set) => {
                set.remove(key);
                if set.is_empty() {
                    *self = Self::Empty;
                }
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::One(_) => 1,
            Self::Many(set) => set.len(),
        }
    }

    /// Returns the keys in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        let (one, many) = match self {
            Self::Empty => (None, None),
            Self::One(only) => (Some(only), None),
            Self::Many(set) => (None, Some(set)),
        };
        one.into_iter().chain(many.into_iter().flatten()).map(|key| &key[..])
    }
}
