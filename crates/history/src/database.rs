//! Restores a temporary database, and reads keys from it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::observer::{Observer, Replayed};
use backup::restore::restore_observed;
use backup::store::Store;
use backup::{Catalog, Plan};
use bytes::Bytes;
use env::Disk as _;
use env::real::RealDisk;
use mvcc::RangeQuery;
use proto::mvccpb::KeyValue;
use scratch::Space;
use types::KeyRange;

use crate::{Error, Selection};

/// This much stays free, because a member may use the same disk.
pub(crate) const RESERVE_BYTES: u64 = 256 << 20;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_KEYS: i64 = 64;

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
pub struct Database(mvcc::Store);

impl Database {
    /// Restores exactly the target of `plan`, or fails.
    pub async fn restore(
        store: &Store,
        catalog: Catalog,
        plan: Plan,
        file: &Path,
        allows_unverified: bool,
    ) -> Result<Self, Error> {
        let target = plan.target;
        let replayed = restore(store, catalog, plan, file, &mut ()).await?;
        replayed.require_exact(target, allows_unverified).map_err(Error::Refused)?;
        Self::open(file)
    }

    fn open(file: &Path) -> Result<Self, Error> {
        let options = backend::Options { no_sync: true, ..backend::Options::default() };
        Ok(Self(mvcc::Store::open(Backend::open(Arc::new(RealDisk), file, options)?)?.0))
    }

    pub fn revision(&self) -> i64 {
        self.0.current_revision()
    }

    /// Returns whether `revision` is not compacted.
    pub fn has(&self, revision: i64) -> bool {
        (self.0.compacted_revision()..=self.revision()).contains(&revision)
    }

    pub fn keys(&self, selection: &Selection, revision: i64) -> Result<Keys, Error> {
        let mut keys = Keys::new();
        self.visit(selection, revision, &mut |kv| {
            // Copy the bytes, so that they keep neither their page nor the file alive.
            let kv = KeyValue { key: kv.key.to_vec().into(), value: kv.value.to_vec().into(), ..kv };
            keys.insert(kv.key.clone(), kv);
            Ok(())
        })?;
        Ok(keys)
    }

    /// Visits the selected keys. A key that several selectors contain is visited once for each.
    fn visit(
        &self,
        selection: &Selection,
        revision: i64,
        visit: &mut dyn FnMut(KeyValue) -> io::Result<()>,
    ) -> Result<(), Error> {
        for selector in &selection.0 {
            for (start, end) in selector.ranges() {
                let mut next = Some(start);
                while let Some(start) = next {
                    let range = KeyRange::from_wire(start, end.clone());
                    let query = RangeQuery {
                        revision,
                        limit: PAGE_KEYS,
                        without_total: true,
                        ..RangeQuery::new(range)
                    };
                    let page = self.0.range(&query)?.kvs.decode().map_err(io::Error::other)?;

                    next =
                        page.get(PAGE_KEYS as usize - 1).map(|last| [&last.key[..], b"\0"].concat().into());
                    page.into_iter().filter(|kv| selector.contains(&kv.key)).try_for_each(&mut *visit)?;
                }
            }
        }
        Ok(())
    }
}
