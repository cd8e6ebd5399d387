//! The queue of proposals that have not been submitted to Raft yet.
//!
//! Proposals wait here in order while there is no leader or a leadership transfer is in progress. They must not outlive
//! the client's request: a write that was reported as failed but is applied a minute later would overwrite newer data.
//! Each proposal therefore has a deadline and can be withdrawn earlier. Once it is in the leader's Raft log or has been
//! sent to the leader, it cannot be withdrawn. A proposal keeps its deadline while it waits in a peer's send queue.
//!
//! The queue is bounded. Excess proposals are dropped, just as a message to the leader may be lost.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus::Consensus;
use proto::raftpb;
use types::{EntryKind, RequestId};

/// The maximum number of proposals that wait for a leader.
const MAX_WAITING: usize = 5000;

/// The maximum time by which a proposal's deadline may be later than that of the first proposal in its batch. A batch
/// that is forwarded to the leader is dropped as a whole when its earliest deadline passes, so this limits how early
/// a proposal can be dropped.
const MAX_DEADLINE_SPREAD: Duration = Duration::from_secs(1);

/// A payload to append to the Raft log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Identifies the request, for its response and for withdrawing it.
    pub id: RequestId,
    /// The payload of the entry.
    pub payload: Bytes,
    /// The time at which the client's request times out.
    pub deadline: Instant,
}

/// Proposals that a follower forwards to the leader.
#[derive(Debug)]
pub struct Forwarded {
    pub messages: Vec<raftpb::Message>,
    /// The messages must not be sent after this time.
    pub deadline: Instant,
}

struct Queued {
    kind: EntryKind,
    proposal: Proposal,
}

/// The proposals that have not been submitted to Raft yet.
#[derive(Default)]
pub(crate) struct Proposals {
    waiting: VecDeque<Queued>,
}

impl Proposals {
    pub(crate) fn push(&mut self, kind: EntryKind, proposals: impl IntoIterator<Item = Proposal>) {
        self.waiting.extend(proposals.into_iter().map(|proposal| Queued { kind, proposal }));
    }

    /// Removes a proposal if it is still queued.
    pub(crate) fn withdraw(&mut self, id: RequestId) {
        self.waiting.retain(|queued| queued.proposal.id != id);
    }

    /// Removes the proposals whose deadline has passed.
    pub(crate) fn drop_expired(&mut self, now: Option<Instant>) {
        if let Some(now) = now {
            self.waiting.retain(|queued| queued.proposal.deadline > now);
        }
    }

    /// Drops the newest proposals if more than `MAX_WAITING` are waiting for a leader.
    pub(crate) fn drop_excess(&mut self) {
        self.waiting.truncate(MAX_WAITING);
    }

    /// Submits all queued proposals in batches. On the leader they go to `consensus`; on a follower they are passed to
    /// `forward` as messages.
    pub(crate) fn submit(&mut self, consensus: &mut Consensus, mut forward: impl FnMut(Forwarded)) {
        while let Some(first) = self.waiting.front() {
            let kind = first.kind;
            let count = self.batch_length(first);
            let deadlines = self.waiting.range(..count).map(|queued| queued.proposal.deadline);
            let deadline = deadlines.fold(first.proposal.deadline, Instant::min);
            let mut payloads = self.waiting.drain(..count).map(|queued| queued.proposal.payload);

            if !consensus.is_leader() {
                forward(Forwarded { messages: consensus.forward(kind, payloads), deadline });
                continue;
            }

            // Proposing fails if this leader was removed from the cluster. Ignore the error, because Raft may lose any
            // proposal anyway.
            let _ = match kind {
                EntryKind::Normal => consensus.propose_batch(payloads),
                _ => payloads.try_for_each(|change| consensus.propose_conf_change(change)),
            };
        }
    }

    /// Returns how many proposals can be submitted together, starting with `first` at the front of the queue.
    fn batch_length(&self, first: &Queued) -> usize {
        let latest = first.proposal.deadline + MAX_DEADLINE_SPREAD;
        let fits = |queued: &&Queued| queued.kind == EntryKind::Normal && queued.proposal.deadline <= latest;
        self.waiting.iter().take_while(fits).count().max(1)
    }
}
