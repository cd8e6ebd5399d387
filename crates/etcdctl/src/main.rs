//! The `etcdctl` binary. The implementation is in the library.

#![forbid(unsafe_code)]

// This crate only enables Cargo features.
use features as _;

fn main() {
    etcdctl::main()
}
