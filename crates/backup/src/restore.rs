//! Restores the database of a chosen point from an archive.
//!
//! An object that is missing, damaged, or not what its name says is read a second time, because the reply may have been
//! at fault. A damaged object is skipped if the archive has the same data elsewhere: in an older full backup, or in the parts of
//! a merged object that are not yet deleted. Otherwise the restore stops at the last intact point, and reports that.
//!
//! A full backup that the given private keys do not open is skipped too, but only if the archive has all of its data
//! elsewhere. Otherwise the restore fails, because the right key would restore more.
//!
//! A restore fails if its replay does not reach the revision that the live member had.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use env::Disk;

use crate::age::{AgeError, Identity};
use crate::catalog::Point;
use crate::chunk::{ChunkError, Provenance};
use crate::full::UnpackError;
use crate::full_download::download_full;
use crate::layout::{FullName, LogName, Name};
use crate::observer::{Observer, OnEvent, Replayed};
use crate::prefetch::{Content, Prefetcher};
use crate::revision_check::{Mismatch, RevisionCheck};
use crate::store::{Store, StoreError};
use crate::times::TimeSearch;
use crate::{Catalog, Moment, Plan, PlanError, Progress, Replay, ReplayError, Target};

/// A progress notification from a restore.
#[derive(Debug)]
pub enum Event<'a> {
    /// Part of a full backup was downloaded.
    Copied {
        /// The bytes downloaded so far.
        bytes: u64,
        /// The size of the full backup in bytes.
        of: u64,
    },
    /// The entries of an object were applied.
    Applied {
        /// The object's size in bytes.
        bytes: u64,
    },
    /// An object is damaged or missing, or is a full backup that was skipped because its key is missing.
    Damaged {
        /// The object's name.
        object: &'a Name,
        /// Why the object is unusable.
        error: &'a Damage,
    },
    /// The result is wrong if `etcdutl auth` was run before an entry, and the archive does not show whether it was. Or the
    /// entry was imported, and no snapshot confirms it.
    Unverified {
        /// The index of that entry.
        index: u64,
    },
}

/// The state that a restore reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The timeline.
    pub line: u64,
    /// The index of the last applied entry.
    pub index: u64,
    /// The newest revision.
    pub revision: i64,
    /// When the last entry was applied.
    pub time: Moment,
    /// Whether the restore stopped before its target because entries were damaged or missing.
    pub is_short: bool,
}

impl Restored {
    pub fn point(&self) -> Point {
        Point { index: self.index, revision: Some(self.revision), time: self.time }
    }
}

/// Why an object is unusable.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// The object no longer exists, or is too large to be read.
    #[error(transparent)]
    Gone(#[from] StoreError),
    /// A full backup is damaged.
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    /// Log entries are damaged.
    #[error(transparent)]
    Chunk(#[from] ChunkError),
    /// The object's entries do not continue the database.
    #[error(transparent)]
    Order(#[from] ReplayError),
    /// The object ends before the last entry that its name states.
    #[error("the object ends at entry {found}, before the last entry stated in its name")]
    Misnamed {
        /// The index of the last entry that was found.
        found: u64,
    },
    /// The object is intact, but is another one than its name says.
    #[error("the object does not match its name: it holds {0}")]
    Misplaced(String),
}

impl Damage {
    /// Whether the object may be intact, but needs a private key or a newer version of retcd.
    pub(crate) fn needs_key_or_upgrade(&self) -> bool {
        use AgeError::NoKey;
        matches!(
            self,
            Self::Unpack(UnpackError::Age(NoKey))
                | Self::Chunk(ChunkError::Age(NoKey) | ChunkError::Newer { .. })
        )
    }
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The point cannot be reached.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The target cannot be reached without objects that turned out to be damaged.
    #[error("{object}: {damage}. Without it, {plan}")]
    Damaged {
        /// The first damaged object.
        object: String,
        /// How the object is damaged.
        damage: Box<Damage>,
        /// Why the remaining objects do not reach the target.
        plan: Box<PlanError>,
    },
    /// A request to the object storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The entries cannot be applied.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// Reading an object requires a private key or a newer version of retcd.
    #[error("{object}: {damage}")]
    Locked {
        /// The object's name.
        object: Name,
        /// Why the object cannot be read.
        damage: Box<Damage>,
        /// The revision that can be restored without the object, if it is known.
        reached: Option<i64>,
    },
    /// The database cannot be written.
    #[error("cannot write {path}: {}", types::os_reason(source))]
    Io {
        /// The path of the database.
        path: String,
        /// The error from the operating system.
        source: io::Error,
    },
}

/// Executes `plan`, and writes the database to `file`, which must not exist. Damaged objects are removed from
/// `catalog`.
///
/// # Errors
/// The target cannot be restored, or the file cannot be written.
pub async fn restore(
    store: &Store,
    catalog: &mut Catalog,
    plan: Plan,
    disk: Arc<dyn Disk>,
    file: &Path,
    notify: &mut dyn FnMut(Event<'_>),
) -> Result<Restored, RestoreError> {
    Ok(restore_observed(store, catalog, plan, disk, file, &mut OnEvent(notify)).await?.restored)
}

/// Like [`restore`], with an observer.
pub async fn restore_observed(
    store: &Store,
    catalog: &mut Catalog,
    plan: Plan,
    disk: Arc<dyn Disk>,
    file: &Path,
    observer: &mut dyn Observer,
) -> Result<Replayed, RestoreError> {
    let first_choice = plan.full.name.index;
    let (mut plan, mut first_damage) = (plan, None);
    // The skipped full backups whose key is missing, newest first.
    let mut locked = Vec::new();
    loop {
        let downloaded =
            download_full(store, &plan.full, &disk, file, &mut |event| observer.notify(event)).await?;
        let Err(damage) = downloaded else { break };

        let name = Name::Full(plan.full.name);
        if damage.needs_key_or_upgrade() {
            locked.push((plan.full.name, damage));
            if store.identities().is_empty() {
                return Err(locked_error(locked));
            }
        } else {
            observer.notify(Event::Damaged { object: &name, error: &damage });
            first_damage.get_or_insert((name.to_string(), damage));
        }

        catalog.forget(&name);
        store.extend_before(catalog, &plan.full.name).await?;
        plan = match catalog.plan(plan.target, Some(plan.line)) {
            Ok(plan) => plan,
            Err(plan) => {
                return Err(match first_damage {
                    Some((object, damage)) if locked.is_empty() => {
                        RestoreError::Damaged { object, damage: Box::new(damage), plan: Box::new(plan) }
                    }
                    _ => locked_error(locked),
                });
            }
        };
    }

    observer.downloaded(file).map_err(|source| ReplayError::stopped(file, source))?;
    let (mut replayed, mismatch) = replay_logs(store, catalog, &plan, disk.clone(), file, observer).await?;
    if locked.first().is_some_and(|(full, _)| replayed.restored.index < full.index) {
        return Err(locked_error(locked));
    }
    for (full, error) in &locked {
        observer.notify(Event::Damaged { object: &Name::Full(*full), error });
    }

    // A skipped full backup may have been ahead of the last log object.
    replayed.restored.is_short |= replayed.restored.index < first_choice;
    // It may also have been the only record of a run of `etcdutl auth`.
    let has_skipped = first_damage.is_some() || !locked.is_empty();
    let misses_change = catalog.misses_offline_change(&plan.full.name, replayed.restored.index);
    if misses_change || (has_skipped && has_root_user(disk, file)?) {
        replayed.is_unverified = true;
        observer.notify(Event::Unverified { index: first_choice });
    }

    match mismatch.filter(|mismatch| plan.target != Target::Revision(mismatch.confirmed)) {
        Some(mismatch) => Err(mismatch.into_error(file).into()),
        None => Ok(replayed),
    }
}

/// Returns the error for the first of these full backups. There must be at least one.
fn locked_error(mut locked: Vec<(FullName, Damage)>) -> RestoreError {
    let (full, damage) = locked.swap_remove(0);
    RestoreError::Locked { object: Name::Full(full), damage: Box::new(damage), reached: None }
}

fn has_root_user(disk: Arc<dyn Disk>, file: &Path) -> Result<bool, ReplayError> {
    let options = backend::Options { read_only: true, ..backend::Options::default() };
    let backend = backend::Backend::open(disk, file, options)?;
    Ok(backend::offline::auth_checksum(&backend.view())? != 0)
}

/// Replays the entries after the plan's full backup onto the database at `file`.
pub(crate) async fn replay_logs(
    store: &Store,
    catalog: &mut Catalog,
    plan: &Plan,
    disk: Arc<dyn Disk>,
    file: &Path,
    observer: &mut dyn Observer,
) -> Result<(Replayed, Option<Mismatch>), RestoreError> {
    let FullName { line, index, revision, time, .. } = plan.full.name;
    let restored = Restored { line, index, revision, time, is_short: false };
    let mut work = LogReplay {
        disk,
        file,
        target: plan.target,
        identities: store.identities(),
        replay: None,
        times: TimeSearch::new(catalog, plan),
        provenance: Provenance::Recorded,
        restored,
        revisions: RevisionCheck::new(revision),
    };
    let mut prefetcher = Prefetcher::new(store, plan);
    let planned = plan.logs.last().map_or(index, |log| log.name.last);
    // Determine the index that the replay is expected to reach; stopping earlier is reported as damage. On a timeline
    // other than the newest, expect only the end of the plan. Retention keeps the last log object of such a timeline
    // but may delete the objects before it, and that gap is not damage.
    let is_newest = catalog.restorable_lines().next_back() == Some(line);
    let end = match plan.target {
        Target::Index(_) => planned,
        _ if !is_newest => planned,
        _ => catalog.logs(line).iter().map(|log| log.name.last).fold(planned, u64::max),
    };
    let (mut progress, mut unusable) = (Progress::More, Vec::new());
    let mut upcoming = VecDeque::new();
    let mut read_again = None;
    let is_reached = |index: u64| matches!(plan.target, Target::Index(wanted) if index >= wanted);
    while progress == Progress::More && !is_reached(work.restored.index) {
        if upcoming.is_empty() {
            upcoming.extend(catalog.follow(line, work.restored.index).copied());
        }
        let Some(log) = upcoming.pop_front() else { break };

        let outcome = match prefetcher.get(log.name).await {
            Ok(object) => work.apply(object, log.name, observer)?,
            Err(error) if error.is_missing() => {
                *catalog = store.survey_again(catalog).await?;
                upcoming.clear();
                unusable.iter().for_each(|name| catalog.forget(name));
                // If the new listing has a different object with the next entries, the missing object was merged into
                // that object and then deleted. Continue with the merged object.
                if catalog.follow(line, work.restored.index).next().is_some_and(|next| next.name != log.name)
                {
                    continue;
                }
                Err(error.into())
            }
            Err(error) if error.is_oversized() => Err(error.into()),
            // A storage outage must not be mistaken for the end of the archive.
            Err(error) => return Err(error.into()),
        };
        match outcome {
            Ok(made) => {
                observer.notify(Event::Applied { bytes: log.bytes });
                progress = made;
            }
            Err(_) if read_again.replace(log.name) != Some(log.name) => upcoming.push_front(log),
            Err(damage) if damage.needs_key_or_upgrade() => {
                // The entries that follow the target revision are optional, and those of this object may be all.
                if plan.target == Target::Revision(work.restored.revision) {
                    break;
                }
                let reached = Some(work.restored.revision);
                return Err(RestoreError::Locked {
                    object: Name::Log(log.name),
                    damage: Box::new(damage),
                    reached,
                });
            }
            Err(damage) => {
                let name = Name::Log(log.name);
                observer.notify(Event::Damaged { object: &name, error: &damage });
                unusable.push(name);
                // The damaged object was merged from smaller objects, which may still exist. The usual listing
                // (`survey`) omits objects that have been merged, so list them now.
                store.add_parts(catalog, &log.name).await?;
                upcoming.clear();
                unusable.iter().for_each(|name| catalog.forget(name));
            }
        }
    }
    let index = work.restored.index;
    work.restored.is_short = progress == Progress::More && !is_reached(index) && index < end;

    let unverified =
        work.replay.as_ref().and_then(|replay| replay.last_unverified(work.revisions.compared_index));
    if let Some(index) = unverified {
        observer.notify(Event::Unverified { index });
    }
    work.replay.map_or(Ok(()), Replay::finish)?;

    let replayed = Replayed {
        is_unverified: unverified.is_some(),
        has_passed_target: progress == Progress::Reached,
        uncertain: work.times.as_ref().and_then(TimeSearch::uncertain),
        is_time_confirmed: work.times.is_some_and(|times| times.is_confirmed),
        earliest_time: match work.provenance {
            Provenance::Bounded { earliest } => Some(earliest),
            Provenance::Recorded | Provenance::Confirmed | Provenance::Imported { .. } => None,
        },
        is_imported: matches!(work.provenance, Provenance::Imported { .. }),
        ..Replayed::exact(work.restored)
    };
    Ok((replayed, work.revisions.mismatch))
}

/// The state of a replay across log objects.
struct LogReplay<'a> {
    disk: Arc<dyn Disk>,
    file: &'a Path,
    target: Target,
    identities: &'a [Identity],
    replay: Option<Replay>,
    /// Set if the target is a time.
    times: Option<TimeSearch>,
    /// The provenance of the last applied entry.
    provenance: Provenance,
    restored: Restored,
    revisions: RevisionCheck,
}

impl LogReplay<'_> {
    /// Applies the new entries of the log object with this name. The inner error means that the object is
    /// damaged; the entries before the damage are applied.
    fn apply(
        &mut self,
        object: Content,
        name: LogName,
        observer: &mut dyn Observer,
    ) -> Result<Result<Progress, Damage>, RestoreError> {
        let headers = || object.iter().flatten().map(|chunk| &chunk.header);
        if let Some(other) =
            headers().find(|header| header.line != name.line || header.last.index > name.last)
        {
            return Ok(Err(Damage::Misplaced(format!(
                "entry {} of timeline {}",
                other.last.index, other.line
            ))));
        }
        if let Some(times) = &mut self.times {
            times.read(headers());
            headers()
                .for_each(|header| times.check_applied(header, self.restored.index, self.restored.revision));
        }

        let mut damage = None;
        for chunk in object {
            let chunk = match chunk {
                Ok(chunk) if chunk.header.last.index <= self.restored.index => continue,
                // Stop at this intact chunk: it cannot be applied, because entries before it were lost in a damaged
                // chunk.
                Ok(chunk) if damage.is_some() && chunk.header.before.index > self.restored.index => break,
                Ok(chunk) => chunk,
                // Remember the damage but continue, because the damaged chunk may hold only entries that are already
                // applied.
                Err(error) => {
                    damage.get_or_insert(error);
                    continue;
                }
            };
            let (header, mut entries) = match chunk.entries(self.identities) {
                Ok(entries) => (chunk.header, entries),
                Err(damage) => return Ok(Err(damage.into())),
            };
            if let Some(bound) = self.times.as_ref().and_then(|times| times.narrower_bound(&header)) {
                entries.iter_mut().for_each(|timed| timed.time = timed.time.min(bound));
            }

            let replay = match &mut self.replay {
                Some(replay) => replay,
                None => {
                    self.replay.insert(Replay::open(self.disk.clone(), self.file, header.rules, self.target)?)
                }
            };
            let (position, before) = (replay.position(), header.before);
            if before.index == position.index && before.term != 0 && before.term != position.term {
                let (index, wanted, found) = (position.index, position.term, before.term);
                return Ok(Err(ReplayError::OtherHistory { index, wanted, found }.into()));
            }
            let revision_before = self.restored.revision;
            let applied = replay.apply_observed(header.rules, header.provenance, &entries, observer);
            (self.restored.index, self.restored.revision) = (replay.position().index, replay.revision());

            // Objects can overlap, and this one may give a later time to an entry that is already applied.
            if let Some(newest) = entries.iter().rfind(|timed| timed.entry.index <= self.restored.index)
                && !matches!(self.target, Target::Time(wanted) if newest.time > wanted)
            {
                (self.restored.time, self.provenance) = (newest.time, header.provenance);
                if let Some(times) = &mut self.times {
                    times.include(&header, newest.time, revision_before);
                }
            }

            if let (Some(times), Ok(Progress::Reached)) = (&mut self.times, &applied)
                && let Some(next) = entries.iter().find(|timed| timed.entry.index > self.restored.index)
            {
                times.stop(&header, next.time, self.restored.revision);
            }
            if let (Some(recorded), Some(replayed)) = (header.revision, replay.revision_after_batch()) {
                self.revisions.compare(name, header.last.index, recorded, replayed);
            }
            // The member left the target revision in this chunk, although the replay did not.
            let is_passed = self
                .revisions
                .mismatch
                .is_some_and(|mismatch| self.target == Target::Revision(mismatch.confirmed));
            match applied {
                Ok(Progress::More) if is_passed => return Ok(Ok(Progress::Reached)),
                Ok(Progress::More) => {}
                Ok(Progress::Reached) => return Ok(Ok(Progress::Reached)),
                Err(error @ (ReplayError::Hole { .. } | ReplayError::OtherHistory { .. })) => {
                    return Ok(Err(error.into()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(match self.restored.index {
            found if found < name.last => Err(damage.map_or(Damage::Misnamed { found }, Damage::from)),
            _ => Ok(Progress::More),
        })
    }
}
