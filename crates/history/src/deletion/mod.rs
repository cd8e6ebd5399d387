//! One deletion of a key. [`finder`] collects them from a journal, and [`origins`] determines what has caused each.
//!
//! Kubernetes deletes an object in steps: a put sets its `deletionTimestamp`, and a later revision removes its key. It also
//! deletes whatever the object contains or owns. A deletion therefore has a beginning, an end and an *origin*, which is the
//! deletion that a client asked for. A range of revisions selects the deletions whose origins began in it.

mod finder;
mod origins;
mod position;
mod rivals;

use std::cmp::Reverse;
use std::io;

use backup::Moment;
use bytes::Bytes;
pub(crate) use finder::find_deletions;
use kubeobject::Lifecycle;
pub use origins::Deletions;
pub use position::{Position, Seniority, Sequence};
use proto::mvccpb::KeyValue;

use crate::area::Area;
use crate::helm::{self, Mark};
use crate::marks::Edits;
use crate::overwrites::is_routine;
use crate::segment::{Object, Version};
use crate::spool::Value;
use crate::{Revisions, Scope, When, churn};

/// Resources that are usually deleted in one step, so that their last value is the right one even if it is encrypted.
const WITHOUT_FINALIZERS: [&str; 2] = ["secrets", "configmaps"];

pub struct Deletion {
    pub key: Bytes,
    pub began: Position,
    /// Where the key was removed.
    pub ended: Option<Position>,
    /// From where the same object exists again.
    pub(crate) undone: Option<Position>,
    /// Whether the key may have been written after the known value.
    pub is_in_gap: bool,
    pub before: Before,
    pub(crate) request: Request,
    pub wal: WalEvidence,
    pub grouping: Grouping,
}

/// What the key held until it was removed.
#[derive(Default)]
pub struct Before {
    /// `None` if the key was last written before the WAL begins.
    value: Option<Value>,
    /// It is terminating if no source has the beginning of the deletion.
    pub object: Option<Lifecycle>,
    pub identity: Option<u32>,
    is_lock: bool,
    lease: i64,
    /// The [number](Position::number) of the position at which the key was created.
    created: i64,
    /// The edits that may have marked the key for its deletion.
    pub(crate) edits: Edits,
    /// For an encrypted object, the updates that may have begun the deletion, each with the value before it.
    pub(crate) updates: Vec<(i64, Value)>,
    /// The last value that was written while the object was terminating.
    last_value: Option<Value>,
}

/// What the sources know about the request that began the deletion.
#[derive(Default)]
pub(crate) struct Request {
    pub when: When,
    pub approximate_time: Option<Moment>,
    pub user: Option<String>,
    pub has_expired: bool,
    pub matches_query: bool,
}

/// What a WAL adds that cannot be replayed exactly.
#[derive(Default)]
pub struct WalEvidence {
    /// If only the WAL shows the deletion, the last revision of the unknown period in which it happened.
    unknown_until: Option<i64>,
    /// If only the WAL shows the deletion, the modification revision that its request expected the key to have.
    pub expected_revision: Option<i64>,
    /// If the deletion is still under way, the entry with which it began.
    pub(crate) requested_at: Option<Sequence>,
}

/// How the deletion relates to the others. Incidents are formed from this.
#[derive(Default)]
pub struct Grouping {
    pub(crate) area: Area,
    /// An index into [`Deletions::all`].
    pub(crate) origin: usize,
    pub is_churn: bool,
    /// Whether the key could win an election in the place of one that stays deleted. See [`rivals`].
    has_rival: bool,
    /// Whether its revision has deleted other keys too. An API server never does that.
    pub(crate) is_bulk: bool,
    /// Whether the user has chosen only other incidents.
    is_excluded: bool,
    /// The revision of the [`Mark`], if this is the first object or a record that `helm uninstall` has deleted.
    pub uninstall_began: Option<i64>,
    /// The last earlier revision that [separates incidents](crate::segment::Edit::separates_incidents) in its area.
    pub(crate) last_separator: i64,
    /// The start of the journal or the end of a gap, unless such a revision lies in between.
    pub(crate) last_unknown: Option<i64>,
}

impl Deletion {
    /// A deletion that was found in the cluster's own history.
    pub fn new(scope: &Scope, before: KeyValue, began: i64, ended: Option<i64>) -> Self {
        let object = scope.object(&before);
        let area = object.as_ref().map_or(Area::Keys, |_| Area::of_stored_object(scope, &before));
        let mut deletion = Self::without_value(before.key.to_vec().into(), began, area);
        deletion.ended = ended.map(Position::of);

        let edits = Edits::of(&before, object.as_ref().map_or(0, |object| object.generation));
        deletion.before = Before {
            edits: if may_be_marked(scope, &before, object.as_ref()) { edits } else { Edits::default() },
            object,
            is_lock: churn::is_lock(&before),
            lease: before.lease,
            created: before.create_revision,
            value: Some(Value::InMemory(Box::new(before))),
            ..Before::default()
        };
        deletion
    }

    fn of(scope: &Scope, before: &Version, began: i64) -> io::Result<Self> {
        let kv = before.read()?;
        let mut deletion = Self::new(scope, kv.clone(), began, None);
        if may_be_marked(scope, &kv, deletion.before.object.as_ref()) {
            deletion.before.edits = before.edits;
        }

        deletion.before.value = before.value.clone();
        deletion.before.identity = Some(before.identity);
        Ok(deletion)
    }

    fn without_value(key: Bytes, began: i64, area: Area) -> Self {
        Self {
            key,
            began: Position::of(began),
            ended: None,
            undone: None,
            is_in_gap: false,
            before: Before::default(),
            request: Request::default(),
            wal: WalEvidence::default(),
            grouping: Grouping { area, ..Grouping::default() },
        }
    }

    /// Places a WAL's deletion in an unknown period. `undated` is the journal's account of it, which may have its value.
    pub(crate) fn unverified(mut self, undated: Option<Self>, unknown_until: i64) -> Self {
        let undated_end = undated.as_ref().and_then(|undated| undated.ended);
        self.ended = undated_end.filter(|end| end.number() > unknown_until).or(self.ended);

        let mut placed = match undated {
            Some(undated) if !self.has_value() => undated.dated_by(&self),
            // The WAL lacks the creation of the key, but a snapshot has it.
            Some(undated) if undated.has_value() && !self.is_created_in_wal() => {
                self.before.created = undated.before.created;
                self
            }
            _ => self,
        };
        placed.wal.unknown_until = Some(unknown_until);
        placed
    }

    /// Takes over what a WAL's deletion knows even without a value.
    fn dated_by(mut self, from_wal: &Self) -> Self {
        self.began = from_wal.began;
        self.ended = from_wal.ended;
        self.request.matches_query = from_wal.request.matches_query;
        self.request.has_expired = from_wal.request.has_expired;
        self.request.approximate_time = from_wal.request.approximate_time;
        self.grouping.last_separator = from_wal.grouping.last_separator;
        self.wal.expected_revision = from_wal.wal.expected_revision;
        self
    }

    pub fn has_value(&self) -> bool {
        self.before.value.is_some()
    }

    pub(crate) fn is_created_in_wal(&self) -> bool {
        matches!(Position::of(self.before.created), Position::WalIndex(1..))
    }

    /// Returns whether the return of the key could change who holds a lock or wins an election.
    pub fn may_be_lock(&self) -> bool {
        self.before.is_lock || self.grouping.has_rival
    }

    /// Returns whether the deletion would be part of an incident, were it not for another key in its folder.
    pub(crate) fn is_withheld_for_rival(&self, scope: &Scope) -> bool {
        let is_churn_itself = self.before.is_lock || (self.request.has_expired && !scope.includes_expired);
        self.grouping.is_churn && self.grouping.has_rival && !is_churn_itself
    }

    pub fn seniority(&self) -> Seniority {
        let created = self.sequence_at(Position::of(self.before.created));
        Seniority { deleted: Reverse(self.sequence()), created }
    }

    /// Returns whether only a WAL shows the deletion, so that its request may have failed.
    pub fn is_unverified(&self) -> bool {
        self.wal.unknown_until.is_some()
    }

    /// Orders the deletions of all sources in time.
    pub fn sequence(&self) -> Sequence {
        self.sequence_at(self.began)
    }

    /// Orders the deletions of one key, even if a beginning is unknown.
    pub fn end(&self) -> Sequence {
        self.sequence_at(self.ended.or(self.undone).unwrap_or(Position::Revision(i64::MAX)))
    }

    fn sequence_at(&self, position: Position) -> Sequence {
        match (position, self.wal.unknown_until) {
            (Position::WalIndex(wal_index), Some(revision)) => Sequence { revision, wal_index },
            _ => Sequence { revision: position.number(), wal_index: 0 },
        }
    }

    /// Returns whether a source shows when the deletion began.
    pub(crate) fn is_dated(&self) -> bool {
        self.is_unverified() || !(self.is_in_gap || self.lacks_beginning())
    }

    /// Returns whether encryption hides which update, if any, has begun the deletion of this value.
    pub fn is_beginning_hidden(scope: &Scope, kv: &KeyValue) -> bool {
        scope.object(kv).is_some_and(|object| object.is_encrypted)
            && !scope.is_any_of(&kv.key, &WITHOUT_FINALIZERS)
    }

    /// Returns the value that an undo of `revisions` brings back. It is empty if no source has it.
    pub fn value(&self, revisions: Revisions) -> io::Result<KeyValue> {
        let update = self.before.updates.iter().find(|(revision, _)| *revision >= revisions.first);
        let value = update.map(|(_, value)| value).or(self.before.value.as_ref());
        value.map_or(Ok(KeyValue { key: self.key.clone(), ..KeyValue::default() }), Value::read)
    }

    pub fn last_value(&self) -> io::Result<Option<KeyValue>> {
        self.before.last_value.as_ref().map(Value::read).transpose()
    }

    pub fn uid(&self) -> Option<&str> {
        self.before.object.as_ref()?.uid.as_deref()
    }

    /// One request is one incident, even if it has deleted the objects of several namespaces.
    pub(crate) fn area(&self) -> &Area {
        if self.grouping.is_bulk { &Area::Keys } else { &self.grouping.area }
    }

    fn join_uninstall(&mut self, mark: &Mark) -> io::Result<()> {
        self.grouping.uninstall_began = Some(mark.revision);
        if helm::Record::of(&self.key).is_some_and(|record| record.number == mark.number) {
            self.before.value = Some(mark.before.kept()?.clone());
            self.before.identity = Some(mark.before.identity);
        }
        Ok(())
    }

    pub(crate) fn is_open(&self) -> bool {
        self.ended.is_none() && self.undone.is_none()
    }

    /// Returns whether the same Kubernetes object has come back since.
    pub fn is_undone(&self) -> bool {
        self.undone.is_some()
    }

    /// A copy under a lease does not replace a permanent key.
    pub(crate) fn is_undone_by(&self, now: &Version) -> bool {
        self.before.identity == Some(now.identity) && (self.before.lease != 0 || now.lease == 0)
    }

    pub fn lacks_beginning(&self) -> bool {
        self.before.object.as_ref().is_some_and(|object| object.is_terminating)
    }

    fn is_in_effect_at(&self, other: &Self) -> bool {
        (self.sequence() <= other.sequence() || !(self.is_dated() || self.is_in_gap))
            && self
                .wal
                .requested_at
                .is_none_or(|request| !other.is_unverified() || request <= other.sequence())
            && self.undone.is_none_or(|undone| other.sequence() < self.sequence_at(undone))
    }
}

/// The undo itself removes the marks of Kubernetes and of Helm.
fn may_be_marked(scope: &Scope, kv: &KeyValue, object: Option<&Lifecycle>) -> bool {
    !is_routine(scope, &kv.key, object.map(Object::of), kv.lease)
        && helm::Record::of(&kv.key).is_none()
        && !(object.is_some() && Deletion::is_beginning_hidden(scope, kv))
}
