//! Connects continuous backup, which the crate [`backup_agent`] implements, to this member.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use api::member::Backups;
use apply::Shared;
use backup::Moment;
use backup::chunk::Rules;
use backup::store::ClockReading;
use backup_agent::{Agent, Clocks, Host, MemberSetup, Settings, Tap};
use env::{Clock, Disk};
use peer::{PeerClock, Transport};
use telemetry::metrics::Families;
use tokio::sync::oneshot;
use types::MemberId;

use crate::bootstrap::{self, Parts};
use crate::driver::purge::ArchivedIndex;
use crate::driver::threads::Threads;
use crate::driver::{Common, Input};

/// The backup agent of a member that is starting.
pub(super) struct Shipper(Agent);

impl Shipper {
    /// Creates the agent without accessing the archive.
    pub fn new(
        settings: Settings,
        common: &Common,
        setup: &bootstrap::Options,
        parts: &Parts,
        transport: Transport,
    ) -> Self {
        let minimum_ttl = lease::minimum_ttl_seconds(setup.election_ticks, setup.heartbeat);
        let member = MemberSetup {
            cluster_id: parts.cluster_id,
            member_id: parts.member_id,
            name: setup.name.clone(),
            rules: Rules {
                compat: setup.compat,
                persist_checkpoints: setup.persist_checkpoints,
                minimum_ttl_seconds: u32::try_from(minimum_ttl).unwrap_or(u32::MAX),
            },
            member_dir: setup.member_dir(),
            wal_dir: setup.wal_dir(),
            store: parts.store.clone(),
        };

        let is_new = parts.backend.consistent_position().index == 0;
        let recovered_index = if is_new { 0 } else { parts.wal.last_index() };
        let host = MemberHost {
            common: common.clone(),
            clocks: Arc::new(Clocks::new(common.clock.clone())),
            shared: parts.shared.clone(),
            transport,
            recovered_index,
        };
        Self(Agent::new(settings, member, Arc::new(host)))
    }

    /// Returns the channel on which the agent receives backup RPCs.
    pub fn calls(&self) -> Backups {
        self.0.calls()
    }

    /// Returns the handle through which the apply thread passes applied entries to the backup agent.
    pub fn tap(&self) -> Tap {
        self.0.tap()
    }

    pub fn archived_index(&self) -> ArchivedIndex {
        self.0.archived_index()
    }

    /// Starts the agent. Call this after the apply thread was added to `threads`, so that the agent stops after the
    /// apply thread.
    pub fn start(self, threads: &mut Threads) -> io::Result<()> {
        let agent = self.0.start()?;
        threads.then(move || agent.stop());
        Ok(())
    }
}

struct MemberHost {
    common: Common,
    clocks: Arc<Clocks>,
    shared: Arc<Shared>,
    transport: Transport,
    recovered_index: u64,
}

impl Host for MemberHost {
    fn disk(&self) -> &Arc<dyn Disk> {
        &self.common.disk
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.common.clock
    }

    fn clocks(&self) -> &Arc<Clocks> {
        &self.clocks
    }

    fn peer_clocks(&self) -> Vec<(String, ClockReading)> {
        let members = Vec::from_iter(
            self.shared.cluster().members().map(|member| (member.id, member.attributes.name.clone())),
        );
        let reading = |(id, name)| {
            let PeerClock { time, sent, received } = self.transport.clock(id)?;
            let time = Moment(u64::try_from(time.as_millisecond()).unwrap_or_default());
            Some((name, ClockReading::of_response(time, sent, received)?))
        };
        members.into_iter().filter_map(reading).collect()
    }

    fn metrics(&self) -> &Families {
        &self.common.metrics
    }

    fn applied_index(&self) -> u64 {
        self.common.progress.applied.load(Acquire)
    }

    fn leader(&self) -> MemberId {
        self.common.progress.leader()
    }

    fn term(&self) -> u64 {
        self.common.progress.term()
    }

    fn reads_locally(&self) -> bool {
        self.common.progress.reads_locally()
    }

    fn read_index(&self) -> oneshot::Receiver<()> {
        let (confirmed, new_round) = self.common.reads.join();
        if let Some(round) = new_round {
            // A send error means that the Raft thread has exited because the member is stopping.
            let _ = self.common.to_raft.send(Input::ReadIndex(round));
        }
        confirmed
    }

    fn members(&self) -> Vec<MemberId> {
        self.shared.cluster().members().map(|member| member.id).collect()
    }

    fn recovered_index(&self) -> u64 {
        self.recovered_index
    }

    fn is_connected(&self, peer: MemberId) -> bool {
        self.transport.active_since(peer).is_some()
    }
}
