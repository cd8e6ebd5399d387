//! The `gateway`, `grpc-proxy` and `preflight` subcommands of the `etcd` binary. They are in a library so that the manual
//! page and the shell completions can be generated from their command tables.

pub mod preflight;
pub mod proxies;
