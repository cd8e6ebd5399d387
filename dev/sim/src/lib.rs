//! Deterministic simulation of a whole cluster, in one thread and from one seed.
//!
//! The members run the server's own code from the WAL to the watch hub: `bootstrap`, `member`, `apply`, `mvcc`,
//! `lease`, `membership`, `wal`, `backend` and `bolt`. That includes the rules for renewing and expiring leases,
//! failing requests and quarantine. The driver differs:
//! - A queue of events in virtual time replaces the threads.
//! - [`env::sim::SimDisk`], which loses and tears unsynced writes, replaces the disks.
//! - A network that drops, delays, duplicates and reorders encoded messages replaces the sockets.
//!
//! ```text
//! seed ─▶ profile (size, settings, workload, faults)
//!           │
//!  clients ─┼─▶ nodes ◀──▶ network          every response, entry, vote, event ─▶ oracle
//! watchers ─┤     ▲
//! operator ─┘     └── faults                 ... until faults stop; then the cluster must converge
//! ```
//!
//! Invariants of a run:
//! - Every choice comes from the seed. No result depends on the real clock or on the iteration order of a hash map, so
//!   the same seed gives the same trace, bit for bit ([`Outcome::trace`]).
//! - Checks run as events happen, and [`run()`] stops at the first failed check, which is called a finding.
//! - An injected [`Bug`] changes only how the members behave, never the checks, so it can be used to test the checks.
//!
//! Most runs are busy. The others are quiet: they cover hours and skip the time in which the cluster is idle (`idle`).
//! In both kinds, a simulated operator adds and removes members (`operator`), restores the cluster from backups
//! (`backup`), and changes the members' compatibility versions (`releases`). In some busy runs, the files of a minority
//! of the members are damaged instead, and these members must repair themselves (`damage`).
//! Other busy runs consist of episodes of long faults, during which a sound quorum must keep serving (`episodes`).
//!
//! `docs/develop/simulation.md` lists what is not simulated.

#![forbid(unsafe_code)]

mod backup;
mod bugs;
mod client;
mod context;
mod coverage;
mod damage;
mod episodes;
mod failover;
mod faults;
mod idle;
mod node;
mod operator;
mod oracle;
mod prefix_quotas;
mod profile;
mod random;
mod releases;
mod run;
mod shrink;
mod stalls;
mod trace;
mod watcher;

pub use bugs::Bug;
pub use context::Stats;
pub use coverage::Coverage;
pub use run::{Options, Outcome, run};
pub use shrink::{Without, shrink};
