//! The integration tests of `wal`. They share one binary, which is faster to build than one for each file.

mod committed_range;
mod crash;
mod damage;
mod directory;
mod golden;
mod history;
mod model;
mod support;
