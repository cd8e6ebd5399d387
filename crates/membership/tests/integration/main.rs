//! The integration tests of `membership`. They share one binary, which is faster to build than one for each file.

mod cluster;
mod properties;
