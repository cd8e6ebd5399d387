//! Records what a run of revisions from one source has done to the keys of a [`Scope`].

use std::collections::BTreeMap;
use std::io;

use backend::{BucketId, View};
use backup::Moment;
use bytes::Bytes;
use kubeobject::Lifecycle;
use mvcc::{EventKind, RevisionEvents};
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::mvccpb::KeyValue;
use scratch::Space;
use types::{LeaseId, RecordKey, Revision, varint};

use crate::fingerprint::Fingerprint;
use crate::marks::Edits;
use crate::spool::{Spool, Value};
use crate::{Action, Cause, Error, Purpose, Query, Revisions, Scope, Snapshot, When, clock, helm};

/// A scan of a database reports its progress after this many bytes.
const PROGRESS_BYTES: u64 = 16 << 20;

/// One stored value of a key.
#[derive(Clone)]
pub(crate) struct Version {
    pub record: Revision,
    pub create_revision: i64,
    pub lease: i64,
    pub edits: Edits,
    /// A checksum of the UID, or without one, of the value.
    pub identity: u32,
    pub object: Option<Object>,
    /// `None` unless the purpose of the search needs it.
    pub value: Option<Value>,
}

/// What a search remembers of each version of a Kubernetes object.
#[derive(Clone, Copy)]
pub(crate) struct Object {
    pub generation: i64,
    pub has_owner: bool,
    pub is_terminating: bool,
    pub is_encrypted: bool,
}

/// The change of one key.
pub(crate) struct Edit {
    pub key: Bytes,
    pub action: Action,
    pub before: Option<Version>,
    pub after: Option<Version>,
}

/// The changes of one revision, or of one gap.
pub(crate) struct Entry {
    pub revisions: Revisions,
    pub when: When,
    pub approximate_time: Option<Moment>,
    /// Whether the request is known. Without it, the user is unknown and the cause is inferred.
    pub has_request: bool,
    pub user: Option<String>,
    pub cause: Cause,
    pub edits: Vec<Edit>,
}

/// The keys at one revision.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub revision: i64,
    pub time: Option<Moment>,
    pub keys: BTreeMap<Bytes, Version>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Snapshot,
    Archive,
    Wal { has_reached_snapshot: bool },
}

/// The revisions after `start`, up to `end`.
pub(crate) struct Segment {
    pub source: Source,
    pub start: State,
    pub end: State,
    pub entries: Vec<Entry>,
    /// Holds the values of `end`.
    pub database: Snapshot,
    pub fingerprint: Fingerprint,
    /// Why the entries may be wrong.
    pub doubt: Option<String>,
    /// Whether the source should have had later revisions.
    pub is_cut_short: bool,
}

/// An unfinished segment.
#[derive(Default)]
pub(crate) struct Recording {
    start: State,
    keys: BTreeMap<Bytes, Version>,
    pub entries: Vec<Entry>,
    fingerprint: Fingerprint,
    /// The last write of a Lease object.
    pub last_renewal: Option<KeyValue>,
}

/// What all segments of a search share.
pub(crate) struct Reader<'a> {
    pub scope: Scope,
    pub query: &'a Query,
    pub purpose: Purpose,
    /// A single source needs no fingerprints.
    pub compares_sources: bool,
    pub space: &'a Space,
    pub spool: Spool<'a>,
    pub progress: &'a mut dyn FnMut(u64, u64),
    pub problems: Vec<String>,
}

impl Version {
    pub fn new(scope: &Scope, kv: &KeyValue, record: Revision, previous: Option<&Self>) -> Self {
        let object = scope.object(kv);
        let uid = object.as_ref().and_then(|object| object.uid.as_ref());
        let identity = crc32c::crc32c(uid.map_or(&kv.value[..], |uid| uid.as_bytes()));
        let object = object.as_ref().map(Object::of);

        // An edit changes a plain value, or more than the status of an object.
        let generation = |object: Option<Object>| object.map_or(0, |object| object.generation);
        let is_edit = |old: &Self| match object {
            Some(new) => new.generation == 0 || new.generation != generation(old.object),
            None => old.identity != identity,
        };
        let edits = match previous {
            None => Edits::of(kv, generation(object)),
            Some(old) if is_edit(old) => old.edits.and(record.main),
            Some(old) => old.edits,
        };
        let KeyValue { create_revision, lease, .. } = *kv;
        Self { record, create_revision, lease, edits, identity, object, value: None }
    }

    pub fn is_terminating(&self) -> bool {
        self.object.is_some_and(|object| object.is_terminating)
    }

    pub fn kept(&self) -> io::Result<&Value> {
        self.value.as_ref().ok_or_else(|| {
            io::Error::other(format!("no source has the value of revision {}", self.record.main))
        })
    }

    pub fn read(&self) -> io::Result<KeyValue> {
        self.kept()?.read()
    }
}

impl Object {
    pub fn of(object: &Lifecycle) -> Self {
        Self {
            generation: object.generation,
            has_owner: !object.owners.is_empty(),
            is_terminating: object.is_terminating,
            is_encrypted: object.is_encrypted,
        }
    }
}

impl Edit {
    pub fn new(key: Bytes, before: Option<Version>, after: Option<Version>) -> Self {
        let action = match (&before, &after) {
            (_, None) => Action::Delete,
            (None, _) => Action::Create,
            (Some(old), Some(new)) if new.is_terminating() && !old.is_terminating() => {
                Action::RequestDeletion
            }
            _ => Action::Update,
        };
        Self { key, action, before, after }
    }

    /// Returns whether the earlier value's key was deleted. In a gap, it may have been created again.
    pub fn removes(&self) -> bool {
        let created = |side: &Option<Version>| side.as_ref().map(|version| version.create_revision);
        self.after.is_none() || (self.before.is_some() && created(&self.before) != created(&self.after))
    }

    /// Returns whether this may have begun or cancelled a deletion, or has ended one.
    pub fn concerns_deletion(&self) -> bool {
        let mut objects = [&self.before, &self.after].into_iter().filter_map(|side| side.as_ref()?.object);
        self.removes()
            || objects.any(|object| {
                object.is_terminating || object.is_encrypted || helm::Record::of(&self.key).is_some()
            })
    }
}

impl Entry {
    pub fn new(revisions: Revisions, cause: Cause, edits: Vec<Edit>) -> Self {
        Self {
            revisions,
            when: When::UNKNOWN,
            approximate_time: None,
            has_request: false,
            user: None,
            cause,
            edits,
        }
    }

    pub fn of_request(revision: i64, request: &InternalRaftRequest, edits: Vec<Edit>) -> Self {
        let cause = Cause::of(request);
        // The leader revokes an expired lease in the name of root.
        let is_known = |user: &String| !(user.is_empty() || (cause == Cause::Lease && user == "root"));
        let user =
            request.header.as_ref().map(|header| String::from_utf8_lossy(&header.username).into_owned());
        let user = user.filter(is_known);
        Self { has_request: true, user, ..Self::new(Revisions::only(revision), cause, edits) }
    }

    /// Without its request, an entry belongs to no user.
    pub fn matches(&self, query: &Query) -> bool {
        (query.user.is_none() || query.user == self.user) && query.overlaps(self.revisions, self.when)
    }

    /// Returns whether it matches, or could if another source had its request.
    pub fn may_match(&self, query: &Query) -> bool {
        if self.has_request { self.matches(query) } else { query.overlaps(self.revisions, self.when) }
    }

    /// Returns the edits that a row of the query shows.
    pub fn listed_edits<'e>(&'e self, query: &Query, scope: &Scope) -> impl Iterator<Item = &'e Edit> {
        let is_listed =
            |edit: &&Edit| scope.selects(&edit.key) && (!query.deletes_only || edit.action.is_deletion());
        self.edits.iter().filter(is_listed)
    }

    /// Returns whether the query may list it, and only a replay can tell its user and its time.
    pub fn needs_request(&self, query: &Query, scope: &Scope) -> bool {
        !self.has_request
            && self.cause != Cause::Gap
            && self.may_match(query)
            && self.listed_edits(query, scope).next().is_some()
    }
}

impl Recording {
    /// Returns the entry, unless nothing of it is recorded.
    pub fn add(&mut self, mut entry: Entry, lists_updates: bool) -> Option<&mut Entry> {
        // Updates are most of a history. Unless they are listed, it only matters whether one separates two deletions.
        if !lists_updates {
            let is_update = |edit: &Edit| edit.action == Action::Update && !edit.concerns_deletion();
            let is_separated = self.entries.last().is_some_and(|last| {
                last.edits.iter().all(|edit| is_update(edit) && edit.separates_incidents())
            });
            entry.edits.retain(|edit| !is_update(edit) || (!is_separated && edit.separates_incidents()));
        }
        if entry.edits.is_empty() {
            return None;
        }

        if entry.edits.iter().any(|edit| edit.action.is_deletion()) {
            entry.approximate_time =
                self.last_renewal.as_ref().and_then(|lease| clock::time_of(entry.revisions.first, lease));
        }
        entry.edits.shrink_to_fit();
        self.entries.push(entry);
        self.entries.last_mut()
    }

    pub fn finish(self, source: Source, database: Snapshot) -> Segment {
        Segment {
            source,
            start: self.start,
            end: State { revision: database.revision, time: None, keys: self.keys },
            entries: self.entries,
            fingerprint: Fingerprint { last_revision: database.revision, ..self.fingerprint },
            database,
            doubt: None,
            is_cut_short: false,
        }
    }
}

impl Reader<'_> {
    /// Reads the state of a database at the revision `start`, and its later revisions.
    pub fn begin(&mut self, database: &Snapshot, start: i64) -> Result<Recording, Error> {
        assert!(start >= database.compacted, "a compacted state cannot be read");
        let view = database.backend.view();
        let records = |first, last| view.records(Revision::new(first, 0), Revision::new(last, i64::MAX));
        let mut recording = Recording { fingerprint: Fingerprint::empty(database), ..Recording::default() };

        // An object can be older than the last change to any Namespace, so the key roots need their own pass.
        let (total, mut done) = (database.path.metadata()?.len(), 0);
        for record in records(0, i64::MAX)? {
            let (id, record) = record?;
            self.survey(&mut recording, id, &record)?;

            done += record.len() as u64;
            if done % PROGRESS_BYTES < record.len() as u64 {
                (self.progress)(done, total);
            }
        }

        for record in records(0, start)? {
            let (id, record) = record?;
            self.apply(&mut recording, id, &record)?;
        }
        recording.start = State { revision: start, time: None, keys: recording.keys.clone() };
        for version in recording.start.keys.values_mut().filter(|version| version.is_terminating()) {
            self.keep(version, &view)?;
        }

        let mut later = records(start + 1, i64::MAX)?.peekable();
        let mut edits = Vec::new();
        while let Some((id, record)) = later.next().transpose()? {
            edits.extend(self.apply(&mut recording, id, &record)?);

            let revision = id.revision.main;
            if !edits.is_empty()
                && !matches!(later.peek(), Some(Ok((next, _))) if next.revision.main == revision)
            {
                let cause = infer_cause(&edits, &view)?;
                let entry = Entry::new(Revisions::only(revision), cause, std::mem::take(&mut edits));
                self.add(&mut recording, entry, &view)?;
            }
        }
        Ok(recording)
    }

    /// Adds the revision that a replay has just created.
    pub fn add_applied(
        &mut self,
        recording: &mut Recording,
        applied: &types::Entry,
        when: When,
        events: &RevisionEvents,
        store: &mvcc::Store,
    ) -> Result<(), Error> {
        let mut edits = Vec::new();
        for event in &events.events {
            let id = RecordKey { revision: event.revision, tombstone: event.kind == EventKind::Delete };
            self.survey(recording, id, &event.record)?;
            edits.extend(self.apply(recording, id, &event.record)?);
        }
        if edits.is_empty() {
            return Ok(());
        }

        let request = membership::decode_outline(&applied.data).ok().flatten().unwrap_or_default();
        let entry = Entry { when, ..Entry::of_request(events.main, &request, edits) };
        self.add(recording, entry, &store.backend().view())
    }

    /// Adds any record to the fingerprint and the key roots.
    fn survey(&mut self, recording: &mut Recording, id: RecordKey, record: &[u8]) -> io::Result<()> {
        let Some(key) = key_of(record) else { return Ok(()) };
        if self.compares_sources {
            recording.fingerprint.add(id, record);
        }
        if self.scope.roots.candidate(key).is_some() {
            self.scope.roots.learn(key, &KeyValue::decode(record)?.value);
        }
        Ok(())
    }

    /// Updates the current state. Returns `None` for a key outside the scope.
    fn apply(&self, recording: &mut Recording, id: RecordKey, record: &[u8]) -> io::Result<Option<Edit>> {
        let Some(key) = key_of(record) else { return Ok(None) };
        if !id.tombstone && self.scope.is_any_of(key, &["leases"]) {
            recording.last_renewal = Some(KeyValue::decode(record)?);
        }

        if !self.scope.follows(key) {
            return Ok(None);
        }
        if id.tombstone {
            let removed = recording.keys.remove_entry(key);
            return Ok(removed.map(|(key, before)| Edit::new(key, Some(before), None)));
        }

        let kv = KeyValue::decode(record)?;
        let after = Version::new(&self.scope, &kv, id.revision, recording.keys.get(key));
        let before = recording.keys.insert(kv.key.clone(), after.clone());
        Ok(Some(Edit::new(kv.key, before, Some(after))))
    }

    fn add(&mut self, recording: &mut Recording, entry: Entry, view: &View) -> Result<(), Error> {
        // Users and times filter only the joined journal. A snapshot's copy of the entry has neither.
        let is_in_revisions = self.query.revisions.is_none_or(|wanted| wanted.overlaps(entry.revisions));
        let lists_updates = !self.query.deletes_only && is_in_revisions;
        recording.add(entry, lists_updates).map_or(Ok(()), |entry| self.keep_values(entry, view, view))
    }

    /// Copies the values that the purpose needs, before a compaction can remove them.
    pub fn keep_values(&mut self, entry: &mut Entry, old: &View, new: &View) -> Result<(), Error> {
        let shows_values =
            matches!(self.purpose, Purpose::Diff | Purpose::Reverse(_)) && entry.may_match(self.query);
        for edit in entry.edits.iter_mut().filter(|edit| shows_values || edit.concerns_deletion()) {
            for (side, view) in [(&mut edit.before, old), (&mut edit.after, new)] {
                side.as_mut().map_or(Ok(()), |version| self.keep(version, view))?;
            }
        }
        Ok(())
    }

    fn keep(&mut self, version: &mut Version, view: &View) -> Result<(), Error> {
        if let Some(record) = view.record(RecordKey::put(version.record))? {
            version.value = Some(self.spool.keep(&record)?);
        }
        Ok(())
    }
}

/// A database has no requests. A revision counts as an expiry if it only deletes keys of one lease, which is gone.
fn infer_cause(edits: &[Edit], view: &View) -> Result<Cause, Error> {
    let lease_of =
        |edit: &Edit| edit.before.as_ref().filter(|_| edit.after.is_none()).map_or(0, |old| old.lease);
    let lease = lease_of(&edits[0]);
    let has_expired = lease != 0
        && edits.iter().all(|edit| lease_of(edit) == lease)
        && view.get(BucketId::Lease, &lease::record_key(LeaseId(lease)))?.is_none();
    Ok(if has_expired { Cause::Lease } else { Cause::Request })
}

/// Returns the first field of an encoded `KeyValue` without reading its value. The record of a raised revision has none.
pub(crate) fn key_of(record: &[u8]) -> Option<&[u8]> {
    const KEY_TAG: u8 = 0x0a;
    let (len, rest) = varint::decode(record.strip_prefix(&[KEY_TAG])?).ok()?;
    rest.get(..usize::try_from(len).ok()?)
}
