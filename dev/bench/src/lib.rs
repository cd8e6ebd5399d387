//! Load generation and measurement for any etcd-compatible server.
//!
//! - [`wire`]: a gRPC client with very low overhead, which the interop tests also use.
//! - [`load`]: workloads, closed and open loops, and latency histograms.
//! - [`heavy`]: clients with very large requests or responses, over gRPC or JSON.
//! - [`cgroup`]: temporary cgroups with a memory limit.
//! - [`process`]: starts a server on chosen cores, and measures its CPU time and memory.
//! - [`sync_delay`]: stalls or slows down a server's fsyncs.
//! - [`echo`]: a server with fixed responses, so that results can be stated as a share of bare RPC throughput.
//! - [`logins`]: the login rate, and the effect of logins on other clients.
//! - [`compare`]: two server binaries side by side, in interleaved rounds.
//!
//! Before trying to make the server faster, note that these changes had no effect beyond noise on updates with two
//! cores: one worker instead of two, pinning threads to cores, other time slice lengths, nice values, huge pages, a
//! single codegen unit, waiting for larger batches before writing or applying the log, serving lists of 500 keys on the
//! worker thread, and a different congestion control algorithm. The CPU profile is flat. The profile-guided build of
//! `tools/optimise` did help.
//!
//! This crate deliberately knows nothing about retcd's internals. It drives every server through its client URL and
//! observes it through `/proc`.

pub mod cgroup;
pub mod compare;
pub mod echo;
pub mod heavy;
pub mod load;
pub mod logins;
pub mod process;
pub mod sync_delay;
pub mod wire;
