//! Copies an archive incrementally to another location.
//!
//! The copy proves the same restore points as its source. So it gets the source's claim records, which show how far each
//! timeline is complete.

use std::collections::BTreeSet;
use std::time::SystemTime;

use bytes::Bytes;

use crate::gap::{Extent, Gap, Sign, survey_after_uploads};
use crate::layout::Name;
use crate::merge::is_intact;
use crate::records::{self, Manifest, Renewal};
use crate::store::{Store, StoreError};
use crate::{Catalog, Moment, claim};

/// Why an archive cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    /// A request to the source or the destination failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The destination holds a different archive.
    #[error("{url} holds another archive: choose an empty destination")]
    Another {
        /// The destination URL.
        url: String,
    },
    /// An object stays in the listing, but cannot be read.
    #[error("{url}: {name} is listed, but does not exist. All other objects were copied")]
    Missing {
        /// The source URL.
        url: String,
        name: Name,
    },
    /// A mark is ahead of the source's log, so the copy refuses a restore of the latest state, as the source does.
    #[error(
        "{0}. All existing objects were copied. If the cluster is still running, copy again after its next upload \
         (see --backup-interval)"
    )]
    MarkAhead(Box<Gap>),
    /// A cluster was restored from the destination, and has written its own timeline there.
    #[error(
        "{url} has diverged from the source: a cluster restored from it wrote its own timeline {line}. Choose an empty destination"
    )]
    GoneOn {
        /// The destination URL.
        url: String,
        /// The timeline that differs.
        line: u64,
    },
}

/// Copies the objects that `to` lacks, oldest first, and calls `notify` with the name of each. Nothing is deleted from
/// `to`, not even objects that `from` no longer has. A mark is replaced if `from` has reused its name.
///
/// # Errors
/// A request to the object storage failed, `to` holds a different or diverged archive, or `from` lacks the entries
/// before a mark.
pub async fn mirror(from: &Store, to: &Store, notify: &mut dyn FnMut(&Name)) -> Result<(), MirrorError> {
    // If an object was merged and deleted meanwhile, list again to find the merged object. Also list again if the copy
    // would have a gap, in case the listing was at fault.
    let mut previous = None;
    loop {
        match copy_new(from, to, notify).await? {
            Pass::Whole => return Ok(()),
            pass @ Pass::Doubtful if previous.as_ref() == Some(&pass) => return Ok(()),
            Pass::Lacks(name) if previous == Some(Pass::Lacks(name.clone())) => {
                return Err(MirrorError::Missing { url: from.url().to_owned(), name });
            }
            Pass::MarkAhead(gap) if matches!(previous, Some(Pass::MarkAhead(_))) => {
                return Err(MirrorError::MarkAhead(gap));
            }
            pass => previous = Some(pass),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Pass {
    Whole,
    /// Every listed object was copied, but the listing has a gap, lacks a record, or has other marks than an earlier one.
    Doubtful,
    /// This listed object did not exist when its turn came.
    Lacks(Name),
    /// Every listed object was copied, but the entries before a mark are not among them.
    MarkAhead(Box<Gap>),
}

/// Lists both archives once, and copies the objects that `to` lacks.
async fn copy_new(from: &Store, to: &Store, notify: &mut dyn FnMut(&Name)) -> Result<Pass, MirrorError> {
    // The marks and the claim records come from an earlier listing, so that the entries before them are copied too.
    let now = Moment(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    let earlier = survey_after_uploads(from, now, || {}).await?;
    let (mut source, target) = (from.catalog().await?, to.catalog().await?);
    source.claims = earlier.claims.clone();
    source.newest_marks = earlier.newest_marks.clone();
    let has_same_marks = source.marks == earlier.marks;
    source.marks.retain(|mark| earlier.marks.contains(mark));
    let manifest = read_record(from, &Name::Manifest).await?;

    if target.has_manifest {
        let found = to.get(&Name::Manifest).await?;
        let is_same = match (records::read::<Manifest>(&found), records::read::<Manifest>(&manifest)) {
            (Ok(target), Ok(source)) => target.archive == source.archive,
            _ => found == manifest,
        };
        if !is_same {
            return Err(MirrorError::Another { url: to.url().to_owned() });
        }
    } else {
        to.put(&Name::Manifest, manifest).await?;
    }
    for line in source.lines.intersection(&target.lines).copied() {
        if read_record(from, &Name::Line(line)).await? != to.get(&Name::Line(line)).await? {
            return Err(MirrorError::GoneOn { url: to.url().to_owned(), line });
        }
    }

    let there: BTreeSet<String> = names(&target).iter().map(Name::to_string).collect();
    let mut missing = None;
    for name in names(&source) {
        if there.contains(&name.to_string()) && !is_outdated_mark(from, to, &name).await? {
            continue;
        }
        match copy(from, to, &name).await {
            Err(error) if error.is_missing() => missing = Some(name),
            copied => {
                copied?;
                notify(&name);
            }
        }
    }

    if let Some(name) = missing {
        return Ok(Pass::Lacks(name));
    }
    copy_claims(from, &earlier, to, &target).await?;

    let tail = source.restorable_lines().next_back().and_then(|line| source.missing_tail(line));
    if let Some(gap @ Gap { extent: Extent::Tail { sign: Sign::Mark { .. }, .. }, .. }) = tail {
        return Ok(Pass::MarkAhead(Box::new(gap)));
    }

    let is_listed = |line| source.lines.contains(&line) && source.later_changes(line).is_none();
    let is_whole = source.unexpected_gaps().is_empty() && source.restorable_lines().all(is_listed);
    Ok(if is_whole && has_same_marks { Pass::Whole } else { Pass::Doubtful })
}

/// Writes the source's claim records as released ones, unless a cluster has continued the timeline in the copy.
async fn copy_claims(from: &Store, source: &Catalog, to: &Store, target: &Catalog) -> Result<(), StoreError> {
    for (line, epoch) in source.shippers.iter().copied() {
        let name = Name::Shipper { line, epoch };
        let mut record = match source.claims.get(&line) {
            Some(Some(record)) => record.clone(),
            // An unreadable record makes the source's end doubtful, and so must the copy's be.
            Some(None) if !target.shippers.contains(&(line, epoch)) => {
                to.put(&name, from.find_object(&name).await?.unwrap_or_default()).await?;
                continue;
            }
            Some(None) | None => continue,
        };
        record.shipper.ended = true;

        let progress = |record: &Renewal| (record.shipper.shipped, record.shipper.until);
        let is_continued = |copied: &Renewal| !copied.shipper.ended || progress(copied) > progress(&record);
        if claim::last_renewal(to, target, line)
            .await?
            .is_some_and(|copied| copied == record || is_continued(&copied))
        {
            continue;
        }

        match to.put(&name, records::write(&record)).await {
            // Credentials that cannot overwrite leave the earlier record, which is still true.
            Err(error) if error.is_refusal() => {}
            stored => stored?,
        }
    }
    Ok(())
}

/// Returns whether `name` is a mark that stands for another point in `from` than in `to`. The name of an expired mark
/// can be reused. A damaged mark in `from` never replaces its copy.
async fn is_outdated_mark(from: &Store, to: &Store, name: &Name) -> Result<bool, StoreError> {
    let Name::Mark(name) = name else { return Ok(false) };
    let original = from.find_mark(name).await?.and_then(Result::ok);
    Ok(original.is_some() && original != to.find_mark(name).await?.and_then(Result::ok))
}

/// Returns the objects to copy, in order. Claim records are copied separately, and member settings are left out.
fn names(catalog: &Catalog) -> Vec<Name> {
    let lines = catalog.lines.iter().copied().map(Name::Line);
    let fulls = catalog.all_fulls().iter().map(|full| Name::Full(full.name));
    let logs = catalog.all_logs().iter().map(|log| Name::Log(log.name));
    let marks = catalog.marks.iter().cloned().map(Name::Mark);
    // Acceptances come last, so that an interrupted copy does not accept a timeline whose data it lacks.
    let accepted = catalog.accepted.iter().copied().map(Name::Accepted);
    lines.chain(fulls).chain(logs).chain(marks).chain(accepted).collect()
}

async fn copy(from: &Store, to: &Store, name: &Name) -> Result<(), StoreError> {
    match name {
        Name::Full(_) => {
            let pieces = from.stream(name).await?;
            to.upload(name.clone()).await?.take(pieces).await.map(drop)
        }
        Name::Log(log) => {
            let content = from.get(name).await?;
            let content = if is_intact(log, content.clone()) { content } else { from.get(name).await? };
            to.put(name, content).await
        }
        _ => to.put(name, read_record(from, name).await?).await,
    }
}

/// Reads a record until two replies agree. It has no checksum, and nothing would replace a wrong copy.
async fn read_record(store: &Store, name: &Name) -> Result<Bytes, StoreError> {
    match (store.get(name).await, store.get(name).await) {
        (Ok(first), Ok(second)) if first == second => Ok(first),
        _ => store.get(name).await,
    }
}

#[cfg(test)]
mod tests {
    use types::ClusterId;

    use super::*;
    use crate::layout::{FullName, LogName, MarkName};
    use crate::records::Mark;

    #[tokio::test]
    async fn a_second_copy_follows_the_first() {
        let (from, to) = (Store::in_memory(), Store::in_memory());
        let manifest = |archive: &str| {
            let archive = archive.to_owned();
            records::write(&Manifest { archive, cluster: ClusterId(7), created: Moment(1) })
        };
        from.put(&Name::Manifest, manifest("a")).await.unwrap();
        let time = Moment(1000);
        let full = Name::Full(FullName { line: 1, index: 1, revision: 1, time, encrypted: false });
        let log = |first| Name::Log(LogName { level: 0, line: 1, first, last: first, revision: None, time });
        for name in [&full, &log(2), &Name::Line(1), &Name::Shipper { line: 1, epoch: 1 }] {
            from.put(name, name.to_string().into()).await.unwrap();
        }
        let copied = async |to: &Store| {
            let mut names = Vec::new();
            mirror(&from, to, &mut |name| names.push(name.clone())).await.map(|()| names)
        };
        assert_eq!(copied(&to).await.unwrap(), [Name::Line(1), full.clone(), log(2)]);
        assert_eq!(to.get(&full).await.unwrap(), full.to_string());
        from.put(&log(3), "x".into()).await.unwrap();
        assert_eq!(copied(&to).await.unwrap(), [log(3)]);
        // A trial cluster was restored from the copy, and later the real one from the source.
        to.put(&Name::Line(2), "tried".into()).await.unwrap();
        assert_eq!(copied(&to).await.unwrap(), []);
        from.put(&Name::Line(2), "real".into()).await.unwrap();
        assert!(matches!(copied(&to).await, Err(MirrorError::GoneOn { line: 2, .. })));
        let other = Store::in_memory();
        other.put(&Name::Manifest, manifest("b")).await.unwrap();
        assert!(matches!(copied(&other).await, Err(MirrorError::Another { .. })));
    }

    #[tokio::test]
    async fn a_mark_whose_name_was_reused_is_copied_again() {
        let (from, to) = (Store::in_memory(), Store::in_memory());
        from.put(&Name::Manifest, "same".into()).await.unwrap();
        let name = Name::Mark(MarkName::new("before-upgrade").unwrap());
        let mark = |index| records::write(&Mark { line: 1, index, revision: 1, time: Moment(index) });

        for (original, copied, expected) in
            [(mark(5), 1, mark(5)), (mark(5), 0, mark(5)), (mark(9), 1, mark(9)), ("{".into(), 0, mark(9))]
        {
            from.put(&name, original).await.unwrap();
            let mut count = 0;
            mirror(&from, &to, &mut |_| count += 1).await.unwrap();
            assert_eq!((count, to.get(&name).await.unwrap()), (copied, expected));
        }
    }

    #[tokio::test]
    async fn a_copy_knows_what_its_source_lacks_and_nothing_else() {
        let from = Store::in_memory();
        from.put(&Name::Manifest, "same".into()).await.unwrap();
        let full = FullName { line: 1, index: 9, revision: 1, time: Moment(1), encrypted: false };
        from.put(&Name::Full(full), "x".into()).await.unwrap();
        let claim = |shipped| records::write(&records::Shipper { shipped, ..Default::default() });
        let name = MarkName::new("last").unwrap();
        let mark = |index| records::write_mark(&name, Mark { line: 1, index, revision: 2, time: Moment(2) });

        for (claim, mark, lacks_changes) in
            [(claim(9), mark(9), false), (claim(12), mark(9), true), ("{".into(), mark(9), true)]
        {
            from.put(&Name::Shipper { line: 1, epoch: 3 }, claim).await.unwrap();
            from.put(&Name::Mark(name.clone()), mark).await.unwrap();
            let to = Store::in_memory();
            mirror(&from, &to, &mut |_| {}).await.unwrap();

            let mut copy = to.survey().await.unwrap();
            to.read_further_signs(&mut copy).await.unwrap();
            assert_eq!(copy.later_changes(1).is_some(), lacks_changes);
            assert!(copy.claim(1).is_none_or(|record| record.shipper.ended));
        }
    }

    /// Returns an archive whose log ends with entry 9, and whose uploader has not released its claim.
    async fn archive_until_entry_9() -> Store {
        let store = Store::in_memory();
        let time = Moment(1);
        let full = Name::Full(FullName { line: 1, index: 1, revision: 1, time, encrypted: false });
        let log = Name::Log(LogName { level: 0, line: 1, first: 2, last: 9, revision: Some(9), time });
        for name in [Name::Manifest, full, log] {
            store.put(&name, "unread".into()).await.unwrap();
        }

        renew_claim(&store, 0).await;
        store
    }

    async fn renew_claim(store: &Store, beat: u64) {
        let claim = records::Shipper { shipped: 9, beat, ..Default::default() };
        store.put(&Name::Shipper { line: 1, epoch: 1 }, records::write(&claim)).await.unwrap();
    }

    async fn put_mark(store: &Store, name: &str, line: u64, index: u64) {
        let name = MarkName::new(name).unwrap();
        let mark = Mark { line, index, revision: index as i64, time: Moment(2) };
        store.put(&Name::Mark(name.clone()), records::write_mark(&name, mark)).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_mark_that_awaits_its_entries_replaces_the_older_one_and_fails_the_copy() {
        let (from, to) = (archive_until_entry_9().await, Store::in_memory());
        put_mark(&from, "reused", 1, 5).await;
        mirror(&from, &to, &mut |_| {}).await.unwrap();

        put_mark(&from, "reused", 1, 12).await;
        let copy = async { mirror(&from, &to, &mut |_| {}).await };
        let keep_running = async {
            tokio::time::sleep(claim::INTERVAL).await;
            renew_claim(&from, 1).await;
        };
        let (copied, ()) = tokio::join!(copy, keep_running);

        assert!(matches!(copied, Err(MirrorError::MarkAhead(_))), "{copied:?}");
        let mark = to.find_mark(&MarkName::new("reused").unwrap()).await.unwrap();
        assert_eq!(mark.unwrap().unwrap().index, 12);

        let log = LogName { level: 0, line: 1, first: 10, last: 12, revision: Some(12), time: Moment(3) };
        from.put(&Name::Log(log), "unread".into()).await.unwrap();
        mirror(&from, &to, &mut |_| {}).await.unwrap();
    }

    #[tokio::test]
    async fn no_other_mark_hides_one_whose_entries_are_lost() {
        for (name, line, index) in [("weekly", 1, 5), ("annual", 1, 9), ("trial", 2, 20)] {
            let (from, to) = (archive_until_entry_9().await, Store::in_memory());
            put_mark(&from, "before-upgrade", 1, 12).await;
            put_mark(&from, name, line, index).await;

            let copied = mirror(&from, &to, &mut |_| {}).await;
            assert!(matches!(copied, Err(MirrorError::MarkAhead(_))), "{name}: {copied:?}");

            let mut copy = to.survey().await.unwrap();
            to.read_further_signs(&mut copy).await.unwrap();
            assert!(copy.later_changes(1).is_some(), "{name}");
        }
    }

    #[tokio::test]
    async fn two_unreadable_manifests_do_not_pass_for_the_same_archive() {
        let from = Store::in_memory();
        let to = Store::in_memory();
        from.put(&Name::Manifest, "one".into()).await.unwrap();
        to.put(&Name::Manifest, "another".into()).await.unwrap();

        assert!(matches!(mirror(&from, &to, &mut |_| {}).await, Err(MirrorError::Another { .. })));
    }
}
