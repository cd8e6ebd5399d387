//! Compares two databases record by record.
//!
//! The membership is left out, because etcd 3.5 does not keep it up to date in its database.

use std::cmp::Ordering;
use std::ops::Deref;

use backend::{Backend, BucketId, RecordValue, View, schema};
use gotext::quote;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use types::Revision;

use crate::{Error, Settings};

const BUCKETS: [BucketId; 5] =
    [BucketId::AuthUsers, BucketId::AuthRoles, BucketId::Auth, BucketId::Alarm, BucketId::Lease];
/// etcd's minimum lease TTL in seconds, with the default and with the longest election timeout.
const DEFAULT_MINIMUM_TTL: i64 = 2;
const HIGHEST_MINIMUM_TTL: i64 = 75;

/// Finishes a compaction that was running when the snapshot was taken.
pub fn finish_compaction(
    backend: &Backend,
    after_commit: &dyn Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    if schema::scheduled_compact_revision(&backend.view())?
        <= schema::finished_compact_revision(&backend.view())?
    {
        return Ok(());
    }

    let (store, restored) = mvcc::Store::open(backend.clone())?;
    let Some(mut job) = restored.resume_compaction else { return Ok(()) };
    loop {
        let step = store.compaction_step(&mut job)?;
        if step.commit {
            backend.commit()?;
            after_commit()?;
        }
        if step.finished {
            return Ok(());
        }
    }
}

/// Describes the first record that differs, without its value.
pub fn first_difference(etcd: &View, retcd: &View, settings: &Settings) -> Result<Option<String>, Error> {
    let (compacted, replayed) = (compacted_revision(etcd)?, compacted_revision(retcd)?);
    if compacted != replayed {
        return Ok(Some(format!("the compacted revision is {compacted} in etcd and {replayed} in retcd")));
    }

    if let Some(Mismatch { key: (revision, _), value, how }) =
        first_mismatch(records(etcd, 0)?, records(retcd, 0)?)?
    {
        let name = KeyValue::decode(&*value)
            .map_or("an unreadable key".to_owned(), |record| format!("key {}", quote(record.key)));
        return Ok(Some(format!("{name} at revision {} {how}", revision.main)));
    }

    for bucket in BUCKETS {
        let [expected, found] =
            [etcd.scan(bucket)?, retcd.scan(bucket)?].map(|records| records.into_iter().map(Ok));
        if let Some(Mismatch { key, how, .. }) = first_mismatch(expected, found)? {
            if bucket == BucketId::Lease {
                check_lease_settings(&key, [etcd, retcd], settings)?;
            }
            return Ok(Some(describe(bucket, &key, how)));
        }
    }
    Ok(None)
}

/// Returns the number of compared records after `revision`.
pub fn count_records(view: &View, revision: i64) -> Result<usize, Error> {
    Ok(records(view, revision + 1)?.try_fold(0, |count, record| record.map(|_| count + 1))?)
}

/// A revision, whether it is a tombstone, and its value.
type Record<'a> = ((Revision, bool), RecordValue<'a>);

fn records(
    view: &View,
    first: i64,
) -> Result<impl Iterator<Item = Result<Record<'_>, backend::Error>>, Error> {
    let compacted = compacted_revision(view)?;
    let all = view.records(Revision::new(first, 0), Revision::new(i64::MAX, i64::MAX))?;

    // Older patch releases delete a tombstone at the compacted revision. etcd's own hash ignores it too.
    let compared = all.filter(
        move |record| !matches!(record, Ok((key, _)) if key.tombstone && key.revision.main == compacted),
    );
    Ok(compared.map(|record| record.map(|(key, value)| ((key.revision, key.tombstone), value))))
}

/// Fails if a lease differs in a way that a setting of the member would explain, and the trial has assumed the default.
fn check_lease_settings(key: &[u8], views: [&View; 2], settings: &Settings) -> Result<(), Error> {
    let leases = views.map(|view| lease::decode_record(key, &view.get(BucketId::Lease, key).ok()??).ok());
    let [Some(etcd), Some(retcd)] = leases else { return Ok(()) };

    let ttl = etcd.ttl_seconds;
    let may_be_minimum = match ttl.cmp(&retcd.ttl_seconds) {
        Ordering::Less => retcd.ttl_seconds == DEFAULT_MINIMUM_TTL,
        Ordering::Equal => false,
        Ordering::Greater => ttl <= HIGHEST_MINIMUM_TTL,
    };
    let is_3_5 = schema::cluster_version(views[0])?.is_none_or(|version| version.minor < 6);
    let flag = if may_be_minimum && settings.minimum_ttl_seconds == DEFAULT_MINIMUM_TTL {
        format!("--min-lease-ttl={ttl}")
    } else if ttl == retcd.ttl_seconds && is_3_5 && !settings.persist_checkpoints {
        "--lease-checkpoint-persist".to_owned()
    } else {
        return Ok(());
    };

    let difference = describe(BucketId::Lease, key, "differs");
    Err(Error::Failed(format!(
        "{difference}, as it would with {flag}. If that matches the member, run the command again with it"
    )))
}

fn compacted_revision(view: &View) -> Result<i64, Error> {
    Ok(schema::scheduled_compact_revision(view)?
        .max(schema::finished_compact_revision(view)?)
        .unwrap_or_default())
}

fn describe(bucket: BucketId, key: &[u8], how: &str) -> String {
    match bucket {
        BucketId::Lease => {
            let id = gotext::hex(key);
            format!("lease {id} {how}")
        }
        BucketId::AuthUsers => format!("user {} {how}", quote(key)),
        BucketId::AuthRoles => format!("role {} {how}", quote(key)),
        BucketId::Alarm => {
            let (member, _) = schema::parse_alarm_key(key).unwrap_or_default();
            format!("an alarm of member {member} {how}")
        }
        _ => format!("the authentication setting {} {how}", quote(key)),
    }
}

struct Mismatch<K, V> {
    key: K,
    /// retcd's value, if it has the record.
    value: V,
    how: &'static str,
}

/// Compares two sequences that are sorted by key.
fn first_mismatch<K, V, I>(mut etcd: I, mut retcd: I) -> Result<Option<Mismatch<K, V>>, Error>
where
    K: Ord,
    V: Deref<Target = [u8]>,
    I: Iterator<Item = Result<(K, V), backend::Error>>,
{
    loop {
        let (expected, found) = (etcd.next().transpose()?, retcd.next().transpose()?);
        let order = match (&expected, &found) {
            (None, None) => return Ok(None),
            (Some(one), Some(other)) if one.0 == other.0 && *one.1 == *other.1 => continue,
            (Some(one), Some(other)) => one.0.cmp(&other.0),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };

        let (record, how) = match order {
            Ordering::Less => (expected, "exists only in etcd"),
            Ordering::Equal => (found, "differs"),
            Ordering::Greater => (found, "exists only in retcd"),
        };
        return Ok(record.map(|(key, value)| Mismatch { key, value, how }));
    }
}
