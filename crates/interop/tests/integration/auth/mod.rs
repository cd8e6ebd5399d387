//! Compares authentication with upstream etcd: permissions, tokens, clusters and data directories.

mod calls;
mod cluster;
mod fuzz;
mod join;
mod leaks;
mod offline;
mod old_tokens;
mod recovery;
