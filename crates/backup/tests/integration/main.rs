//! The integration tests of `backup`. They share one binary, which is faster to build than one for each file.

mod age;
mod archive;
mod chunks;
mod clocks;
mod evidence;
mod replay;
mod responses;
mod store;
mod support;
