//! Checks that a replacement for a damaged database comes from this member's own cluster. This module does no I/O.
//!
//! Equal IDs do not prove that. Members that were emptied or restored form a new cluster with the same IDs, and so do the
//! members that `--force-new-cluster` has left behind. The *candidate* is the proposed replacement, and the *evidence* is
//! what the member's damaged files still show.

use apply::replay::conf_change;
use membership::ConfChange;
use types::MemberId;

use super::evidence::{DatabaseFile, Evidence};
use super::gate::{Candidate, Objection, Source, require};
use super::summary::{Members, Summary};

/// Requires that a peer's copy lists this member, has seen it run if it has, and agrees with the members in its WAL. A
/// database that is merely outdated may have been copied from elsewhere, so it must list this member too.
pub(super) fn check(evidence: &Evidence, candidate: &Candidate) -> Result<(), Objection> {
    let own = evidence.ids.member;
    let found = &candidate.compared;
    let is_from_peer = matches!(candidate.source, Source::Peer { .. });
    if is_from_peer || evidence.file == DatabaseFile::Outdated {
        require(found.member(own).is_some(), Objection::NotListed)?;
    }

    if is_from_peer {
        require(found.has_seen_running(own) || !evidence.has_run(), Objection::NeverRan)?;
        let members = found.members.as_ref().expect("the candidate lists this member");
        require(members_follow_wal(evidence, members, found.position.index), Objection::OtherMembers)?;
    }
    Ok(())
}

/// Returns whether the WAL's records can lead to `found`, which are the members at `index`. The members that
/// `--force-new-cluster` has removed never learn of it, and may have kept running under the same IDs.
fn members_follow_wal(evidence: &Evidence, found: &Members, index: u64) -> bool {
    let wal::Survey { commit, snapshot, conf_changes, .. } = &evidence.survey;
    let is_known = |id: MemberId| found.current.contains_key(&id) || found.removed.contains(&id);

    let changes = || conf_changes.iter().filter_map(|entry| Some((entry.index, conf_change(entry)?)));

    let lists_removed_member = changes().any(|(at, change)| {
        matches!(change, ConfChange::Remove(id) if at <= index.min(*commit) && found.current.contains_key(&id))
    });
    if lists_removed_member {
        return false;
    }

    // The removals may have been purged. Then the snapshot shows their result, unless the database shows a newer one.
    let is_newer =
        |known: &Summary| known.members.is_some() && known.position.index >= snapshot.position.index;
    if evidence.database.as_ref().is_some_and(is_newer) {
        return true;
    }
    let Some(state) = &snapshot.conf_state else { return true };
    if !state.voters.iter().all(|id| is_known(MemberId(*id))) {
        return false;
    }

    // A sole voter gets other voters only through entries in its own WAL.
    let own = evidence.ids.member;
    let was_sole_voter = state.voters == [own.0];
    let has_other_voters = found.current.values().any(|member| member.id != own && !member.is_learner);
    let has_grown =
        changes().filter(|(at, _)| *at > snapshot.position.index).any(|(_, change)| match change {
            ConfChange::Add(member) => is_known(member.id),
            ConfChange::Promote(id) => is_known(id),
            _ => false,
        });
    !was_sole_voter || !has_other_voters || has_grown
}
