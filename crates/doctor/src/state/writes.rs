//! Decides whether a cluster accepts writes.

use serde::Serialize;
use types::quorum;

use super::{Cluster, Contact, Member, State, is_stalled};
use crate::text::plain;

/// Whether a cluster accepts writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Writes {
    /// `None` if it is unknown.
    pub accepted: Option<bool>,
    /// The answer and its evidence, as one sentence.
    pub text: String,
}

impl Writes {
    fn new(accepted: Option<bool>, evidence: &str) -> Self {
        let answer = match accepted {
            Some(true) => "The cluster accepts writes",
            Some(false) => "The cluster does NOT accept writes",
            None => "It is unknown whether the cluster accepts writes",
        };
        Self { accepted, text: format!("{answer}: {}.", plain(evidence)) }
    }
}

impl Cluster {
    pub fn writes(&self) -> Writes {
        if !self.conflicts.is_empty() {
            return Writes::new(None, "the endpoints do not agree on one cluster");
        }
        if self.reports().next().is_none() {
            return self.writes_without_login();
        }

        if let Some(alarm) = self.alarm() {
            return Writes::new(Some(false), &format!("the {alarm} alarm is active"));
        }
        if let Some(full) = self.members.iter().find(|member| member.quota_share() >= Some(1.0)) {
            return Writes::new(Some(false), &format!("the database of {} has reached its quota", full.name));
        }

        // Members with stalled disks can still confirm a read.
        let cannot_commit = |member: &&Member| {
            matches!(member.state(), State::Down | State::NoLeader) || member.health().is_some_and(is_stalled)
        };
        let voters = self.voters().count();
        let failed = self.voters().filter(cannot_commit).count();
        let is_confirmed = self.voters().any(|member| member.contact == Contact::Confirmed);
        let down = self.voters().filter(|member| member.state() == State::Down).count();
        if is_confirmed && !quorum::is_reached(voters - down, voters) {
            return Writes::new(None, "a quorum has confirmed a read, but too few voters answer from here");
        }
        if !quorum::is_reached(voters - failed, voters) {
            let faults = match (down, failed - down) {
                (_, 0) => format!("{down} of {voters} voters down"),
                (0, running) => format!("{running} of {voters} voters stalled or without a leader"),
                (_, running) => {
                    format!("{down} of {voters} voters down, and {running} stalled or without a leader")
                }
            };
            let evidence = format!("it has no quorum, with {faults}");
            return Writes::new(Some(false), &evidence);
        }

        if !is_confirmed {
            let are_all_examined = self.voters().all(|member| member.state() != State::Unknown);
            return Writes::new(
                are_all_examined.then_some(false),
                "no member has served a linearizable read",
            );
        }

        // A stalled leader can bridge a broken link for only a few seconds.
        let working = self.voters().filter(|member| !cannot_commit(member));
        let reaches_quorum = |one: &Member| {
            let linked = working
                .clone()
                .filter(|other| other.id == one.id || one.is_linked_with(other) != Some(false));
            quorum::is_reached(linked.count(), voters)
        };
        if !working.clone().any(reaches_quorum) {
            return Writes::new(
                None,
                "a read was confirmed, but no voter is connected to a quorum with working disks",
            );
        }

        match self.test_entry.failure() {
            Some(reason) => Writes::new(None, &format!("a test entry was not committed ({reason})")),
            None => Writes::new(Some(true), "a quorum has confirmed a read, and no alarm is active"),
        }
    }

    fn writes_without_login(&self) -> Writes {
        let voters = self.voters().count();
        let down = self.voters().filter(|member| member.state() == State::Down).count();

        match self.readiness.iter().min_by_key(|(_, result)| result.is_err()) {
            Some((url, Ok(()))) => {
                Writes::new(Some(true), &format!("no login was possible, but /readyz passes at {url}"))
            }
            Some((_, Err(_))) if voters > 0 && !quorum::is_reached(voters - down, voters) => {
                Writes::new(Some(false), &format!("it has no quorum, with {down} of {voters} voters down"))
            }
            Some((url, Err(reason))) => {
                Writes::new(None, &format!("no login was possible, and at {url}, {reason}"))
            }
            None => Writes::new(None, "no endpoint has returned its state and the member list"),
        }
    }
}
