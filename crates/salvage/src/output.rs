//! Writes the new database.
//!
//! Only the last record of each key is copied, because the caller marks all revisions as compacted. Nothing in it is
//! durable until the caller commits a transaction with fsync.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, BucketId, Change, WriteSet, schema};
use backup::chunk::{Rules, Timed};
use backup::{Moment, Replay, Target};
use bytes::Bytes;
use env::Disk;
use mvcc::record::RecordFields;
use types::{CompatVersion, Entry, EntryKind, LeaseId, RecordKey, Revision, Version};

use crate::database::{AUTH_BUCKETS, Database};
use crate::infer::{Inference, State};
use crate::records::{Place, Put, fingerprint};
use crate::{Error, Evidence, requests};

/// The minimum TTL of a member with the default election timeout.
const MINIMUM_TTL_SECONDS: u32 = 2;
/// The amount of data after which a transaction is committed.
const COMMIT_BYTES: usize = 16 << 20;
/// A replay commits after a number of entries, whatever their size. It is reopened after this amount, to bound memory.
const REOPEN_BYTES: usize = 256 << 20;

pub fn stored_leases(database: &Database) -> impl Iterator<Item = lease::Record> {
    database.rows(BucketId::Lease).filter_map(|(key, value)| lease::decode_record(key, value).ok())
}

/// The file that is being built.
pub struct Output<'a> {
    pub disk: &'a Arc<dyn Disk>,
    pub path: &'a Path,
    pub evidence: &'a Evidence,
}

impl Output<'_> {
    pub fn open(&self) -> Result<Backend, Error> {
        let options = backend::Options { no_sync: true, initial_map_bytes: 0, ..backend::Options::default() };
        Ok(Backend::open(self.disk.clone(), self.path, options)?)
    }

    /// Removes the result of an earlier attempt.
    pub fn discard(&self) -> Result<(), Error> {
        let failed = |source| Error::Io { action: "remove", path: self.path.to_owned(), source };
        if self.disk.exists(self.path).map_err(failed)? {
            self.disk.remove_file(self.path).map_err(failed)?;
        }
        Ok(())
    }

    /// Replaces these buckets with what is readable of them in the damaged database.
    pub fn copy_tables(&self, buckets: &[BucketId]) -> Result<(), Error> {
        let backend = self.open()?;
        let mut changes = Vec::new();
        for bucket in buckets.iter().copied() {
            changes
                .extend(backend.view().scan(bucket)?.into_iter().map(|(key, _)| Change::delete(bucket, key)));
            let rows = self.evidence.database.rows(bucket);
            changes.extend(rows.map(|(key, value)| Change::put(bucket, key.clone(), value.clone())));
        }
        commit(&backend, changes)
    }

    /// Copies the users, the roles and the cluster version.
    pub fn copy_settings(&self) -> Result<(), Error> {
        self.copy_tables(&AUTH_BUCKETS)?;
        let version = self.evidence.database.cluster_version();
        commit(&self.open()?, version.map(schema::set_cluster_version).into_iter().collect())
    }

    /// Applies entries with a member's state machine, and passes each index and the revision after it to `accept`.
    /// Returns `false` as soon as `accept` does, or if an entry cannot be applied.
    pub fn replay(
        &self,
        indexes: impl Iterator<Item = u64>,
        mut accept: impl FnMut(u64, i64) -> bool,
    ) -> Result<bool, Error> {
        let log = &self.evidence.log;
        let rules = self.replay_rules();
        let open = || Replay::open(self.disk.clone(), self.path, rules, Target::Newest);
        let mut replay = open()?;
        let mut pending_bytes = 0;
        for index in indexes {
            let entry = log.entry(index)?;
            if requests::with_request(&entry, |_| ()).is_some() {
                pending_bytes += entry.data.len();
                // The entries are renumbered, because some are left out. The new cluster starts its own log anyway.
                let entry =
                    Entry { index: replay.position().index + 1, term: 1, kind: EntryKind::Normal, ..entry };
                match replay.apply(rules, &[Timed { time: Moment::default(), entry }]) {
                    Err(backup::ReplayError::Apply(_)) => return Ok(false),
                    applied => applied?,
                };
            }
            if !accept(index, replay.revision()) {
                return Ok(false);
            }
            if pending_bytes >= REOPEN_BYTES {
                replay.finish()?;
                replay = open()?;
                pending_bytes = 0;
            }
        }
        replay.finish()?;
        Ok(true)
    }

    /// Returns the rules of the etcd release that the cluster ran.
    fn replay_rules(&self) -> Rules {
        let Evidence { database, survey, .. } = self.evidence;
        let compat = match survey.cluster_version.or(database.cluster_version()) {
            Some(version) if version < Version::new(3, 6, 0) => CompatVersion::V3_5,
            Some(version) if version < Version::new(3, 7, 0) => CompatVersion::V3_6,
            _ => CompatVersion::V3_7,
        };
        Rules { compat, persist_checkpoints: false, minimum_ttl_seconds: MINIMUM_TTL_SECONDS }
    }

    /// Writes the keys that exist in `inference`.
    pub fn write_inferred(&self, inference: &Inference) -> Result<(), Error> {
        let live = inference.keys.iter().filter_map(|(name, key)| match key.result? {
            State { revision, put: Some(put), .. } => Some((revision, name, put)),
            _ => None,
        });
        self.write_keys(live.collect(), inference.revision)
    }

    /// Writes the keys as the damaged database holds them.
    pub fn write_stored(&self) -> Result<(), Error> {
        let database = &self.evidence.database;
        let records = database.history.records.iter();
        let last: BTreeMap<_, _> = records.map(|record| (&record.key, record)).collect();
        let live =
            last.into_iter().filter_map(|(name, record)| Some((record.revision.main, name, record.put?)));
        self.write_keys(live.collect(), database.history.revision.unwrap_or(1))?;

        let mut marks = Vec::new();
        if database.compacted > 0 {
            marks.push(schema::set_scheduled_compact_revision(database.compacted));
            marks.push(schema::set_finished_compact_revision(database.compacted));
        }
        commit(&self.open()?, marks)
    }

    /// Writes one record for each revision, key and put in `keys`, and raises the store to `revision`.
    fn write_keys(&self, mut keys: Vec<(i64, &Bytes, Put)>, revision: i64) -> Result<(), Error> {
        keys.sort_by_key(|(revision, ..)| *revision);
        let backend = self.open()?;
        let mut last = Revision::default();
        let mut pending_bytes = 0;

        for (main, key, put) in keys {
            last = Revision::new(main, if main == last.main { last.sub + 1 } else { 0 });
            let value = self.value(key, &put)?;
            let Put { create_revision, version, lease, .. } = put;
            let fields =
                RecordFields { key, create_revision, mod_revision: main, version, value: &value, lease };
            let records = vec![(RecordKey::put(last), mvcc::record::encode(&fields))];
            backend.append(WriteSet { records, ..WriteSet::default() });
            pending_bytes += key.len() + value.len();
            if backend.is_batch_full() || pending_bytes >= COMMIT_BYTES {
                backend.commit()?;
                pending_bytes = 0;
            }
        }
        backend.commit()?;
        raise_revision(&backend, revision)
    }

    /// Reads a value again from where it was found.
    fn value(&self, key: &[u8], put: &Put) -> Result<Bytes, Error> {
        let value = match put.place {
            Place::Record { offset, len } => {
                let reader =
                    self.evidence.database.reader.as_ref().expect("a record comes from a database file");
                let record = Bytes::from(reader.read(offset, len.into()));
                record.slice_ref(mvcc::record::parse(&record).map_err(|_| Error::Unstable)?.value)
            }
            Place::Entry(index) => {
                let value = requests::with_request(&self.evidence.log.entry(index)?, |request| {
                    let operations = requests::operations(request);
                    let mut puts = requests::puts(&operations).into_iter();
                    let found = puts.find(|found| {
                        found.key == key && requests::put_fingerprint(found) == put.fingerprint
                    });
                    found.map(|found| found.value.clone())
                });
                value.flatten().ok_or(Error::Unstable)?
            }
        };

        if fingerprint(key, &value[..]) != put.fingerprint {
            return Err(Error::Unstable);
        }
        Ok(value)
    }

    /// Writes the leases that exist after the last entry.
    pub fn write_leases(&self) -> Result<(), Error> {
        let Evidence { database, survey, .. } = self.evidence;
        let mut leases: BTreeMap<_, _> = stored_leases(database).map(|lease| (lease.id.0, lease)).collect();
        let known_until = if database.is_complete(BucketId::Lease) { database.applied() } else { 0 };

        for change in survey.leases.iter().filter(|change| change.index > known_until && change.id != 0) {
            match change.granted_ttl {
                // The member refused this grant.
                Some(ttl) if ttl > lease::MAX_TTL_SECONDS => {}
                Some(ttl) => {
                    leases
                        .entry(change.id)
                        .or_insert(new_lease(change.id, ttl.max(MINIMUM_TTL_SECONDS.into())));
                }
                None => drop(leases.remove(&change.id)),
            }
        }
        commit(&self.open()?, leases.values().map(lease_change).collect())
    }
}

pub fn commit(backend: &Backend, changes: Vec<Change>) -> Result<(), Error> {
    backend.append(WriteSet { changes, ..WriteSet::default() });
    Ok(backend.commit().map(drop)?)
}

/// Makes `revision` the current revision if it is higher, with the empty record that a restore also uses for this.
pub fn raise_revision(backend: &Backend, revision: i64) -> Result<(), Error> {
    if backend.view().last_committed()?.map_or(1, |last| last.main) < revision {
        let records = vec![(RecordKey::put(Revision::new(revision, 0)), Bytes::new())];
        backend.append(WriteSet { records, ..WriteSet::default() });
        backend.commit()?;
    }
    Ok(())
}

pub fn new_lease(id: i64, ttl_seconds: i64) -> lease::Record {
    lease::Record { id: LeaseId(id), ttl_seconds, remaining_ttl_seconds: 0 }
}

pub fn lease_change(lease: &lease::Record) -> Change {
    Change::put(BucketId::Lease, lease::record_key(lease.id), lease::encode_record(lease))
}
