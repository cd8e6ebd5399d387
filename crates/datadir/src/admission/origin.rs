//! Identifies the data from which a cluster began. Its initial members must all have begun from the same data, because the
//! Raft log holds only what came later.
//!
//! The initial members of a cluster of several keep this in `member/origin`, which etcd ignores:
//!
//! ```text
//! retcd-origin 1
//! <revision> <checksum>
//! ```
//!
//! Members compare the second line, so a change to the checksum needs another header in the peer protocol.

use std::fmt;
use std::io;
use std::path::Path;

use backend::{BucketId, StoredState, schema};
use crc32c::crc32c_append;
use env::{Disk, small_file};
use types::Revision;

const FILE_NAME: &str = "origin";
const FIRST_LINE: &str = "retcd-origin 1\n";
const MAX_BYTES: usize = 64;

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The revision of the store.
    pub revision: i64,
    /// Covers the auth status, the lease IDs, and the records since the last compaction. Sound members can differ in older
    /// records, in password hashes and in the remaining times of leases.
    pub checksum: u32,
}

impl Origin {
    /// The origin of a new cluster.
    pub const EMPTY: Self = Self { revision: 1, checksum: 0 };

    /// Computes the origin from a restored database.
    pub(super) fn of(state: &StoredState) -> Result<Self, backend::Error> {
        let view = state.view();
        let mut checksum = 0;

        // The first start raises the auth revision from 0 to 1.
        let auth_revision = schema::auth_revision(view)?;
        if auth_revision > 1 {
            checksum = crc32c_append(checksum, &auth_revision.to_be_bytes());
            checksum = crc32c_append(checksum, &[schema::auth_enabled(view)?.into()]);
        }
        for (id, _) in view.scan(BucketId::Lease)? {
            checksum = crc32c_append(checksum, &id);
        }

        let first = schema::scheduled_compact_revision(view)?.unwrap_or(0).saturating_add(1);
        for record in view.records(Revision::new(first, 0), Revision::new(i64::MAX, 0))? {
            checksum = crc32c_append(checksum, &record?.1);
        }
        Ok(Self { revision: state.revision()?, checksum })
    }

    /// Reverses `to_string`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (revision, checksum) = text.split_once(' ')?;
        Some(Self { revision: revision.parse().ok()?, checksum: u32::from_str_radix(checksum, 16).ok()? })
    }

    pub(super) fn load(disk: &dyn Disk, member_dir: &Path) -> Option<Self> {
        let text = small_file::read_text(disk, &member_dir.join(FILE_NAME), MAX_BYTES)?;
        Self::parse(text.strip_prefix(FIRST_LINE)?.strip_suffix('\n')?)
    }

    /// Writes the file, or deletes it if the origin is unknown.
    pub(super) fn store(origin: Option<Self>, disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        let path = member_dir.join(FILE_NAME);
        match origin {
            Some(origin) if Self::load(disk, member_dir) == Some(origin) => Ok(()),
            Some(origin) => small_file::replace(disk, &path, format!("{FIRST_LINE}{origin}\n").as_bytes()),
            None if disk.exists(&path)? => disk.remove_file(&path).and_then(|()| disk.sync_dir(member_dir)),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:08x}", self.revision, self.checksum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("../../tests/data/origin-1");

    #[test]
    fn version_1_is_read_and_written_and_no_part_of_it_is_accepted() {
        let disk = env::sim::SimDisk::new();
        let dir = Path::new("member");
        let path = dir.join(FILE_NAME);
        let origin = Some(Origin { revision: 201, checksum: 0x0bad_cafe });
        disk.create_dir_all(dir, 0o700).unwrap();

        for length in 0..=VERSION_1.len() {
            small_file::replace(&disk, &path, &VERSION_1.as_bytes()[..length]).unwrap();
            assert_eq!(Origin::load(&disk, dir), origin.filter(|_| length == VERSION_1.len()));
        }

        Origin::store(None, &disk, dir).unwrap();
        assert!(!disk.exists(&path).unwrap());
        Origin::store(origin, &disk, dir).unwrap();
        assert_eq!(small_file::read_text(&disk, &path, MAX_BYTES).unwrap(), VERSION_1);
    }

    #[test]
    fn a_failed_read_neither_deletes_the_origin_nor_keeps_an_outdated_one() {
        let disk = env::sim::SimDisk::new();
        let options = crate::bootstrap::Options::example();
        let dir = options.member_dir();
        disk.create_dir_all(&dir, 0o700).unwrap();
        Origin::store(Some(Origin::EMPTY), &disk, &dir).unwrap();

        let other = membership::Member::new(types::MemberId(2), Vec::new());
        let unread = super::super::Directory { members: vec![other], origin: None, ..Default::default() };
        unread.record_origin(&disk, &options);
        assert_eq!(Origin::load(&disk, &dir), Some(Origin::EMPTY));

        disk.fail_reads(&dir.join(FILE_NAME), 0..1);
        Origin::store(None, &disk, &dir).unwrap();
        assert!(!disk.exists(&dir.join(FILE_NAME)).unwrap());
    }
}
