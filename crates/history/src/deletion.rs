//! Finds the deletions in a journal, and what has caused each.
//!
//! Kubernetes deletes an object in steps: a put sets its `deletionTimestamp`, and a later revision removes its key. It also
//! deletes whatever the object contains or owns. A deletion therefore has a beginning, an end and an *origin*, which is the
//! deletion that a client asked for. A range of revisions selects the deletions whose origins began in it.

use std::collections::{BTreeMap, HashMap};
use std::io;

use bytes::Bytes;
use kubeobject::Lifecycle;
use proto::mvccpb::KeyValue;

use crate::segment::{Edit, Entry, Version};
use crate::spool::Value;
use crate::{Action, Cause, Journal, Query, Revisions, Scope, When};

/// Resources whose objects come and go all the time.
pub(crate) const TRANSIENT: [&str; 4] = ["events", "leases", "masterleases", "peerserverleases"];
/// Resources whose objects hold no state of their own if a controller manages them.
const REPLACEABLE: [&str; 5] = ["pods", "replicasets", "jobs", "endpointslices", "controllerrevisions"];
/// Resources that are usually deleted in one step, so that their last value is the right one even if it is encrypted.
const WITHOUT_FINALIZERS: [&str; 2] = ["secrets", "configmaps"];
/// Owner references can form a cycle.
const MAX_CAUSES: usize = 16;

pub struct Deletion {
    pub key: Bytes,
    pub began: i64,
    /// The revision that removed the key.
    pub ended: Option<i64>,
    /// The object before the deletion. It is terminating if no source has the beginning.
    pub object: Option<Lifecycle>,
    /// Whether the key may have been written after the known value.
    pub is_in_gap: bool,
    pub is_churn: bool,
    value: Value,
    /// The last value that was written while the object was terminating.
    last_value: Option<Value>,
    /// For an encrypted object, the updates that may have begun the deletion, each with the value before it.
    pub(crate) updates: Vec<(i64, Value)>,
    /// The revision from which the same object exists again.
    undone: Option<i64>,
    pub(crate) identity: Option<u32>,
    has_expired: bool,
    /// Whether its revision has deleted other keys too. An API server never does that.
    pub(crate) is_bulk: bool,
    /// An index into [`Deletions::all`].
    origin: usize,
    pub(crate) when: When,
    pub(crate) user: Option<String>,
    pub(crate) matches_query: bool,
    /// The number of earlier revisions that [separate incidents](Edit::separates_incidents).
    pub(crate) separators: usize,
    /// The start of the journal or the end of a gap, unless such a revision lies in between.
    pub(crate) last_unknown: Option<i64>,
}

impl Deletion {
    /// A deletion that was found in the cluster's own history.
    pub fn new(scope: &Scope, before: KeyValue, began: i64, ended: Option<i64>) -> Self {
        Self {
            key: before.key.to_vec().into(),
            began,
            ended,
            object: scope.object(&before),
            is_in_gap: false,
            is_churn: false,
            value: Value::InMemory(Box::new(before)),
            last_value: None,
            updates: Vec::new(),
            undone: None,
            identity: None,
            has_expired: false,
            is_bulk: false,
            origin: 0,
            when: When::UNKNOWN,
            user: None,
            matches_query: true,
            last_unknown: None,
            separators: 0,
        }
    }

    fn of(scope: &Scope, before: &Version, began: i64) -> io::Result<Self> {
        Ok(Self {
            value: before.kept()?.clone(),
            identity: Some(before.identity),
            ..Self::new(scope, before.read()?, began, None)
        })
    }

    /// Returns whether encryption hides which update, if any, has begun the deletion of this value.
    pub fn is_beginning_hidden(scope: &Scope, kv: &KeyValue) -> bool {
        scope.object(kv).is_some_and(|object| object.is_encrypted)
            && !scope.is_any_of(&kv.key, &WITHOUT_FINALIZERS)
    }

    /// Returns the value that an undo of `revisions` brings back.
    pub fn value(&self, revisions: Revisions) -> io::Result<KeyValue> {
        let update = self.updates.iter().find(|(revision, _)| *revision >= revisions.first);
        update.map_or(&self.value, |(_, value)| value).read()
    }

    pub fn last_value(&self) -> io::Result<Option<KeyValue>> {
        self.last_value.as_ref().map(Value::read).transpose()
    }

    pub fn uid(&self) -> Option<&str> {
        self.object.as_ref()?.uid.as_deref()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.ended.is_none() && self.undone.is_none()
    }

    pub fn lacks_beginning(&self) -> bool {
        self.object.as_ref().is_some_and(|object| object.is_terminating)
    }

    fn is_in_effect_at(&self, revision: i64) -> bool {
        (self.began <= revision || (self.lacks_beginning() && !self.is_in_gap))
            && self.undone.is_none_or(|undone| revision < undone)
    }
}

pub struct Deletions {
    pub scope: Scope,
    /// In the order in which they began.
    pub all: Vec<Deletion>,
}

impl Deletions {
    pub fn new(scope: Scope, all: Vec<Deletion>) -> Self {
        let mut deletions = Self { scope, all: Vec::new() };
        deletions.extend(all);
        deletions
    }

    pub(crate) fn of(journal: &Journal, scope: &Scope, query: &Query) -> io::Result<Self> {
        let mut finder = Finder {
            journal,
            scope,
            query,
            all: Vec::new(),
            latest: HashMap::new(),
            updates: HashMap::new(),
            last_unknown: Some(journal.start.revision),
            separators: 0,
        };
        for version in journal.start.keys.values().filter(|version| version.is_terminating()) {
            let began = version.record.main;
            let matches_query = query.revisions.is_none_or(|wanted| wanted.contains(began));
            finder.push(Deletion { matches_query, ..Deletion::of(scope, version, began)? });
        }

        journal.entries.iter().try_for_each(|entry| finder.read(entry))?;
        Ok(Self::new(scope.clone(), finder.all))
    }

    /// Adds deletions, and determines all origins again.
    pub fn extend(&mut self, more: Vec<Deletion>) {
        self.all.extend(more);
        self.all.sort_by_key(|deletion| deletion.began);

        // A key that is not selected matters only if it was deleted with its Namespace or CRD.
        let mut containers = self.containers().into_iter();
        self.all
            .retain(|deletion| containers.next().flatten().is_some() || self.scope.selects(&deletion.key));

        for together in self.all.chunk_by_mut(|one, next| one.began == next.began).filter(|all| all.len() > 1)
        {
            together.iter_mut().for_each(|deletion| deletion.is_bulk = !deletion.is_in_gap);
        }

        let causes: Vec<_> = self
            .owners()
            .into_iter()
            .zip(self.containers())
            .map(|(owner, container)| owner.or(container))
            .collect();
        for index in 0..self.all.len() {
            let mut chain = std::iter::successors(Some(index), |effect| causes[*effect]).take(MAX_CAUSES);
            self.all[index].origin = chain.find(|cause| causes[*cause].is_none()).unwrap_or(index);
            self.all[index].is_churn = self.is_churn(&self.all[index]);
        }
    }

    pub fn origin(&self, deletion: &Deletion) -> &Deletion {
        &self.all[deletion.origin]
    }

    /// Returns whether an undo of `revisions` includes the deletion.
    pub fn is_chosen(&self, deletion: &Deletion, revisions: Revisions) -> bool {
        revisions.contains(self.origin(deletion).began)
    }

    fn is_churn(&self, deletion: &Deletion) -> bool {
        let Self { scope, all } = self;
        let origin = &all[deletion.origin];
        let is_replaced = |deletion: &Deletion| {
            scope.is_any_of(&deletion.key, &REPLACEABLE)
                && deletion.object.iter().flat_map(|object| &object.owners).any(|owner| owner.controller)
        };

        let is_transient = deletion.object.is_some() && scope.is_any_of(&deletion.key, &TRANSIENT);
        let is_routine = is_transient
            || (deletion.has_expired && !scope.includes_expired)
            || (!origin.is_bulk && is_replaced(origin) && is_replaced(deletion));
        is_routine && !scope.names(&deletion.key)
    }

    /// For each deletion, finds that of its Namespace or CRD if it was under way.
    fn containers(&self) -> Vec<Option<usize>> {
        let by_key =
            self.index_by(|deletion| Some(&deletion.key[..]).filter(|key| self.scope.is_container(key)));
        let find = |deletion: &Deletion| {
            let keys = self.scope.roots.locate(&deletion.key)?.container_keys();
            keys.filter_map(|key| by_key.get(key.as_bytes())).flatten().copied().find(|index| {
                let container = &self.all[*index];
                container.is_in_effect_at(deletion.began)
                    && container.ended.is_none_or(|ended| deletion.began <= ended)
            })
        };
        self.all.iter().map(find).collect()
    }

    /// For each deletion, finds that of its last owner. The garbage collector spares an object while any owner exists.
    fn owners(&self) -> Vec<Option<usize>> {
        let by_uid = self.index_by(Deletion::uid);
        let find = |deletion: &Deletion| {
            let deleted =
                deletion.object.as_ref().filter(|_| !deletion.is_bulk)?.owners.iter().map(|owner| {
                    by_uid
                        .get(&*owner.uid)?
                        .iter()
                        .copied()
                        .rfind(|index| self.all[*index].is_in_effect_at(deletion.began))
                });
            deleted.collect::<Option<Vec<_>>>()?.into_iter().max()
        };
        self.all.iter().map(find).collect()
    }

    fn index_by<'a, K: Ord>(&'a self, key: impl Fn(&'a Deletion) -> Option<K>) -> BTreeMap<K, Vec<usize>> {
        let mut indexes = BTreeMap::<_, Vec<_>>::new();
        for (index, deletion) in self.all.iter().enumerate() {
            if let Some(key) = key(deletion) {
                indexes.entry(key).or_default().push(index);
            }
        }
        indexes
    }
}

/// Follows each key through the journal.
struct Finder<'a> {
    journal: &'a Journal,
    scope: &'a Scope,
    query: &'a Query,
    all: Vec<Deletion>,
    /// The last deletion of each key.
    latest: HashMap<Bytes, usize>,
    /// What becomes [`Deletion::updates`].
    updates: HashMap<Bytes, Vec<(i64, Value)>>,
    separators: usize,
    last_unknown: Option<i64>,
}

impl Finder<'_> {
    fn push(&mut self, deletion: Deletion) {
        self.latest.insert(deletion.key.clone(), self.all.len());
        self.all.push(deletion);
    }

    fn latest(&mut self, edit: &Edit) -> Option<&mut Deletion> {
        self.latest.get(&edit.key).map(|index| &mut self.all[*index])
    }

    fn read(&mut self, entry: &Entry) -> io::Result<()> {
        let is_separator = entry.edits.iter().any(|edit| {
            // Controllers and GitOps tools create objects again while an accident is still going on.
            let is_repair =
                self.latest.contains_key(&edit.key) && self.scope.roots.locate(&edit.key).is_some();
            edit.separates_incidents()
                && !is_repair
                && self.scope.selects(&edit.key)
                && !self.scope.is_any_of(&edit.key, &TRANSIENT)
        });

        for edit in &entry.edits {
            if let Some(before) = edit.before.as_ref().filter(|_| edit.removes()) {
                self.begin(entry, edit, before)?.ended = Some(entry.revisions.last);
            }

            // The terminating value is closer to the deletion than one from before a gap.
            let before = edit.before.as_ref().filter(|_| entry.cause != Cause::Gap);
            match &edit.after {
                Some(after) if after.is_terminating() => {
                    self.begin(entry, edit, before.unwrap_or(after))?.last_value = after.value.clone()
                }
                Some(after) => self.written(entry.revisions.last, edit, after)?,
                None => {}
            }
        }

        self.separators += usize::from(is_separator);
        self.last_unknown = match entry.cause {
            Cause::Gap => Some(entry.revisions.last),
            _ => self.last_unknown.filter(|_| !is_separator),
        };
        Ok(())
    }

    /// Returns the key's open deletion, which it adds if there is none.
    fn begin(&mut self, entry: &Entry, edit: &Edit, before: &Version) -> io::Result<&mut Deletion> {
        if !self.latest(edit).is_some_and(|deletion| deletion.is_open()) {
            let is_in_gap = entry.cause == Cause::Gap;
            let deletion = Deletion {
                is_in_gap,
                updates: self.updates.remove(&edit.key).unwrap_or_default(),
                has_expired: entry.cause == Cause::Lease
                    || (is_in_gap && self.journal.is_lease_gone(before.lease)),
                when: entry.when,
                user: entry.user.clone(),
                matches_query: false,
                separators: self.separators,
                last_unknown: self.last_unknown,
                ..Deletion::of(self.scope, before, entry.revisions.first)?
            };
            self.push(deletion);
        }

        let deletion = &mut self.all[self.latest[&edit.key]];
        deletion.matches_query |= entry.matches(self.query);
        Ok(deletion)
    }

    fn written(&mut self, revision: i64, edit: &Edit, after: &Version) -> io::Result<()> {
        let Some(object) = after.object else { return Ok(()) };
        if let Some(deletion) = self.latest(edit)
            && (deletion.identity == Some(after.identity) || deletion.is_open())
        {
            deletion.undone.get_or_insert(revision);
        }

        if let Some(before) =
            edit.before.as_ref().filter(|_| object.is_encrypted && edit.action == Action::Update)
            && !self.scope.is_any_of(&edit.key, &WITHOUT_FINALIZERS)
        {
            self.updates.entry(edit.key.clone()).or_default().push((revision, before.kept()?.clone()));
        }
        Ok(())
    }
}
