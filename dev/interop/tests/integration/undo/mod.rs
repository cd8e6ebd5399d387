//! Tests `etcdctl undo`, `etcdctl history` and `etcdctl backup undo`.

mod applications;
mod archive;
mod incidents;
mod kept_snapshots;
mod kubernetes;
mod later_deletions;
mod locks;
mod marks;
mod output;
pub mod sources;
mod wal;
