//! The integration tests of `consensus`. They share one binary, which is faster to build than one for each file.

mod abstention;
mod chaos;
mod cluster;
mod failover;
mod hostile;
mod stale_reads;
mod support;
