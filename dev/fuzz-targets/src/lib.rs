//! The fuzz targets: one module for each place where untrusted bytes enter retcd.
//!
//! Each module has `run`, which takes the fuzzer's bytes and panics when a property is violated, and `seeds`, which
//! returns the initial inputs. This crate does not need a fuzzer. Its smoke test runs every target on its seeds, on
//! mutations of them, and on all inputs that once found a bug (`regressions/<target>/`). The libFuzzer binaries are in
//! the package `fuzz/`.
//!
//! Random bytes rarely pass a checksum. Most targets therefore use the first byte to choose between raw bytes and a
//! small instruction format, which builds input with valid checksums and lengths around the fuzzer's content. Each
//! module documents its own format.
//!
//! No target keeps state from one input to the next, so the same bytes always give the same result.

#![forbid(unsafe_code)]

pub mod age_header;
pub mod bolt_image;
pub mod bolt_page;
pub mod certificates;
pub mod dns_reply;
pub mod grpc_bytes;
pub mod http2_bytes;
mod input;
pub mod json_body;
pub mod jwt;
pub mod key_export;
pub mod kube_object;
pub mod member_json;
pub mod peer_stream;
pub mod process_files;
pub mod quota_rule;
pub mod raft_message;
mod read_only_member;
pub mod repair_records;
pub mod request;
pub mod salvage_files;
pub mod snap_file;
pub mod wal_records;
pub mod websocket_frames;

/// A named initial input.
pub type Seed = (&'static str, Vec<u8>);

/// One entry point for the fuzzer.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the module, of the fuzzer's binary, and of the directory with its regression inputs.
    pub name: &'static str,
    pub run: fn(&[u8]),
    /// Returns the initial inputs.
    pub seeds: fn() -> Vec<Seed>,
    /// The number of mutations that the smoke test runs. Slow targets get fewer.
    pub smoke_rounds: u32,
}

macro_rules! targets {
    ($($module:ident $rounds:literal,)*) => {
        &[$(Target {
            name: stringify!($module),
            run: $module::run,
            seeds: $module::seeds,
            smoke_rounds: $rounds,
        },)*]
    };
}

pub const TARGETS: &[Target] = targets![
    wal_records 10_000,
    snap_file 20_000,
    bolt_page 20_000,
    bolt_image 3_000,
    request 30_000,
    raft_message 30_000,
    grpc_bytes 4_000,
    http2_bytes 30_000,
    certificates 20_000,
    json_body 20_000,
    kube_object 20_000,
    dns_reply 20_000,
    websocket_frames 10_000,
    jwt 10_000,
    quota_rule 10_000,
    peer_stream 10_000,
    member_json 10_000,
    repair_records 1_000,
    salvage_files 300,
    process_files 5_000,
    age_header 5_000,
    key_export 10_000,
];
