//! Supports restoring a member while other restored members of its cluster are already running.
//!
//! Once the first members upload, the archive has a newer state, possibly with bumped revisions. The same restore
//! command would then build a different database, and members that start with different data never converge. A late
//! member must therefore be restored to the same point as the others.

use types::ClusterId;

use crate::records::{Cause, Line, LineRecord, Parent};
use crate::store::{Store, StoreError};
use crate::{Catalog, claim};

/// The newest timeline of an archive, if a restored cluster may have begun it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beginning {
    pub line: u64,
    /// `None` if the timeline's record is damaged or missing.
    pub restored: Option<RestoredCluster>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredCluster {
    pub id: ClusterId,
    /// The point in the archive that the members were restored from.
    pub point: Parent,
}

impl Beginning {
    /// Returns `None` if no restore has begun the newest timeline. `members` is the expected size of the cluster.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn find(store: &Store, catalog: &Catalog, members: u64) -> Result<Option<Self>, StoreError> {
        let Some(line @ 2..) = catalog.all_lines().pop_last() else { return Ok(None) };
        let Some(Ok(record)) = store.find_line(line).await? else {
            return Ok(Some(Self { line, restored: None }));
        };
        let LineRecord { line: Line { cluster, parent: Some(mut point), .. }, cause: Cause::Unknown, .. } =
            record
        else {
            return Ok(None);
        };

        // Older releases do not record the bump. A restored Raft log begins with one entry per member, so a full backup
        // with that index has the revision at which the cluster started.
        let start = catalog.fulls(line).first().filter(|full| full.name.index == members);
        point.raised_by = point.raised_by.or(start.map(|full| full.name.revision.abs_diff(point.revision)));

        Ok((point.index > 0).then_some(Self { line, restored: Some(RestoredCluster { id: cluster, point }) }))
    }

    /// Returns whether a member of the restored cluster is uploading. If none is, finding that out takes a few seconds.
    pub async fn is_running(&self, store: &Store, catalog: &Catalog) -> Result<bool, StoreError> {
        claim::is_shipped(store, catalog, self.line).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{FullName, Name};
    use crate::{Moment, records};

    const POINT: Parent = Parent { line: 1, index: 12, revision: 9, raised_by: Some(1_000_000) };

    async fn restored_to(point: Parent) -> Store {
        let store = Store::in_memory();
        for (line, parent) in [(1, None), (2, Some(point))] {
            let nonce = String::new();
            let record = Line { cluster: ClusterId(7), parent, created: Moment(1), nonce };
            store.put(&Name::Line(line), records::write(&record)).await.unwrap();
        }
        store
    }

    async fn back_up(store: &Store, index: u64, revision: i64) {
        let full = FullName { line: 2, index, revision, time: Moment(index), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
    }

    async fn find(store: &Store) -> Beginning {
        Beginning::find(store, &store.catalog().await.unwrap(), 3).await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn the_restore_point_of_running_members_is_found() {
        let store = restored_to(POINT).await;
        let expected =
            Beginning { line: 2, restored: Some(RestoredCluster { id: ClusterId(7), point: POINT }) };
        assert_eq!(find(&store).await, expected);

        let catalog = store.catalog().await.unwrap();
        assert!(!expected.is_running(&store, &catalog).await.unwrap(), "no member has uploaded");
    }

    #[tokio::test]
    async fn only_the_first_state_shows_a_bump_that_is_not_recorded() {
        let store = restored_to(Parent { raised_by: None, ..POINT }).await;
        back_up(&store, 20, 1_000_020).await;
        assert_eq!(find(&store).await.restored.unwrap().point.raised_by, None);

        back_up(&store, 3, 1_000_009).await;
        assert_eq!(find(&store).await.restored.unwrap().point, POINT);
    }

    #[tokio::test]
    async fn a_timeline_without_a_readable_record_may_be_a_restored_one() {
        let store = restored_to(POINT).await;
        back_up(&store, 3, 1_000_009).await;

        store.put(&Name::Line(2), "{".into()).await.unwrap();
        assert_eq!(find(&store).await, Beginning { line: 2, restored: None });
        store.delete(&Name::Line(2)).await.unwrap();
        assert_eq!(find(&store).await, Beginning { line: 2, restored: None });
    }
}
