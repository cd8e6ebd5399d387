//! A database file that is only read. Its records are in the order of their revisions, so a search needs no key index.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::{Backend, BucketId, schema};
use env::real::RealDisk;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use types::{RecordKey, Revision};

use crate::churn::TRANSIENT;
use crate::incident::MAX_PAUSE_REVISIONS;
use crate::{Error, Scope};

/// Only a running member holds the lock for long.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Snapshot {
    pub revision: i64,
    /// What messages call it.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) backend: Backend,
    /// The oldest revision whose state it has.
    pub compacted: i64,
    /// The revision of the last compaction that has finished.
    pub(crate) purged: i64,
    /// The IDs of the current and the removed members.
    pub(crate) members: Vec<u64>,
    /// Whether it is read although the user has not named it. It then does not widen the period that must be complete.
    pub is_optional: bool,
}

impl Snapshot {
    /// Does not verify the checksum.
    pub fn open(path: &Path, name: &str) -> Result<Self, Error> {
        Self::read(path, name)
            .map_err(|error| Error::Refused(format!("cannot read {name}: {}", types::error_chain(&error))))
    }

    pub fn has_member(&self, id: u64) -> bool {
        self.members.contains(&id)
    }

    /// Returns whether an accident that began at `revision` may have deleted keys outside the scope too.
    pub fn has_deletions_outside(&self, scope: &Scope, revision: i64) -> Result<bool, Error> {
        let first = (revision - MAX_PAUSE_REVISIONS).max(self.compacted + 1);
        self.any_record(|id, kv| {
            id.tombstone
                && id.revision.main >= first
                && !scope.selects(&kv.key)
                && !scope.is_any_of(&kv.key, &TRANSIENT)
        })
    }

    /// Returns whether it has an overwritten value of a selected key, or of any key around or after `revision`.
    pub fn has_overwritten_values(&self, scope: &Scope, revision: i64) -> Result<bool, Error> {
        self.any_record(|id, kv| {
            let is_related = scope.selects(&kv.key) || id.revision.main >= revision - MAX_PAUSE_REVISIONS;
            kv.version > 1
                && id.revision.main > self.compacted
                && is_related
                && !scope.is_any_of(&kv.key, &TRANSIENT)
        })
    }

    /// Visits the records in order, until one matches.
    pub(crate) fn any_record(
        &self,
        mut matches: impl FnMut(RecordKey, &KeyValue) -> bool,
    ) -> Result<bool, Error> {
        let view = self.backend.view();
        for record in view.records(Revision::new(0, 0), Revision::new(i64::MAX, 0))? {
            let (id, record) = record?;
            if matches(id, &KeyValue::decode(&*record).map_err(std::io::Error::from)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Opens and unlinks a temporary file, so that dropping the last clone frees its space.
    pub(crate) fn take(path: &Path, name: &str) -> Result<Self, Error> {
        let snapshot = Self::open(path, name)?;
        std::fs::remove_file(path)?;
        Ok(snapshot)
    }

    fn read(path: &Path, name: &str) -> Result<Self, backend::Error> {
        let options = backend::Options {
            read_only: true,
            initial_map_bytes: 0,
            lock_timeout: Some(LOCK_TIMEOUT),
            ..backend::Options::default()
        };
        let backend = Backend::open(Arc::new(RealDisk), path, options)?;
        let view = backend.view();

        let purged = schema::finished_compact_revision(&view)?.unwrap_or(0).max(1);
        let compacted = schema::scheduled_compact_revision(&view)?.unwrap_or(0).max(purged);
        let revision = view.last_committed()?.map_or(0, |revision| revision.main).max(compacted);

        let members = [view.scan(BucketId::Members)?, view.scan(BucketId::MembersRemoved)?].concat();
        let members = members
            .iter()
            .filter_map(|(id, _)| u64::from_str_radix(std::str::from_utf8(id).ok()?, 16).ok())
            .collect();
        Ok(Self {
            revision,
            name: name.to_owned(),
            path: path.to_owned(),
            backend,
            compacted,
            purged,
            members,
            is_optional: false,
        })
    }
}
