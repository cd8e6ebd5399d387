//! Takes damaged segments out of a WAL. They stay in the directory as `<segment>.damaged`, which readers ignore, until
//! the next repair.

use std::path::Path;

use bytes::Bytes;
use env::{Disk, OpenMode};
use types::raft::HardState;

use crate::error::{Context, Error};
use crate::format::{Encoder, Record, RecordKind, Scan, WalSnapshot};
use crate::segment::{SegmentName, path_of, segments};
use crate::survey::ReadableParts;

const DAMAGED_SUFFIX: &str = ".damaged";
const BUILDING_NAME: &str = "replacement.tmp";

/// Returns the metadata of a WAL that may be damaged, from the newest segment whose first records are readable.
pub fn find_metadata(disk: &dyn Disk, dir: &Path) -> Result<Option<Bytes>, Error> {
    let read = |name: SegmentName| {
        let file = disk.open(&path_of(dir, name), OpenMode::Read).ok()?;
        let mut scan = Scan::new(ReadableParts(&*file), 0).ok()?;
        // A segment starts with a CRC record and a metadata record.
        scan.next_record().ok()??;
        match scan.next_record().ok()?? {
            Record { kind: RecordKind::Metadata, data, .. } => Some(Bytes::copy_from_slice(data)),
            _ => None,
        }
    };
    Ok(segments(disk, dir)?.into_iter().rev().find_map(read))
}

/// Replaces all segments of a closed WAL with one that holds only `snapshot` and `hard_state`.
///
/// The directory always has a segment, so a crash never makes the member look like a new one. After a crash, repeat the
/// call.
pub fn start_over(
    disk: &dyn Disk,
    dir: &Path,
    metadata: &[u8],
    snapshot: &WalSnapshot,
    hard_state: HardState,
) -> Result<(), Error> {
    let last = segments(disk, dir)?.pop().ok_or_else(|| Error::NoSegments { dir: dir.to_owned() })?;
    let mut encoder = Encoder::new(0);
    encoder.crc_record();
    encoder.metadata(metadata);
    encoder.snapshot(snapshot);
    encoder.state(&hard_state);
    let building = dir.join(BUILDING_NAME);
    let file = disk.open(&building, OpenMode::Truncate(0o600)).context("create", &building)?;
    file.write_at(encoder.bytes(), 0).context("write", &building)?;
    file.sync_all().context("sync", &building)?;
    let name = SegmentName { sequence: last.sequence + 1, first_index: snapshot.position.index };
    disk.rename(&building, &path_of(dir, name)).context("rename", &building)?;
    disk.sync_dir(dir).context("sync", dir)?;
    set_aside_through(disk, dir, last)
}

/// Takes the segments up to and including `last` out of the WAL, and deletes those that an earlier call took out. The
/// caller must know that a later segment holds a snapshot record from which the member can start.
pub fn set_aside_through(disk: &dyn Disk, dir: &Path, last: SegmentName) -> Result<(), Error> {
    for entry in disk.list(dir).context("list", dir)? {
        if entry.name.strip_suffix(DAMAGED_SUFFIX).and_then(SegmentName::parse).is_some() {
            let path = dir.join(&entry.name);
            disk.remove_file(&path).context("remove", &path)?;
        }
    }
    for name in segments(disk, dir)?.into_iter().filter(|name| *name <= last) {
        let path = path_of(dir, name);
        disk.rename(&path, &dir.join(name.file_name() + DAMAGED_SUFFIX)).context("rename", &path)?;
        // Oldest first, and one at a time, so that a crash leaves no gap.
        disk.sync_dir(dir).context("sync", dir)?;
    }
    Ok(())
}
