//! Diagnoses problems of an etcd cluster and recommends what to do.
//!
//! ```text
//! gather (async) ──▶ Observed ──judge──▶ findings ──rank──▶ Report ──▶ text, JSON
//! ```
//!
//! - [`gather`] queries the members and, on request, the local machine. It is read-only, and every request has a
//!   deadline.
//! - [`Observed`] is plain data. Each part holds either a value or the reason why it is missing.
//! - [`judge`](mod@judge) has a file for each [`Section`], with its causes, their thresholds, and the checks that turn
//!   [`Observed`] into [`Finding`]s.
//! - [`rank`](mod@rank) puts root causes first and nests their consequences under them.
//! - [`text`] formats reports and the manual page for the command-line tools. The console does not use it.
//! - [`state`] turns the observations into each member's state, and decides whether a member may be stopped.
//! - [`migration`] decides from the same observations whether the next member can be switched.
//!
//! The doctor deliberately repairs nothing. Each finding gives the commands to run instead.

#![forbid(unsafe_code)]

mod cause;
mod comparisons;
mod directory;
mod finding;
pub mod gather;
pub mod judge;
mod keys;
mod metrics;
pub mod migration;
mod observed;
pub mod rank;
mod report;
pub mod state;
pub mod text;

pub use cause::{Cause, Depth, Section, cause, causes};
pub use directory::directory_info;
pub use finding::{Finding, Level};
pub use keys::{Key, KeySize, KeyWrites, PrefixSize, Sizes, Writes};
pub use metrics::{Metrics, Samples};
pub use observed::*;
pub use report::{Choice, Report, UnknownCause};
