//! The file `member/quarantine`, which records damage that the next start would not find again.
//!
//! ```text
//! retcd-quarantine 1
//! lost-entries | wrong-hash <member ID>...
//! ```
//! etcd ignores the file. A damaged page needs no record, because every start verifies the pages.
//!
//! If `lost-entries` replaces `wrong-hash`, the earlier record is kept in `member/quarantine.hash`, in the same format.

use std::io;
use std::path::{Path, PathBuf};

use env::{Disk, small_file};
use types::MemberId;

const FIRST_LINE: &str = "retcd-quarantine 1";
const MAX_BYTES: usize = 1024;
const EARLIER_NAME: &str = "quarantine.hash";

/// The damage that a member has recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Marker {
    /// The WAL cannot be trusted: a repair is replacing it, or the operator has asked for a peer's copy. The member must
    /// not start before it is repaired.
    LostEntries,
    /// The member's hash differs from that of these members, which are a quorum. It starts quarantined. The list is
    /// empty if its record was lost.
    WrongHash(Vec<MemberId>),
}

impl Marker {
    /// Returns the path of the file.
    pub fn path(member_dir: &Path) -> PathBuf {
        member_dir.join("quarantine")
    }

    /// Reads the file. If it exists but cannot be understood, the worse case is assumed.
    pub fn load(disk: &dyn Disk, member_dir: &Path) -> Option<Self> {
        let path = Self::path(member_dir);
        // A lookup that fails shows no record, and must not keep a sound member from starting.
        if !disk.exists(&path).unwrap_or(false) {
            return None;
        }

        Some(Self::read(disk, &path).unwrap_or(Self::LostEntries))
    }

    /// Returns `None` if the file cannot be read or understood.
    fn read(disk: &dyn Disk, path: &Path) -> Option<Self> {
        Self::parse(&small_file::read_text(disk, path, MAX_BYTES)?)
    }

    /// Returns whether a quorum's hash differs from the member's, even if the member has also lost entries since.
    pub(super) fn is_outvoted(disk: &dyn Disk, member_dir: &Path) -> io::Result<bool> {
        if !disk.exists(&Self::path(member_dir))? {
            return Ok(false);
        }

        match Self::load(disk, member_dir) {
            Some(Self::WrongHash(_)) => Ok(true),
            // Only a wrong hash is ever saved under the earlier name, so the file need not be readable.
            Some(Self::LostEntries) | None => disk.exists(&member_dir.join(EARLIER_NAME)),
        }
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        if *self == Self::LostEntries
            && let Some(earlier @ Self::WrongHash(_)) = Self::load(disk, member_dir)
        {
            small_file::replace(disk, &member_dir.join(EARLIER_NAME), earlier.text().as_bytes())?;
        }
        small_file::replace(disk, &Self::path(member_dir), self.text().as_bytes())
    }

    /// Ends [`Marker::LostEntries`]. A wrong hash stays recorded, because only a comparison can refute it.
    pub(super) fn clear_lost_entries(disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        if matches!(Self::load(disk, member_dir), Some(Self::WrongHash(_))) {
            return Ok(());
        }
        if !Self::is_outvoted(disk, member_dir)? {
            return Self::remove(disk, member_dir);
        }

        // Under its own name, a record that cannot be read would load as `LostEntries`, so write one without the IDs.
        let earlier = member_dir.join(EARLIER_NAME);
        if !matches!(Self::read(disk, &earlier), Some(Self::WrongHash(_))) {
            small_file::replace(disk, &earlier, Self::WrongHash(Vec::new()).text().as_bytes())?;
        }
        disk.rename(&earlier, &Self::path(member_dir))?;
        disk.sync_dir(member_dir)
    }

    pub(super) fn remove(disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        for path in [member_dir.join(EARLIER_NAME), Self::path(member_dir)] {
            if disk.exists(&path)? {
                disk.remove_file(&path)?;
                disk.sync_dir(member_dir)?;
            }
        }
        Ok(())
    }

    fn text(&self) -> String {
        match self {
            Self::LostEntries => format!("{FIRST_LINE}\nlost-entries\n"),
            Self::WrongHash(ids) => {
                let ids: String = ids.iter().map(|id| format!(" {id}")).collect();
                format!("{FIRST_LINE}\nwrong-hash{ids}\n")
            }
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix(FIRST_LINE)?.strip_prefix('\n')?.split_whitespace();
        match words.next()? {
            "lost-entries" => Some(Self::LostEntries),
            "wrong-hash" => words.map(|id| id.parse().ok()).collect::<Option<_>>().map(Self::WrongHash),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("../../tests/data/quarantine-1");

    #[test]
    fn version_1_is_read_and_written() {
        let marker = Marker::parse(VERSION_1).unwrap();
        assert_eq!(marker, Marker::WrongHash(vec![MemberId(0x8e9e_05c5_2164_694d), MemberId(0x1f)]));
        assert_eq!(marker.text(), VERSION_1);
        assert_eq!(Marker::parse(&Marker::LostEntries.text()), Some(Marker::LostEntries));
    }

    #[test]
    fn a_file_that_cannot_be_understood_keeps_the_member_from_starting() {
        let disk = env::sim::SimDisk::new();
        let dir = Path::new("member");
        disk.create_dir_all(dir, 0o700).unwrap();
        assert_eq!(Marker::load(&disk, dir), None);
        small_file::replace(&disk, &Marker::path(dir), VERSION_1.replacen(" 1\n", " 2\n", 1).as_bytes())
            .unwrap();
        assert_eq!(Marker::load(&disk, dir), Some(Marker::LostEntries));
    }

    /// Returns the marker of an outvoted member after it has lost entries, suffered `damage`, and been repaired.
    fn after_repair(damage: impl FnOnce(&env::sim::SimDisk, &Path)) -> Option<Marker> {
        let disk = env::sim::SimDisk::new();
        let dir = Path::new("member");
        disk.create_dir_all(dir, 0o700).unwrap();
        Marker::WrongHash(vec![MemberId(2)]).save(&disk, dir).unwrap();
        Marker::LostEntries.save(&disk, dir).unwrap();
        damage(&disk, &dir.join(EARLIER_NAME));

        assert!(crate::repair::outvoted::is_unpreserved(&disk, dir));
        Marker::clear_lost_entries(&disk, dir).unwrap();
        Marker::load(&disk, dir)
    }

    #[test]
    fn an_unreadable_record_neither_ends_a_quarantine_nor_asks_for_another_repair() {
        assert_eq!(after_repair(|_, _| {}), Some(Marker::WrongHash(vec![MemberId(2)])));

        let without_ids = Some(Marker::WrongHash(Vec::new()));
        assert_eq!(after_repair(|disk, path| disk.fail_reads(path, 0..1)), without_ids);
        assert_eq!(after_repair(|disk, path| disk.overwrite(path, 0, b"garbled")), without_ids);
    }

    #[test]
    fn a_failed_lookup_does_not_pass_for_a_preserved_database() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("loop", dir.path().join("loop")).unwrap();

        assert!(!crate::repair::outvoted::is_unpreserved(&env::real::RealDisk, dir.path()));
        assert!(crate::repair::outvoted::is_unpreserved(&env::real::RealDisk, &dir.path().join("loop")));
    }
}
