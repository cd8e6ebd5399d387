//! `snapshot status`: summarises a snapshot file or the database of a stopped member.
//!
//! The structure of the file is checked first. The hash is then the CRC-32C of each bucket's name, keys and values, in
//! order. The key count includes only keys that exist at the newest revision. Unlike in etcd, the SHA-256 checksum
//! at the end of a snapshot file is verified, so that a file that passes can be restored.
//!
//! **Source**: etcd `etcdutl/snapshot/v3_snapshot.go` (`Status`).

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backend::{BucketId, RecordCrc, schema};
use backup::snapshot_file::{Layout, SnapshotFile, Verdict};
use bolt::ReadTx;
use cli::Invocation;
use env::{Disk, OpenMode};
use gotext::quote;
use types::{RecordKey, Version};

use crate::compressed::Decompressed;
use crate::failure::Failure;
use crate::files;
use crate::output::OutputVersion;
use crate::print::{self, Format, write_stdout};
use crate::progress::Progress;

/// The summary of a database file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The CRC-32C of all buckets.
    pub hash: u32,
    pub revision: i64,
    pub total_keys: usize,
    /// The number of records in all buckets, which etcd 3.5 reports as the number of keys.
    pub total_records: usize,
    /// The size of the database.
    pub total_bytes: u64,
    /// The storage version, or empty before 3.6.
    pub version: String,
}

/// Runs the command.
pub fn run(invocation: &super::Invocation) -> Result<(), Failure> {
    let output = OutputVersion::selected()?;
    let (format, found) = inspect(invocation, super::timeout(&invocation.flags))?;

    let text = match output {
        OutputVersion::V3_5 => print::status_of_3_5(format, output, &found)?,
        OutputVersion::V3_7 => print::status(format, &found)?,
    };
    write_stdout(&text);
    Ok(())
}

/// Returns the requested output format and the status of the file on the command line.
pub fn inspect<R>(invocation: &Invocation<R>, timeout: Duration) -> Result<(Format, Status), Failure> {
    let [file] = &invocation.args[..] else {
        return Err(Failure::arguments("snapshot status requires exactly one argument"));
    };
    let file = PathBuf::from(cli::text::lossy(file));
    files::must_exist(&file)?;
    let format = print::format(&invocation.flags.text("write-out"))?;
    let file = Decompressed::open(&file)?;
    Ok((format, status(files::disk(), &file.path, timeout)?))
}

fn status(disk: Arc<dyn Disk>, file: &std::path::Path, timeout: Duration) -> Result<Status, Failure> {
    let tx = files::open_to_read(disk.clone(), file, timeout)?.read();
    let faults = tx.check();
    if !faults.is_empty() {
        let list: Vec<_> = faults.iter().map(ToString::to_string).collect();
        return Err(Failure::error(format!(
            "snapshot file integrity check failed. {} errors found.\n{}",
            list.len(),
            list.join("\n")
        )));
    }

    verify_checksum(&*disk, file)?;
    examine(&tx)
}

fn verify_checksum(disk: &dyn Disk, file: &std::path::Path) -> Result<(), Failure> {
    let opened = disk.open(file, OpenMode::Read).and_then(SnapshotFile::new);
    let snapshot = opened.map_err(files::refused("open", file))?;
    let verdict = snapshot.verify().map_err(files::refused("read", file))?;
    if verdict == Verdict::Valid || snapshot.layout() == Layout::WithoutChecksum {
        return Ok(());
    }

    Err(Failure::error(
        "snapshot file integrity check failed. Its SHA-256 checksum is wrong or incomplete: copy the file again, or use \
         another snapshot",
    ))
}

fn examine(tx: &ReadTx) -> Result<Status, Failure> {
    let mut found = Status { total_bytes: tx.size_bytes(), version: version(tx)?, ..Status::default() };
    let mut crc = RecordCrc::default();
    let mut live: HashSet<&[u8]> = HashSet::new();
    let mut progress = Progress::start("hashing", tx.size_bytes());
    for bucket in tx.buckets() {
        let (name, bucket) = bucket?;
        let is_key = name == BucketId::Key.name();
        crc.update(name);
        for item in bucket.iter() {
            let (key, value) = item?;
            let value = value.data().unwrap_or_default();
            crc.update(key);
            crc.update(value);
            progress.advance((key.len() + value.len()) as u64);
            found.total_records += 1;
            if is_key {
                let record = record(key, value)?;
                found.revision = record.revision;
                match record.tombstone {
                    true => live.remove(record.key),
                    false => live.insert(record.key),
                };
            }
        }
    }
    found.hash = crc.finish();
    found.total_keys = live.len();
    Ok(found)
}

struct Found<'a> {
    revision: i64,
    tombstone: bool,
    key: &'a [u8],
}

fn record<'a>(key: &[u8], value: &'a [u8]) -> Result<Found<'a>, Failure> {
    let failure = |text: String| {
        Failure::error(format!("error during bucket key iteration, name: \"key\" err: {text}"))
    };
    let RecordKey { revision, tombstone } = RecordKey::decode(key)
        .map_err(|error| failure(format!("cannot parse revision key: {} err: {error}", quote(key))))?;
    let name = mvcc::record::key_of(value).map_err(|error| {
        failure(format!(
            "cannot unmarshal value, key: {} value: {} err: {}",
            quote(key),
            quote(value),
            types::error_chain(&error)
        ))
    })?;
    Ok(Found { revision: revision.main, tombstone, key: name })
}

/// Returns the storage version in the database, or an empty string before 3.6.
fn version(tx: &ReadTx) -> Result<String, Failure> {
    let Some(meta) = tx.bucket(BucketId::Meta.name())? else { return Ok(String::new()) };
    let Some(stored) = meta.get(schema::STORAGE_VERSION)? else { return Ok(String::new()) };
    let text = cli::text::lossy(stored);
    let version: Version = text.parse().map_err(|_| {
        Failure::error(format!("storage version {} is not a valid version number", quote(stored)))
    })?;
    Ok(version.to_string())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use env::sim::SimDisk;

    use super::*;
    use crate::test_files::snapshot;

    fn on_disk(bytes: &[u8]) -> Arc<dyn Disk> {
        let disk = SimDisk::new();
        let file = disk.open(Path::new("s.db"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(bytes, 0).unwrap();
        Arc::new(disk)
    }

    fn check(bytes: &[u8]) -> Result<Status, String> {
        status(on_disk(bytes), Path::new("s.db"), Duration::from_secs(1))
            .map_err(|failure| failure.text.unwrap_or_default())
    }

    #[test]
    fn the_fixture_has_the_numbers_that_etcd_gives() {
        let expected = Status {
            hash: 3_246_540_546,
            revision: 567,
            total_keys: 413,
            total_records: 572,
            total_bytes: 122_880,
            version: String::new(),
        };
        assert_eq!(check(&snapshot()).as_ref(), Ok(&expected));
        let without_checksum = &snapshot()[..122_880];
        assert_eq!(check(without_checksum), Ok(expected));
    }

    #[test]
    fn damaged_files_are_named_and_never_read_past() {
        assert_eq!(check(b"").unwrap_err(), "invalid database");
        assert_eq!(check(&[7; 100]).unwrap_err(), "invalid database");
        let cut = check(&snapshot()[..100_000]).unwrap_err();
        assert!(cut.contains("100000 bytes, expected 122880: the file is truncated"), "{cut}");
        let mut torn = snapshot();
        torn[8192..122_880].fill(0);
        let text = check(&torn).unwrap_err();
        assert!(text.starts_with("snapshot file integrity check failed. "), "{text}");
    }

    #[test]
    fn a_file_that_a_restore_refuses_fails() {
        let whole = snapshot();
        let flipped = |position: usize| {
            let mut bytes = whole.clone();
            bytes[position] ^= 1;
            bytes
        };

        let cut = whole[..whole.len() - 1].to_vec();
        for bytes in [flipped(4000), flipped(whole.len() - 1), cut, [&whole[..], b"\n"].concat()] {
            assert!(check(&bytes).unwrap_err().contains("SHA-256 checksum is wrong"));
        }
    }

    #[test]
    fn a_record_that_is_none_is_named() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let db = bolt::Db::open(disk.clone(), Path::new("s.db"), bolt::Options::default()).unwrap();
        let mut tx = db.write().unwrap();
        tx.create_bucket_if_missing(b"key").unwrap().put(b"0", b"").unwrap();
        tx.commit().unwrap();
        drop(db);
        let failure = status(disk, Path::new("s.db"), Duration::from_secs(1)).unwrap_err();
        let text = failure.text.unwrap();
        assert!(text.contains("cannot parse revision key: \"0\" err: "), "{text}");
    }
}
