//! Compares authentication with upstream etcd: permissions, tokens, clusters and data directories.

mod audit;
mod calls;
mod cluster;
mod fuzz;
mod join;
mod leaks;
mod logins;
mod lost_access;
mod offline;
mod old_tokens;
mod recovery;
