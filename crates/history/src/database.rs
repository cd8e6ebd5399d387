//! Restores a temporary database, and reads keys from it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::observer::{Observer, Replayed};
use backup::proof::{Cause, Evidence, prove};
use backup::restore::restore_observed;
use backup::store::Store;
use backup::{Catalog, Plan};
use bytes::Bytes;
use env::Disk as _;
use env::real::RealDisk;
use proto::mvccpb::KeyValue;
use scratch::Space;

use crate::{Error, Selection, Snapshot};

/// This much stays free, because a member may use the same disk.
pub(crate) const RESERVE_BYTES: u64 = 256 << 20;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The selected keys at one revision.
pub type Keys = BTreeMap<Bytes, KeyValue>;

/// Fails if the disk of a scratch directory is nearly full.
pub fn require_space(dir: &Path) -> Result<(), Error> {
    Ok(Space::new(dir, RESERVE_BYTES).require(0)?)
}

/// Restores to `file`, unless its disk becomes nearly full.
pub(crate) async fn restore(
    store: &Store,
    mut catalog: Catalog,
    plan: Plan,
    file: &Path,
    observer: &mut dyn Observer,
) -> Result<Replayed, Error> {
    let space = Space::above_eviction(&RealDisk.parent_of(file), RESERVE_BYTES)?;
    let watch_space = async {
        loop {
            space.require(0)?;
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        full = watch_space => full,
        replayed = restore_observed(store, &mut catalog, plan, Arc::new(RealDisk), file, observer) => {
            replayed.map_err(|error| Error::Restore(Box::new(error)))
        }
    }
}

/// A restored database.
pub struct Database(Snapshot);

impl Database {
    /// Restores exactly the target of `plan`, or fails.
    pub async fn restore(
        store: &Store,
        catalog: Catalog,
        plan: Plan,
        file: &Path,
        allows_unverified: bool,
    ) -> Result<Self, Error> {
        let replayed = restore(store, catalog, plan.clone(), file, &mut ()).await?;

        // The member that has sent these objects has judged the rest of the archive.
        if let Err(unproven) = prove(&plan, Evidence { catalog: None, replayed: Some(&replayed) }) {
            match unproven.cause {
                Cause::Unverified if allows_unverified => {}
                Cause::Unverified => {
                    return Err(Error::Refused(format!(
                        "{unproven}. Choose another point, or accept the risk with --allow-unverified"
                    )));
                }
                _ => return Err(Error::Refused(unproven.to_string())),
            }
        }
        Snapshot::open(file, "the restored database").map(Self)
    }

    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// Returns whether `revision` is not compacted.
    pub fn has(&self, revision: i64) -> bool {
        (self.0.compacted..=self.0.revision).contains(&revision)
    }

    /// The database must [have](Self::has) the revision.
    pub fn keys(&self, selection: &Selection, revision: i64) -> Result<Keys, Error> {
        let mut keys = Keys::new();
        self.0.any_record(|id, kv| {
            // The record of a raised revision has no key.
            let is_wanted = id.revision.main <= revision && !kv.key.is_empty() && selection.contains(&kv.key);
            if is_wanted && id.tombstone {
                keys.remove(&kv.key);
            } else if is_wanted {
                keys.insert(kv.key.clone(), kv.clone());
            }
            false
        })?;
        Ok(keys)
    }
}
