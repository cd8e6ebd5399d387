//! Decides whether a journal trusts an older segment that does not contradict it.

use crate::segment::Source;

/// The result of comparing a segment's records with those of the newer sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// They share a record of the segment's last revision.
    Confirmed,
    /// They share an earlier record, or a member.
    SameCluster,
    Unknown,
}

/// Without trust, the revisions after the last shared record need `--allow-unverified`. The first row that matches decides.
pub(crate) fn is_trusted(source: Source, agreement: Agreement, precedes_gap: bool) -> bool {
    match (source, agreement, precedes_gap) {
        (_, Agreement::Confirmed, _) => true,
        // The caller has compared the cluster ID, and a replay is verified against the full backups.
        (Source::Archive, _, _) => true,
        // The replay has ended at the Raft position and the revision of a newer snapshot.
        (Source::Wal { has_reached_snapshot: true }, _, _) => true,
        // Nothing can confirm it across a gap, which is reported instead.
        (_, Agreement::SameCluster, true) => true,
        (_, Agreement::SameCluster, false) | (_, Agreement::Unknown, _) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_combination_has_the_expected_trust() {
        let sources = [
            Source::Archive,
            Source::Wal { has_reached_snapshot: true },
            Source::Wal { has_reached_snapshot: false },
            Source::Snapshot,
        ];
        for (agreement, precedes_gap, expected) in [
            (Agreement::Confirmed, false, [true; 4]),
            (Agreement::Confirmed, true, [true; 4]),
            (Agreement::SameCluster, false, [true, true, false, false]),
            (Agreement::SameCluster, true, [true; 4]),
            (Agreement::Unknown, false, [true, true, false, false]),
            (Agreement::Unknown, true, [true, true, false, false]),
        ] {
            let decided = sources.map(|source| is_trusted(source, agreement, precedes_gap));
            assert_eq!(decided, expected, "{agreement:?}, {precedes_gap:?}");
        }
    }
}
