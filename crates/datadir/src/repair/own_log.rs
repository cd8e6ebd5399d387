//! What a repair needs to know about a sound WAL.

use std::collections::BTreeSet;

use apply::replay::conf_change;
use backend::StoredState;
use env::Disk;
use membership::ConfChange;
use types::{Entry, EntryKind, HardState, LogPosition, MemberId, Snapshot};

use super::Refusal;
use super::summary::Summary;
use crate::bootstrap::{Options, has_outdated_entry};

/// The part of the WAL that a start reads.
pub(super) struct OwnLog {
    pub ids: wal::Metadata,
    /// The newest Raft snapshot. It has no data if its file cannot be read.
    pub snapshot: Snapshot,
    /// The entries after the snapshot. Puts and transactions have no payload, so that they fit into any memory limit.
    pub entries: Vec<Entry>,
    pub hard_state: HardState,
    /// Whether the last record is incomplete.
    pub is_torn: bool,
}

impl OwnLog {
    /// Reads the WAL without changing it. Returns `None` if it is damaged.
    pub fn read(disk: &dyn Disk, options: &Options) -> Result<Option<Self>, Refusal> {
        let dir = options.wal_dir();
        let read = wal::newest_valid_snapshot(disk, &dir, |_| true).and_then(|record| {
            let record = record.unwrap_or_default();
            let log = wal::read_visiting(disk, &dir, record.position, &mut crate::replay::discard_write)?;
            Ok((record, log))
        });
        let (wal::WalSnapshot { position, conf_state }, log) = match read {
            Err(error) if error.is_damage() => return Ok(None),
            read => read?,
        };
        let Ok(ids) = wal::format::decode_metadata(&log.metadata) else { return Ok(None) };
        let snapshot = match wal::snap::load(disk, &options.snap_dir().join(wal::snap::file_name(position))) {
            Ok(Ok(snapshot)) => snapshot,
            _ => Snapshot { position, conf_state: conf_state.unwrap_or_default(), ..Snapshot::default() },
        };
        Ok(Some(Self { ids, snapshot, entries: log.entries, hard_state: log.hard_state, is_torn: log.torn }))
    }

    pub fn last_index(&self) -> u64 {
        self.snapshot.position.index + self.entries.len() as u64
    }

    /// Returns whether this WAL is as a restore wrote it. Only a restore writes a snapshot of term 1, and the first
    /// election ends that term.
    pub fn is_restored(&self) -> bool {
        self.snapshot.position.term == 1 && self.hard_state.term <= 1
    }

    /// Returns whether this member is the only voter at the end of the WAL. A voter that may have been added counts.
    pub fn is_only_voter(&self, database: Option<&Summary>) -> bool {
        let mut index = self.snapshot.position.index;
        let mut voters: BTreeSet<MemberId> =
            self.snapshot.conf_state.voters.iter().copied().map(MemberId).collect();
        if let Some(Summary { position, members: Some(members), .. }) = database
            && position.index >= index
        {
            index = position.index;
            voters = members
                .current
                .values()
                .filter(|member| !member.is_learner)
                .map(|member| member.id)
                .collect();
        }

        for entry in self.entries.iter().filter(|entry| entry.index > index) {
            match conf_change(entry) {
                Some(ConfChange::Add(member)) if !member.is_learner => voters.insert(member.id),
                Some(ConfChange::Promote(id)) => voters.insert(id),
                Some(ConfChange::Remove(id)) if entry.index <= self.hard_state.commit => voters.remove(&id),
                _ => continue,
            };
        }
        voters == BTreeSet::from([self.ids.member])
    }

    /// Returns whether the member has published its client URLs. That is assumed if the Raft snapshot cannot be read.
    pub fn shows_published(&self) -> bool {
        let own = self.ids.member;
        let in_snapshot = match membership::read_v2_store(&self.snapshot.data) {
            Ok(stored) => stored
                .members
                .iter()
                .any(|member| member.id == own && !member.attributes.client_urls.is_empty()),
            Err(_) => self.snapshot.position.index > 0,
        };

        let is_committed_request =
            |entry: &&Entry| entry.kind == EntryKind::Normal && entry.index <= self.hard_state.commit;
        let publishes_own = |entry: &Entry| match membership::decode_outline(&entry.data) {
            Ok(Some(request)) => request.cluster_member_attr_set.is_some_and(|set| set.member_id == own.0),
            Ok(None) | Err(_) => false,
        };
        in_snapshot || self.entries.iter().filter(is_committed_request).any(publishes_own)
    }

    /// Returns whether the newest readable one of `states` has applied an entry that this WAL has lost.
    pub fn is_behind(&self, states: &[StoredState]) -> bool {
        let newest =
            states.iter().find_map(|state| Some((state.position().ok()?, state.has_all_checksums())));
        newest.is_some_and(|(applied, has_checksums)| {
            applied.index > self.last_index() || (has_checksums && has_outdated_entry(&self.entries, applied))
        })
    }

    /// Returns the position of the entry at `index`, or of the nearest one from the snapshot to the last entry.
    pub fn position_at(&self, index: u64) -> LogPosition {
        let earlier = &self.entries[..self.entries.partition_point(|entry| entry.index <= index)];
        earlier
            .last()
            .map_or(self.snapshot.position, |entry| LogPosition { index: entry.index, term: entry.term })
    }

    /// Returns whether `position` is that of the snapshot or of an entry after it.
    pub fn has(&self, position: LogPosition) -> bool {
        self.position_at(position.index) == position
    }
}
