//! The file `member/space-recovery`, which keeps what is [`Known`] about each other member across restarts.
//!
//! ```text
//! retcd-space-recovery 1
//! <member id in hex> <text form of Known>
//! ```
//! etcd ignores the file. A file that is missing, damaged or of another version is treated as empty. That is safe,
//! because a member that knows less compacts less.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use env::{Disk, small_file};
use types::MemberId;

use super::Known;

const NAME: &str = "space-recovery";
const FIRST_LINE: &str = "retcd-space-recovery 1";
const MAX_BYTES: usize = 64 << 10;

/// Reads the file in `member_dir`.
pub fn load(disk: &dyn Disk, member_dir: &Path) -> BTreeMap<MemberId, Known> {
    small_file::read_text(disk, &member_dir.join(NAME), MAX_BYTES)
        .and_then(|text| parse(&text))
        .unwrap_or_default()
}

/// Replaces the file atomically.
///
/// # Errors
/// A file operation failed.
pub fn save(disk: &dyn Disk, member_dir: &Path, known: &BTreeMap<MemberId, Known>) -> io::Result<()> {
    small_file::replace(disk, &member_dir.join(NAME), text(known).as_bytes())
}

fn text(known: &BTreeMap<MemberId, Known>) -> String {
    let lines: String = known.iter().map(|(id, known)| format!("{:x} {known}\n", id.0)).collect();
    format!("{FIRST_LINE}\n{lines}")
}

fn parse(text: &str) -> Option<BTreeMap<MemberId, Known>> {
    // Require the final newline, because a truncated last line could hold a smaller number than was written.
    let mut lines = text.strip_suffix('\n')?.split('\n');
    lines.next().filter(|line| *line == FIRST_LINE)?;
    let entry = |line: &str| {
        let (id, known) = line.split_once(' ')?;
        Some((MemberId(u64::from_str_radix(id, 16).ok()?), Known::parse(known)))
    };
    lines.map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("../../../tests/data/space-recovery-1");

    #[test]
    fn version_1_is_read_and_written() {
        let known = parse(VERSION_1).unwrap();
        assert_eq!(known.values().filter(|known| matches!(known, Known::Retcd(_))).count(), 3);
        assert_eq!(parse(&text(&known)), Some(known));
    }

    #[test]
    fn a_truncated_file_never_yields_wrong_settings() {
        let whole = parse(VERSION_1).unwrap();
        for length in 0..VERSION_1.len() {
            let part = parse(&VERSION_1[..length]).unwrap_or_default();
            assert!(part.iter().all(|(id, known)| whole[id] == *known), "{length} bytes");
        }
        assert_eq!(parse(&VERSION_1.replacen(" 1\n", " 2\n", 1)), None);
    }
}
