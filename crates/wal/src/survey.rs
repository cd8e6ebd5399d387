//! Finds out how far a WAL that may be damaged once reached. Unlike a replay, this continues after invalid records.

use std::io;
use std::path::Path;

use env::{Disk, File, OpenMode};

use crate::error::{Context, Error};
use crate::format::{Record, RecordKind, Scan, ScanError, Source, decode_hard_state};
use crate::segment::{path_of, segments};

/// What the valid records at the end of a WAL show.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survey {
    /// The highest commit index in a record whose checksum matches.
    pub commit: u64,
    /// Whether there are frames after the point at which a replay stops.
    pub has_gap: bool,
}

/// Reads the segments from the newest one back to the first that holds a commit index. The WAL is not modified.
#[doc(hidden)]
pub fn survey(disk: &dyn Disk, dir: &Path) -> Result<Survey, Error> {
    let mut survey = Survey::default();
    for name in segments(disk, dir)?.into_iter().rev() {
        let path = path_of(dir, name);
        let file = disk.open(&path, OpenMode::Read).context("open", &path)?;
        survey.read(&*file).context("read", &path)?;

        if survey.commit > 0 {
            break;
        }
    }
    Ok(survey)
}

impl Survey {
    fn read(&mut self, file: &dyn File) -> io::Result<()> {
        let mut scan = Scan::new(ReadableParts(file), 0)?;
        loop {
            match scan.next_record() {
                Ok(Some(Record { kind: RecordKind::State, data, .. })) => {
                    let commit = decode_hard_state(data).map_or(0, |state| state.commit);
                    self.commit = self.commit.max(commit);
                }
                Ok(Some(_)) => {}
                Err(ScanError::Read(error)) => return Err(error),
                Ok(None) | Err(_) => {
                    if !scan.skip_damage()? {
                        return Ok(());
                    }
                    self.has_gap = true;
                }
            }
        }
    }
}

/// A segment whose unreadable blocks appear as zeros. A replay must not use this, because zeros end the WAL.
pub(crate) struct ReadableParts<'a>(pub &'a dyn File);

impl Source for ReadableParts<'_> {
    fn len(&self) -> io::Result<u64> {
        File::len(self.0)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        env::read_errors::read_or_zeros(self.0, buffer, offset)
    }
}
