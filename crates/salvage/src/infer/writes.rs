//! Follows one request: changes the keys of the model, and counts the guesses on which that depends.

use bytes::Bytes;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use types::KeyRange;

use super::conditions::{Path, Verdict};
use super::{Inferred, Key, Model, Origin, State};
use crate::align::Anchor;
use crate::records::{OPEN_END, Place, Put};
use crate::requests::{self, may_write, put_fingerprint};

impl Model<'_> {
    /// Follows one request. `anchor` is given if the request is known to have written.
    pub(super) fn apply(&mut self, request: &InternalRaftRequest, anchor: Option<Anchor>) {
        self.apply_settings(request);
        let operations = requests::operations(request);
        if !may_write(&operations) && request.lease_revoke.is_none() {
            return;
        }
        let mut path = Path::default();
        self.choose_path(&operations, anchor.and_then(|anchor| anchor.put), &mut path);
        let verdict = match anchor {
            Some(_) => Verdict::TRUE,
            None => self.admits(request, &operations).and(self.can_execute(&path)),
        };
        let is_in_gap = self.is_in_gap(anchor);
        let may_write_here = anchor.is_some() || self.has_revision_left();
        let is_guess = path.is_guess || verdict.is_guess;
        let after =
            self.intervals.last().map_or(0, |interval| if interval.is_anchored { interval.after } else { 0 });
        let inferred = Inferred {
            interval: self.intervals.len() - 1,
            is_guess,
            has_exact_revision: self.is_exact(),
            has_exact_version: true,
            floor: path.floor.max(after - i64::from(anchor.is_some())),
        };
        let mut writes = Verdict::FALSE;
        if verdict.holds {
            if let Some(revoke) = &request.lease_revoke {
                self.leases.insert(revoke.id, false);
                if may_write_here {
                    writes = self.revoke(revoke.id, inferred, is_in_gap);
                }
            }
            for operation in path.operations.iter().filter(|_| may_write_here) {
                let wrote = match operation {
                    Op::RequestPut(put) => self.put(put, inferred, is_in_gap),
                    Op::RequestDeleteRange(delete) => {
                        let range = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
                        self.delete_range(&range, inferred, is_in_gap)
                    }
                    _ => Verdict::FALSE,
                };
                writes = writes.or(wrote);
            }
        }
        self.revision += i64::from(writes.holds);
        let database = &self.evidence.database;
        let is_rebuilt = anchor.is_none() && writes.holds && is_in_gap && self.index <= database.applied();
        self.rebuilt_entries += usize::from(is_rebuilt);
        let interval = self.interval();
        interval.has_guessed_branch |= path.has_guessed_branch && may_write_here;
        interval.is_used |= is_in_gap && may_write_here && (anchor.is_none() || is_guess);
        if (is_guess || writes.is_guess) && anchor.is_none() && may_write_here {
            interval.guessed_writes += i64::from(writes.holds);
            interval.has_guessed_refusal |= !writes.holds;
        }
    }

    /// Returns `false` if the next anchor leaves no revision for the current entry.
    fn has_revision_left(&self) -> bool {
        let (Some(interval), Some(next)) = (self.intervals.last(), self.anchor()) else { return true };
        let used = if self.is_exact() { self.revision } else { interval.after };
        !interval.is_anchored || next.put.is_none() || used + 1 < next.revision
    }

    /// Follows the requests that decide whether later writes are accepted.
    fn apply_settings(&mut self, request: &InternalRaftRequest) {
        if let Some(grant) = &request.lease_grant {
            self.leases.insert(grant.id, true);
        }
        if request.auth_enable.is_some() || request.auth_disable.is_some() {
            self.is_auth_enabled = request.auth_enable.is_some();
        }
        if self.index >= self.evidence.survey.last_auth_change && self.evidence.database.has_complete_auth() {
            self.is_auth_enabled = self.auth.is_enabled();
        }
        if let Some(alarm) = &request.alarm {
            match AlarmAction::try_from(alarm.action) {
                Ok(AlarmAction::Activate) => drop(self.alarms.insert((alarm.member_id, alarm.alarm))),
                Ok(AlarmAction::Deactivate) => drop(self.alarms.remove(&(alarm.member_id, alarm.alarm))),
                _ => {}
            }
        }
    }

    /// Returns whether the database may lack the records of the current entry.
    fn is_in_gap(&self, anchor: Option<Anchor>) -> bool {
        let database = &self.evidence.database;
        let (first, last) = match (anchor, self.is_exact()) {
            (Some(anchor), _) => (anchor.revision, anchor.revision),
            (None, true) => (self.revision + 1, self.revision + 1),
            (None, false) => {
                let after = self.intervals.last().map_or(0, |interval| interval.after);
                (after + 1, self.anchor().map_or(OPEN_END, |anchor| anchor.revision))
            }
        };
        let gaps = &database.history.gaps;
        let overlaps =
            gaps.get(gaps.partition_point(|gap| gap.last < first)).is_some_and(|gap| gap.first <= last);
        let is_past_end = first == last && database.history.revision.is_some_and(|revision| first > revision);
        overlaps || is_past_end || self.index > database.applied()
    }

    /// Returns whether the records have supplied every existing key, as a complete history does from its compaction on.
    fn has_absorbed_all_keys(&self) -> bool {
        let database = &self.evidence.database;
        database.history.gaps.is_empty()
            && self.is_exact()
            && self.revision >= database.compacted
            && self.index <= database.applied()
    }

    fn put(&mut self, request: &PutRequest, mut inferred: Inferred, is_in_gap: bool) -> Verdict {
        let state = self.current(&request.key);
        let (previous, revision) = (state.and_then(|state| state.put), self.revision + 1);
        inferred.has_exact_version = self.is_sure(state)
            && match state.map(|state| state.origin) {
                Some(Origin::Entry(from)) if previous.is_some() => from.has_exact_version,
                _ => previous.is_some() || inferred.has_exact_revision,
            };
        let new = Put {
            place: Place::Entry(self.index),
            fingerprint: put_fingerprint(request),
            value_len: request.value.len(),
            create_revision: revision,
            version: 1,
            lease: request.lease,
        };
        let put = match previous {
            Some(previous) => Put {
                create_revision: previous.create_revision.min(revision),
                version: previous.version + 1,
                lease: if request.ignore_lease { previous.lease } else { request.lease },
                ..if request.ignore_value { previous } else { new }
            },
            // The put is known to have happened, so its record is in the database.
            None if request.ignore_value => return Verdict::TRUE,
            None => new,
        };
        // Copy the key, so that it does not keep the whole entry in memory.
        let name = Bytes::copy_from_slice(&request.key);
        self.note_put(&name, put.lease);
        let state = Some(State { revision, put: Some(put), origin: Origin::Entry(inferred) });
        let key = self.keys.entry(name).or_default();
        key.current = state;
        if is_in_gap {
            key.result = state;
        }
        Verdict::TRUE
    }

    fn delete_range(&mut self, range: &KeyRange, inferred: Inferred, is_in_gap: bool) -> Verdict {
        let names: Vec<_> = match range {
            KeyRange::Single(name) => {
                self.keys.get_key_value(name).map(|(name, _)| name.clone()).into_iter().collect()
            }
            _ => self.keys_in(range).cloned().collect(),
        };
        let may_miss_keys = !self.knows_all_keys
            && !self.has_absorbed_all_keys()
            && (names.is_empty() || !matches!(range, KeyRange::Single(_)));
        let deleted = self.delete(names, |_| true, inferred, is_in_gap);
        if let KeyRange::Single(name) = range {
            let state = State { revision: self.revision + 1, put: None, origin: Origin::Entry(inferred) };
            self.keys
                .entry(Bytes::copy_from_slice(name))
                .or_insert(Key { current: Some(state), result: None });
        }
        if !deleted.holds && (may_miss_keys || deleted.is_guess) { Verdict::guess(true) } else { deleted }
    }

    fn revoke(&mut self, lease: i64, inferred: Inferred, is_in_gap: bool) -> Verdict {
        let names = self.attached.remove(&lease).unwrap_or_default();
        let deleted = self.delete(names, |put| put.lease == lease, inferred, is_in_gap);
        Verdict { is_guess: deleted.is_guess || !deleted.holds && !self.knows_all_keys, ..deleted }
    }

    /// Deletes those of the keys that exist and are `chosen`, and returns whether there was one.
    fn delete(
        &mut self,
        names: impl IntoIterator<Item = Bytes>,
        chosen: impl Fn(&Put) -> bool,
        inferred: Inferred,
        is_in_gap: bool,
    ) -> Verdict {
        let records = &self.evidence.database.history.records;
        let deleted = Some(State { revision: self.revision + 1, put: None, origin: Origin::Entry(inferred) });
        let exists = |state: &State| state.put.as_ref().is_some_and(&chosen);
        let (mut has_deleted, mut has_surely_deleted, mut has_doubt) = (false, false, false);
        for name in names {
            let is_sure = self.is_sure(self.current(&name));
            let Some(key) = self.keys.get_mut(&name) else { continue };
            has_doubt |= !is_sure;
            let is_deleted = key.current.as_ref().is_some_and(exists);
            if is_deleted {
                (has_deleted, has_surely_deleted) = (true, has_surely_deleted || is_sure);
                key.current = deleted;
            }
            // Outside a gap, the deletion of a stored record is stored too, or was compacted together with that record.
            let is_stored = |state: &State| matches!(state.origin, Origin::Record(number) if !records[number].may_be_compacted);
            // The result may be older than the put that attached the key to the revoked lease.
            let is_affected = |result: &State| exists(result) || is_deleted && result.put.is_some();
            if key.result.is_some_and(|result| is_affected(&result) && (is_in_gap || !is_stored(&result))) {
                key.result = deleted;
            }
            let is_gone = [key.current, key.result].iter().flatten().all(|state| state.put.is_none());
            if is_gone && self.is_sure(self.current(&name)) {
                self.undeleted.remove(&name);
            }
        }
        Verdict { holds: has_deleted, is_guess: has_doubt && !has_surely_deleted }
    }
}
