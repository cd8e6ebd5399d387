//! The [`Load`] of the migration tests: puts at a fixed rate, many watchers, a few other calls, and a lease that is kept
//! alive.

use std::time::{Duration, Instant};

use crate::linearizability::{Call, History};
use crate::load::{Load, Plan};

/// The amount of traffic.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// Puts per second.
    pub puts_per_second: u32,
    /// The number of watchers, each of which watches all keys.
    pub watchers: usize,
}

/// Running traffic.
pub struct Traffic {
    load: Load,
}

/// The observations of a finished run.
#[derive(Debug)]
pub struct Seen {
    /// The puts and reads.
    pub calls: Vec<Call>,
    /// The history that every watcher received.
    pub story: History,
}

impl Traffic {
    /// Starts traffic on the members at these addresses, and keeps `lease` alive.
    pub fn start(members: Vec<String>, rates: Rates, lease: Option<i64>) -> anyhow::Result<Self> {
        let plan = Plan {
            clients: 2,
            pause: Duration::from_millis(20),
            patience: Duration::from_secs(10),
            watchers: rates.watchers,
            // A watch that stalls must fail the test.
            watch_idle_timeout: Duration::MAX,
            holders: 0,
            scheduled_puts_per_second: rates.puts_per_second,
            kept_lease: lease,
            ..Plan::default()
        };

        let load = Load::start(members, plan, 1)?;
        load.more(1)?;
        Ok(Self { load })
    }

    /// See [`Load::use_members`].
    pub fn set_members(&self, members: Vec<String>) {
        self.load.use_members(members);
    }

    /// See [`Load::longest_gap`].
    pub fn longest_gap(&self, since: Instant) -> Duration {
        self.load.longest_gap(since)
    }

    /// See [`Load::written`].
    pub fn acknowledged(&self) -> usize {
        self.load.written() as usize
    }

    /// See [`Load::more`].
    pub fn wait_for_acknowledged(&self, more: usize) -> anyhow::Result<()> {
        self.load.more(more as u64)
    }

    /// Runs [`Load::finish`] on the current members.
    pub fn finish(self) -> anyhow::Result<Seen> {
        let members = self.load.members();
        let report = self.load.finish(&members)?;
        Ok(Seen { calls: report.calls, story: report.history })
    }
}
