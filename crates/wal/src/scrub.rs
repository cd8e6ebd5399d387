//! Verifies the segments of an open WAL on the disk, past the page cache.
//!
//! A member reads its WAL only when it starts, so damage would otherwise stay hidden until the WAL is needed. A
//! [`Scrubber`] runs on a thread that the caller provides. It reads the open segment only up to the last complete
//! append, so it never sees a write in progress, and an incomplete record is damage wherever it is.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use env::{Disk, UncachedFile};

use crate::error::{Context, Error};
use crate::format::{Scan, ScanError, Source};
use crate::segment::{SegmentName, path_of, segments};

/// The open segment and the end of its records, shared by the WAL and its scrubbers.
#[derive(Clone)]
pub(crate) struct WrittenEnd(Arc<Mutex<(SegmentName, u64)>>);

impl WrittenEnd {
    pub(crate) fn new(position: (SegmentName, u64)) -> Self {
        Self(Arc::new(Mutex::new(position)))
    }

    pub(crate) fn set(&self, position: (SegmentName, u64)) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = position;
    }

    pub(crate) fn get(&self) -> (SegmentName, u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads all segments from the oldest to the newest, in steps. See [`crate::Wal::scrubber`].
pub struct Scrubber {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    written: WrittenEnd,
    /// The sequence number of the last segment of this pass, or `None` between two passes. It is fixed when the pass
    /// starts, so that the pass ends even if the WAL grows faster than it is read.
    last: Option<u64>,
    /// The sequence number of the next segment, and the rolling checksum at its start, or 0 if that is unknown.
    next: (u64, u32),
    /// The same for the segment that was opened last.
    opened: (u64, u32),
    current: Option<Segment>,
}

/// A segment that is being read.
struct Segment {
    path: PathBuf,
    scan: Scan<Prefix>,
    len: u64,
    /// Whether `len` is known to be the end of the records.
    is_open: bool,
}

impl Scrubber {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, written: WrittenEnd) -> Self {
        Self { disk, dir, written, last: None, next: (0, 0), opened: (0, 0), current: None }
    }

    /// Returns a scrubber whose first pass reads only the segment that this one opened last.
    #[must_use]
    pub fn repeat_segment(&self) -> Self {
        let fresh = Self::new(self.disk.clone(), self.dir.clone(), self.written.clone());
        Self { last: Some(self.opened.0), next: self.opened, opened: self.opened, ..fresh }
    }

    /// Verifies about `bytes` of records. Returns `true` if the pass is complete; the next step then starts a new one.
    ///
    /// # Errors
    /// [`Error::Damaged`] for a damaged segment, and [`Error::Io`] for a failure that does not indicate damage. After
    /// either, the pass continues with the next segment.
    pub fn step(&mut self, bytes: u64) -> Result<bool, Error> {
        if self.current.is_none() && !self.open_next()? {
            (self.last, self.next) = (None, (0, 0));
            return Ok(true);
        }
        if let Some(mut segment) = self.current.take() {
            let result = segment.read(bytes);
            // A purge truncates a segment after removing it, and does not notice a reader that is still opening it.
            if matches!(self.disk.exists(&segment.path), Ok(false)) {
                return Ok(false);
            }

            match result? {
                true => self.next.1 = segment.scan.crc(),
                false => self.current = Some(segment),
            }
        }
        Ok(false)
    }

    /// Opens the next segment, unless it has just been purged. Returns `false` if the pass has no more segments.
    fn open_next(&mut self) -> Result<bool, Error> {
        let (open, end) = self.written.get();
        let wanted = self.next.0..=*self.last.get_or_insert(open.sequence);
        let names = segments(&*self.disk, &self.dir)?;
        let Some(name) = names.into_iter().find(|name| wanted.contains(&name.sequence)) else {
            return Ok(false);
        };
        let crc = if name.sequence == self.next.0 { self.next.1 } else { 0 };
        self.opened = (name.sequence, crc);
        self.next = (name.sequence + 1, 0);
        let path = path_of(&self.dir, name);
        let file = match UncachedFile::open(&*self.disk, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            opened => opened.context("open", &path)?,
        };
        let is_open = name == open;
        let len = if is_open { end } else { file.size_bytes().context("read", &path)? };
        let scan = Scan::new(Prefix { file, len }, crc).context("read", &path)?;
        self.current = Some(Segment { path, scan, len, is_open });
        Ok(true)
    }
}

impl Segment {
    /// Verifies about `bytes` of records. Returns whether the segment is finished.
    fn read(&mut self, bytes: u64) -> Result<bool, Error> {
        let until = self.scan.offset().saturating_add(bytes.max(1));
        let error = loop {
            if self.scan.offset() >= until {
                return Ok(false);
            }
            match self.scan.next_record().map(|record| record.is_some()) {
                Ok(true) => {}
                Ok(false) if self.scan.offset() == self.len => return Ok(true),
                Ok(false) if self.is_open => break ScanError::Torn,
                // If only zeros follow, the checksum at the start of the next segment shows whether records are lost.
                Ok(false) => match self.scan.has_residue() {
                    Ok(false) => return Ok(true),
                    Ok(true) => break ScanError::Torn,
                    Err(error) => break ScanError::Read(error),
                },
                Err(error) => break error,
            }
        };
        match error {
            ScanError::Read(error) if !env::is_media_error(&error) => Err(error).context("read", &self.path),
            error => Err(Error::Damaged {
                path: self.path.clone(),
                offset: self.scan.offset(),
                source: error.into(),
            }),
        }
    }
}

/// The first `len` bytes of a file.
struct Prefix {
    file: UncachedFile,
    len: u64,
}

impl Source for Prefix {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }
}
