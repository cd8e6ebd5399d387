//! Makes the allocator return freed memory to the kernel at once while the key index is rebuilt.

pub(crate) use datadir::eager_purge::during;
pub use datadir::eager_purge::set_switch;
