//! Builds the restored database from a restore plan, and requires a proof that it is the state that was asked for.
//! [`super::rebuild_report`] renders the outcome.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backend::BucketId;
use backup::layout::Name;
use backup::observer::{AppliedRevision, Observer, Replayed};
use backup::proof::{Cause, Evidence, Proof, Unchecked, Unproven, prove};
use backup::restore::{Event, Restored, restore_observed};
use backup::{Catalog, Moment, Plan, Target};
use cli::progress::Progress;
use env::Disk;
use types::RecordKey;

use super::output::Refusal;
use super::target::Choice;
use super::{block_on, rebuild_report};
use crate::failure::Failure;
use crate::files;

/// What a restore produced.
pub struct Outcome {
    pub restored: Restored,
    /// The objects that were used. `None` if the target was reached only with the intact part of a damaged object.
    pub(super) plan: Option<Plan>,
    /// See [`Replayed::earliest_time`].
    pub(super) earliest_time: Option<Moment>,
    pub(super) keys: Keys,
    /// The gaps of the timeline, and any loss that the flags accept.
    pub(super) gaps: Vec<String>,
    /// `None` if the flags accept the lack of one.
    pub(super) proof: Option<Proof>,
    /// See [`Event::Unverified`].
    pub(super) is_unverified: bool,
    /// An imported archive has no times.
    pub(super) is_imported: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Keys {
    Counted(usize),
    /// The outcome is only an estimate. The advice says how to get the keys counted.
    Uncounted {
        advice: &'static str,
    },
}

/// A finished replay.
struct Built {
    replayed: Replayed,
    /// See [`Outcome::plan`].
    plan: Option<Plan>,
    /// The number of keys, if the replay has created a revision.
    live_keys: Option<usize>,
}

/// Writes the database to `db`.
pub fn rebuild(choice: &Choice, disk: &Arc<dyn Disk>, db: &Path) -> Result<Outcome, Refusal> {
    let mut built = replay(choice, choice.archive.catalog.clone(), &choice.plan, disk, db)?;
    let mut may_pass_mark = may_pass_mark(choice, &built, disk, db)?;
    if may_pass_mark && let Some((catalog, plan)) = plan_before_mark(choice)? {
        built = replay(choice, catalog, &plan, disk, db)?;
        may_pass_mark = false;
    }

    let Built { replayed, plan, live_keys } = built;
    let evidence = Evidence { catalog: Some(&choice.archive.catalog), replayed: Some(&replayed) };
    let (mut proof, gaps) = judge(choice, prove(&choice.plan, evidence))?;
    if let Some(proof) = proof.as_mut().filter(|_| may_pass_mark) {
        proof.unchecked.push(Unchecked::OfflineChange);
    }
    gaps.iter().for_each(|gap| rebuild_report::warn_gap(gap));

    Ok(Outcome {
        restored: replayed.restored,
        plan,
        earliest_time: replayed.earliest_time,
        keys: Keys::Counted(live_keys.map_or_else(|| count_keys(disk, db), Ok)?),
        gaps,
        proof,
        is_unverified: replayed.is_unverified,
        is_imported: choice.is_imported,
    })
}

/// Returns [`Outcome::proof`] and [`Outcome::gaps`], or refuses a restore that the flags do not accept without a proof.
fn judge(
    choice: &Choice,
    proven: Result<Proof, Box<Unproven>>,
) -> Result<(Option<Proof>, Vec<String>), Refusal> {
    let mut gaps = Vec::from_iter(choice.gaps.iter().map(ToString::to_string));
    let unproven = match proven {
        Ok(proof) => return Ok((Some(proof), gaps)),
        Err(unproven) if choice.terms.accepts(&unproven, choice.plan.target) => unproven,
        Err(unproven) => return Err(choice.terms.refuse(&unproven, choice.plan.target)),
    };

    if unproven.cause != Cause::Unverified && !gaps.contains(&unproven.to_string()) {
        gaps.push(unproven.to_string());
    }
    Ok((None, gaps))
}

/// Returns whether the database may hold a run of `etcdutl auth` after the target's mark. That tool adds no log entry, so
/// a full backup with its change can have the mark's index.
fn may_pass_mark(choice: &Choice, built: &Built, disk: &Arc<dyn Disk>, db: &Path) -> Result<bool, Failure> {
    let Some((mark, plan)) = choice.mark.as_ref().zip(built.plan.as_ref()) else { return Ok(false) };
    if plan.full.name.index != mark.index || plan.full.name.time <= mark.time {
        return Ok(false);
    }
    has_root_user(disk, db)
}

/// Without a root user, `etcdutl auth` cannot have changed the database.
pub fn has_root_user(disk: &Arc<dyn Disk>, db: &Path) -> Result<bool, Failure> {
    let tx = files::open_to_read(disk.clone(), db, Duration::ZERO)?.read();
    let Some(users) = tx.bucket(BucketId::AuthUsers.name())? else { return Ok(false) };
    Ok(users.get(b"root")?.is_some())
}

/// Plans the restore of the target's mark from a full backup that precedes the mark, if there is such a chain.
fn plan_before_mark(choice: &Choice) -> Result<Option<(Catalog, Plan)>, Refusal> {
    let Choice { archive, plan, mark: Some(mark), .. } = choice else { return Ok(None) };
    let mut catalog = archive.catalog.clone();
    block_on(async { Ok(archive.store.extend_before(&mut catalog, &plan.full.name).await?) })?;

    let fulls = catalog.fulls(mark.line).iter().map(|full| full.name);
    let later = fulls.filter(|full| full.index == mark.index && full.time > mark.time);
    catalog.forget_all(&Vec::from_iter(later.map(Name::Full)));

    let planned = catalog.plan(plan.target, Some(mark.line));
    Ok(planned.ok().map(|plan| (catalog, plan)))
}

fn replay(
    choice: &Choice,
    mut catalog: Catalog,
    plan: &Plan,
    disk: &Arc<dyn Disk>,
    db: &Path,
) -> Result<Built, Refusal> {
    let total_bytes = plan.full.bytes + plan.logs.iter().map(|log| log.bytes).sum::<u64>();
    let mut reporter = Reporter {
        progress: Progress::start("restoring", total_bytes),
        copied_bytes: 0,
        live_keys: None,
        skipped: Vec::new(),
    };

    let store = &choice.archive.store;
    let replayed = block_on(async {
        let replayed =
            restore_observed(store, &mut catalog, plan.clone(), disk.clone(), db, &mut reporter).await;
        replayed.map_err(|error| choice.terms.refuse_replay(error, plan.line))
    })?;

    catalog.forget_all(&reporter.skipped);
    let used = if reporter.skipped.is_empty() {
        Some(plan.clone())
    } else {
        catalog.plan(plan.target, Some(plan.line)).ok()
    };
    Ok(Built { replayed, plan: used, live_keys: reporter.live_keys })
}

/// Shows a restore's progress and warnings, and takes the number of keys from its index.
struct Reporter {
    progress: Progress,
    copied_bytes: u64,
    live_keys: Option<usize>,
    skipped: Vec<Name>,
}

impl Observer for Reporter {
    fn notify(&mut self, event: Event<'_>) {
        match event {
            // `bytes` is the total so far for one full backup. It restarts at 0 if that backup is damaged and the restore
            // falls back to an older one.
            Event::Copied { bytes, .. } => {
                self.progress.advance(bytes.saturating_sub(self.copied_bytes));
                self.copied_bytes = bytes;
            }
            Event::Applied { bytes } => self.progress.advance(bytes),
            Event::Unverified { index } => rebuild_report::warn_unverified(index),
            Event::Damaged { object, error } => {
                rebuild_report::warn_damaged(object, error);
                self.skipped.push(object.clone());
            }
        }
    }

    fn applied(&mut self, AppliedRevision { store, events, .. }: &AppliedRevision<'_>) -> io::Result<()> {
        // A restore with --bump-revision writes a record with an empty key to raise the revision.
        let has_empty_key = store.meta(b"", events.main).is_some();
        self.live_keys = Some(store.live_keys() - usize::from(has_empty_key));
        Ok(())
    }
}

/// The number of keys that exist at the newest revision.
fn count_keys(disk: &Arc<dyn Disk>, db: &Path) -> Result<usize, Failure> {
    let tx = files::open_to_read(disk.clone(), db, Duration::ZERO)?.read();
    let Some(records) = tx.bucket(BucketId::Key.name())? else { return Ok(0) };

    let mut live = HashSet::new();
    for record in records.iter() {
        let (revision, value) = record?;
        let is_deleted = RecordKey::decode(revision).map_err(Failure::error)?.tombstone;
        let key = mvcc::record::key_of(value.data().unwrap_or_default()).map_err(Failure::error)?;

        // A restore with --bump-revision writes a record with an empty key to raise the revision.
        if is_deleted {
            live.remove(key);
        } else if !key.is_empty() {
            live.insert(key);
        }
    }
    Ok(live.len())
}

impl Outcome {
    /// Estimates the outcome from object names, without restoring. The estimated point is an upper bound, because the
    /// target may lie inside the last log object.
    pub fn estimate(choice: &Choice, advice: &'static str) -> Result<Self, Refusal> {
        let plan = &choice.plan;
        let (proof, gaps) = judge(choice, prove(plan, Evidence::listed(&choice.archive.catalog)))?;

        let end = plan.end();
        let revision =
            plan.logs.iter().rev().find_map(|log| log.name.revision).unwrap_or(plan.full.name.revision);

        let mut restored =
            Restored { line: plan.line, index: end.index, revision, time: end.time, is_short: false };
        match plan.target {
            Target::Newest => {}
            Target::Revision(revision) => restored.revision = revision,
            Target::Time(time) => restored.time = time.min(end.time),
            Target::Index(index) => restored.index = index,
        }

        Ok(Self {
            restored,
            plan: Some(plan.clone()),
            earliest_time: None,
            keys: Keys::Uncounted { advice },
            gaps,
            proof,
            is_unverified: false,
            is_imported: choice.is_imported,
        })
    }
}
