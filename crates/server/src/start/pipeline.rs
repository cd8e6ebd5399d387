//! Prepares and starts the threads through which an entry passes.

use std::io;

use api::grpc::Workers;
use crossbeam_channel::Receiver;
use datadir::admission::{Directory, LostEntries};
use member::machine::Settings;
use mvcc::watch::{Hub, HubWorker};
use tokio::sync::watch;

use super::Options;
use super::shipper::Shipper;
use crate::background;
use crate::bootstrap::Parts;
use crate::driver::Common;
use crate::driver::apply_thread::ApplyThread;
use crate::driver::log_thread::LogThread;
use crate::driver::mailbox::{Sender, mailbox};
use crate::driver::raft_thread::RaftThread;
use crate::driver::store_threads::{
    BackendSignal, CommitIntervals, CompactionThread, CompactionWork, SnapshotThread,
};
use crate::driver::threads::Threads;
use crate::driver::watching::Watching;
use crate::node::Node;
use crate::node::peers::Peers;

/// The state of each thread, in the order in which they start and stop.
pub(super) struct Pipeline {
    pub raft: RaftThread,
    /// The transport is running already.
    pub peers: Peers,
    pub apply: ApplyThread,
    pub shipper: Option<Shipper>,
    pub compaction: CompactionThread,
    pub snapshot: SnapshotThread,
    pub log: LogThread,
    pub backend: BackendSignal,
    pub watching: Watching,
}

impl Pipeline {
    pub fn start(self, common: &Common, options: &Options) -> io::Result<Threads> {
        let mut threads = Threads::default();
        self.raft.start(&mut threads)?;
        let Peers { transport, side, .. } = self.peers;
        threads.then(move || {
            transport.stop();
            side.set_node(None);
        });

        self.apply.start(&mut threads)?;
        if let Some(shipper) = self.shipper {
            shipper.start(&mut threads)?;
        }
        self.compaction.start(&mut threads)?;
        self.snapshot.start(&mut threads)?;
        self.log.start(&mut threads)?;

        let intervals = CommitIntervals {
            interval: options.backend_batch_interval,
            light_load_interval: options.small_batch_interval,
        };
        self.backend.start(intervals, common, &mut threads)?;

        let running = self.watching.clone();
        let closing = self.watching;
        threads.start_low_latency("watch", move || running.run(), move || closing.close())?;
        Ok(threads)
    }
}

/// Returns the Raft thread's settings. If the member must abstain, this also starts the task that ends the abstention.
pub(super) fn raft_settings(
    common: &Common,
    options: &Options,
    directory: &Directory,
    node: &Node,
    workers: &Workers,
) -> Settings {
    let member_dir = options.bootstrap.member_dir();
    let lost = LostEntries::resume(&*common.disk, &member_dir, directory, options.integrity.self_repair);
    if let Some(lost) = lost {
        let node = node.clone();
        workers.spawn_on(0, move || background::abstention::watch(node, lost, member_dir));
    }

    Settings {
        heartbeat: options.bootstrap.heartbeat,
        fast_failover: options.fast_failover,
        max_unsynced_bytes: options.max_unsynced_bytes,
        abstains_through: lost.map(|lost| lost.term),
    }
}

/// Returns the compaction thread and its queue, which starts with the compaction that the last run did not finish.
pub(super) fn compaction_thread(
    common: &Common,
    options: &Options,
    parts: &mut Parts,
    backend: &BackendSignal,
    ending: &Receiver<()>,
) -> (Sender<CompactionWork>, CompactionThread) {
    let (queue, work) = mailbox();
    let finished = watch::Sender::new(parts.store.compacted_revision());
    if let Some(job) = parts.resume_compaction.take() {
        finished.send_replace(job.revision() - 1);
        let _ = queue.send(CompactionWork { job });
    }

    let thread = CompactionThread {
        store: parts.store.clone(),
        backend: backend.clone(),
        work,
        fixed_pause: options.compaction_pause,
        ending: ending.clone(),
        finished,
        common: common.clone(),
    };
    (queue, thread)
}

/// Returns the state of the watch thread, within the member's memory limit.
pub(super) fn watch_thread(
    hub: Hub,
    mut worker: HubWorker,
    node: &Node,
    common: &Common,
    options: &Options,
) -> Watching {
    if let Some(shares) = options.memory {
        worker.limit_catch_up(shares.watch_stream_bytes());
        worker.limit_revision(shares.watch_revision_bytes());

        // Under a soft limit, nothing would take memory back from a watcher that has stopped reading.
        if shares.hard().is_some()
            && let Some(budget) = node.parts().budget.clone()
        {
            worker.charge_batches_by_reader(move |reader, bytes| budget.admit_events_for(reader, bytes));
        }
    }
    Watching::new(hub, worker, common.clock.clone())
}
