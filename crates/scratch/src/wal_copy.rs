//! Copies the WAL of a running member before it is purged. The member's files are neither locked nor changed.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::real::RealDisk;
use env::{Disk as _, File};
use wal::SegmentName;
use wal::format::{Scan, ScanError};

use crate::{Error, Space, refused};

/// The segments of a WAL. They stay readable while they are open, even if the member purges them.
pub struct OpenWal {
    dir: PathBuf,
    segments: BTreeMap<SegmentName, Arc<dyn File>>,
}

impl OpenWal {
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let mut wal = Self { dir: dir.to_owned(), segments: BTreeMap::new() };
        wal.open_new_segments()?;
        Ok(wal)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn open_new_segments(&mut self) -> Result<(), Error> {
        for name in wal::segments(&RealDisk, &self.dir)? {
            let path = self.dir.join(name.file_name());
            match wal::open_segment(&RealDisk, &path) {
                Ok(file) => drop(self.segments.insert(name, file)),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(refused("open", &path)(error)),
            }
        }
        Ok(())
    }

    /// Returns whether both are parts of one WAL, without a gap between them. The checksum of a record covers all
    /// earlier records, so one equal checksum shows that.
    pub fn continues(&self, copy: &Self) -> bool {
        let Some((last, copied)) = copy.segments.last_key_value() else { return false };
        let Some((name, file)) = self.segments.range(last..).next() else { return false };
        let Ok(end) = scan(&**copied, u64::MAX) else { return false };

        // The first record of a segment repeats the last checksum of its predecessor.
        let records = if name == last { end.records } else { 1 };
        scan(&**file, records).is_ok_and(|own| own.records == records && own.crc == end.crc)
    }

    /// Adds what the directory `target` lacks. It must be on the file system of `space`, and be empty or hold a copy
    /// that this WAL [continues](Self::continues). Each segment appears atomically, the oldest first.
    pub fn copy_to(&self, target: &Path, space: &Space) -> Result<(), Error> {
        let part = space.dir().join("segment.part");
        let mut complete = wal::segments(&RealDisk, target)?;
        complete.pop();

        for (name, file) in self.segments.iter().filter(|(name, _)| !complete.contains(name)) {
            let source = self.dir.join(name.file_name());
            let copy = target.join(name.file_name());
            let len = self.used_bytes(name, &**file).map_err(refused("read", &source))?;

            if let Err(error) = space.copy_open(&**file, &source, &part, len).and_then(|()| sync(&part)) {
                let _ = std::fs::remove_file(&part);
                return Err(error);
            }
            RealDisk.rename(&part, &copy).map_err(refused("rename", &part))?;
        }
        sync(target)
    }

    /// Leaves out the preallocated space of the last segment, and a record that is being written. Damage is copied.
    fn used_bytes(&self, name: &SegmentName, file: &dyn File) -> io::Result<u64> {
        if self.segments.keys().next_back() == Some(name) {
            let end = scan(file, u64::MAX)?;
            if !end.is_damaged {
                return Ok(end.offset);
            }
        }
        file.len()
    }
}

/// The state after the last valid record that was read.
struct End {
    offset: u64,
    crc: u32,
    records: u64,
    is_damaged: bool,
}

fn scan(file: &dyn File, max_records: u64) -> io::Result<End> {
    let mut scan = Scan::new(file, 0)?;
    let mut is_damaged = false;
    while scan.count() < max_records && !is_damaged {
        match scan.next_record() {
            Ok(Some(_)) => {}
            Ok(None) | Err(ScanError::Torn) => break,
            Err(_) => is_damaged = true,
        }
    }
    Ok(End { offset: scan.offset(), crc: scan.crc(), records: scan.count(), is_damaged })
}

fn sync(path: &Path) -> Result<(), Error> {
    std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(refused("sync", path))
}
