//! The client side of `etcdctl top` and of the console's view "Top".
//!
//! A [`Cluster`] asks every member for its traffic, and one member for the space, which is the same on all. The
//! responses are merged into a [`Report`]. The members keep the history, so a report needs no earlier report.
//!
//! All text in a report is escaped, because clients choose the names of keys, users and members.

#![forbid(unsafe_code)]

mod cluster;
mod merge;
mod quotas;
mod report;

pub use cluster::{Cluster, Query};
pub use report::{Column, Grouping, Kind, Missing, Report, Row, Space};
