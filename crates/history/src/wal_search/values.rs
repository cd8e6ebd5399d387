//! Reads the values of some puts in a WAL, and the approximate times of some entries.

use std::collections::BTreeMap;
use std::path::Path;

use backup::Moment;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use scratch::Space;
use types::{LogPosition, Revision};

use super::entries;
use super::writes::{Write, WriteId, visit_writes};
use crate::clock::Renewal;
use crate::database::RESERVE_BYTES;
use crate::segment::Version;
use crate::spool::Spool;
use crate::{Error, Revisions, Scope};

pub struct Values {
    /// The puts that have not been read, each with the lease that its key had.
    wanted: BTreeMap<WriteId, i64>,
    versions: BTreeMap<WriteId, Version>,
    times: BTreeMap<u64, Option<Moment>>,
}

impl Values {
    pub fn wanted(puts: impl Iterator<Item = (WriteId, i64)>, dated: impl Iterator<Item = u64>) -> Self {
        Self {
            wanted: puts.collect(),
            versions: BTreeMap::new(),
            times: dated.map(|index| (index, None)).collect(),
        }
    }

    pub async fn read(
        &mut self,
        dir: &Path,
        end: LogPosition,
        scope: &Scope,
        scratch: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), Error> {
        let space = Space::above_eviction(scratch, RESERVE_BYTES)?;
        let mut spool = Spool::new(&space, "wal-values")?;
        let mut renewal = None::<Renewal>;
        let mut result = Ok(());

        entries::read(dir, end, progress, |index, request| {
            let at = Revisions::at_wal_index(index);
            if let Some(time) = self.times.get_mut(&index) {
                *time = renewal.as_ref().and_then(|renewal| renewal.time_of(at));
            }

            visit_writes(index, request, &mut |id, write, _| {
                let Write::Put(put) = write else { return };
                let kv = KeyValue {
                    key: put.key.clone(),
                    value: put.value.clone(),
                    mod_revision: at,
                    ..KeyValue::default()
                };
                if scope.is_any_of(&kv.key, &["leases"]) {
                    renewal = Some(Renewal::new(at, &kv.encode_to_vec()));
                }

                let Some(lease) = self.wanted.remove(&id) else { return };
                let kv = KeyValue { lease, ..kv };
                let version = Version::new(scope, &kv, Revision::default(), None);
                match spool.keep(&kv.encode_to_vec()) {
                    Ok(value) => _ = self.versions.insert(id, Version { value: Some(value), ..version }),
                    Err(error) => result = Err(error),
                }
            });
        })
        .await?;

        if !self.wanted.is_empty() {
            return Err(Error::Refused(format!(
                "a part of {} was purged during the search: copy it now, and name the copy in --source-wal-dir",
                dir.display()
            )));
        }
        result
    }

    /// The version has no value unless the put was wanted.
    pub fn version(&self, put: WriteId) -> Version {
        self.versions.get(&put).cloned().unwrap_or_default()
    }

    pub fn time_at(&self, index: u64) -> Option<Moment> {
        self.times[&index]
    }
}
