//! Implements `--force-new-cluster`, which restarts a member as a single-member cluster with its existing data.
//!
//! Unlike etcd, it keeps the entries after the stored commit index, because the cluster may have acknowledged them. It
//! drops only the first uncommitted membership change and all that follows, because no quorum will ever decide on that
//! change. A sole voter has no uncommitted entries, since its own WAL is the quorum.
//!
//! Conf changes that remove all other members are then appended as committed, in ascending order of ID. If this member is
//! not a voter, it is first added or promoted, because a configuration needs a voter. The changes are applied like any
//! others, which updates the stored membership.
//!
//! **Source**: etcd `server/etcdserver/bootstrap.go`, `server/storage/util.go`.

use std::collections::BTreeSet;

use membership::{Cluster, ConfChange, Member};
use prost::Message;
use proto::raftpb;
use types::{ConfState, Entry, EntryKind, HardState, LogPosition, MemberId};

use crate::log;

/// The placeholder peer URL for a member that is not in the stored configuration.
const UNKNOWN_PEER_URL: &str = "http://localhost:2380";

/// The known voters and learners.
#[derive(Debug)]
struct Known {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    /// The member records, if the database has any. They tell which changes will be rejected when they are applied.
    records: Option<Cluster>,
}

impl Known {
    fn new(start: &ConfState, records: Option<Cluster>) -> Self {
        Self {
            voters: start.voters.iter().copied().collect(),
            learners: start.learners.iter().copied().collect(),
            records,
        }
    }

    /// Applies `entry` if it is a conf change that is not rejected.
    fn apply(&mut self, entry: &Entry) -> Result<(), prost::DecodeError> {
        if entry.kind != EntryKind::ConfChange {
            return Ok(());
        }

        let change = raftpb::ConfChange::decode(entry.data.clone())?;
        if let (Some(records), Ok(change)) = (&mut self.records, ConfChange::decode(&change))
            && records.apply(&change).is_err()
        {
            return Ok(());
        }

        let id = change.node_id();
        match change.r#type() {
            raftpb::ConfChangeType::ConfChangeAddNode => {
                self.learners.remove(&id);
                self.voters.insert(id);
            }
            raftpb::ConfChangeType::ConfChangeAddLearnerNode => {
                self.learners.insert(id);
            }
            raftpb::ConfChangeType::ConfChangeRemoveNode => {
                self.voters.remove(&id);
                self.learners.remove(&id);
            }
            raftpb::ConfChangeType::ConfChangeUpdateNode => {}
        }
        Ok(())
    }

    fn is_sole_voter(&self, own: MemberId) -> bool {
        self.voters.iter().eq([&own.0])
    }

    /// Returns the changes that make `own` the only member.
    fn changes_to(&self, own: MemberId) -> Vec<ConfChange> {
        let mut changes = Vec::new();
        if self.learners.contains(&own.0) {
            changes.push(ConfChange::Promote(own));
        } else if !self.voters.contains(&own.0) {
            changes.push(ConfChange::Add(Member::new(own, vec![UNKNOWN_PEER_URL.to_owned()])));
        }
        let others: BTreeSet<u64> =
            self.voters.union(&self.learners).copied().filter(|id| *id != own.0).collect();
        changes.extend(others.into_iter().map(|id| ConfChange::Remove(MemberId(id))));
        changes
    }
}

/// Drops the `entries` after `snapshot` if they belong to the Raft log that a leader has replaced with that snapshot.
pub fn drop_replaced(entries: &mut Vec<Entry>, snapshot: LogPosition) {
    if entries.first().is_some_and(|first| first.term < snapshot.term) {
        entries.clear();
    }
}

/// Drops the `entries` from the first uncommitted conf change on, appends the conf changes that make `own` the only
/// member, and marks everything as committed in `hard_state`.
/// Returns the new entries, which the caller must write to the WAL.
///
/// `conf_state` and `records` are the membership at index `conf_index`. Later changes are taken from `entries`.
///
/// # Errors
/// A conf change in `entries` cannot be decoded.
pub fn start_over(
    own: MemberId,
    entries: &mut Vec<Entry>,
    hard_state: &mut HardState,
    conf_state: &ConfState,
    records: Option<Cluster>,
    conf_index: u64,
) -> Result<Vec<Entry>, prost::DecodeError> {
    let mut known = Known::new(conf_state, records);
    for entry in entries.iter().filter(|entry| entry.index > conf_index) {
        let is_committed = entry.index <= hard_state.commit || known.is_sole_voter(own);
        if !is_committed && entry.kind != EntryKind::Normal {
            break;
        }
        hard_state.commit = hard_state.commit.max(entry.index);
        known.apply(entry)?;
    }

    let committed = entries.partition_point(|entry| entry.index <= hard_state.commit);
    if let Some(first) = entries.get(committed) {
        log::info!("discarding uncommitted WAL entries",
            "entry-index" => first.index, "commit-index-from-wal" => hard_state.commit,
            "number-of-discarded-entries" => (entries.len() - committed) as u64);
        entries.truncate(committed);
    }

    // A crash can separate the entries of a new term from its hard state.
    if let Some(last) = entries.last().filter(|last| last.term > hard_state.term) {
        (hard_state.term, hard_state.vote) = (last.term, 0);
    }

    let changes = known.changes_to(own);
    let numbered = changes.iter().zip(hard_state.commit + 1..);
    let added: Vec<Entry> = numbered
        .map(|(change, index)| Entry {
            index,
            term: hard_state.term,
            kind: EntryKind::ConfChange,
            data: change.encode(0).encode_to_vec().into(),
        })
        .collect();
    entries.extend(added.iter().cloned());
    hard_state.commit += added.len() as u64;
    Ok(added)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use env::sim::{SimDisk, Survival};

    use super::*;
    use crate::bootstrap::Options;
    use crate::bootstrap::tests::open_with;

    fn entry(index: u64, change: Option<ConfChange>) -> Entry {
        let (kind, data) = match change {
            Some(change) => (EntryKind::ConfChange, change.encode(0).encode_to_vec().into()),
            None => (EntryKind::Normal, "x".into()),
        };
        Entry { index, term: 3, kind, data }
    }

    fn member(id: u64) -> Member {
        Member::new(MemberId(id), vec![format!("http://h:{id}")])
    }

    fn changes(entries: &[Entry]) -> Vec<(u64, u64, ConfChange)> {
        let decode = |entry: &Entry| {
            let change = raftpb::ConfChange::decode(entry.data.clone()).unwrap();
            (entry.index, entry.term, ConfChange::decode(&change).unwrap())
        };
        entries.iter().map(decode).collect()
    }

    #[test]
    fn the_others_leave_and_an_uncommitted_membership_change_is_dropped() {
        let learner = Member { is_learner: true, ..member(9) };
        let mut entries = vec![
            entry(5, Some(ConfChange::Remove(MemberId(3)))),
            entry(6, Some(ConfChange::Add(learner))),
            entry(7, None),
            entry(8, Some(ConfChange::Remove(MemberId(1)))),
        ];
        let mut hard_state = HardState { term: 4, vote: 2, commit: 7 };
        let conf = ConfState::new(vec![1, 2, 3, 4], Vec::new());
        // The configuration already includes the entries up to index 4.
        let added = start_over(MemberId(2), &mut entries, &mut hard_state, &conf, None, 4).unwrap();
        let expected: Vec<_> =
            [(8, 1), (9, 4), (10, 9)].map(|(index, id)| (index, 4, ConfChange::Remove(MemberId(id)))).into();
        assert_eq!(changes(&added), expected);
        assert_eq!(entries.iter().map(|entry| entry.index).collect::<Vec<_>>(), [5, 6, 7, 8, 9, 10]);
        assert_eq!(hard_state, HardState { term: 4, vote: 2, commit: 10 });
    }

    #[test]
    fn a_non_voter_becomes_a_voter_first() {
        let start = |conf: ConfState, own: u64| {
            let mut hard_state = HardState { term: 2, vote: 0, commit: 1 };
            changes(&start_over(MemberId(own), &mut Vec::new(), &mut hard_state, &conf, None, 1).unwrap())
        };
        let remove = |index| (index, 2, ConfChange::Remove(MemberId(1)));
        let conf = || ConfState::new(vec![1], vec![2]);
        assert_eq!(start(conf(), 2), [(2, 2, ConfChange::Promote(MemberId(2))), remove(3)]);
        let added = Member::new(MemberId(7), vec![UNKNOWN_PEER_URL.to_owned()]);
        assert_eq!(
            start(ConfState::new(vec![1], Vec::new()), 7),
            [(2, 2, ConfChange::Add(added)), remove(3)]
        );
        assert_eq!(start(ConfState::new(vec![5], Vec::new()), 5), []);
    }

    #[test]
    fn the_tail_is_kept_up_to_its_first_uncommitted_membership_change() {
        let last_kept = |voters: &[u64], learners: &[u64], fifth, seventh| {
            let mut entries = vec![entry(5, fifth), entry(6, None), entry(7, seventh), entry(8, None)];
            let mut hard_state = HardState { term: 3, vote: 1, commit: 5 };
            let conf = ConfState::new(voters.to_vec(), learners.to_vec());
            let added = start_over(MemberId(1), &mut entries, &mut hard_state, &conf, None, 4).unwrap();
            assert_eq!(entries.last().unwrap().index, hard_state.commit);
            hard_state.commit - added.len() as u64
        };

        let add = |id| Some(ConfChange::Add(member(id)));
        let remove = |id| Some(ConfChange::Remove(MemberId(id)));

        assert_eq!(last_kept(&[1], &[], None, None), 8);
        assert_eq!(last_kept(&[1, 2], &[], None, None), 8);
        assert_eq!(last_kept(&[2], &[1], None, None), 8);
        assert_eq!(last_kept(&[1, 2], &[], add(3), None), 8, "entry 5 is committed");

        assert_eq!(last_kept(&[1, 2], &[], None, add(3)), 6);
        assert_eq!(last_kept(&[1, 2], &[], None, remove(1)), 6);
        assert_eq!(last_kept(&[2], &[1], None, Some(ConfChange::Promote(MemberId(1)))), 6);

        assert_eq!(last_kept(&[1], &[], None, add(2)), 8, "a sole voter has committed its whole WAL");
        assert_eq!(last_kept(&[1], &[2], None, add(3)), 8, "a learner is not part of the quorum");
        assert_eq!(last_kept(&[1, 2], &[], remove(2), add(3)), 8);
    }

    #[test]
    fn terms_never_decrease_in_the_forced_raft_log() {
        let mut entries = vec![entry(5, None), entry(6, None)];
        let mut hard_state = HardState { term: 2, vote: 2, commit: 4 };
        let conf = ConfState::new(vec![1, 2], Vec::new());

        drop_replaced(&mut entries, LogPosition { index: 4, term: 3 });
        let added = start_over(MemberId(1), &mut entries, &mut hard_state, &conf, None, 4).unwrap();
        assert_eq!(changes(&added), [(7, 3, ConfChange::Remove(MemberId(2)))]);
        assert_eq!(hard_state, HardState { term: 3, vote: 0, commit: 7 });

        drop_replaced(&mut entries, LogPosition { index: 4, term: 4 });
        assert_eq!(entries, []);
    }

    /// Returns the last kept entry and the added changes, for member 1 whose entry 5 will be rejected.
    fn after_rejected(change: ConfChange, members: &[Member], commit: u64) -> (u64, Vec<ConfChange>) {
        let mut records = Cluster::new(types::ClusterId(1), 1);
        for member in members {
            records.apply(&ConfChange::Add(member.clone())).unwrap();
        }
        assert!(records.validate(&change).is_err());

        let conf = apply::members::conf_state(&records);
        let mut entries = vec![entry(5, Some(change)), entry(6, None)];
        let mut hard_state = HardState { term: 3, vote: 0, commit };
        let added = start_over(MemberId(1), &mut entries, &mut hard_state, &conf, Some(records), 4).unwrap();
        (
            hard_state.commit - added.len() as u64,
            changes(&added).into_iter().map(|(.., change)| change).collect(),
        )
    }

    #[test]
    fn a_rejected_change_makes_no_voter() {
        let learner = Member { is_learner: true, ..member(1) };
        let expected = vec![ConfChange::Promote(MemberId(1)), ConfChange::Remove(MemberId(2))];
        assert_eq!(after_rejected(ConfChange::Add(member(1)), &[learner, member(2)], 6), (6, expected));

        let same_url = Member { id: MemberId(2), ..member(1) };
        for change in [ConfChange::Add(same_url), ConfChange::Promote(MemberId(2))] {
            assert_eq!(
                after_rejected(change, &[member(1)], 5),
                (6, Vec::new()),
                "a sole voter keeps its WAL"
            );
        }
    }

    #[test]
    fn applied_entries_are_kept_although_the_wal_does_not_show_them_as_committed() {
        let open = |disk: SimDisk, force_new_cluster| {
            let initial_cluster = "m=http://localhost:2380,other=http://localhost:2381".to_owned();
            open_with(&disk, &Options { initial_cluster, force_new_cluster, ..Options::example() }).unwrap()
        };

        // Entries 1 and 2 add the members. The database has applied entry 3, but not entry 4, which is kept too.
        let disk = SimDisk::new();
        let mut parts = open(disk.clone(), false);
        let entries = [3, 4].map(|index| Entry { index, term: 1, ..Entry::default() });
        parts.wal.append(&wal::Batch { entries: &entries, hard_state: None }).unwrap();
        parts.wal.sync().unwrap();
        let read = |disk| wal::read(disk, "d/member/wal".as_ref(), Default::default()).unwrap().entries;
        for entry in &read(&disk)[..3] {
            parts.applier.apply(entry, Duration::ZERO).unwrap();
        }
        parts.backend.commit().unwrap();

        let restarted = disk.crash(Survival::Everything);
        open(restarted.clone(), true);
        let kinds: Vec<_> = read(&restarted).iter().map(|entry| entry.kind).collect();
        assert_eq!(kinds[2..], [EntryKind::Normal, EntryKind::Normal, EntryKind::ConfChange]);
    }
}
