//! Defragmentation: copies the contents of one database into another in key order.
//!
//! Source: bbolt `compact.go`, etcd `server/storage/backend/backend.go` (`defragdb`).

use crate::cursor::{Cursor, Value};
use crate::db::Db;
use crate::error::Error;
use crate::format::{ELEMENT_BYTES, PageFault};
use crate::read::ReadTx;
use crate::write::{BucketMut, WriteTx};

/// The fill factor of the pages in a defragmented file.
pub const COMPACT_FILL_PERCENT: f32 = 0.9;
/// The maximum number of keys per transaction.
const KEYS_PER_COMMIT: u64 = 10_000;
/// The maximum size of the values in one transaction, which are all held in memory until it commits.
const BYTES_PER_COMMIT: usize = 16 << 20;

/// Copies all buckets of `source` into `target`, which should be empty. Returns the number of keys copied.
///
/// The copy commits after every 10,000 keys or 16 MiB, so a failure leaves a partial copy in `target`. Every page of
/// `source` is verified again, because the copy gets new checksums.
pub fn compact_into(source: &ReadTx, target: &Db) -> Result<u64, Error> {
    source.snapshot.verified.clear();
    let mut keys = 0;
    let (mut in_transaction, mut bytes) = (0, 0);
    // `cursors` has one cursor per nesting level, starting with the root. `path` has the bucket names below the root.
    let mut cursors: Vec<Cursor<'_>> = vec![source.root().cursor()];
    let mut path: Vec<&[u8]> = Vec::new();
    let mut tx = target.write()?;
    while let Some(cursor) = cursors.last_mut() {
        let is_full = |keys, bytes| keys == KEYS_PER_COMMIT || bytes >= BYTES_PER_COMMIT;
        let mut bucket = open_path(&mut tx, &path)?;
        let entered = loop {
            if is_full(in_transaction, bytes) {
                break None;
            }
            let Some((key, value)) = cursor.next()? else {
                cursors.pop();
                path.pop();
                break None;
            };
            keys += 1;
            in_transaction += 1;
            // The walk has visited more keys than can fit in the file, so it is in a loop: the file is corrupt and a
            // bucket contains itself.
            if keys > source.size_bytes() / ELEMENT_BYTES as u64 {
                return Err(PageFault::MultipleReferences.on(source.meta().root).into());
            }
            match (value, &mut bucket) {
                (Value::Bucket(nested), _) => break Some((key, nested)),
                (Value::Data(value), Some(bucket)) => {
                    bytes += value.len();
                    bucket.put(key, value)?;
                }
                // bbolt does not allow plain values in the root bucket, so skip them.
                (Value::Data(_), None) => {}
            }
        };
        if let Some((name, nested)) = entered {
            let mut created = match bucket {
                Some(parent) => parent.into_created_bucket(name)?,
                None => tx.create_bucket_if_missing(name)?,
            };
            created.set_sequence(nested.sequence());
            path.push(name);
            cursors.push(nested.cursor());
        } else if is_full(in_transaction, bytes) {
            tx.commit()?;
            tx = target.write()?;
            (in_transaction, bytes) = (0, 0);
        }
    }
    tx.commit()?;
    Ok(keys)
}

/// Opens the target bucket at `path`. Returns `None` for the empty path, which denotes the root bucket.
fn open_path<'tx>(tx: &'tx mut WriteTx<'_>, path: &[&[u8]]) -> Result<Option<BucketMut<'tx>>, Error> {
    let Some((first, rest)) = path.split_first() else { return Ok(None) };
    let mut bucket = tx.bucket(first)?.ok_or(Error::BucketNotFound)?;
    bucket.set_fill_percent(COMPACT_FILL_PERCENT);
    for name in rest {
        bucket = bucket.into_bucket(name)?.ok_or(Error::BucketNotFound)?;
        bucket.set_fill_percent(COMPACT_FILL_PERCENT);
    }
    Ok(Some(bucket))
}
