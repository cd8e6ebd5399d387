//! Compares a replacement for a damaged database with each part of that database that can still be read. This module does
//! no I/O.
//!
//! Below, `known` is a part of the damaged database, and `found` is the same part of the replacement (the *candidate*).
//!
//! | Part | If both are at the same Raft entry | If the candidate is later |
//! |---|---|---|
//! | Members | Equal IDs, roles and peer URLs | Membership changes can lead to them |
//! | Auth status | Equal | No older |
//! | Users and roles | Equal | Equal, if the auth status is |
//! | Revision | Equal | No lower |
//! | Lease IDs | Equal | Not compared |
//! | Key records | Equal | Equal, unless they were compacted |
//!
//! A part that is unreadable in the damaged database is reported as not verified.

use types::{LogPosition, MemberId};

use super::evidence::Evidence;
use super::gate::{Candidate, Objection, recovers_last_commit};
use super::summary::{Members, Records, Summary};

/// What was checked, and what could not be checked, for the server log.
#[derive(Default)]
pub(super) struct Report {
    pub verified: Vec<String>,
    pub unverified: Vec<String>,
}

impl Report {
    /// Records one comparison. `agrees` is `None` if there was nothing to compare with.
    fn add(&mut self, what: &'static str, agrees: Option<bool>) -> Result<(), Objection> {
        match agrees {
            Some(true) => self.verified.push(what.to_owned()),
            Some(false) => return Err(Objection::Differs(what)),
            None => self.unverified.push(what.to_owned()),
        }
        Ok(())
    }
}

/// Fails at the first part that differs.
pub(super) fn compare(evidence: &Evidence, candidate: &Candidate) -> Result<Report, Objection> {
    let nothing = Summary::default();
    let known = evidence.database.as_ref().unwrap_or(&nothing);
    let found = &candidate.compared;

    // An offline tool commits without a Raft entry, so a newer commit counts as later even at the same entry.
    let is_newer_commit = recovers_last_commit(evidence, candidate);
    let must_be_equal = found.position == known.position && !is_newer_commit;

    let mut report = Report::default();
    let LogPosition { index, term } = evidence.checkpoint();
    let relation = if found.position.index == index { "at" } else { "after" };
    report.verified.push(format!("position {relation} index {index} of term {term}"));

    let members = both(known.members.as_ref(), found.members.as_ref(), |known, found| {
        if must_be_equal {
            raft_attributes(known).eq(raft_attributes(found))
        } else {
            members_follow(known, found)
        }
    });
    report.add("members", members)?;

    // Enabling authentication is the only change that does not raise the auth revision.
    let auth = both(known.auth, found.auth, |known, found| {
        if must_be_equal {
            known == found
        } else {
            (found.revision, found.is_enabled) >= (known.revision, known.is_enabled)
        }
    });
    report.add("auth status", auth)?;

    let has_same_accounts = known.auth == found.auth && !is_newer_commit;
    let known_accounts = if has_same_accounts { known.accounts.as_ref() } else { None };
    // Under etcd 3.4, each member salted a password itself.
    let may_be_from_peer = !candidate.source.is_own_data()
        && found.members.as_ref().is_some_and(|members| members.current.len() > 1);
    let accounts = both(known_accounts, found.accounts.as_ref(), |known, found| {
        if may_be_from_peer { known.without_passwords() == found.without_passwords() } else { known == found }
    });
    report.add("users and roles", accounts)?;
    if may_be_from_peer {
        report.unverified.push("passwords".to_owned());
    }

    let revision_agrees =
        |known: i64, found: i64| if must_be_equal { found == known } else { found >= known };
    report.add("revision", both(known.revision, found.revision, revision_agrees))?;

    let known_leases = if must_be_equal { known.lease_ids.as_ref() } else { None };
    report.add("leases", both(known_leases, found.lease_ids.as_ref(), |known, found| known == found))?;

    match candidate.records {
        Records { first_difference: Some(revision), .. } => return Err(Objection::OtherRecord(revision)),
        Records { equal: 0, .. } => report.unverified.push("key records".to_owned()),
        Records { equal, .. } => report.verified.push(format!("{equal} key records")),
    }
    Ok(report)
}

fn raft_attributes(members: &Members) -> impl Iterator<Item = (MemberId, bool, &[String])> {
    members.current.values().map(|member| (member.id, member.is_learner, &member.peer_urls[..]))
}

/// Returns whether membership changes can lead from `earlier` to `later`.
fn members_follow(earlier: &Members, later: &Members) -> bool {
    let are_accounted_for = earlier.current.values().all(|member| match later.current.get(&member.id) {
        Some(now) => member.is_learner || !now.is_learner,
        None => later.removed.contains(&member.id),
    });
    are_accounted_for && !earlier.removed.iter().any(|id| later.current.contains_key(id))
}

/// Compares two values if the first is known. A candidate that lacks the value disagrees.
fn both<T>(known: Option<T>, found: Option<T>, agree: impl FnOnce(T, T) -> bool) -> Option<bool> {
    known.map(|known| found.is_some_and(|found| agree(known, found)))
}
