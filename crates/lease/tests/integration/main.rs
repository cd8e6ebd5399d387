//! The integration tests of `lease`. They share one binary, which is faster to build than one for each file.

mod model;
mod scenarios;
