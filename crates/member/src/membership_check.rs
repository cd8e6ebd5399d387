//! Checks that Raft counts the voters that the database lists. With other voters, a minority could commit writes.

use types::ConfState;

/// Returns whether Raft's voters equal the stored ones. Both must be as of the same index.
///
/// `base` is the configuration with which Raft started, or that of the last snapshot from the leader. A snapshot can
/// disagree with its own database, as some of etcd's do. That is no fault of this member, and a peer must not be able to
/// stop it.
///
/// # Panics
/// Panics if a configuration change has introduced a difference since `base`. A restart takes the stored voters.
pub(crate) fn compare(base: &ConfState, raft: &ConfState, stored: &ConfState) -> bool {
    let mut is_equal = true;
    for id in raft.voters.iter().chain(&stored.voters) {
        let is_voter = raft.voters.contains(id);
        if is_voter == stored.voters.contains(id) {
            continue;
        }

        assert!(
            is_voter == base.voters.contains(id),
            "Raft's voters {:x?} differ from the stored voters {:x?}; restart this member",
            raft.voters,
            stored.voters
        );
        is_equal = false;
    }
    is_equal
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(ids: &[u64]) -> ConfState {
        ConfState::new(ids.to_vec(), Vec::new())
    }

    #[test]
    fn a_difference_that_came_with_a_snapshot_is_only_reported() {
        assert!(compare(&voters(&[1]), &voters(&[1, 2]), &voters(&[1, 2])));
        assert!(!compare(&voters(&[1]), &voters(&[1, 2]), &voters(&[1, 2, 9])));
        assert!(!compare(&voters(&[1, 9]), &voters(&[1, 2, 9]), &voters(&[1, 2])));
    }

    #[test]
    #[should_panic = "differ from the stored voters"]
    fn a_voter_that_only_raft_has_demoted_stops_the_member() {
        compare(&voters(&[1, 2, 3]), &voters(&[1, 2]), &voters(&[1, 2, 3]));
    }

    #[test]
    #[should_panic = "differ from the stored voters"]
    fn a_voter_that_only_raft_has_added_stops_the_member() {
        compare(&voters(&[1, 2]), &voters(&[1, 2, 3]), &voters(&[1, 2]));
    }
}
