//! Supports restoring a member while other restored members of its cluster are already running.
//!
//! Once the first members upload, the archive has a newer state, possibly with bumped revisions. The same restore
//! command would then build a different database, and members that start with different data never converge. A late
//! member must therefore be restored to the same point as the others.

use types::ClusterId;

use crate::records::{Cause, Line, LineRecord, Parent};
use crate::store::{Store, StoreError};
use crate::{Catalog, claim};

/// The point that the members of a cluster were restored to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beginning {
    /// The timeline that the restored members upload to.
    pub line: u64,
    pub cluster: ClusterId,
    /// The point in the archive that the members were restored from.
    pub parent: Parent,
}

impl Beginning {
    /// Returns the restore point of the cluster that was most recently restored from this archive.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn find(store: &Store, catalog: &Catalog) -> Result<Option<Self>, StoreError> {
        let Some(line) = catalog.lines.last().copied() else { return Ok(None) };
        // A damaged record must not prevent a restore.
        let Some(Ok(LineRecord { line: record, cause: Cause::Unknown, .. })) = store.find_line(line).await?
        else {
            return Ok(None);
        };
        let Line { cluster, parent: Some(parent), .. } = record else { return Ok(None) };
        Ok((parent.index > 0).then_some(Self { line, cluster, parent }))
    }

    /// Returns whether a member of the restored cluster is uploading. If none is, finding that out takes a few seconds.
    pub async fn is_running(&self, store: &Store, catalog: &Catalog) -> Result<bool, StoreError> {
        claim::is_shipped(store, catalog, self.line).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Name;
    use crate::{Moment, records};

    #[tokio::test]
    async fn the_restore_point_of_running_members_is_found() {
        let store = Store::in_memory();
        let parent = Parent { line: 1, index: 12, revision: 9, raised_by: Some(1_000_000) };
        for (line, parent) in [(1, None), (2, Some(parent))] {
            let nonce = String::new();
            let record = Line { cluster: ClusterId(7), parent, created: Moment(1), nonce };
            store.put(&Name::Line(line), records::write(&record)).await.unwrap();
        }

        let catalog = store.catalog().await.unwrap();
        let expected = Beginning { line: 2, cluster: ClusterId(7), parent };
        assert_eq!(Beginning::find(&store, &catalog).await.unwrap(), Some(expected));
        assert!(!expected.is_running(&store, &catalog).await.unwrap(), "no member has uploaded");
    }
}
