//! The `retcd-operator` binary. The code is in the library.

#![forbid(unsafe_code)]

// This crate only enables Cargo features.
use features as _;

fn main() {
    operator::command::main()
}
