//! The file `member/lost-entries`, which records that a leader has shown this member to lack entries that it acknowledged.
//!
//! ```text
//! retcd-lost-entries 2
//! <the leader's term> <a random number for the override> <the leader's ID>
//! ```
//!
//! Version 1 lacks the leader's ID.
//!
//! The files are sound, and an operator may have reverted them on purpose, so nothing is replaced. The member is admitted,
//! and takes no part in elections until it has caught up. etcd ignores the file.

use std::io;
use std::path::Path;

use env::{Disk, small_file};
use types::MemberId;

use super::{Directory, State};
use crate::log;

const FILE_NAME: &str = "lost-entries";
const FORMAT: &str = "retcd-lost-entries";
const MAX_BYTES: usize = 128;

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostEntries {
    /// The term of the leader that has shown the loss.
    pub term: u64,
    pub nonce: u32,
    /// That leader, unless the file has version 1.
    pub leader: Option<MemberId>,
}

impl LostEntries {
    /// Returns the loss for which a starting member must abstain, and deletes a record that no longer applies.
    pub fn resume(
        disk: &dyn Disk,
        member_dir: &Path,
        directory: &Directory,
        is_enabled: bool,
    ) -> Option<Self> {
        let Some(lost) = Self::load(disk, member_dir) else {
            // Without the term, the member could never stop abstaining, and a quorum may need its vote.
            if !matches!(disk.exists(&member_dir.join(FILE_NAME)), Ok(false)) {
                log::warn!(
                    "cannot read member/lost-entries, so this member votes although it may lack entries that it acknowledged"
                );
            }
            return None;
        };

        // A sole voter has no other leader to wait for.
        let may_abstain = is_enabled && directory.state == State::Continued && !directory.is_sole_voter();
        if may_abstain && !directory.overrides.contains(&lost.token()) {
            return Some(lost);
        }

        log::warn!(
            "ignoring that this member has lost entries, because of its flags or because its data were replaced"
        );
        Self::forget(disk, member_dir);
        None
    }

    /// Stores the record, unless this loss is recorded already.
    pub fn record(self, disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        if Self::load(disk, member_dir).is_some_and(|earlier| earlier.term >= self.term) {
            return Ok(());
        }

        let Self { term, nonce, leader } = self;
        let text = match leader {
            Some(leader) => format!("{FORMAT} 2\n{term} {nonce:08x} {leader}\n"),
            None => format!("{FORMAT} 1\n{term} {nonce:08x}\n"),
        };
        small_file::replace(disk, &member_dir.join(FILE_NAME), text.as_bytes())
    }

    /// Deletes the record. One that remains has no effect once the WAL has an entry of a later term.
    pub fn forget(disk: &dyn Disk, member_dir: &Path) {
        if let Err(error) =
            disk.remove_file(&member_dir.join(FILE_NAME)).and_then(|()| disk.sync_dir(member_dir))
        {
            log::warn!("failed to delete member/lost-entries", "error" => error.to_string());
        }
    }

    /// Logs why the member abstains, and how to end that.
    pub fn log(self) {
        let flag = format!("--override-refusal={}", self.token());
        let message = format!(
            "this member has lost entries that it acknowledged. It neither votes nor campaigns until it has caught up with a \
             leader that was elected without it. Start all other members. If they still have no leader, as after reverting \
             several disks, this member's vote is needed, which can lose acknowledged writes. To accept that, restart it with \
             {flag}"
        );
        log::warn!(&message, "reason-code" => "lost-entries", "override" => flag, "term" => self.term);
    }

    fn token(self) -> String {
        format!("lost-entries-{:08x}", self.nonce)
    }

    fn load(disk: &dyn Disk, member_dir: &Path) -> Option<Self> {
        let text = small_file::read_text(disk, &member_dir.join(FILE_NAME), MAX_BYTES)?;
        let fields: Vec<_> = text.strip_suffix('\n')?.split([' ', '\n']).collect();
        let (term, nonce, leader) = match fields[..] {
            [FORMAT, "1", term, nonce] => (term, nonce, None),
            [FORMAT, "2", term, nonce, leader] => (term, nonce, Some(leader.parse().ok()?)),
            _ => return None,
        };
        Some(Self { term: term.parse().ok()?, nonce: u32::from_str_radix(nonce, 16).ok()?, leader })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Overrides;
    use super::*;

    const VERSION_1: &str = include_str!("../../tests/data/lost-entries-1");
    const VERSION_2: &str = include_str!("../../tests/data/lost-entries-2");

    #[test]
    fn each_version_is_kept_until_its_own_token_overrides_it() {
        check_version(VERSION_1, None);
        check_version(VERSION_2, Some(MemberId(0x8e9e_05c5_2164_694d)));
    }

    fn check_version(text: &str, leader: Option<MemberId>) {
        let disk = env::sim::SimDisk::new();
        let dir = Path::new("member");
        let resume = |token: &str| {
            let directory = Directory { overrides: Overrides(token.to_owned()), ..Directory::default() };
            LostEntries::resume(&disk, dir, &directory, true)
        };
        disk.create_dir_all(dir, 0o700).unwrap();

        let first = LostEntries { term: 7, nonce: 0x00c0_ffee, leader };
        let second = LostEntries { nonce: 1, ..first };
        first.record(&disk, dir).unwrap();
        second.record(&disk, dir).unwrap();
        assert_eq!(small_file::read_text(&disk, &dir.join(FILE_NAME), MAX_BYTES).unwrap(), text);

        assert_eq!(resume("lost-entries"), Some(first));
        assert_eq!(resume("lost-entries-00c0ffee"), None);
        assert_eq!(resume(""), None);

        second.record(&disk, dir).unwrap();
        assert_eq!(resume("lost-entries-00c0ffee"), Some(second));
    }
}
