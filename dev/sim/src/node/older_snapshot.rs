//! Makes a leader send a Raft snapshot that is older than its database, as etcd does after it was killed.

use env::Random;
use member::applying::Applying;
use types::{Entry, EntryKind, LogPosition, Snapshot};

use super::Running;
use crate::context::Context;
use crate::random::Draw;

/// The states that a node can still describe. As in etcd, at most one membership change follows any of them.
#[derive(Debug, Default)]
pub(super) struct OlderSnapshots {
    /// The membership has been the same since this index.
    unchanged_since: u64,
    before_last_change: Option<Snapshot>,
}

impl OlderSnapshots {
    pub(super) fn starting_at(index: u64) -> Self {
        Self { unchanged_since: index, before_last_change: None }
    }

    /// Call this before `entries` are applied. `applied` is the position of the entry before them.
    pub(super) fn observe(&mut self, rules: &Applying, applied: LogPosition, entries: &[Entry]) {
        let changes: Vec<_> = entries.iter().filter(|entry| entry.kind != EntryKind::Normal).collect();
        let Some(last) = changes.last() else { return };

        let is_describable = changes.len() == 1 && applied.index >= self.unchanged_since && applied.term > 1;
        self.before_last_change = is_describable.then(|| rules.describe(applied));
        self.unchanged_since = self.unchanged_since.max(last.index);
    }
}

/// Returns `current`, or sometimes an earlier snapshot that the Raft log in memory can continue.
pub(super) fn choose(running: &Running, ctx: &mut Context, current: Snapshot) -> Snapshot {
    if !ctx.in_fault_phase() || !ctx.random.percent(30) {
        return current;
    }

    let OlderSnapshots { unchanged_since, before_last_change } = &running.older_snapshots;
    let is_in_log = |snapshot: &&Snapshot| running.member.position_of(snapshot.position.index).is_some();
    if let Some(snapshot) = before_last_change.as_ref().filter(is_in_log) {
        return snapshot.clone();
    }

    let index = current.position.index.saturating_sub(1 + ctx.random.below(8));
    match running.member.position_of(index).filter(|position| index >= *unchanged_since && position.term > 1)
    {
        Some(position) => Snapshot { position, ..current },
        None => current,
    }
}
