//! Public names of earlier releases, which must keep compiling.

use crate::password::Verified;

impl Verified {
    #[doc(hidden)]
    pub fn knows(&self, _revision: u64, stored: &[u8], password: &str) -> bool {
        self.contains(stored, password)
    }

    #[doc(hidden)]
    pub fn remember(&self, _revision: u64, stored: &[u8], password: &str) {
        self.insert(stored, password);
    }
}
