//! Finds the value that a Helm release's record had before `helm uninstall`.
//!
//! Helm marks the newest record as `uninstalling`, deletes the release's objects, and then deletes all records. It
//! neither lists nor upgrades a release with that mark. Before each hook, it writes the record once more.
//!
//! Encryption hides the mark. An update then counts as the mark if deletions follow it directly, unless it has completed
//! an installation or an upgrade. That is a guess, so the undo tells the user how to check it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;

use proto::mvccpb::KeyValue;

use crate::area::Area;
use crate::churn::TRANSIENT;
use crate::incident::MAX_PAUSE_REVISIONS;
use crate::segment::{Edit, State, Version};
use crate::{Action, Scope, decode_object};

/// The resources as which hooks run.
const HOOKS: [&str; 2] = ["jobs", "pods"];

/// The parts of the key of a Secret or ConfigMap in which Helm stores one revision of a release.
pub struct Record<'a> {
    pub namespace: &'a str,
    pub release: &'a str,
    pub number: u64,
}

impl<'a> Record<'a> {
    pub fn of(key: &'a [u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.rsplit('/');
        let (release, number) = parts.next()?.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
        let record = Self { namespace: parts.next()?, release, number: number.parse().ok()? };
        matches!(parts.next()?, "secrets" | "configmaps").then_some(record)
    }
}

/// Returns whether the value is a record that visibly has the mark.
pub fn is_uninstalling(kv: &KeyValue) -> bool {
    Record::of(&kv.key).is_some()
        && decode_object(kv).is_some_and(|record| record["metadata"]["labels"]["status"] == "uninstalling")
}

/// The update with which an uninstall began.
#[derive(Clone)]
pub(crate) struct Mark {
    pub revision: i64,
    /// The number of the marked record, and its earlier value.
    pub number: u64,
    pub before: Version,
    is_guess: bool,
}

/// Follows the releases through a journal.
#[derive(Default)]
pub(crate) struct Releases(HashMap<Area, BTreeMap<String, Release>>);

#[derive(Default)]
struct Release {
    /// The records that exist.
    numbers: BTreeSet<u64>,
    phase: Phase,
    /// The revision of the last update of the newest record.
    updated: i64,
    /// Whether a hook has started since then. The next update then belongs to the same command.
    is_in_hook: bool,
    /// An update that becomes the mark if a deletion follows.
    candidate: Option<Mark>,
    mark: Option<Mark>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Settled,
    /// The newest record has not been updated yet.
    Created,
    /// Since its creation, objects were created or the previous record was superseded.
    Installing,
}

impl Releases {
    pub fn at(scope: &Scope, state: &State) -> Self {
        let mut releases = Self::default();
        for key in state.keys.keys() {
            if let Some(record) = Record::of(key) {
                releases.of(Area::of_object(scope, key), &record).numbers.insert(record.number);
            }
        }
        releases
    }

    fn of(&mut self, area: Area, record: &Record<'_>) -> &mut Release {
        self.0.entry(area).or_default().entry(record.release.to_owned()).or_default()
    }

    /// Returns the mark if the edit is the first deletion of an uninstall, or deletes one of its records.
    /// `is_restored` says that the edit gives a deleted key its old value.
    pub fn read(
        &mut self,
        scope: &Scope,
        revision: i64,
        edit: &Edit,
        is_restored: bool,
    ) -> io::Result<Option<Mark>> {
        let object = edit.after.as_ref().or(edit.before.as_ref()).and_then(|version| version.object);
        let Some(object) = object else { return Ok(None) };
        let area = Area::of_object(scope, &edit.key);
        if let Some(record) = Record::of(&edit.key) {
            let release = self.of(area.clone(), &record);
            let mark = release.read_record(record.number, revision, edit, is_restored);
            // Each later edit in the namespace would visit it.
            if release.numbers.is_empty() {
                self.0.entry(area).or_default().remove(record.release);
            }
            return mark;
        }
        if object.has_owner || scope.is_any_of(&edit.key, &TRANSIENT) {
            return Ok(None);
        }

        let releases = self.0.get_mut(&area).into_iter().flat_map(BTreeMap::values_mut);
        Ok(releases
            .filter_map(|release| release.read_object(scope, revision, edit))
            .max_by_key(|mark| mark.revision))
    }
}

impl Release {
    fn read_record(
        &mut self,
        number: u64,
        revision: i64,
        edit: &Edit,
        is_restored: bool,
    ) -> io::Result<Option<Mark>> {
        match (&edit.before, &edit.after) {
            (_, None) => {
                self.numbers.remove(&number);
                return Ok(self.mark.clone());
            }
            (Some(_), Some(_)) if self.numbers.last() != Some(&number) => self.note_other_work(),
            (Some(before), Some(after)) if !edit.removes() => {
                let is_guess = after.object.is_some_and(|object| object.is_encrypted);
                self.update(Mark { revision, number, before: before.clone(), is_guess }, after)?;
            }
            (_, Some(_)) => {
                self.numbers.insert(number);
                let phase = if is_restored { Phase::Settled } else { Phase::Created };
                *self = Self { numbers: std::mem::take(&mut self.numbers), phase, ..Self::default() };
            }
        }
        Ok(None)
    }

    fn update(&mut self, update: Mark, after: &Version) -> io::Result<()> {
        self.updated = update.revision;
        if !update.is_guess {
            let first = self.mark.take().unwrap_or(update);
            self.mark = is_uninstalling(&after.read()?).then_some(first);
            self.candidate = self.mark.clone();
        } else if !self.is_in_hook {
            self.candidate = (self.phase != Phase::Installing).then_some(update);
        }

        self.phase = Phase::Settled;
        self.is_in_hook = false;
        Ok(())
    }

    fn read_object(&mut self, scope: &Scope, revision: i64, edit: &Edit) -> Option<Mark> {
        let is_close = (0..=MAX_PAUSE_REVISIONS).contains(&(revision - self.updated));
        if scope.is_any_of(&edit.key, &HOOKS) {
            self.is_in_hook |= is_close && edit.action == Action::Create;
        } else if edit.action == Action::Create || scope.is_container(&edit.key) {
            self.note_other_work();
        } else if edit.action.is_deletion() && is_close && self.candidate.is_some() {
            self.mark = self.candidate.take();
            return self.mark.clone();
        }
        None
    }

    /// Discards the guesses after a write that an uninstall does not make.
    fn note_other_work(&mut self) {
        if self.phase == Phase::Created {
            self.phase = Phase::Installing;
        }
        self.candidate.take_if(|mark| mark.is_guess);
        self.mark.take_if(|mark| mark.is_guess);
    }
}
