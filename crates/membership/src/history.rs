//! Reconstructs the membership as etcd before 3.6 does: from the v2 store in the Raft snapshot, plus the Raft entries
//! after it.
//!
//! Those releases write the `members` bucket but never read it, so it can be wrong. etcd 3.5.1 to 3.5.19 write a member
//! only once, when it is added. In their databases, a promoted learner is still a learner, has no name, and has its
//! original peer URLs. Up to 3.5.25, removed members can remain in the bucket.
//!
//! **Source**: etcd 3.5 `server/etcdserver/server.go` (`ApplyV2storeOnly`),
//! `server/etcdserver/api/membership/cluster.go` (`Recover`).

use std::collections::BTreeMap;

use prost::Message;
use proto::raftpb;
use types::{ClusterId, ConfState, Entry, EntryKind, MemberId, Snapshot, Version};

use crate::change::{ConfChange, MalformedChange};
use crate::cluster::{BucketWrite, Cluster};
use crate::entry::{EntryError, decode_outline};
use crate::member::Attributes;
use crate::v2store::{V2StoreError, read_v2_store};

/// The reason why the membership cannot be reconstructed.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The v2 store in the Raft snapshot cannot be read.
    #[error("the members in the raft snapshot of index {index} cannot be read")]
    Snapshot {
        /// The index of the snapshot.
        index: u64,
        #[source]
        source: V2StoreError,
    },
    /// A configuration change entry is not a valid protobuf message.
    #[error("Raft log entry {index}: the configuration change cannot be decoded")]
    Undecodable {
        /// The index of the entry.
        index: u64,
        #[source]
        source: prost::DecodeError,
    },
    /// A configuration change entry has invalid contents.
    #[error("Raft log entry {index}")]
    Change {
        /// The index of the entry.
        index: u64,
        #[source]
        source: MalformedChange,
    },
    /// A normal entry cannot be decoded.
    #[error("Raft log entry {index}")]
    Entry {
        /// The index of the entry.
        index: u64,
        #[source]
        source: EntryError,
    },
    /// The membership in the database is wrong, and the snapshot that could correct it is missing.
    #[error(
        "the member list in the database is out of date (etcd 3.5.1 to 3.5.25 can cause this), and the Raft \
         snapshot at index {index} with the correct list is missing: restore its .snap file, or replace this member"
    )]
    Unknown {
        /// The index of the snapshot.
        index: u64,
    },
}

impl Cluster {
    /// Corrects a membership that was loaded from a database written by etcd before 3.6. `log` must hold the Raft
    /// entries after `snapshot`, up to the database's consistent index. Returns the bucket writes, which are empty if
    /// the buckets were correct.
    ///
    /// # Errors
    /// Fails if the snapshot or the entries cannot be read. The membership is then unchanged.
    pub fn correct(&mut self, snapshot: &Snapshot, log: &[Entry]) -> Result<Vec<BucketWrite>, HistoryError> {
        let Some(mut replayed) = read_snapshot(snapshot)? else {
            return self.check_votes(snapshot, log).map(|()| Vec::new());
        };
        for entry in log {
            match entry.kind {
                EntryKind::Normal => replayed.replay_request(entry)?,
                _ => replayed.replay_change(&conf_change(entry)?, self),
            }
        }
        if replayed.members().len() == 0 {
            // The snapshot and the WAL name no members, so keep the members in the backend. This happens after
            // `etcdutl backup` of 3.5, which strips all configuration changes from the WAL.
            return Ok(Vec::new());
        }
        let corrected = replayed.completed_from(self);
        let writes = corrected.save_over(self);
        *self = corrected;
        Ok(writes)
    }

    /// Corrects a membership that was loaded from a restored database on which no member has run. `etcdctl` 3.4 leaves the
    /// members of the old cluster in it, with their client URLs. `snapshot` is the one that the restore wrote.
    pub fn correct_restored(&mut self, snapshot: &Snapshot) -> Result<Vec<BucketWrite>, HistoryError> {
        if self.client_urls().is_empty() {
            return Ok(Vec::new());
        }
        let Some(restored) = read_snapshot(snapshot)? else { return Ok(Vec::new()) };

        let corrected = self.with_members(restored.members().cloned(), restored.removed(), None);
        let writes = corrected.save_over(self);
        *self = corrected;
        Ok(writes)
    }

    /// Checks that the voters and learners in the backend's buckets match Raft's configuration. This is the fallback
    /// for a snapshot that has no v2 store. Names and URLs cannot be verified in that case.
    fn check_votes(&self, snapshot: &Snapshot, log: &[Entry]) -> Result<(), HistoryError> {
        let ConfState { voters, learners, .. } = &snapshot.conf_state;
        if voters.is_empty() && learners.is_empty() {
            // The snapshot has no Raft configuration to compare with. The check is not needed in that case: the etcd
            // releases that store snapshots without a configuration keep the members in the backend correct.
            return Ok(());
        }
        let with_vote = |vote| move |id: &u64| (MemberId(*id), vote);
        let mut votes: BTreeMap<_, _> =
            voters.iter().map(with_vote(true)).chain(learners.iter().map(with_vote(false))).collect();
        for entry in log.iter().filter(|entry| entry.kind != EntryKind::Normal) {
            match conf_change(entry)? {
                ConfChange::Add(member) if self.has_seen(member.id) => {
                    votes.insert(member.id, !member.is_learner);
                }
                ConfChange::Promote(id) => {
                    votes.entry(id).and_modify(|vote| *vote = true);
                }
                ConfChange::Remove(id) => {
                    votes.remove(&id);
                }
                ConfChange::Add(_) | ConfChange::UpdatePeerUrls(_) => {}
            }
        }
        let is_known = votes.into_iter().eq(self.members().map(|member| (member.id, !member.is_learner)));
        if is_known { Ok(()) } else { Err(HistoryError::Unknown { index: snapshot.position.index }) }
    }

    /// Returns whether this ID is stored as a current or a removed member. If so, the change that added the member was
    /// accepted. Every etcd release writes a member to the backend when it accepts the addition.
    fn has_seen(&self, id: MemberId) -> bool {
        self.member(id).is_some() || self.is_removed(id)
    }

    /// Replays a configuration change, unless it was originally rejected. `stored` is the membership in the buckets.
    fn replay_change(&mut self, change: &ConfChange, stored: &Self) {
        // etcd may have rejected the addition of a learner because of `--max-learners`, whose value at that time is
        // unknown. Treat the addition as accepted only if the backend lists the learner as a current or removed member.
        let is_refused =
            matches!(change, ConfChange::Add(member) if member.is_learner && !stored.has_seen(member.id));
        if !is_refused {
            // Ignore errors: a change that is rejected now was also rejected when it was first applied.
            let _ = self.apply(change);
        }

        // Two additions of one peer URL within a second have the same ID. If the backend lists a voter, the earlier
        // addition as a learner may have been rejected, although it was replayed.
        if let ConfChange::Add(member) = change
            && !member.is_learner
            && stored.member(member.id).is_some_and(|stored| !stored.is_learner)
        {
            // This fails if the member is a voter already.
            let _ = self.apply(&ConfChange::Promote(member.id));
        }
    }

    fn replay_request(&mut self, entry: &Entry) -> Result<(), HistoryError> {
        let request = match decode_outline(&entry.data) {
            Ok(Some(request)) => request,
            // Skip entries that only affect user keys in the v2 store.
            Ok(None) | Err(EntryError::V2Request { .. }) => return Ok(()),
            Err(source) => return Err(HistoryError::Entry { index: entry.index, source }),
        };
        if let Some(set) = request.cluster_member_attr_set {
            let published = set.member_attributes.unwrap_or_default();
            let attributes = Attributes { name: published.name, client_urls: published.client_urls };
            // Ignore errors: the attributes of an unknown member were also rejected when the entry was first applied.
            let _ = self.set_attributes(MemberId(set.member_id), attributes);
        }
        if let Some(version) = request.cluster_version_set.and_then(|set| set.ver.parse::<Version>().ok()) {
            self.set_version(version.without_patch());
        }
        Ok(())
    }

    /// Completes the replayed membership with data that only `stored`, the membership in the backend, has: the learner
    /// limit, the downgrade state, and any member attributes that the replay did not find.
    fn completed_from(self, stored: &Self) -> Self {
        let members = self.members().cloned().map(|mut member| {
            if let Some(known) =
                stored.member(member.id).filter(|_| member.attributes == Attributes::default())
            {
                member.attributes = known.attributes.clone();
            }
            member
        });
        // When etcd 3.4 restores a snapshot, it keeps the list of removed members from the previous cluster. Members of
        // the new cluster can have the same IDs, so exclude all current members from that list.
        let removed = self.removed().chain(stored.removed()).filter(|id| self.member(*id).is_none());
        stored.with_members(members, removed, self.version())
    }
}

fn conf_change(entry: &Entry) -> Result<ConfChange, HistoryError> {
    let index = entry.index;
    let change = raftpb::ConfChange::decode(entry.data.clone())
        .map_err(|source| HistoryError::Undecodable { index, source })?;
    ConfChange::decode(&change).map_err(|source| HistoryError::Change { index, source })
}

/// Returns the membership as of the snapshot, which is empty at index 0. Returns `None` if the snapshot has no v2 store
/// with members.
fn read_snapshot(snapshot: &Snapshot) -> Result<Option<Cluster>, HistoryError> {
    let index = snapshot.position.index;
    if snapshot.data.is_empty() {
        return Ok((index == 0).then(|| Cluster::new(ClusterId::default(), usize::MAX)));
    }
    let mut found =
        read_v2_store(&snapshot.data).map_err(|source| HistoryError::Snapshot { index, source })?;
    let ConfState { voters, learners, .. } = &snapshot.conf_state;
    if !voters.is_empty() {
        // Keep only the members that are in Raft's configuration. The v2 store in a snapshot from etcd 3.6 may still
        // list members that were removed long ago.
        found.members.retain(|member| voters.contains(&member.id.0) || learners.contains(&member.id.0));
    }
    for member in &mut found.members {
        // Trust Raft's configuration rather than the v2 store about who is a learner. When a learner's peer URLs are
        // updated, etcd wrongly marks the learner as a voter in the v2 store.
        let has_vote = voters.contains(&member.id.0) || !member.is_learner;
        member.is_learner = learners.contains(&member.id.0) || !has_vote;
    }
    let has_members = !found.members.is_empty();
    let (members, removed) = (found.members, found.removed);
    let cluster = Cluster::from_parts(ClusterId::default(), usize::MAX, members, removed, found.version);
    Ok(has_members.then_some(cluster))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Member;

    fn entry(data: impl Message) -> Entry {
        Entry { data: data.encode_to_vec().into(), ..Entry::default() }
    }

    fn change(change: &ConfChange) -> Entry {
        Entry { kind: EntryKind::ConfChange, ..entry(change.encode(1)) }
    }

    fn member(id: u64, is_learner: bool) -> Member {
        Member { is_learner, ..Member::new(MemberId(id), vec![format!("http://{id}:1")]) }
    }

    /// Returns the buckets as etcd 3.5.16 leaves them: each member as it was added, including one that was removed long
    /// ago.
    fn stale() -> Cluster {
        let members = [member(1, false), member(2, true), member(3, true), member(9, false)];
        Cluster::from_parts(ClusterId(5), 1, members, [], Some(Version::new(3, 5, 0)))
    }

    #[test]
    fn replaying_the_raft_log_corrects_the_members() {
        let moved = Member::new(MemberId(3), vec!["http://new:1".to_owned()]);
        let attributes = Attributes { name: "two".to_owned(), client_urls: vec!["http://2:2".to_owned()] };
        let log = [
            change(&ConfChange::Add(member(1, false))),
            change(&ConfChange::Add(member(2, true))),
            change(&ConfChange::Promote(MemberId(2))),
            entry(crate::entry::publication(MemberId(2), attributes.clone())),
            change(&ConfChange::Add(member(3, true))),
            // This change was rejected, because there already was a learner.
            change(&ConfChange::Add(member(4, true))),
            change(&ConfChange::UpdatePeerUrls(moved.clone())),
        ];
        let mut cluster = stale();
        let writes = cluster.correct(&Snapshot::default(), &log).unwrap();
        let members: Vec<_> = cluster.members().cloned().collect();
        let two = Member { attributes, ..member(2, false) };
        assert_eq!(members, [member(1, false), two, Member { is_learner: true, ..moved }]);
        assert_eq!((cluster.id(), cluster.max_learners(), writes.len()), (ClusterId(5), 1, 3));
        assert_eq!(cluster.correct(&Snapshot::default(), &log).unwrap(), []);
    }

    #[test]
    fn a_voter_is_not_replayed_as_the_rejected_learner_with_the_same_id() {
        let added = [member(1, false), member(2, true), member(9, true), member(9, false)];
        let log = added.map(|member| change(&ConfChange::Add(member)));

        let mut cluster = stale();
        cluster.correct(&Snapshot::default(), &log).unwrap();

        let members: Vec<_> = cluster.members().cloned().collect();
        assert_eq!(members, [member(1, false), member(2, true), member(9, false)]);
    }

    #[test]
    fn without_a_v2_store_the_votes_have_to_be_right() {
        let position = types::LogPosition { index: 7, term: 2 };
        let snapshot = |voters, learners| Snapshot {
            position,
            conf_state: ConfState::new(voters, learners),
            ..Snapshot::default()
        };
        let promote = [change(&ConfChange::Promote(MemberId(2)))];
        let sound = || Cluster::from_parts(ClusterId(5), 1, [member(1, false), member(2, false)], [], None);
        assert_eq!(sound().correct(&snapshot(vec![1], vec![2]), &promote).unwrap(), []);
        assert!(matches!(
            sound().correct(&snapshot(vec![1], vec![2]), &[]),
            Err(HistoryError::Unknown { index: 7 })
        ));
        assert!(stale().correct(&snapshot(vec![1, 2, 3], vec![]), &[]).is_err());
    }

    #[test]
    fn a_current_member_is_not_listed_as_removed() {
        let members = [member(1, false), member(2, false)];
        let gone = [MemberId(2), MemberId(9)];
        let mut cluster = Cluster::from_parts(ClusterId(5), 1, members.clone(), gone, None);
        let log = members.map(|member| change(&ConfChange::Add(member)));
        let writes = cluster.correct(&Snapshot::default(), &log).unwrap();
        assert_eq!(cluster.removed().collect::<Vec<_>>(), [MemberId(9)]);
        assert!(writes.len() == 1 && writes[0].value.is_none(), "{writes:?}");
        assert_eq!(cluster.correct(&Snapshot::default(), &log).unwrap(), []);
    }

    #[test]
    fn a_log_without_any_member_corrects_nothing() {
        let mut cluster = stale();
        assert_eq!(cluster.correct(&Snapshot::default(), &[Entry::default()]).unwrap(), []);
        assert_eq!(cluster, stale());
    }

    #[test]
    fn the_raft_configuration_overrides_a_stale_v2_store() {
        let mut stored = Cluster::from_parts(ClusterId(5), 1, [member(1, false), member(2, true)], [], None);
        let recorded = [member(1, false), member(2, false), member(9, false)];
        let recorded = Cluster::from_parts(ClusterId(5), 1, recorded, [], None);
        let snapshot = Snapshot {
            position: types::LogPosition { index: 7, term: 2 },
            conf_state: ConfState::new(vec![1], vec![2]),
            data: recorded.to_v2_store().into(),
        };
        assert_eq!(stored.correct(&snapshot, &[]).unwrap(), []);
        assert_eq!(stored.learners().count(), 1);
    }
}
