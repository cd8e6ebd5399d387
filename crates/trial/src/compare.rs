//! Compares two databases record by record.
//!
//! The membership is left out, because etcd 3.5 does not keep it up to date in its database.

use std::cmp::Ordering;
use std::ops::Deref;

use backend::{Backend, BucketId, View, schema};
use gotext::quote;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use types::Revision;

use crate::Error;

const BUCKETS: [BucketId; 5] =
    [BucketId::Lease, BucketId::AuthUsers, BucketId::AuthRoles, BucketId::Auth, BucketId::Alarm];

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
pub fn first_difference(etcd: &View, retcd: &View) -> Result<Option<String>, Error> {
    let (compacted, replayed) = (compacted_revision(etcd)?, compacted_revision(retcd)?);
    if compacted != replayed {
        return Ok(Some(format!("the compacted revision is {compacted} in etcd and {replayed} in retcd")));
    }

    let [expected, found] = [etcd, retcd].map(|view| {
        let records = view.records(Revision::default(), Revision::new(i64::MAX, i64::MAX))?;
        // Older patch releases delete a tombstone at the compacted revision. etcd's own hash ignores it too.
        let compared = records.filter(
            move |record| !matches!(record, Ok((key, _)) if key.tombstone && key.revision.main == compacted),
        );
        Ok::<_, Error>(
            compared.map(|record| record.map(|(key, value)| ((key.revision, key.tombstone), value))),
        )
    });
    if let Some(Mismatch { key: (revision, _), value, how }) = first_mismatch(expected?, found?)? {
        let name = KeyValue::decode(&*value)
            .map_or("an unreadable key".to_owned(), |record| format!("key {}", quote(record.key)));
        return Ok(Some(format!("{name} at revision {} {how}", revision.main)));
    }

    for bucket in BUCKETS {
        let [expected, found] =
            [etcd.scan(bucket)?, retcd.scan(bucket)?].map(|records| records.into_iter().map(Ok));
        if let Some(Mismatch { key, how, .. }) = first_mismatch(expected, found)? {
            return Ok(Some(describe(bucket, &key, how)));
        }
    }
    Ok(None)
}

fn compacted_revision(view: &View) -> Result<i64, Error> {
    Ok(schema::scheduled_compact_revision(view)?
        .max(schema::finished_compact_revision(view)?)
        .unwrap_or_default())
}

fn describe(bucket: BucketId, key: &[u8], how: &str) -> String {
    match bucket {
        BucketId::Lease => {
            let id: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
            format!(
                "lease {id} {how}; check that --min-lease-ttl and --lease-checkpoint-persist match the member"
            )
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
