//! The integration tests of `server`. They share one binary, which is faster to build than one for each file.

mod backup;
mod compaction;
mod layers;
mod metrics;
