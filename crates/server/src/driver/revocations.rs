//! Tracks the lease revocations that are committed but not yet applied.
//!
//! Of all entries, only a revocation can make the renewal of an existing lease wrong. A leader that knows of none for a
//! lease can therefore renew it without waiting for a slow apply thread, during which the lease might expire.

use std::collections::VecDeque;

use prost::encoding::{DecodeContext, decode_key, skip_field};
use types::{Entry, EntryKind, LeaseId};

/// The field number of `lease_revoke` in `InternalRaftRequest`.
const LEASE_REVOKE_FIELD: u32 = 9;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// The index of the last entry that has been examined.
    examined: u64,
    /// The index and the lease of each revocation, in ascending order.
    pending: VecDeque<(u64, LeaseId)>,
}

impl Revocations {
    /// Examines committed entries, and forgets the revocations up to the index `applied`.
    pub(super) fn examine(&mut self, entries: &[Entry], applied: u64) {
        while self.pending.pop_front_if(|(index, _)| *index <= applied).is_some() {}
        self.pending.extend(entries.iter().filter_map(|entry| Some((entry.index, revoked_lease(entry)?))));
        self.examined = entries.last().map_or(self.examined, |entry| entry.index);
    }

    /// Returns whether an entry up to `index` may revoke `lease` and may not be applied yet.
    pub(super) fn may_revoke(&self, lease: LeaseId, index: u64) -> bool {
        self.examined < index || self.pending.iter().any(|(_, revoked)| *revoked == lease)
    }
}

fn revoked_lease(entry: &Entry) -> Option<LeaseId> {
    let mut fields = (entry.kind == EntryKind::Normal).then_some(&entry.data[..])?;
    // Look at the field numbers first, so that other entries are not decoded twice.
    while !fields.is_empty() {
        let (number, wire_type) = decode_key(&mut fields).ok()?;
        if number == LEASE_REVOKE_FIELD {
            return Some(LeaseId(membership::decode_outline(&entry.data).ok()??.lease_revoke?.id));
        }
        skip_field(wire_type, number, &mut fields, DecodeContext::default()).ok()?;
    }
    None
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb as pb;

    use super::*;

    fn entry(index: u64, request: pb::InternalRaftRequest) -> Entry {
        let header = Some(pb::RequestHeader { id: index, ..Default::default() });
        Entry {
            index,
            data: pb::InternalRaftRequest { header, ..request }.encode_to_vec().into(),
            ..Entry::default()
        }
    }

    #[test]
    fn only_an_unapplied_revocation_or_an_unknown_entry_concerns_a_lease() {
        let put = Some(pb::PutRequest { key: "k".into(), lease: 8, ..Default::default() });
        let entries = [
            entry(1, pb::InternalRaftRequest { put, ..Default::default() }),
            entry(2, member::leases::revocation(LeaseId(7))),
            Entry { index: 3, ..Entry::default() },
        ];
        let mut revocations = Revocations::default();
        revocations.examine(&entries, 0);
        assert!(revocations.may_revoke(LeaseId(7), 3) && !revocations.may_revoke(LeaseId(8), 3));
        assert!(revocations.may_revoke(LeaseId(8), 4), "entry 4 is unknown");
        revocations.examine(&[], 1);
        assert!(revocations.may_revoke(LeaseId(7), 3));
        revocations.examine(&[], 2);
        assert!(!revocations.may_revoke(LeaseId(7), 3));
    }
}
