//! Joining a cluster: discovery, `--join`, and the checks that keep a member out of the wrong cluster.

pub mod auto_join;
pub mod discovery;
pub(crate) mod name;
pub mod next_start;
pub mod refusals;
pub mod restored;
pub(crate) mod v2_entries;
