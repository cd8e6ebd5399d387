//! Finds the keys that were edited shortly before their deletion. Many applications first mark a record and then
//! delete it, so the last value may itself be part of the accident.

use proto::mvccpb::KeyValue;

use crate::Deletion;
use crate::incident::MAX_PAUSE_REVISIONS;

/// A mark consists of at most this many edits. A key with more changes all the time.
const MAX_STEPS: usize = 3;
/// An edit is unusual after a pause of this many revisions, or of this many of the key's earlier intervals.
const LONG_PAUSE_REVISIONS: i64 = 1_000;
const LONG_PAUSE_INTERVALS: i64 = 4;

/// The last updates of a key that changed more than an object's status.
#[derive(Clone, Copy, Default)]
pub(crate) struct Edits {
    /// The newest first, followed by zeros.
    revisions: [i64; MAX_STEPS + 2],
    /// Whether the key had many versions before the first of them, which no source shows.
    is_busy_before: bool,
}

impl Edits {
    /// Returns what a value shows without the earlier ones. With a generation, its update may have been of the status.
    pub fn of(kv: &KeyValue, generation: i64) -> Self {
        let none = Self { is_busy_before: kv.version > 1 + MAX_STEPS as i64, ..Self::default() };
        if generation == 0 && kv.create_revision < kv.mod_revision { none.and(kv.mod_revision) } else { none }
    }

    pub fn and(mut self, revision: i64) -> Self {
        self.revisions.rotate_right(1);
        self.revisions[0] = revision;
        self
    }

    pub fn last(&self) -> Option<i64> {
        self.known().first().copied()
    }

    fn known(&self) -> &[i64] {
        &self.revisions[..self.revisions.partition_point(|revision| *revision != 0)]
    }

    /// Returns the first edit from `start` on, unless the key changes all the time.
    fn unusual_from(&self, start: i64) -> Option<i64> {
        let (recent, earlier) = self.known().split_at(self.known().partition_point(|edit| *edit >= start));
        let first = *recent.last()?;
        let is_unusual = match *earlier {
            [] => !self.is_busy_before,
            [_] => true,
            [last, previous, ..] => {
                first - last > LONG_PAUSE_REVISIONS.min(LONG_PAUSE_INTERVALS * (last - previous))
            }
        };
        (is_unusual && recent.len() <= MAX_STEPS).then_some(first)
    }
}

/// Returns for each deletion the first edit of its key that leads up to it. Other deletions and edits bridge a pause,
/// because a client may mark all its records before it deletes the first.
pub fn find_marks(deletions: &[&Deletion]) -> Vec<Option<i64>> {
    let steps =
        deletions.iter().flat_map(|deletion| [Some(deletion.began.number()), deletion.before.edits.last()]);
    let mut steps = Vec::from_iter(steps.flatten());
    steps.sort_unstable();
    let runs = steps.chunk_by(|step, next| next - step <= MAX_PAUSE_REVISIONS);
    let starts = Vec::from_iter(runs.map(|run| run[0]));

    let mark = |deletion: &&Deletion| {
        let start = starts[starts.partition_point(|start| *start <= deletion.began.number()) - 1];
        deletion.before.edits.unusual_from(start - MAX_PAUSE_REVISIONS)
    };
    deletions.iter().map(mark).collect()
}
