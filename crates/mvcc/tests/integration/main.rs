//! The integration tests of `mvcc`. They share one binary, which is faster to build than one for each file.

mod common;
mod concurrent;
mod golden;
mod large;
mod model;
mod pages;
mod usage;
mod watch_model;
mod watch_scenarios;
mod watch_support;
mod watch_threads;
