//! The integration tests of `wal`. They share one binary, which is faster to build than one for each file.

mod crash;
mod damage;
mod directory;
mod golden;
mod history;
mod model;
mod support;
