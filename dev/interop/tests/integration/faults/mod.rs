//! Tests that crashes and process, network and disk faults lose no acknowledged write.

mod crash;
mod injection;
