//! The integration tests of `etcd`. They share one binary, which is faster to build than one for each file.

mod proxies;
mod runs;
mod starts;
