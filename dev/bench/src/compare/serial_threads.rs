//! The CPU time per put of those threads of a retcd leader that exist only once. More cores cannot share their work.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, ensure};

use super::Figures;
use super::cluster::status;
use crate::process::Server;
use crate::wire::local_runtime;

/// The name of each thread, and that of its figure. etcd has no such threads, and gets no figures.
pub(super) const THREADS: [(&str, &str); 5] = [
    ("raft", "leader.raft_cpu_us"),
    ("wal", "leader.wal_cpu_us"),
    ("peer", "leader.peer_cpu_us"),
    ("apply", "leader.apply_cpu_us"),
    ("backend", "leader.backend_cpu_us"),
];

/// What a member has done since it started.
pub(super) struct Sample {
    revision: i64,
    term: u64,
    /// Indexed by the thread's name.
    cpu_nanos: BTreeMap<String, u64>,
}

impl Sample {
    pub fn take(member: &Server) -> anyhow::Result<Self> {
        let status = local_runtime()?.block_on(status(&member.address))?;
        let revision = status.header.context("the status response has no header")?.revision;

        let threads = fs::read_dir(format!("/proc/{}/task", member.pid()))?.flatten();
        let cpu_nanos = threads.filter_map(|thread| {
            let name = fs::read_to_string(thread.path().join("comm")).ok()?;
            let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((name.trim().to_owned(), statistics.split_ascii_whitespace().next()?.parse().ok()?))
        });
        Ok(Self { revision, term: status.raft_term, cpu_nanos: cpu_nanos.collect() })
    }

    /// Returns no figures if there was an election meanwhile.
    pub fn per_put_since(&self, earlier: &Self) -> anyhow::Result<Figures> {
        let puts = self.revision - earlier.revision;
        ensure!(puts > 0, "the leader has applied no put");

        let figures = THREADS.iter().filter(|_| self.term == earlier.term).filter_map(|(thread, figure)| {
            let nanos = self.cpu_nanos.get(*thread)?.checked_sub(*earlier.cpu_nanos.get(*thread)?)?;
            Some((*figure, nanos as f64 / 1e3 / puts as f64))
        });
        Ok(figures.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_serial_threads_of_an_unchanged_leader_are_reported() {
        let sample = |revision, term, nanos| Sample {
            revision,
            term,
            cpu_nanos: [("apply".to_owned(), nanos), ("worker-0".to_owned(), nanos)].into(),
        };
        let before = sample(1, 2, 1000);

        assert_eq!(sample(5, 2, 9000).per_put_since(&before).unwrap(), [("leader.apply_cpu_us", 2.0)]);
        assert_eq!(sample(5, 3, 9000).per_put_since(&before).unwrap(), []);
    }
}
