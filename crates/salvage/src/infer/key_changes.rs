//! Applies the puts, deletions and lease revocations of one accepted request to the keys of the [`Model`].
//!
//! Salvage replays the Raft log on that model, to rebuild the records that a damaged database has lost. Each [`Key`] has
//! two states. `current` follows every entry, and later conditions are evaluated against it. `result` is what the new
//! database gets. Surviving records set both, and are more reliable than a replay, so an entry changes less of `result`:
//!
//! | Change | `current` | `result` |
//! |---|---|---|
//! | Put | Is set | Is set if the database may have lost the entry's records |
//! | Deletion | Is deleted | Is deleted in the same case, and also if it does not come from a live record |
//!
//! A record is *live* if no compaction can have removed it. If its key is deleted and the entry's records are not lost,
//! the database has a record of that deletion too, which sets `result` later.
//!
//! A state is *certain* if it rests on no unconfirmed guess, and no lost write can have followed it. A [`Verdict`] is an
//! answer together with whether it is a guess.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use types::KeyRange;

use super::conditions::Verdict;
use super::{Inferred, Key, Model, Origin, State};
use crate::records::{Place, Put};
use crate::requests::put_fingerprint;

/// What all changes by one entry have in common.
#[derive(Clone, Copy)]
pub(super) struct Write {
    /// The position of the entry's interval.
    pub interval: usize,
    /// Whether it is a guess that the entry was executed in this way.
    pub is_guess: bool,
    /// Whether the revision that the model assigns to the entry is the true one.
    pub has_exact_revision: bool,
    /// A revision that certainly precedes the true one, or 0.
    pub earlier_revision: i64,
    /// Whether the database may lack the entry's records.
    pub may_be_lost: bool,
}

impl Write {
    /// Returns how reliable the states are that the entry produces. A put must also consider the key's earlier state.
    fn inferred(self) -> Inferred {
        let Self { interval, is_guess, has_exact_revision, earlier_revision, .. } = self;
        Inferred { interval, is_guess, has_exact_revision, has_exact_version: true, earlier_revision }
    }
}

/// Which of the named keys a deletion affects.
#[derive(Clone, Copy)]
enum Selection {
    All,
    AttachedTo { lease: i64 },
}

impl Selection {
    fn includes(self, put: Put) -> bool {
        match self {
            Self::All => true,
            Self::AttachedTo { lease } => put.lease == lease,
        }
    }
}

impl Model<'_> {
    /// Executes a request, of whose transactions only `operations` run. Returns whether any key has changed.
    pub(super) fn execute(
        &mut self,
        request: &InternalRaftRequest,
        operations: &[&Op],
        write: Write,
    ) -> Verdict {
        let mut changed = match &request.lease_revoke {
            Some(revoke) => self.revoke(revoke.id, write),
            None => Verdict::FALSE,
        };

        for operation in operations {
            match operation {
                Op::RequestPut(put) => {
                    self.put(put, write);
                    changed = Verdict::TRUE;
                }
                Op::RequestDeleteRange(delete) => {
                    let range = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
                    changed = changed.or(self.delete_range(&range, write));
                }
                _ => {}
            }
        }
        changed
    }

    fn put(&mut self, request: &PutRequest, write: Write) {
        let before = self.current(&request.key);
        let put = match before.and_then(|state| state.put) {
            Some(previous) => self.updated(previous, request),
            // The value is unknown. Such a put is executed only in an anchor, whose records are in the database.
            None if request.ignore_value => return,
            None => self.created(request),
        };

        // An update inherits the creation revision, and a new key takes it from this entry.
        let has_exact_creation = match before {
            Some(State { put: Some(_), origin: Origin::Record(_), .. }) => true,
            Some(State { put: Some(_), origin: Origin::Entry(earlier), .. }) => earlier.has_exact_version,
            Some(State { put: None, .. }) | None => write.has_exact_revision,
        };
        let inferred =
            Inferred { has_exact_version: has_exact_creation && self.is_certain(before), ..write.inferred() };
        let after = State { revision: self.next_revision(), put: Some(put), origin: Origin::Entry(inferred) };

        // Copy the name, so that it does not keep the whole entry in memory.
        let name = Bytes::copy_from_slice(&request.key);
        self.note_put(&name, put.lease);
        let key = self.keys.entry(name).or_default();
        key.current = Some(after);
        if write.may_be_lost {
            key.result = Some(after);
        }
    }

    /// Returns what `request` stores for a key that does not exist.
    fn created(&self, request: &PutRequest) -> Put {
        Put {
            place: Place::Entry(self.index),
            fingerprint: put_fingerprint(request),
            value_len: request.value.len(),
            create_revision: self.next_revision(),
            version: 1,
            lease: request.lease,
        }
    }

    /// Returns what `request` stores for a key that holds `previous`.
    fn updated(&self, previous: Put, request: &PutRequest) -> Put {
        let with_value = if request.ignore_value { previous } else { self.created(request) };
        Put {
            // A wrong guess may have made the earlier revision too high.
            create_revision: previous.create_revision.min(self.next_revision()),
            version: previous.version + 1,
            lease: if request.ignore_lease { previous.lease } else { request.lease },
            ..with_value
        }
    }

    /// Returns whether any key was deleted.
    fn delete_range(&mut self, range: &KeyRange, write: Write) -> Verdict {
        let names: Vec<Bytes> = match range {
            KeyRange::Single(name) => vec![name.clone()],
            KeyRange::Span(..) | KeyRange::From(_) => self.keys_in(range).cloned().collect(),
        };
        // This must precede the deletion, which makes a single key known.
        let may_cover_unknown_keys = self.may_cover_unknown_keys(range);
        let deleted = self.delete_all(names, Selection::All, write);

        // Even if the key was unknown, it is now known not to exist.
        if let KeyRange::Single(name) = range {
            let absent = Key { current: Some(self.deletion(write)), result: None };
            self.keys.entry(Bytes::copy_from_slice(name)).or_insert(absent);
        }

        if deleted.holds {
            return deleted;
        }

        // The model has found no key. Clients mostly delete keys that exist, so in doubt there was one.
        let is_in_doubt = may_cover_unknown_keys || deleted.is_guess;
        if is_in_doubt { Verdict::guess(true) } else { Verdict::FALSE }
    }

    /// Returns whether `range` may hold an existing key that the model has never seen.
    fn may_cover_unknown_keys(&self, range: &KeyRange) -> bool {
        let is_one_known_key = matches!(range, KeyRange::Single(name) if self.keys.contains_key(name));
        !is_one_known_key && !self.knows_all_keys && !self.has_merged_all_keys()
    }

    /// Returns whether the records have supplied every existing key. A history without gaps has done so once the model
    /// has reached its last compaction, which has kept one record of each key.
    fn has_merged_all_keys(&self) -> bool {
        let database = &self.evidence.database;
        database.history.gaps.is_empty()
            && self.knows_revision()
            && self.revision >= database.compacted
            && self.index <= database.applied()
    }

    /// Deletes the keys of a lease, and returns whether it had any.
    fn revoke(&mut self, lease: i64, write: Write) -> Verdict {
        let names = self.attached.remove(&lease).unwrap_or_default();
        let deleted = self.delete_all(names, Selection::AttachedTo { lease }, write);

        // The lease may have had keys that the model does not know. Unlike in `delete_range`, the guess is that it had
        // none. `has_merged_all_keys` could therefore only remove the doubt, and would not change the answer.
        if !deleted.holds && !self.knows_all_keys { Verdict::guess(false) } else { deleted }
    }

    /// Returns whether any of the keys was deleted.
    fn delete_all(
        &mut self,
        names: impl IntoIterator<Item = Bytes>,
        selection: Selection,
        write: Write,
    ) -> Verdict {
        let mut deleted_any = Verdict::FALSE;
        for name in names {
            deleted_any = deleted_any.or(self.delete(name, selection, write));
        }
        deleted_any
    }

    /// Deletes one key if it exists and is selected, and returns whether it did.
    fn delete(&mut self, name: Bytes, selection: Selection, write: Write) -> Verdict {
        let Some(mut key) = self.keys.get(&name).copied() else { return Verdict::FALSE };

        let deleted = Verdict {
            holds: key.current.and_then(|state| state.put).is_some_and(|put| selection.includes(put)),
            is_guess: !self.is_certain(key.current),
        };
        if deleted.holds {
            key.current = Some(self.deletion(write));
        }

        // `result` may be older than the put that attached the key to the revoked lease, so either state can select it.
        if let Some(result @ State { put: Some(put), .. }) = key.result
            && (deleted.holds || selection.includes(put))
            && !self.has_record_of_deletion(result, write)
        {
            key.result = Some(self.deletion(write));
        }

        // Range deletions visit only the keys in `undeleted`, so a key stays there while it may still exist.
        if self.is_certainly_deleted(key) {
            self.undeleted.remove(&name);
        }
        self.keys.insert(name, key);
        deleted
    }

    /// Returns whether the database must have its own record of it, if `write` has deleted a key that was in `state`.
    fn has_record_of_deletion(&self, state: State, write: Write) -> bool {
        !write.may_be_lost && self.is_live_record(state)
    }

    fn is_certainly_deleted(&self, key: Key) -> bool {
        let exists = |state: Option<State>| state.is_some_and(|state| state.put.is_some());
        !exists(key.current) && !exists(key.result) && self.is_certain(key.current)
    }

    /// Returns the state of a key that the current entry deletes.
    fn deletion(&self, write: Write) -> State {
        State { revision: self.next_revision(), put: None, origin: Origin::Entry(write.inferred()) }
    }

    fn is_live_record(&self, state: State) -> bool {
        match state.origin {
            Origin::Record(position) => !self.evidence.database.history.records[position].may_be_compacted,
            Origin::Entry(_) => false,
        }
    }
}
