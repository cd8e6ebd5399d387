//! Finds the deletions in a journal, and what has caused each.
//!
//! Kubernetes deletes an object in steps: a put sets its `deletionTimestamp`, and a later revision removes its key. It also
//! deletes whatever the object contains or owns. A deletion therefore has a beginning, an end and an *origin*, which is the
//! deletion that a client asked for. A range of revisions selects the deletions whose origins began in it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;

use backup::Moment;
use bytes::Bytes;
use kubeobject::Lifecycle;
use proto::mvccpb::KeyValue;

use crate::area::Area;
use crate::churn::{self, TRANSIENT};
use crate::helm::{self, Mark, Releases};
use crate::incident::MAX_PAUSE_REVISIONS;
use crate::marks::Edits;
use crate::overwrites::is_routine;
use crate::segment::{Edit, Entry, Object, Version};
use crate::spool::Value;
use crate::{Action, Cause, Incident, Journal, Query, Revisions, Scope, When};

/// Resources that are usually deleted in one step, so that their last value is the right one even if it is encrypted.
const WITHOUT_FINALIZERS: [&str; 2] = ["secrets", "configmaps"];
/// Owner references can form a cycle.
const MAX_CAUSES: usize = 16;

#[derive(Default)]
pub struct Deletion {
    pub key: Bytes,
    pub began: i64,
    /// The revision that removed the key.
    pub ended: Option<i64>,
    /// The object before the deletion. It is terminating if no source has the beginning.
    pub object: Option<Lifecycle>,
    /// Whether the key may have been written after the known value.
    pub is_in_gap: bool,
    /// For a deletion that only a WAL shows, the modification revision that its request expected the key to have.
    pub expected_revision: Option<i64>,
    /// For a deletion that only a WAL shows, the last revision of the unknown period in which it happened.
    pub(crate) unknown_until: Option<i64>,
    /// For a deletion that is still under way, the [sequence](Self::sequence) of the WAL entry with which it began.
    pub(crate) requested_at: Option<(i64, i64)>,
    pub(crate) is_created_in_wal: bool,
    /// The edits that may have marked the key for its deletion.
    pub(crate) edits: Edits,
    pub is_churn: bool,
    pub is_lock: bool,
    /// Whether the user has chosen only other incidents.
    is_excluded: bool,
    pub(crate) area: Area,
    /// The revision of the [`Mark`], if this is the first object or a record that `helm uninstall` has deleted.
    pub uninstall_began: Option<i64>,
    /// `None` if the key was last written before the WAL begins.
    value: Option<Value>,
    /// The last value that was written while the object was terminating.
    last_value: Option<Value>,
    /// For an encrypted object, the updates that may have begun the deletion, each with the value before it.
    pub(crate) updates: Vec<(i64, Value)>,
    /// The revision from which the same object exists again.
    pub(crate) undone: Option<i64>,
    pub identity: Option<u32>,
    pub has_expired: bool,
    had_lease: bool,
    /// Whether its revision has deleted other keys too. An API server never does that.
    pub(crate) is_bulk: bool,
    /// An index into [`Deletions::all`].
    pub(crate) origin: usize,
    pub(crate) when: When,
    pub(crate) approximate_time: Option<Moment>,
    pub(crate) user: Option<String>,
    pub(crate) matches_query: bool,
    /// The last earlier revision that [separates incidents](Edit::separates_incidents) in its area.
    pub(crate) last_separator: i64,
    /// The start of the journal or the end of a gap, unless such a revision lies in between.
    pub(crate) last_unknown: Option<i64>,
}

impl Deletion {
    /// A deletion that was found in the cluster's own history.
    pub fn new(scope: &Scope, before: KeyValue, began: i64, ended: Option<i64>) -> Self {
        let object = scope.object(&before);
        let edits = Edits::of(&before, object.as_ref().map_or(0, |object| object.generation));
        Self {
            key: before.key.to_vec().into(),
            began,
            ended,
            area: object.as_ref().map_or(Area::Keys, |_| Area::of_stored_object(scope, &before)),
            edits: if may_be_marked(scope, &before, object.as_ref()) { edits } else { Edits::default() },
            object,
            is_lock: churn::is_lock(&before),
            had_lease: before.lease != 0,
            is_created_in_wal: (Revisions::at_wal_index(1)..0).contains(&before.create_revision),
            value: Some(Value::InMemory(Box::new(before))),
            ..Self::default()
        }
    }

    fn of(scope: &Scope, before: &Version, began: i64) -> io::Result<Self> {
        let kv = before.read()?;
        let mut deletion = Self::new(scope, kv.clone(), began, None);
        if may_be_marked(scope, &kv, deletion.object.as_ref()) {
            deletion.edits = before.edits;
        }
        Ok(Self { value: before.value.clone(), identity: Some(before.identity), ..deletion })
    }

    /// Places a WAL's deletion in an unknown period. `undated` is the journal's account of it, which may have its value.
    pub(crate) fn unverified(self, undated: Option<Self>, unknown_until: i64) -> Self {
        let Self { began, has_expired, approximate_time, last_separator, expected_revision, .. } = self;
        let exact_end = undated.as_ref().and_then(|undated| undated.ended).filter(|end| *end > unknown_until);
        let ended = exact_end.or(self.ended);

        let known = match undated {
            Some(undated) if !self.has_value() => undated,
            _ => self,
        };
        let dated = Self { began, ended, has_expired, approximate_time, last_separator, ..known };
        Self { unknown_until: Some(unknown_until), expected_revision, matches_query: true, ..dated }
    }

    pub fn has_value(&self) -> bool {
        self.value.is_some()
    }

    /// Returns whether only a WAL shows the deletion. `began` is no revision then, and the request may have failed.
    pub fn is_unverified(&self) -> bool {
        self.unknown_until.is_some()
    }

    /// Orders the deletions of all sources in time.
    pub fn sequence(&self) -> (i64, i64) {
        self.sequence_at(self.began)
    }

    /// Orders the deletions of one key, even if a beginning is unknown.
    pub fn end(&self) -> (i64, i64) {
        self.sequence_at(self.ended.or(self.undone).unwrap_or(i64::MAX))
    }

    fn sequence_at(&self, revision: i64) -> (i64, i64) {
        match self.unknown_until.zip(Revisions::only(revision).wal_indexes()) {
            Some((unknown_until, index)) => (unknown_until, index.first),
            None => (revision, 0),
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
        let update = self.updates.iter().find(|(revision, _)| *revision >= revisions.first);
        let value = update.map(|(_, value)| value).or(self.value.as_ref());
        value.map_or(Ok(KeyValue { key: self.key.clone(), ..KeyValue::default() }), Value::read)
    }

    pub fn last_value(&self) -> io::Result<Option<KeyValue>> {
        self.last_value.as_ref().map(Value::read).transpose()
    }

    pub fn uid(&self) -> Option<&str> {
        self.object.as_ref()?.uid.as_deref()
    }

    /// One request is one incident, even if it has deleted the objects of several namespaces.
    pub(crate) fn area(&self) -> &Area {
        if self.is_bulk { &Area::Keys } else { &self.area }
    }

    fn join_uninstall(&mut self, mark: &Mark) -> io::Result<()> {
        self.uninstall_began = Some(mark.revision);
        if helm::Record::of(&self.key).is_some_and(|record| record.number == mark.number) {
            self.value = Some(mark.before.kept()?.clone());
            self.identity = Some(mark.before.identity);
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
        self.identity == Some(now.identity) && (self.had_lease || now.lease == 0)
    }

    pub fn lacks_beginning(&self) -> bool {
        self.object.as_ref().is_some_and(|object| object.is_terminating)
    }

    fn is_in_effect_at(&self, other: &Self) -> bool {
        (self.sequence() <= other.sequence() || !(self.is_dated() || self.is_in_gap))
            && self.requested_at.is_none_or(|request| !other.is_unverified() || request <= other.sequence())
            && self.undone.is_none_or(|undone| other.sequence() < self.sequence_at(undone))
    }
}

/// The undo itself removes the marks of Kubernetes and of Helm.
fn may_be_marked(scope: &Scope, kv: &KeyValue, object: Option<&Lifecycle>) -> bool {
    !is_routine(scope, &kv.key, object.map(Object::of), kv.lease)
        && helm::Record::of(&kv.key).is_none()
        && !(object.is_some() && Deletion::is_beginning_hidden(scope, kv))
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

    /// Adds deletions, and determines all origins again.
    pub fn extend(&mut self, more: Vec<Deletion>) {
        self.all.extend(more);
        self.all.sort_by_key(Deletion::sequence);

        // A key that is not selected matters only if it was deleted with its Namespace or CRD.
        let mut containers = self.containers().into_iter();
        self.all
            .retain(|deletion| containers.next().flatten().is_some() || self.scope.selects(&deletion.key));

        let revisions = self.all.chunk_by_mut(|one, next| one.began == next.began);
        for deletion in revisions.filter(|together| together.len() > 1).flatten() {
            deletion.is_bulk = !deletion.is_in_gap || deletion.is_unverified();
        }

        let causes = self.owners().into_iter().zip(self.containers());
        let causes = Vec::from_iter(causes.map(|(owner, container)| owner.or(container)));
        for index in 0..self.all.len() {
            let mut chain = std::iter::successors(Some(index), |effect| causes[*effect]).take(MAX_CAUSES);
            self.all[index].origin = chain.find(|cause| causes[*cause].is_none()).unwrap_or(index);
            let deletion = &self.all[index];
            self.all[index].is_churn = churn::is_churn(&self.scope, deletion, self.origin(deletion));
        }
    }

    pub fn origin(&self, deletion: &Deletion) -> &Deletion {
        &self.all[deletion.origin]
    }

    /// Returns whether an undo of `revisions` includes the deletion.
    pub fn is_chosen(&self, deletion: &Deletion, revisions: Revisions) -> bool {
        let origin = self.origin(deletion);
        revisions.contains(origin.began) && !origin.is_excluded
    }

    /// Leaves all other incidents out of an undo, even if they are in its revisions.
    pub fn choose_only(&mut self, incidents: &[Incident]) {
        let origins = BTreeSet::from_iter(incidents.iter().flat_map(|incident| &incident.origins));
        let areas = HashSet::<_>::from_iter(incidents.iter().map(|incident| &incident.area));
        let listed = self.all.iter().filter(|deletion| !deletion.is_churn);
        let listed_origins = BTreeSet::from_iter(listed.map(|deletion| deletion.origin));

        for (index, deletion) in self.all.iter_mut().enumerate() {
            let is_other = listed_origins.contains(&index) || !areas.contains(deletion.area());
            deletion.is_excluded = is_other && !origins.contains(&index);
        }
    }

    /// For each deletion, finds that of its Namespace or CRD if it was under way.
    fn containers(&self) -> Vec<Option<usize>> {
        let by_key =
            self.index_by(|deletion| Some(&deletion.key[..]).filter(|key| self.scope.is_container(key)));
        let find = |deletion: &Deletion| {
            let keys = self.scope.roots.locate(&deletion.key)?.container_keys();
            keys.filter_map(|key| by_key.get(key.as_bytes())).find_map(|indexes| {
                let over = indexes.partition_point(|index| self.all[*index].end() < deletion.sequence());
                indexes.get(over).copied().filter(|index| self.all[*index].is_in_effect_at(deletion))
            })
        };
        self.all.iter().map(find).collect()
    }

    /// For each deletion, finds that of its last owner. The garbage collector spares an object while any owner exists.
    fn owners(&self) -> Vec<Option<usize>> {
        let by_uid = self.index_by(Deletion::uid);
        let services = self.index_by(|deletion| self.service_name(deletion, "/services/specs/"));
        let find = |deletion: &Deletion| {
            if deletion.is_bulk {
                return None;
            }

            let is_cause = |index: &usize| self.all[*index].is_in_effect_at(deletion);
            // Endpoints name no owner, but Kubernetes deletes them right after their Service.
            if let Some(name) = self.service_name(deletion, "/services/endpoints/") {
                let is_recent = |index: &usize| {
                    let service = &self.all[*index];
                    service.ended.unwrap_or(service.began).abs_diff(deletion.began)
                        <= MAX_PAUSE_REVISIONS as u64
                };
                return services.get(&name)?.iter().copied().filter(is_recent).rfind(is_cause);
            }

            let owners = &deletion.object.as_ref()?.owners;
            let deleted = owners.iter().map(|owner| by_uid.get(&*owner.uid)?.iter().copied().rfind(is_cause));
            deleted.collect::<Option<Vec<_>>>()?.into_iter().max()
        };
        self.all.iter().map(find).collect()
    }

    /// Returns the parts of an object's key before and after `folder`, which a Service shares with its Endpoints.
    fn service_name<'a>(&self, deletion: &'a Deletion, folder: &str) -> Option<(&'a str, &'a str)> {
        self.scope.roots.locate(&deletion.key)?;
        std::str::from_utf8(&deletion.key).ok()?.split_once(folder)
    }

    fn index_by<'a, K: Ord>(&'a self, key: impl Fn(&'a Deletion) -> Option<K>) -> BTreeMap<K, Vec<usize>> {
        let mut indexes = BTreeMap::<_, Vec<_>>::new();
        for (index, deletion) in self.all.iter().enumerate() {
            if let Some(key) = key(deletion) {
                indexes.entry(key).or_default().push(index);
            }
        }
        indexes.values_mut().for_each(|same| same.sort_by_key(|index| self.all[*index].end()));
        indexes
    }
}

pub(crate) fn find_deletions(journal: &Journal, scope: &Scope, query: &Query) -> io::Result<Vec<Deletion>> {
    let mut finder = Finder {
        journal,
        scope,
        query,
        all: Vec::new(),
        latest: HashMap::new(),
        updates: HashMap::new(),
        last_unknown: journal.start.revision,
        last_separators: HashMap::new(),
        releases: Releases::at(scope, &journal.start),
    };
    for version in journal.start.keys.values().filter(|version| version.is_terminating()) {
        let began = version.record.main;
        let matches_query = query.revisions.is_none_or(|wanted| wanted.contains(began));
        finder.push(Deletion { matches_query, ..Deletion::of(scope, version, began)? });
    }

    journal.entries.iter().try_for_each(|entry| finder.read(entry))?;
    Ok(finder.all)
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
    last_separators: HashMap<Area, i64>,
    last_unknown: i64,
    releases: Releases,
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
        let separated = Vec::from_iter(entry.edits.iter().filter_map(|edit| self.separated_area(edit)));

        for edit in &entry.edits {
            if edit.removes() {
                self.begin(entry, edit, edit.before.as_ref())?.ended = Some(entry.revisions.last);
            }

            // The terminating value is closer to the deletion than one from before a gap.
            let before = edit.before.as_ref().filter(|_| entry.cause != Cause::Gap);
            match &edit.after {
                Some(after) if after.is_terminating() => {
                    self.begin(entry, edit, before.or(Some(after)))?.last_value = after.value.clone()
                }
                Some(after) => self.written(entry.revisions.last, edit, after)?,
                None => {}
            }
            self.follow_releases(entry, edit)?;
        }

        self.last_separators.extend(separated.into_iter().map(|area| (area, entry.revisions.last)));
        if entry.cause == Cause::Gap {
            self.last_unknown = entry.revisions.last;
        }
        Ok(())
    }

    /// Returns the area in which the edit ends an incident.
    fn separated_area(&self, edit: &Edit) -> Option<Area> {
        // Controllers and GitOps tools create objects again while an accident is still going on.
        let is_repair = self.latest.contains_key(&edit.key) && self.scope.roots.locate(&edit.key).is_some();
        let is_separator = edit.separates_incidents()
            && !is_repair
            && self.scope.selects(&edit.key)
            && !self.scope.is_any_of(&edit.key, &TRANSIENT);
        let after = edit.after.as_ref().filter(|_| is_separator)?;
        Some(Area::of_version(self.scope, &edit.key, after))
    }

    fn follow_releases(&mut self, entry: &Entry, edit: &Edit) -> io::Result<()> {
        let revision = entry.revisions.first;
        let is_restored = self.latest(edit).is_some_and(|deletion| deletion.undone == Some(revision));
        let mark = self.releases.read(self.scope, revision, edit, is_restored)?;

        // Helm deletes one object in each revision.
        match mark.filter(|_| entry.edits.len() == 1).zip(self.latest(edit)) {
            Some((mark, deletion)) => deletion.join_uninstall(&mark),
            None => Ok(()),
        }
    }

    /// Returns the key's open deletion, which it adds if there is none.
    fn begin(&mut self, entry: &Entry, edit: &Edit, before: Option<&Version>) -> io::Result<&mut Deletion> {
        if !self.latest(edit).is_some_and(|deletion| deletion.is_open()) {
            let is_in_gap = entry.cause == Cause::Gap;
            let began = entry.revisions.first;
            let deletion = match before {
                Some(before) => Deletion::of(self.scope, before, began)?,
                None => {
                    let area = Area::of_object(self.scope, &edit.key);
                    Deletion { key: edit.key.clone(), began, area, ..Deletion::default() }
                }
            };
            let last_separator = self.last_separators.get(&deletion.area).copied().unwrap_or(i64::MIN);
            let deletion = Deletion {
                is_in_gap,
                edits: if is_in_gap { Edits::default() } else { deletion.edits },
                updates: self.updates.remove(&edit.key).unwrap_or_default(),
                has_expired: entry.cause == Cause::Lease
                    || (is_in_gap && before.is_some_and(|old| self.journal.is_lease_gone(old.lease))),
                when: entry.when,
                approximate_time: entry.approximate_time,
                user: entry.user.clone(),
                last_separator,
                last_unknown: (last_separator <= self.last_unknown).then_some(self.last_unknown),
                ..deletion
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
            && (deletion.is_undone_by(after) || deletion.is_open())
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
