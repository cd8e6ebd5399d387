//! Copies an archive incrementally to another location.

use std::collections::BTreeSet;

use crate::Catalog;
use crate::layout::Name;
use crate::records::{self, Manifest, Mark};
use crate::store::{Store, StoreError};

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
/// A request to the object storage failed, or `to` holds a different or diverged archive.
pub async fn mirror(from: &Store, to: &Store, notify: &mut dyn FnMut(&Name)) -> Result<(), MirrorError> {
    // If an object was merged and deleted meanwhile, list again to find the merged object.
    while !copy_new(from, to, notify).await? {}
    Ok(())
}

/// Lists both archives once, and copies the objects that `to` lacks. Returns `false` if a listed object was deleted
/// before it could be copied.
async fn copy_new(from: &Store, to: &Store, notify: &mut dyn FnMut(&Name)) -> Result<bool, MirrorError> {
    let (source, target) = (from.catalog().await?, to.catalog().await?);
    let manifest = from.get(&Name::Manifest).await?;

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
        if from.get(&Name::Line(line)).await? != to.get(&Name::Line(line)).await? {
            return Err(MirrorError::GoneOn { url: to.url().to_owned(), line });
        }
    }
    let there: BTreeSet<String> = names(&target).iter().map(Name::to_string).collect();
    let mut is_whole = true;
    for name in names(&source) {
        if there.contains(&name.to_string()) && !is_outdated_mark(from, to, &name).await? {
            continue;
        }
        match copy(from, to, &name).await {
            Err(error) if error.is_missing() => is_whole = false,
            copied => {
                copied?;
                notify(&name);
            }
        }
    }
    Ok(is_whole)
}

/// Returns whether `name` is a mark that stands for another point in `from` than in `to`. The name of an expired mark
/// can be reused. A damaged mark in `from` never replaces its copy.
async fn is_outdated_mark(from: &Store, to: &Store, name: &Name) -> Result<bool, StoreError> {
    if !matches!(name, Name::Mark(_)) {
        return Ok(false);
    }
    let parse = |bytes: bytes::Bytes| records::read::<Mark>(&bytes).ok();
    let original = from.find_object(name).await?.and_then(parse);
    Ok(original.is_some() && original != to.find_object(name).await?.and_then(parse))
}

/// Returns the objects to copy, in order. Claim records and member settings are left out.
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
    if !matches!(name, Name::Full(_)) {
        return to.put(name, from.get(name).await?).await;
    }
    let pieces = from.stream(name).await?;
    to.upload(name.clone()).await?.take(pieces).await.map(drop)
}

#[cfg(test)]
mod tests {
    use types::ClusterId;

    use super::*;
    use crate::Moment;
    use crate::layout::{FullName, LogName, MarkName};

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
    async fn two_unreadable_manifests_do_not_pass_for_the_same_archive() {
        let from = Store::in_memory();
        let to = Store::in_memory();
        from.put(&Name::Manifest, "one".into()).await.unwrap();
        to.put(&Name::Manifest, "another".into()).await.unwrap();

        assert!(matches!(mirror(&from, &to, &mut |_| {}).await, Err(MirrorError::Another { .. })));
    }
}
