//! Decides how far a journal trusts an older segment.

use crate::segment::Source;

/// The result of comparing a segment's records with those of the newer sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Agreement {
    Contradicted {
        revision: i64,
    },
    /// They share a record of the segment's last revision.
    Confirmed,
    /// They share an earlier record, or a member.
    SameCluster,
    Unknown,
}

/// Where a segment ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Journal,
    Gap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    Full,
    /// The revisions after the last shared record need `--allow-unverified`.
    Doubted,
    Rejected {
        revision: i64,
    },
}

/// The first row that matches decides.
pub(crate) fn decide(source: Source, agreement: Agreement, reach: Reach) -> Trust {
    match (source, agreement, reach) {
        (_, Agreement::Contradicted { revision }, _) => Trust::Rejected { revision },
        (_, Agreement::Confirmed, _) => Trust::Full,
        // The caller has compared the cluster ID, and a replay is verified against the full backups.
        (Source::Archive, _, _) => Trust::Full,
        // The replay has ended at the Raft position and the revision of a newer snapshot.
        (Source::Wal { has_reached_snapshot: true }, _, _) => Trust::Full,
        // Nothing can confirm it across a gap, which is reported instead.
        (_, Agreement::SameCluster, Reach::Gap) => Trust::Full,
        (_, Agreement::SameCluster, Reach::Journal) | (_, Agreement::Unknown, _) => Trust::Doubted,
    }
}

#[cfg(test)]
mod tests {
    use super::Trust::{Doubted, Full, Rejected};
    use super::*;

    #[test]
    fn every_combination_has_the_expected_trust() {
        let sources = [
            Source::Archive,
            Source::Wal { has_reached_snapshot: true },
            Source::Wal { has_reached_snapshot: false },
            Source::Snapshot,
        ];
        for (agreement, reach, expected) in [
            (Agreement::Contradicted { revision: 7 }, Reach::Journal, [Rejected { revision: 7 }; 4]),
            (Agreement::Contradicted { revision: 7 }, Reach::Gap, [Rejected { revision: 7 }; 4]),
            (Agreement::Confirmed, Reach::Journal, [Full; 4]),
            (Agreement::Confirmed, Reach::Gap, [Full; 4]),
            (Agreement::SameCluster, Reach::Journal, [Full, Full, Doubted, Doubted]),
            (Agreement::SameCluster, Reach::Gap, [Full; 4]),
            (Agreement::Unknown, Reach::Journal, [Full, Full, Doubted, Doubted]),
            (Agreement::Unknown, Reach::Gap, [Full, Full, Doubted, Doubted]),
        ] {
            let decided = sources.map(|source| decide(source, agreement, reach));
            assert_eq!(decided, expected, "{agreement:?}, {reach:?}");
        }
    }
}
