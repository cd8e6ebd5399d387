//! Archive maintenance: merges small log objects, and prunes redundant and expired objects.

use std::collections::HashSet;

use crate::catalog::Stored;
use crate::focus::Focus;
use crate::layout::{FullName, LogName, Name};
use crate::merge::{Merge, Merged, MergedObjects};
use crate::records::{self, Mark};
use crate::retention::Policy;
use crate::store::{Store, StoreError};
use crate::survey::Limits;
use crate::timeline::Timelines;
use crate::{Catalog, Moment, Target};

/// How far the member's clock may be ahead of the object storage's, in milliseconds.
const CLOCK_DIFFERENCE: u64 = 3600 * 1000;
/// The maximum number of log objects that one pass deletes on each merge level because a merged object has replaced
/// them.
const MAX_DELETIONS: usize = 10_000;
/// A pass stops merging after it has found this many missing or damaged log objects.
const MAX_UNUSABLE: usize = 20;

/// The result of [`maintain`].
#[derive(Debug)]
pub struct Pass {
    /// The usable objects after the pass; `None` if the archive has too many unmerged objects to list them all.
    /// For a busy archive, it has only the oldest log objects and those since the newest full backup.
    pub catalog: Option<Catalog>,
    /// Log objects that could not be merged because they are damaged.
    pub damaged: Vec<LogName>,
    /// The error that prevented the pass from deleting expired or redundant objects, if any.
    pub undeleted: Option<StoreError>,
    /// Whether the pass stopped at a limit, so that the next one should follow soon.
    pub has_more: bool,
}

/// Runs one pass of archive maintenance on a member, with bounded memory. It merges small log objects. If `prune` is
/// set, it also deletes expired and redundant objects.
///
/// # Errors
/// The archive cannot be listed, or a merge failed. The next pass does the remaining work.
pub async fn maintain(store: &Store, policy: &Policy, now: Moment, prune: bool) -> Result<Pass, StoreError> {
    let outline = store.outline().await?;
    let focus = Focus::newest(&outline);
    run_pass(store, outline, focus, policy, now, prune).await
}

/// Like [`maintain`], but the catalog also shows any gap before the newest full backup. `checked` is the newest full
/// backup for which the caller already knows that.
pub async fn maintain_and_check(
    store: &Store,
    policy: &Policy,
    now: Moment,
    prune: bool,
    checked: Option<FullName>,
) -> Result<Pass, StoreError> {
    let outline = store.outline().await?;
    let is_checked = outline.all_fulls().last().map(|full| full.name) == checked;
    let focus = if is_checked { Focus::newest(&outline) } else { Focus::leading_to_newest(&outline) };
    run_pass(store, outline, focus, policy, now, prune).await
}

async fn run_pass(
    store: &Store,
    outline: Catalog,
    focus: Focus,
    policy: &Policy,
    now: Moment,
    prune: bool,
) -> Result<Pass, StoreError> {
    let limits = Limits { covered: if prune { MAX_DELETIONS } else { 0 }, ..Limits::MEMBER };
    let survey = store.survey_focused(outline, limits, focus).await?;

    let mut has_more_to_delete = survey.has_more_covered;
    let (mut catalog, mut undeleted) = (survey.catalog, None);
    // Prune before merging. The small objects that this pass merges are then not deleted until a later pass, so that a
    // running restore can still read them.
    if prune {
        store.remove_unfinished().await;
        // If the listing is incomplete, use the default policy, under which nothing expires.
        let policy = if survey.is_partial { &Policy::default() } else { policy };
        match delete(store, &catalog, policy, now).await {
            Ok(gone) => {
                has_more_to_delete |= catalog.is_abridged() && gone.len() >= MAX_DELETIONS;
                catalog.forget_all(&gone);
            }
            Err(error) => undeleted = Some(error),
        }
    }
    let damaged =
        merge_all(store, &mut catalog, |catalog| catalog.merges_for(now, policy.window.is_none())).await?;
    let has_more = survey.is_partial || prune && has_more_to_delete && undeleted.is_none();
    Ok(Pass { catalog: (!survey.is_partial).then_some(catalog), damaged, undeleted, has_more })
}

/// Runs the merges that `find` returns, lowest level first, and updates `catalog` with the results. Returns the log
/// objects that could not be merged because they are damaged.
async fn merge_all(
    store: &Store,
    catalog: &mut Catalog,
    find: impl Fn(&Catalog) -> Vec<Merge>,
) -> Result<Vec<LogName>, StoreError> {
    let (mut damaged, mut unusable) = (Vec::new(), 0);
    while unusable < MAX_UNUSABLE {
        let merges = find(catalog);
        let Some(level) = merges.first().map(|merge| merge.whole.level) else { break };
        let (mut stored, mut gone) = (Vec::new(), Vec::new());
        for merge in merges.iter().filter(|merge| merge.whole.level == level) {
            match merge.attempt(store).await? {
                Merged::Stored(bytes) => stored.push(Stored { name: merge.whole, bytes }),
                Merged::Missing(part) => gone.push(Name::Log(part)),
                Merged::Damaged(part) => {
                    gone.push(Name::Log(part));
                    damaged.push(part);
                }
            }
            if unusable + gone.len() >= MAX_UNUSABLE {
                break;
            }
        }
        unusable += gone.len();
        catalog.forget_all(&gone);
        catalog.add_logs(stored);
    }
    Ok(damaged)
}

/// Deletes expired objects, and log objects that an intact merged object has replaced. It deletes the oldest first, and
/// returns the names.
///
/// # Errors
/// A request to the object storage failed, for example because of Object Lock. All objects older than the failed one
/// are deleted.
pub async fn delete(
    store: &Store,
    catalog: &Catalog,
    policy: &Policy,
    now: Moment,
) -> Result<Vec<Name>, StoreError> {
    prune(store, catalog, policy, now, Mode::Delete).await
}

/// Returns what [`delete`] would delete, including the marks that could no longer be restored.
///
/// # Errors
/// A request to the object storage failed.
pub async fn due(
    store: &Store,
    catalog: &Catalog,
    policy: &Policy,
    now: Moment,
) -> Result<Vec<Name>, StoreError> {
    prune(store, catalog, policy, now, Mode::DryRun).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Delete,
    DryRun,
}

async fn prune(
    store: &Store,
    catalog: &Catalog,
    policy: &Policy,
    now: Moment,
    mode: Mode,
) -> Result<Vec<Name>, StoreError> {
    let mut candidates = deletions(catalog, policy, now);
    if !candidates.is_empty() {
        let timelines = Timelines::read(store, catalog).await?;
        candidates.retain(|name| !timelines.protects(name));
    }
    candidates.extend(lost_marks(store, catalog, &candidates, policy, now).await?);

    let expired: HashSet<Name> = catalog.expired(policy, capped_now(catalog, now)).into_iter().collect();
    let mut merged_objects = MergedObjects::new(catalog);
    let mut gone = Vec::new();
    // Checks and deletions alternate, so that credentials that cannot delete do not download every merged object.
    for name in candidates {
        if let Name::Log(part) = &name
            && !expired.contains(&name)
            && !merged_objects.hold(store, part).await?
        {
            continue;
        }
        if mode == Mode::Delete {
            store.delete(&name).await?;
        }
        gone.push(name);
    }
    Ok(gone)
}

/// Returns the marks that cannot be restored once `gone` is deleted. Sends no requests unless the deletion changes
/// what can be restored, which that of merged log objects does not.
async fn lost_marks(
    store: &Store,
    catalog: &Catalog,
    gone: &[Name],
    policy: &Policy,
    now: Moment,
) -> Result<Vec<Name>, StoreError> {
    let Some(window) = policy.window.filter(|_| !gone.is_empty()) else {
        return Ok(Vec::new());
    };
    let mut left = catalog.clone();
    left.forget_all(gone);
    if catalog.restorable_lines().all(|line| left.runs(line) == catalog.runs(line)) {
        return Ok(Vec::new());
    }

    // Delete only marks that are older than the retention window. A newer mark that cannot be restored now may become
    // restorable when a full backup that is still uploading finishes.
    let start = Moment(capped_now(catalog, now).0.saturating_sub(window.as_millis() as u64));
    let mut lost = Vec::new();
    for name in &catalog.marks {
        let object = Name::Mark(name.clone());
        let bytes = match store.get(&object).await {
            Err(error) if error.is_missing() => continue,
            found => found?,
        };
        // Keep an unreadable mark for an operator to inspect.
        let Ok(mark) = records::read::<Mark>(&bytes) else { continue };
        let full = left.fulls(mark.line).iter().rfind(|full| full.name.index <= mark.index);
        let is_listed = full.is_none_or(|full| left.lists_logs_after(&full.name));
        if is_listed && mark.time < start && left.plan(Target::Index(mark.index), Some(mark.line)).is_err() {
            lost.push(object);
        }
    }
    Ok(lost)
}

/// Caps `now` by the clock of the object storage, so that a member whose clock is ahead does not delete recent objects.
fn capped_now(catalog: &Catalog, now: Moment) -> Moment {
    catalog.written.map_or(now, |written| now.min(Moment(written.0 + CLOCK_DIFFERENCE)))
}

/// Returns the expired objects, and the log objects that a merged object has replaced, oldest first. Unlike [`due`],
/// this does not include marks, does not check the merged objects, and does not protect the timelines that precede an
/// unaccepted timeline.
pub fn deletions(catalog: &Catalog, policy: &Policy, now: Moment) -> Vec<Name> {
    let now = capped_now(catalog, now);
    let mut gone = catalog.merged(now);
    let merged: HashSet<Name> = gone.iter().cloned().collect();
    gone.extend(catalog.expired(policy, now).into_iter().filter(|name| !merged.contains(name)));
    gone.sort_by_key(|name| match name {
        Name::Full(full) => full.time,
        Name::Log(log) => log.time,
        _ => Moment::default(),
    });
    gone
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::MarkName;
    use crate::merge::tests::chunk;

    #[tokio::test]
    async fn maintenance_merges_around_damage_and_deletes_in_a_later_pass() {
        let store = Store::in_memory();
        let full = FullName { line: 1, index: 1, revision: 1, time: Moment(1), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        let log = |index| LogName {
            level: 0,
            line: 1,
            first: index,
            last: index,
            revision: None,
            time: Moment(index),
        };
        for index in 1..=9 {
            let content = if index == 6 { "damaged".into() } else { chunk(index, index) };
            store.put(&Name::Log(log(index)), content).await.unwrap();
        }
        let policy = Policy::parse("30d", "").unwrap();
        let objects = async || store.catalog().await.unwrap().all_logs().len();
        let pass = maintain(&store, &policy, Moment(1_000_000), true).await.unwrap();
        assert_eq!((pass.damaged, pass.has_more), (vec![log(6)], false));
        assert_eq!(pass.catalog.unwrap().end_of(&full).index, 5, "the damage shows as a gap");
        assert_eq!(objects().await, 8 + 2, "only entry 1, which the full backup holds, is deleted");
        maintain(&store, &policy, Moment(1_000_000), true).await.unwrap();
        assert_eq!(objects().await, 1 + 2);
    }

    #[tokio::test]
    async fn parts_are_deleted_only_if_an_intact_merged_object_holds_them() {
        let log = |level, first, last| {
            Name::Log(LogName { level, line: 1, first, last, revision: None, time: Moment(last) })
        };
        // Two uploads, their minute, and their hour.
        let objects = [(0, 1, 2), (0, 3, 4), (1, 1, 4), (2, 1, 4)];
        for (damaged_levels, deleted) in [(&[][..], 3), (&[1], 3), (&[2], 2), (&[1, 2], 0)] {
            let store = Store::in_memory();
            for (level, first, last) in objects {
                let content = if damaged_levels.contains(&level) { chunk(1, 3) } else { chunk(first, last) };
                store.put(&log(level, first, last), content).await.unwrap();
            }

            let (catalog, policy, now) =
                (store.catalog().await.unwrap(), Policy::default(), Moment(9_000_000));
            let announced = due(&store, &catalog, &policy, now).await.unwrap();
            assert_eq!(delete(&store, &catalog, &policy, now).await.unwrap(), announced);
            let left = store.catalog().await.unwrap().all_logs().len();
            assert_eq!((announced.len(), left), (deleted, objects.len() - deleted), "{damaged_levels:?}");
        }
    }

    #[test]
    fn a_clock_that_is_ahead_deletes_nothing() {
        const DAY: u64 = 24 * 3600 * 1000;
        let full = |day: u64| {
            let (index, revision, time) = (day, day as i64, Moment(day * DAY));
            Name::Full(FullName { line: 1, index, revision, time, encrypted: false })
        };
        let mut catalog = Catalog::new((1..10).map(|day| (full(day).to_string(), 1)));
        let policy = Policy::parse("30d", "").unwrap();
        let count = |catalog: &Catalog| deletions(catalog, &policy, Moment(400 * DAY)).len();
        assert_eq!(count(&catalog), 7);
        catalog.written = Some(Moment(9 * DAY));
        assert_eq!(count(&catalog), 0);
    }

    #[tokio::test]
    async fn a_mark_expires_with_its_point() {
        // The marks lie between the full backups, so keeping those does not keep the marks restorable.
        for (keep, fulls) in [("", 5), ("daily=2", 7), ("daily=30", 9)] {
            check_marks_after_pruning(keep, fulls).await;
        }
    }

    /// Prunes nine days, each with a full backup and a mark, to three days. `fulls` full backups must remain.
    async fn check_marks_after_pruning(keep: &str, fulls: usize) {
        const DAY: u64 = 24 * 3600 * 1000;
        let store = Store::in_memory();
        let policy = Policy::parse("3d", keep).unwrap();
        // The in-memory storage uses the real clock, so days are counted back from today.
        let today = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap() / DAY;
        let time = |day: u64| Moment((today - 9 + day) * DAY);
        for day in 1..=9 {
            let (index, revision) = (day * 10, day as i64 * 10);
            let full = FullName { line: 1, index, revision, time: time(day), encrypted: false };
            store.put(&Name::Full(full), "x".into()).await.unwrap();
            let log = LogName {
                level: 3,
                line: 1,
                first: index + 1,
                last: index + 10,
                revision: None,
                time: Moment(time(day + 1).0 - 1),
            };
            store.put(&Name::Log(log), "x".into()).await.unwrap();
            let mark = Mark { line: 1, index: index + 5, revision, time: Moment(time(day).0 + DAY / 2) };
            let name = Name::Mark(MarkName::new(&format!("day-{day}")).unwrap());
            store.put(&name, records::write(&mark)).await.unwrap();
        }
        let mut left = store.catalog().await.unwrap();
        let gone = delete(&store, &left, &policy, time(9)).await.unwrap();
        left.forget_all(&gone);
        let named = |catalog: &Catalog| catalog.marks.iter().map(ToString::to_string).collect::<Vec<_>>();
        let expected = ["day-5", "day-6", "day-7", "day-8", "day-9"];
        assert_eq!(named(&store.catalog().await.unwrap()), expected);
        assert_eq!((left.all_fulls().len(), named(&left)), (fulls, expected.map(str::to_owned).to_vec()));
    }
}
