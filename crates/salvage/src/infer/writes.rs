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

/// What all changes by one entry have in common.
#[derive(Clone, Copy)]
struct Write {
    inferred: Inferred,
    /// Whether the database may lack the entry's records. Only then does the entry change [`Key::result`].
    is_in_gap: bool,
}

impl Model<'_> {
    /// Follows one request. `anchor` is given if the request is known to have written.
    pub(super) fn apply(&mut self, request: &InternalRaftRequest, anchor: Option<Anchor>) {
        self.apply_settings(request);
        let operations = requests::operations(request);
        if !may_write(&operations) && request.lease_revoke.is_none() {
            return;
        }

        // Decide which operations were chosen, and whether the request was accepted.
        let mut path = Path::default();
        self.choose_path(&operations, anchor.and_then(|anchor| anchor.put), &mut path);
        let accepted = match anchor {
            Some(_) => Verdict::TRUE,
            None => self.admits(request, &operations).and(self.can_execute(&path)),
        };
        if accepted.holds
            && let Some(revoke) = &request.lease_revoke
        {
            self.leases.insert(revoke.id, false);
        }
        if anchor.is_none() && !self.has_revision_left() {
            return;
        }

        // Change the keys.
        let is_guess = path.is_guess || accepted.is_guess;
        let write = self.describe_write(&path, anchor, is_guess);
        let wrote = if accepted.holds { self.execute(request, &path, write) } else { Verdict::FALSE };
        if wrote.holds {
            self.revision += 1;
        }

        // Count the guesses. An anchor's own entry is known to have written, so only its branches can be guessed.
        self.interval_mut().has_guessed_branch |= path.has_guessed_branch;
        match anchor {
            Some(_) => self.interval_mut().is_used |= write.is_in_gap && is_guess,
            None => self.count_outcome(Verdict { is_guess: is_guess || wrote.is_guess, ..wrote }, write),
        }
    }

    fn describe_write(&self, path: &Path<'_>, anchor: Option<Anchor>, is_guess: bool) -> Write {
        let interval = self.interval();
        let after = if interval.is_anchored { interval.after } else { 0 };
        // An anchor has already opened the interval that follows its own revision.
        let before_entry = if anchor.is_some() { after - 1 } else { after };

        let inferred = Inferred {
            interval: self.intervals.len() - 1,
            is_guess,
            has_exact_revision: self.is_exact(),
            has_exact_version: true,
            floor: path.floor.max(before_entry),
        };
        Write { inferred, is_in_gap: self.is_in_gap(anchor) }
    }

    /// Executes an accepted request, and returns whether it has changed any key.
    fn execute(&mut self, request: &InternalRaftRequest, path: &Path<'_>, write: Write) -> Verdict {
        let mut wrote = match &request.lease_revoke {
            Some(revoke) => self.revoke(revoke.id, write),
            None => Verdict::FALSE,
        };

        for operation in &path.operations {
            match operation {
                Op::RequestPut(put) => {
                    self.put(put, write);
                    wrote = Verdict::TRUE;
                }
                Op::RequestDeleteRange(delete) => {
                    let range = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
                    wrote = wrote.or(self.delete_range(&range, write));
                }
                _ => {}
            }
        }
        wrote
    }

    /// Records whether an entry between two anchors has created a revision.
    fn count_outcome(&mut self, wrote: Verdict, write: Write) {
        let was_applied = self.index <= self.evidence.database.applied();
        if wrote.holds && write.is_in_gap && was_applied {
            self.rebuilt_entries += 1;
        }

        let interval = self.interval_mut();
        interval.is_used |= write.is_in_gap;
        match wrote {
            Verdict { is_guess: false, .. } => {}
            Verdict { holds: true, .. } => interval.guessed_writes += 1,
            Verdict { holds: false, .. } => interval.has_guessed_refusal = true,
        }
    }

    /// Returns `false` if the next anchor leaves no revision for the current entry.
    fn has_revision_left(&self) -> bool {
        let interval = self.interval();
        match self.anchor() {
            Some(next) if interval.is_anchored && next.put.is_some() => {
                let certainly_used = if self.is_exact() { self.revision } else { interval.after };
                certainly_used + 1 < next.revision
            }
            Some(_) | None => true,
        }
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
        // The revisions that the entry may have created.
        let (first, last) = match anchor {
            Some(anchor) => (anchor.revision, anchor.revision),
            None if self.is_exact() => (self.revision + 1, self.revision + 1),
            None => (self.interval().after + 1, self.anchor().map_or(OPEN_END, |next| next.revision)),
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

    fn put(&mut self, request: &PutRequest, write: Write) {
        let state = self.current(&request.key);
        let revision = self.revision + 1;
        let new = Put {
            place: Place::Entry(self.index),
            fingerprint: put_fingerprint(request),
            value_len: request.value.len(),
            create_revision: revision,
            version: 1,
            lease: request.lease,
        };
        let put = match state.and_then(|state| state.put) {
            Some(previous) => Put {
                create_revision: previous.create_revision.min(revision),
                version: previous.version + 1,
                lease: if request.ignore_lease { previous.lease } else { request.lease },
                ..if request.ignore_value { previous } else { new }
            },
            // The put is known to have happened, so its record is in the database.
            None if request.ignore_value => return,
            None => new,
        };

        // An update inherits the creation revision, and a new key takes it from this entry.
        let has_exact_creation = match state {
            Some(State { put: Some(_), origin: Origin::Record(_), .. }) => true,
            Some(State { put: Some(_), origin: Origin::Entry(from), .. }) => from.has_exact_version,
            Some(State { put: None, .. }) | None => write.inferred.has_exact_revision,
        };
        let inferred =
            Inferred { has_exact_version: has_exact_creation && self.is_sure(state), ..write.inferred };
        let written = Some(State { revision, put: Some(put), origin: Origin::Entry(inferred) });

        // Copy the key, so that it does not keep the whole entry in memory.
        let name = Bytes::copy_from_slice(&request.key);
        self.note_put(&name, put.lease);
        let key = self.keys.entry(name).or_default();
        key.current = written;
        if write.is_in_gap {
            key.result = written;
        }
    }

    /// Returns whether any key was deleted.
    fn delete_range(&mut self, range: &KeyRange, write: Write) -> Verdict {
        let has_unknown_keys = !self.knows_all_keys && !self.has_absorbed_all_keys();
        let (names, may_miss_keys) = match range {
            KeyRange::Single(name) if self.keys.contains_key(&name[..]) => (vec![name.clone()], false),
            KeyRange::Single(_) => (Vec::new(), has_unknown_keys),
            _ => (self.keys_in(range).cloned().collect(), has_unknown_keys),
        };
        let deleted = self.delete(names, |_| true, write);

        // Even if the key was unknown, it is now known not to exist.
        if let KeyRange::Single(name) = range {
            let key = Key { current: Some(self.deletion(write)), result: None };
            self.keys.entry(Bytes::copy_from_slice(name)).or_insert(key);
        }

        // Clients mostly delete keys that exist.
        if !deleted.holds && (may_miss_keys || deleted.is_guess) { Verdict::guess(true) } else { deleted }
    }

    /// Returns whether any key was attached to the lease.
    fn revoke(&mut self, lease: i64, write: Write) -> Verdict {
        let names = self.attached.remove(&lease).unwrap_or_default();
        let deleted = self.delete(names, |put| put.lease == lease, write);
        if !deleted.holds && !self.knows_all_keys { Verdict::guess(false) } else { deleted }
    }

    /// Deletes those of the keys that exist and are `chosen`, and returns whether there was one.
    fn delete(
        &mut self,
        names: impl IntoIterator<Item = Bytes>,
        chosen: impl Fn(&Put) -> bool,
        write: Write,
    ) -> Verdict {
        let mut deleted_any = Verdict::FALSE;
        for name in names {
            let Some(mut key) = self.keys.get(&name).copied() else { continue };
            let is_deleted = key.current.and_then(|state| state.put).is_some_and(|put| chosen(&put));
            deleted_any = deleted_any.or(Verdict { holds: is_deleted, is_guess: !self.is_sure(key.current) });
            if is_deleted {
                key.current = Some(self.deletion(write));
            }

            // The result may be older than the put that attached the key to the revoked lease. Outside a gap, the
            // deletion of a stored record is stored too, or was compacted together with that record.
            if let Some(result @ State { put: Some(put), .. }) = key.result
                && (is_deleted || chosen(&put))
                && (write.is_in_gap || !self.is_stored(result))
            {
                key.result = Some(self.deletion(write));
            }

            let is_gone = [key.current, key.result].iter().flatten().all(|state| state.put.is_none());
            if is_gone && self.is_sure(key.current) {
                self.undeleted.remove(&name);
            }
            self.keys.insert(name, key);
        }
        deleted_any
    }

    /// Returns the state of a key that the current entry deletes.
    fn deletion(&self, write: Write) -> State {
        State { revision: self.revision + 1, put: None, origin: Origin::Entry(write.inferred) }
    }

    /// Returns whether `state` comes from a record that no compaction has removed.
    fn is_stored(&self, state: State) -> bool {
        match state.origin {
            Origin::Record(number) => !self.evidence.database.history.records[number].may_be_compacted,
            Origin::Entry(_) => false,
        }
    }
}
