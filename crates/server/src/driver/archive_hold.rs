//! Keeps the WAL segments whose entries are not in the backup archive yet.
//!
//! Every member does so, because any of them may take over the uploads. The segments are kept either all or not at all:
//! after a gap, the archive continues with a full backup.

use std::path::Path;

use env::{Disk, OpenMode};

use crate::log;

/// A segment, and the space that keeping it takes beyond `--max-wals`.
pub(super) struct Segment {
    first_index: u64,
    extra_bytes: u64,
}

pub(super) fn segments(disk: &dyn Disk, dir: &Path, max_wals: usize) -> Result<Vec<Segment>, wal::Error> {
    let names = wal::segments(disk, dir)?;
    let extra = if max_wals == 0 { 0 } else { names.len().saturating_sub(max_wals) };

    let segments = names.iter().enumerate().map(|(position, name)| {
        let len = || {
            disk.open(&dir.join(name.file_name()), OpenMode::Read).and_then(|file| file.len()).unwrap_or(0)
        };
        Segment { first_index: name.first_index, extra_bytes: if position < extra { len() } else { 0 } }
    });
    Ok(segments.collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    Nothing,
    /// The entries from this index on must stay.
    From(u64),
    /// The segments have just exceeded the budget, and must be removed at once.
    Exceeded,
}

#[derive(Default)]
pub(super) struct ArchiveHold {
    /// The archived index at which the budget was exceeded. Nothing is kept until the archive advances.
    exceeded_at: Option<u64>,
}

impl ArchiveHold {
    /// `archived` is the last archived index. It is 0 while that is unknown, as after a restart during an outage.
    pub fn decide(&mut self, archived: u64, segments: &[Segment], budget_bytes: u64) -> Hold {
        let is_lost = segments.first().is_none_or(|oldest| archived > 0 && oldest.first_index > archived + 1);
        if is_lost || self.exceeded_at == Some(archived) {
            return Hold::Nothing;
        }

        // A member that takes over compares the last archived chunk with its WAL. It may begin one segment earlier.
        let current = segments.iter().rposition(|segment| segment.first_index <= archived).unwrap_or(0);
        let bytes_from =
            |first: usize| segments[first..].iter().map(|segment| segment.extra_bytes).sum::<u64>();
        if let Some(first) =
            [current.saturating_sub(1), current].into_iter().find(|first| bytes_from(*first) <= budget_bytes)
        {
            self.exceeded_at = None;
            return Hold::From(segments[first].first_index);
        }

        if self.exceeded_at.replace(archived).is_none() {
            log::warn!(
                "stopped keeping WAL segments for the backup archive, which will have a gap unless another member uploads \
                 their entries; check etcdctl backup status, and the free space of this member's WAL disk",
                "last-stored-index" => archived, "kept-bytes" => bytes_from(current), "limit-bytes" => budget_bytes);
        }
        Hold::Exceeded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten segments from index 100 on, of which five are beyond `--max-wals`.
    fn wal() -> Vec<Segment> {
        (1..=10)
            .map(|number| Segment { first_index: 100 * number, extra_bytes: u64::from(number <= 5) })
            .collect()
    }

    #[test]
    fn unarchived_segments_are_kept_within_the_budget() {
        for (archived, budget, expected) in [
            (450, 3, Hold::From(300)),
            (450, 2, Hold::From(400)),
            (450, 1, Hold::Exceeded),
            (1050, 0, Hold::From(900)),
            (0, 5, Hold::From(100)),
            (0, 4, Hold::Exceeded),
            (99, 5, Hold::From(100)),
            (98, 5, Hold::Nothing),
        ] {
            assert_eq!(ArchiveHold::default().decide(archived, &wal(), budget), expected, "{archived}");
        }
    }

    #[test]
    fn nothing_is_kept_after_a_gap_until_the_archive_advances() {
        let mut hold = ArchiveHold::default();
        assert_eq!(hold.decide(0, &wal(), 0), Hold::Exceeded);
        assert_eq!(hold.decide(0, &wal(), 9), Hold::Nothing);
        assert_eq!(hold.decide(450, &wal(), 9), Hold::From(300));
    }
}
