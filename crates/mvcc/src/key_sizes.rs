//! Reads the sizes of keys' records from the index alone, without touching the backend.

use std::ops::ControlFlow;

use types::KeyRange;

use crate::index::Found;
use crate::store::{KeyMeta, Store};

/// A long key counts as one more index entry for each this many bytes, because it has to be copied.
const KEY_BYTES_PER_ENTRY: usize = 256;

/// What the index knows about the record that holds a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySize {
    pub meta: KeyMeta,
    /// Whether the key has a lease.
    pub leased: bool,
    /// The length of the record in bytes.
    pub record_len: u64,
}

impl From<Found> for KeySize {
    fn from(found: Found) -> Self {
        Self { meta: found.into(), leased: found.leased, record_len: found.record_len.into() }
    }
}

impl Store {
    /// Returns the size of a key at `revision`, or `None` if it did not exist then.
    pub fn key_size(&self, key: &[u8], revision: i64) -> Option<KeySize> {
        self.state.read().index.get(key, revision).map(KeySize::from)
    }

    /// Visits the keys in `range` that existed at `revision`, in order, beginning at `from` if that is given.
    ///
    /// Every index entry reduces `budget`, including those of deleted keys. When it is used up, the walk stops and
    /// returns the key at which to resume. `visit` runs under the store's lock and must not use the store. The caller
    /// must make sure that `revision` is not compacted.
    pub fn visit_key_sizes(
        &self,
        range: &KeyRange,
        from: Option<&[u8]>,
        revision: i64,
        budget: &mut usize,
        mut visit: impl FnMut(&[u8], KeySize),
    ) -> Option<Vec<u8>> {
        let mut buffer = Vec::new();
        let is_single = matches!(range, KeyRange::Single(_));
        let end = self.state.read().index.walk(range, from, revision, |key, found| {
            let mut cost = 1;
            if let Some(found) = found {
                key.overwrite(&mut buffer);
                visit(&buffer, found.into());
                cost += buffer.len() / KEY_BYTES_PER_ENTRY;
            }
            *budget = budget.saturating_sub(cost);
            match *budget == 0 && !is_single {
                true => ControlFlow::Break(key.successor()),
                false => ControlFlow::Continue(()),
            }
        });
        end.break_value()
    }
}
