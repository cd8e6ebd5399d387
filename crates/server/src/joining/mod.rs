//! Joining a cluster: discovery, `--join`, and the checks that keep a member out of the wrong cluster.

pub mod auto_join;
pub mod discovery;
pub mod gate;
pub mod join;
pub(crate) mod name;
pub mod next_start;
pub mod old_peers;
pub mod refusals;
pub mod restart;
pub mod restored;
pub(crate) mod v2_entries;
