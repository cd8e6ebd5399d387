//! Decides whether a starting member may take part in Raft, from its data directory and from what its peers say. The table
//! is at [`decide`]. This module does no I/O.
//!
//! - A directory is *new* (empty), *restored* from a backup, *forced* by `--force-new-cluster`, or *continued*.
//! - A member's *origin* identifies the data from which its cluster began: an empty store, or one particular backup.
//! - A peer *has seen a member run* if it lists client URLs for it, which a member publishes when it first runs.
//! - A peer *confirms* this member if its answer shows that the two share one history.
//! - A *caller* is a member that has dialled this one while it starts.

use std::time::Duration;

use membership::Member;
use peer::{Caller, RemoteCluster};
use types::{ClusterId, MemberId, quorum};

use super::{Directory, Origin, State};

/// How long an etcd peer must keep saying that it has never seen a restored member run. etcd 3.5 says that about every
/// member until it has replayed its WAL.
const REPLAY_PERIOD: Duration = Duration::from_secs(3);
/// How long a retcd peer must keep saying the same about a member that has run, because it may only lag. An etcd peer gets
/// twice as long.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(10);
/// How long a member drops Raft messages for lack of answers. Connections may work in only one direction.
pub(super) const GATE_TIMEOUT: Duration = Duration::from_secs(3);

/// What one peer says.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The peer URLs at which it was asked.
    pub urls: Vec<String>,
    pub cluster: RemoteCluster,
    pub is_retcd: bool,
    pub origin: Option<Origin>,
    /// For how long it has said the same about this member.
    pub steady_for: Duration,
}

/// What is known about the other members.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The latest answer of each peer that answers.
    pub answers: Vec<Answer>,
    /// Whether every peer has had the time to answer.
    pub is_complete: bool,
    /// The answer at the peer URLs that the directory stores for itself, if the settings name another member.
    pub owner: Option<Answer>,
    /// The members that have dialled a sole voter.
    pub callers: Vec<Caller>,
    /// The URLs in the answers that lead to a forced member's own listeners.
    pub local_urls: Vec<String>,
    /// For how long Raft messages have arrived and been dropped.
    pub dropping_for: Duration,
    /// Whether an earlier verdict was [`Reason::LeftOut`]. Peers that stop answering do not refute it.
    pub seemed_left_out: bool,
}

/// The result of [`decide`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Join,
    Wait(Objection),
    Refuse(Objection),
}

/// Why a member may not join, and which peers show that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Objection {
    pub reason: Reason,
    pub witnesses: String,
}

/// The reasons in the table of [`decide`]. An ID is that of the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    DirectoryInUse,
    NotLost,
    Emptied,
    Removed,
    AddressInUse(ClusterId),
    RestoredAlone,
    UnknownMembers,
    ClusterRunning,
    OtherData,
    LeftOut,
    OtherCluster(ClusterId),
    TwoClusters(ClusterId),
    Unconfirmed,
}

/// Decides whether the member may take part in Raft. The first row that applies and is not overridden counts. If none
/// does, the member joins.
///
/// | Directory | Finding | Verdict |
/// |---|---|---|
/// | Of another member | That member is running | Refuse: `DirectoryInUse` |
/// | Forced | A quorum runs without this member, and lists its address | Refuse: `NotLost` |
/// | New, sole voter | A member of its cluster calls | Refuse: `Emptied` |
/// | | A member of another cluster calls | Refuse: `AddressInUse` |
/// | Restored, sole voter | `--initial-cluster` names several members, and the stored peer URL is not this one's | Refuse: `RestoredAlone` |
/// | | Any member calls, or one in `--initial-cluster` runs | Refuse: `AddressInUse` |
/// | Continued, sole voter | A member of its cluster calls, and lists another voter that has run and that it has not removed | Refuse: `UnknownMembers` |
/// | New | A peer has seen it run | Refuse: `Emptied` |
/// | | A peer of its cluster has seen others run, and does not list it | Refuse: `Removed` |
/// | | A peer has another origin | Refuse: `OtherData` |
/// | | A quorum has another cluster ID | Refuse: `OtherCluster` |
/// | | A peer of another cluster lists its address | Refuse: `AddressInUse` |
/// | Restored | A peer has seen it run, and it is a quorum or no peer was restored | Refuse: `ClusterRunning` |
/// | | A peer has seen it run | Wait: `ClusterRunning` |
/// | | A peer has another origin, and no quorum has this one's | Wait: `OtherData` |
/// | | A quorum has another cluster ID | Wait: `OtherCluster` |
/// | Continued | A quorum has another cluster ID | Refuse: `OtherCluster` |
/// | | A quorum has another origin, or lastingly has never seen it run | Refuse: `LeftOut` |
/// | | No quorum confirms it, and a peer has another origin or a quorum has never seen it run | Wait: `LeftOut` |
/// | Any with other voters | No quorum confirms it. Unless it is restored, this ends after `GATE_TIMEOUT` | Wait: `Unconfirmed`, or `TwoClusters` if a peer has another cluster ID |
///
/// A restored member waits where it can, because its answers keep empty and outdated peers from forming a cluster without
/// it.
pub fn decide(directory: &Directory, survey: &Survey) -> Verdict {
    let facts = Facts { directory, survey };

    // Each row is `None` unless it applies.
    let mut rows = vec![facts.directory_in_use()];
    rows.extend(match directory.state {
        State::Forced => vec![facts.not_lost()],
        State::New if directory.is_sole_voter() => vec![facts.called_while_empty()],
        State::Restored if directory.is_sole_voter() => {
            vec![facts.restored_alone(), facts.expected_by_others()]
        }
        State::Continued if directory.is_sole_voter() => {
            vec![facts.unknown_members()]
        }
        State::New => vec![
            facts.objection(Reason::Emptied, |peer| peer.has_seen_run(directory.id)).map(Verdict::Refuse),
            facts.removed(),
            facts.other_data().map(Verdict::Refuse),
            facts.other_cluster().map(Verdict::Refuse),
            facts.listed_by_other_cluster(),
        ],
        State::Restored => vec![
            facts.cluster_running(),
            if facts.has_origin_of_quorum() { None } else { facts.other_data().map(Verdict::Wait) },
            facts.other_cluster().map(Verdict::Wait),
        ],
        State::Continued => vec![facts.other_cluster().map(Verdict::Refuse), facts.left_out()],
    });

    // The peers that an overridden objection is about will never confirm this member.
    if rows.iter().all(Option::is_none) {
        rows.push(facts.unconfirmed());
    }

    let stands = |verdict: &Verdict| verdict.objection().is_some_and(|found| !directory.is_overridden(found));
    rows.into_iter().flatten().find(stands).unwrap_or(Verdict::Join)
}

impl Verdict {
    /// Returns why the member may not join, if it may not.
    pub fn objection(&self) -> Option<&Objection> {
        match self {
            Self::Join => None,
            Self::Wait(objection) | Self::Refuse(objection) => Some(objection),
        }
    }
}

impl Answer {
    /// Returns whether the peer lists client URLs for the member, which publishes them when it first runs.
    pub(super) fn has_seen_run(&self, id: MemberId) -> bool {
        self.cluster.members.iter().any(|member| member.id == id && has_run(member))
    }
}

fn has_run(member: &Member) -> bool {
    !member.attributes.client_urls.is_empty()
}

struct Facts<'a> {
    directory: &'a Directory,
    survey: &'a Survey,
}

/// The rows of the table.
impl Facts<'_> {
    fn directory_in_use(&self) -> Option<Verdict> {
        let owner = self.survey.owner.as_ref().filter(|owner| self.is_in_cluster(owner))?;
        refuse(Reason::DirectoryInUse, owner.urls.join(","))
    }

    /// The voters are those that the peers report, because they may have changed while this member was down.
    fn not_lost(&self) -> Option<Verdict> {
        for reporter in self.survey.answers.iter().filter(|peer| self.lists_own_address(peer)) {
            let voters: Vec<_> =
                reporter.cluster.members.iter().filter(|member| !member.is_learner).collect();
            let is_running_voter = |peer: &Answer| {
                self.lists_own_address(peer) && voters.iter().any(|voter| voter.peer_urls == peer.urls)
            };

            if quorum::is_reached(self.count(is_running_voter), voters.len()) {
                return refuse(Reason::NotLost, self.witnesses(is_running_voter));
            }
        }
        None
    }

    fn called_while_empty(&self) -> Option<Verdict> {
        match self.survey.callers.iter().find(|caller| caller.cluster == self.directory.cluster) {
            Some(caller) => refuse(Reason::Emptied, caller.peer_urls.clone()),
            None => self.expected_by_others(),
        }
    }

    /// A peer that replays its WAL may not list all initial members yet, but it does once it has seen any of them run.
    fn removed(&self) -> Option<Verdict> {
        let own = self.directory.own()?;
        let has_removed = |peer: &Answer| {
            let members = &peer.cluster.members;
            self.is_in_cluster(peer)
                && members.iter().any(has_run)
                && members.iter().all(|member| member.id != own.id)
        };
        self.objection(Reason::Removed, has_removed).map(Verdict::Refuse)
    }

    fn restored_alone(&self) -> Option<Verdict> {
        let own = self.directory.own()?;
        let names_other_members = self.directory.configured_elsewhere().next().is_some();
        if !names_other_members || self.directory.advertises(own) {
            return None;
        }
        refuse(Reason::RestoredAlone, own.peer_urls.join(","))
    }

    fn expected_by_others(&self) -> Option<Verdict> {
        let callers = self.survey.callers.iter().map(|caller| (caller.cluster, caller.peer_urls.clone()));
        let running = self.survey.answers.iter().map(|peer| (peer.cluster.id, peer.urls.join(",")));
        let (clusters, mut urls): (Vec<_>, Vec<_>) = callers.chain(running).unzip();

        urls.sort_unstable();
        urls.dedup();
        refuse(Reason::AddressInUse(*clusters.first()?), urls.join(", "))
    }

    /// A sole voter stores each addition and promotion before another member can apply it. Only voters that have run
    /// count, because an etcd learner lists every member as a voter until it has received its data.
    fn unknown_members(&self) -> Option<Verdict> {
        let Directory { id, removed, .. } = self.directory;
        let is_other_voter = |member: &Member| {
            !member.is_learner && has_run(member) && member.id != *id && !removed.contains(&member.id)
        };
        let has_grown =
            |peer: &Answer| self.is_in_cluster(peer) && peer.cluster.members.iter().any(is_other_voter);
        self.objection(Reason::UnknownMembers, has_grown).map(Verdict::Refuse)
    }

    fn listed_by_other_cluster(&self) -> Option<Verdict> {
        let lists_address =
            |peer: &&Answer| peer.cluster.members.iter().any(|member| self.is_own_address(member));
        // An unused, empty peer with another token has no data to protect.
        let has_data = |peer: &&Answer| {
            self.lists_own_address(peer) || peer.origin.is_some_and(|origin| origin != Origin::EMPTY)
        };
        let strangers = self.survey.answers.iter().filter(|peer| !self.is_in_cluster(peer));
        let peer = strangers.filter(lists_address).find(has_data)?;
        refuse(Reason::AddressInUse(peer.cluster.id), peer.urls.join(","))
    }

    fn other_data(&self) -> Option<Objection> {
        let describe =
            |peer: &Answer| Some(format!("{} from revision {}", peer.urls.join(","), peer.origin?.revision));
        let peers = self.survey.answers.iter().filter(|peer| self.has_other_origin(peer));

        let witnesses: Vec<String> = peers.filter_map(describe).collect();
        if witnesses.is_empty() {
            return None;
        }
        Some(Objection { reason: Reason::OtherData, witnesses: witnesses.join(", ") })
    }

    fn other_cluster(&self) -> Option<Objection> {
        let mut others =
            self.survey.answers.iter().filter(|peer| !self.is_in_cluster(peer)).map(|peer| peer.cluster.id);
        let id = others.find(|id| self.is_quorum(self.count(|peer| peer.cluster.id == *id)))?;
        self.objection(Reason::OtherCluster(id), |peer| peer.cluster.id == id)
    }

    fn cluster_running(&self) -> Option<Verdict> {
        let objection = self.objection(Reason::ClusterRunning, |peer| self.has_seen_run(peer))?;
        let is_only_restored =
            self.survey.is_complete && self.count(|peer| self.has_never_seen_run(peer)) == 0;

        if is_only_restored || self.is_quorum(self.count(|peer| self.has_seen_run(peer))) {
            Some(Verdict::Refuse(objection))
        } else {
            Some(Verdict::Wait(objection))
        }
    }

    /// This member would have the longest Raft log, so it could win an election and overwrite the restored data.
    fn left_out(&self) -> Option<Verdict> {
        let denies = |peer: &Answer| self.has_run() && self.has_never_seen_run(peer);
        let suggests = |peer: &Answer| self.has_other_origin(peer) || denies(peer);
        let proves = |peer: &Answer| {
            let period = if peer.is_retcd { CATCH_UP_PERIOD } else { 2 * CATCH_UP_PERIOD };
            self.has_other_origin(peer) || (denies(peer) && peer.steady_for >= period)
        };
        if self.is_quorum(self.count(proves)) {
            return self.objection(Reason::LeftOut, proves).map(Verdict::Refuse);
        }

        // A single peer that has never seen this member may only lag, and may need its vote.
        let is_suspect = self.survey.seemed_left_out
            || self.is_quorum(self.count(suggests))
            || self.count(|peer| self.has_other_origin(peer)) > 0;
        if !is_suspect || self.is_confirmed() {
            return None;
        }
        Some(Verdict::Wait(Objection { reason: Reason::LeftOut, witnesses: self.witnesses(suggests) }))
    }

    fn unconfirmed(&self) -> Option<Verdict> {
        let has_timed_out =
            self.directory.state != State::Restored && self.survey.dropping_for >= GATE_TIMEOUT;
        if !self.directory.needs_confirmation() || self.is_confirmed() || has_timed_out {
            return None;
        }

        let objection = match self.survey.answers.iter().find(|peer| !self.is_in_cluster(peer)) {
            Some(peer) => {
                Objection { reason: Reason::TwoClusters(peer.cluster.id), witnesses: peer.urls.join(",") }
            }
            None => Objection { reason: Reason::Unconfirmed, witnesses: String::new() },
        };
        Some(Verdict::Wait(objection))
    }
}

/// The terms that the rows use.
impl Facts<'_> {
    /// Returns whether this member and the peers that share its history are a quorum.
    fn is_confirmed(&self) -> bool {
        let state = self.directory.state;
        let confirms = |peer: &Answer| {
            if self.has_other_origin(peer) {
                false
            } else if state == State::Restored {
                self.has_never_seen_run(peer) && (peer.is_retcd || peer.steady_for >= REPLAY_PERIOD)
            } else if self.has_run() {
                self.has_seen_run(peer)
            } else {
                self.is_in_cluster(peer)
            }
        };

        // A single peer can stop a new or restored member, so each one must have had its turn.
        (state == State::Continued || self.survey.is_complete) && self.is_quorum(self.count(confirms) + 1)
    }

    fn has_run(&self) -> bool {
        self.directory.own().is_some_and(has_run)
    }

    fn has_origin_of_quorum(&self) -> bool {
        self.is_quorum(
            self.count(|peer| self.is_in_cluster(peer) && peer.origin == self.directory.origin) + 1,
        )
    }

    fn is_in_cluster(&self, peer: &Answer) -> bool {
        peer.cluster.id == self.directory.cluster
    }

    fn has_seen_run(&self, peer: &Answer) -> bool {
        self.is_in_cluster(peer) && peer.has_seen_run(self.directory.id)
    }

    fn has_never_seen_run(&self, peer: &Answer) -> bool {
        self.is_in_cluster(peer)
            && peer.cluster.members.iter().any(|member| member.id == self.directory.id && !has_run(member))
    }

    fn has_other_origin(&self, peer: &Answer) -> bool {
        self.is_in_cluster(peer)
            && peer.origin.zip(self.directory.origin).is_some_and(|(theirs, own)| theirs != own)
    }

    /// Returns whether the peer has seen any member run at this member's address.
    fn lists_own_address(&self, peer: &Answer) -> bool {
        peer.cluster.members.iter().any(|member| has_run(member) && self.is_own_address(member))
    }

    fn is_own_address(&self, member: &Member) -> bool {
        self.directory.advertises(member)
            || member.peer_urls.iter().any(|url| self.survey.local_urls.contains(url))
    }

    fn is_quorum(&self, count: usize) -> bool {
        quorum::is_reached(count, self.directory.other_voters().count() + 1)
    }

    fn count(&self, applies: impl Fn(&Answer) -> bool) -> usize {
        self.survey.answers.iter().filter(|peer| applies(peer)).count()
    }

    fn witnesses(&self, applies: impl Fn(&Answer) -> bool) -> String {
        let peers = self.survey.answers.iter().filter(|peer| applies(peer));
        peers.map(|peer| peer.urls.join(",")).collect::<Vec<_>>().join(", ")
    }

    /// Returns an objection if `applies` holds for any peer.
    fn objection(&self, reason: Reason, applies: impl Fn(&Answer) -> bool) -> Option<Objection> {
        if self.count(&applies) == 0 {
            return None;
        }
        Some(Objection { reason, witnesses: self.witnesses(applies) })
    }
}

fn refuse(reason: Reason, witnesses: String) -> Option<Verdict> {
    Some(Verdict::Refuse(Objection { reason, witnesses }))
}
