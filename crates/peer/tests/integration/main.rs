//! The integration tests of `peer`. They share one binary, which is faster to build than one for each file.

mod codec;
mod common;
mod handshakes;
mod requests;
mod snapshots;
mod strangers;
mod transports;
