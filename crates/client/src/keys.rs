//! How the options of a request, or a permission, extend one key to a range.

use bytes::Bytes;

use crate::kv::with_prefix;

/// As a key, this is the lowest one. As the end of a range, it means "no upper bound".
const ZERO: Bytes = Bytes::from_static(b"\0");

#[derive(Clone, Debug, Default)]
pub(crate) enum Keys {
    #[default]
    One,
    Prefix,
    Until(Bytes),
    From,
}

impl Keys {
    /// Returns the `key` and `range_end` of a request.
    pub fn range(self, key: Bytes) -> (Bytes, Bytes) {
        match self {
            Self::One => (key, Bytes::new()),
            Self::Prefix => with_prefix(key),
            Self::Until(end) if key.is_empty() => (ZERO, end),
            Self::Until(end) => (key, end),
            Self::From if key.is_empty() => (ZERO, ZERO),
            Self::From => (key, ZERO),
        }
    }
}

/// Defines the methods that set the field `keys` of a builder.
macro_rules! key_selectors {
    () => {
        /// Selects all keys that begin with the key. An empty key selects every key.
        pub fn with_prefix(mut self) -> Self {
            self.keys = Keys::Prefix;
            self
        }

        /// Selects the keys from the key up to, but not including, `end`.
        pub fn with_range(mut self, end: impl Into<Bytes>) -> Self {
            self.keys = Keys::Until(end.into());
            self
        }

        /// Like [`Self::with_range`], but also accepts borrowed text or bytes.
        pub fn with_range_end(self, end: impl AsRef<[u8]>) -> Self {
            self.with_range(crate::kv::copy(end))
        }

        /// Selects the key and all keys after it.
        pub fn with_from_key(mut self) -> Self {
            self.keys = Keys::From;
            self
        }
    };
}

pub(crate) use key_selectors;
