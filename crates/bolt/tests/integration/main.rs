//! The integration tests of `bolt`. They share one binary, which is faster to build than one for each file.

mod checksums;
mod corrupt;
mod crash;
mod database;
mod fixtures;
mod model;
mod shrink;
