//! Stops a restore inside a member before its key index exceeds the member's memory limit.
//!
//! The restored database is measured, because it may have far more keys than the member has now.

use std::io;
use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use backup::Plan;
use backup::observer::{AppliedRevision, Observer};
use env::Disk;
use gotext::size;
use types::Revision;

use crate::Host;

/// The memory for indexing a record, without its key.
const RECORD_BYTES: u64 = 48;
/// The most memory that prefetched log objects and uncommitted changes take.
const MAX_BUFFER_BYTES: u64 = 96 << 20;
/// The assumed compression ratio of log objects.
const EXPANSION: u64 = 4;

pub(crate) struct MemoryGuard {
    disk: Arc<dyn Disk>,
    /// `None` if the member has no memory limit.
    available: Option<u64>,
    /// The number of records seen so far, and the memory for indexing all of them.
    records: u64,
    record_bytes: u64,
}

impl MemoryGuard {
    /// A third of the limit stays reserved for requests and the Raft log.
    pub fn new(host: &dyn Host) -> Self {
        let limit = host.metrics().memory_limit.get().unsigned_abs();
        let own_index = host.metrics().memory_index.get().unsigned_abs();
        let available = (limit > 0).then(|| (limit - limit / 3).saturating_sub(own_index));
        Self { disk: host.disk().clone(), available, records: 0, record_bytes: 0 }
    }

    /// Sets memory aside for the log objects of `plan`.
    pub fn replaying(self, plan: &Plan) -> Self {
        let buffers = plan.logs.iter().map(|log| EXPANSION * log.bytes).sum::<u64>().min(MAX_BUFFER_BYTES);
        Self { available: self.available.map(|bytes| bytes.saturating_sub(buffers)), ..self }
    }

    pub fn require(&self, index_bytes: u64) -> io::Result<()> {
        match self.available {
            Some(available) if index_bytes > available => Err(io::Error::other(format!(
                "a second key index does not fit into the {} that this member's memory limit leaves; run etcdctl or \
                 etcdutl of retcd 0.5.0 or later on another machine instead",
                size(available)
            ))),
            _ => Ok(()),
        }
    }

    fn count(&mut self, key: &[u8]) {
        self.records += 1;
        self.record_bytes += RECORD_BYTES + key.len() as u64;
    }
}

impl Observer for MemoryGuard {
    fn downloaded(&mut self, file: &Path) -> io::Result<()> {
        if self.available.is_none() {
            return Ok(());
        }

        let options = backend::Options { read_only: true, ..backend::Options::default() };
        let backend = Backend::open(self.disk.clone(), file, options).map_err(io::Error::other)?;
        let view = backend.view();
        for record in
            view.records(Revision::new(0, 0), Revision::new(i64::MAX, i64::MAX)).map_err(io::Error::other)?
        {
            let (_, value) = record.map_err(io::Error::other)?;
            self.count(mvcc::record::key_of(&value).unwrap_or_default());
            self.require(self.record_bytes)?;
        }
        Ok(())
    }

    fn applied(&mut self, AppliedRevision { events, store, .. }: &AppliedRevision<'_>) -> io::Result<()> {
        events.events.iter().for_each(|event| self.count(&event.key));

        // Compactions remove records, so estimate how many remain.
        let revisions = store.current_revision().abs_diff(store.compacted_revision());
        let remaining =
            (store.indexed_keys() as u64 + revisions * events.events.len() as u64).min(self.records);
        self.require(remaining * (self.record_bytes / self.records))
    }
}

#[cfg(test)]
mod tests {
    use backup::Target;
    use backup::restore::restore_observed;
    use backup::store::{Missing, Store};
    use env::real::RealDisk;

    use super::*;

    #[tokio::test]
    async fn keys_count_whether_they_are_replayed_or_in_the_full_backup() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
            .with_file_name("backup/tests/golden/archive-format-2/plain");
        let store = Store::open(golden.to_str().unwrap(), Missing::Refused, &|_| None).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("db");
        let guard =
            |available| MemoryGuard { disk: Arc::new(RealDisk), available, records: 0, record_bytes: 0 };
        let restore = async |available| {
            let mut catalog = store.survey().await.unwrap();
            let plan = catalog.plan(Target::Newest, None).unwrap();
            restore_observed(&store, &mut catalog, plan, Arc::new(RealDisk), &file, &mut guard(available))
                .await
        };

        assert!(restore(Some(60)).await.unwrap_err().to_string().contains("does not fit"));
        restore(None).await.unwrap();
        restore(Some(10_000)).await.unwrap();
        assert!(guard(Some(60)).downloaded(&file).unwrap_err().to_string().contains("does not fit"));
        guard(Some(10_000)).downloaded(&file).unwrap();
    }
}
