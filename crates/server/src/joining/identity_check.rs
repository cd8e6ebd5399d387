//! Checks that the data directory belongs to this member. Directories do get copied, swapped or mounted in the wrong
//! place.
//!
//! - **The directory of another member.** Two processes would use one member ID. This is detected if the configured
//!   name and peer URLs both differ from the stored ones, and a member answers at the stored URLs.
//! - **The directory of another cluster.** The other members would reject every connection. This is detected if a
//!   quorum reports another cluster ID.
//! - **A directory from before a restore.** The other members were restored from a backup, but this one was not. This
//!   is detected if the member has run before, but a quorum has never seen it run.
//!
//! **Limit.** The last check needs answers from a quorum. A single restored peer looks like one that lags, and may need
//! this member's vote, so the member enters Raft after [`GATE_TIMEOUT`]. Once a quorum has suggested a restore, the
//! member waits for its peers even if they only lagged and one of them has failed since. A restart ends that wait.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use api::grpc::Workers;
use futures_util::StreamExt;
use futures_util::future::join_all;
use membership::Member;
use peer::{Client, RemoteCluster};
use tokio::sync::watch;
use types::{ClusterId, MemberId, quorum};

use super::old_peers::Guard;
use super::restored::{PeerQuery, PeerVerdict, StartupGate, WARNING_INTERVAL};
use crate::driver::Fatal;
use crate::log;
use crate::node::Node;
use crate::start::bootstrap::{Options, Parts};

/// If the member is not serving clients after this time, it checks whether its data directory belongs to a different
/// cluster than its peers.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between two rounds of asking the peers whether they know this member. It starts at `INTERVAL` and
/// grows to `MAX_INTERVAL`. Incoming Raft messages are dropped until enough peers have confirmed.
const INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// How long a restarting member drops incoming Raft messages while it waits for its peers to confirm that they know
/// it. After that it accepts the messages without confirmation, unless the answers so far suggest that a quorum was
/// restored from a backup without this member.
pub(super) const GATE_TIMEOUT: Duration = Duration::from_secs(3);

/// The data directory belongs to another member that is running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{data_dir} is the data directory of member {owner} ({id}), which is running at {url}. Start {name} with its own data directory. \
     If that is lost, replace the member: etcdctl member remove, empty the directory, etcdctl member add, start with \
     --initial-cluster-state=existing"
)]
pub struct DirectoryInUse {
    data_dir: String,
    owner: String,
    id: MemberId,
    url: String,
    name: String,
}

/// Checks whether the owner of the data directory is running elsewhere. `owner` is the member as stored in the
/// directory.
///
/// # Errors
/// The owner is running elsewhere.
pub async fn check_owner(
    client: &Client,
    cluster: ClusterId,
    owner: &Member,
    options: &Options,
) -> Result<(), DirectoryInUse> {
    let is_renamed = !owner.attributes.name.is_empty() && owner.attributes.name != options.name;
    let has_moved = !owner.peer_urls.iter().any(|url| options.advertise_peer_urls.contains(url));
    if !is_renamed || !has_moved {
        return Ok(());
    }
    // Ask whether the member that owns this directory is running at its stored peer URLs. The timeout is long so that
    // a busy member has time to answer. That rarely delays startup, because connecting usually fails immediately if
    // nothing listens there.
    match client.quiet().cluster(&owner.peer_urls, options.request_timeout()).await {
        Ok(reported) if reported.id == cluster => Err(DirectoryInUse {
            data_dir: options.data_dir.display().to_string(),
            owner: owner.attributes.name.clone(),
            id: owner.id,
            url: owner.peer_urls.join(","),
            name: options.name.clone(),
        }),
        _ => Ok(()),
    }
}

/// The other members were restored from a backup, but this one was not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{data_dir} holds the data from before the other members were restored from a backup. Keep a copy of it if it may contain the newest \
     data. Then restore this member from the same backup, or replace it: etcdctl member remove {member}, empty the directory, etcdctl \
     member add, start with --initial-cluster-state=existing"
)]
pub struct NotRestored {
    pub data_dir: String,
    pub member: MemberId,
}

/// Asks the peers of a restarting member whether they have seen it run before, and opens `gate` once enough of them
/// have. Until then, the gate drops incoming Raft messages.
///
/// This protects a cluster that was restored from a backup while this member kept its old data. This member would
/// have the longest Raft log, so it could win an election and overwrite the restored data.
pub(super) async fn confirm_identity(query: PeerQuery, client: Client, gate: StartupGate, fatal: Fatal) {
    let (voters, quiet) = (query.voters(), client.quiet());
    let mut evidence = RestoreEvidence::default();
    let mut warned_at = Instant::now();
    let mut pause = INTERVAL;
    loop {
        let mut count = Count::default();
        let mut verdicts = pin!(query.verdicts(&quiet));
        while let Some(verdict) = verdicts.next().await {
            count.add(&verdict);
            if count.is_known(voters) {
                return gate.open();
            }
        }

        evidence.add(&count, voters, Instant::now());
        if evidence.is_conclusive {
            return fatal.stop(query.left_behind().to_string());
        }
        if !evidence.suggests_restore && gate.dropping_for() >= GATE_TIMEOUT {
            // Raft messages are arriving, but too few peers answer this member's queries, probably because
            // connections work in only one direction.
            return gate.open();
        }

        if warned_at.elapsed() >= WARNING_INTERVAL {
            query.warn_of_waiting(&client).await;
            warned_at = Instant::now();
        }
        pause = if gate.dropping_for().is_zero() { MAX_INTERVAL.min(pause * 5 / 4) } else { INTERVAL };
        tokio::time::sleep(pause).await;
    }
}

/// Creates the startup gate, which drops incoming Raft messages until the peers have confirmed this member's
/// identity. Confirmation is needed only if the member was restored from a backup or has run before, the cluster has
/// other voters, and `--force-new-cluster` is not set. In all other cases the gate starts open.
pub fn gate(parts: &Parts, setup: &Options, old_peer_guard: Option<Guard>) -> StartupGate {
    let cluster = parts.shared.cluster();
    let own = cluster.member(parts.member_id);
    let ran_before = own.is_some_and(|own| !own.attributes.client_urls.is_empty());
    let has_other_voters = cluster.voters().any(|voter| voter.id != parts.member_id);
    let has_to_ask = has_other_voters && !setup.force_new_cluster && (parts.is_restored || ran_before);
    StartupGate::guarded(!has_to_ask, old_peer_guard)
}

/// Starts up to two tasks that query the peers. If `gate` is closed, one task opens it once the peers have confirmed
/// this member's identity. Another task checks, while the member is not serving clients, whether its data directory
/// belongs to a different cluster.
pub fn start(
    node: &Node,
    workers: &Workers,
    setup: &Options,
    gate: StartupGate,
    is_restored: bool,
    serves: watch::Receiver<bool>,
) {
    let fatal = &node.parts().common.fatal;
    if !gate.is_open() {
        let cluster = node.shared().cluster();
        let query = PeerQuery::to_members(node.id(), &cluster, setup);
        let (client, fatal) = (node.parts().client.clone(), fatal.clone());
        if is_restored {
            workers.spawn_on(0, move || query.settle(client, gate, fatal));
        } else {
            workers.spawn_on(0, move || confirm_identity(query, client, gate, fatal));
        }
    }
    let (waiting, data_dir, fatal) = (node.clone(), setup.data_dir.display().to_string(), fatal.clone());
    workers.spawn_on(0, move || find_cluster(waiting, serves, data_dir, is_restored, fatal));
}

/// Counts the peers' answers to the question whether they have seen this member run before.
#[derive(Default)]
struct Count {
    known: usize,
    new: usize,
    seems_new: usize,
}

impl Count {
    fn add(&mut self, verdict: &PeerVerdict) {
        match verdict {
            PeerVerdict::Known(_) => self.known += 1,
            PeerVerdict::New => self.new += 1,
            PeerVerdict::SeemsNew => self.seems_new += 1,
            PeerVerdict::None | PeerVerdict::Disputed(_) => {}
        }
    }

    /// Returns whether the peers that have seen this member run form a quorum together with this member. One such
    /// peer is not always enough: the other members may have been restored from a backup while both that peer and
    /// this member kept their old data.
    fn is_known(&self, voters: usize) -> bool {
        quorum::is_reached(self.known + 1, voters)
    }

    /// Returns whether a quorum of peers reports that it has never seen this member run. That suggests that those
    /// peers were restored from a backup and this member was not.
    fn may_be_new(&self, voters: usize) -> bool {
        quorum::is_reached(self.new + self.seems_new, voters)
    }
}

/// What all rounds of queries so far say about a restore that left this member out.
#[derive(Default)]
struct RestoreEvidence {
    /// Stays set if the peers stop answering. Otherwise one slow round would open the gate.
    suggests_restore: bool,
    /// When a quorum of retcd peers first reported that it has never seen this member run.
    first_reported_at: Option<Instant>,
    /// The quorum has repeated its report after [`STARTUP_TIMEOUT`]. One report is not enough: the peers may not have
    /// applied the entry with this member's client URLs yet, which they do once they have a leader.
    is_conclusive: bool,
}

impl RestoreEvidence {
    fn add(&mut self, count: &Count, voters: usize, now: Instant) {
        self.suggests_restore |= count.may_be_new(voters);
        if quorum::is_reached(count.new, voters) {
            self.is_conclusive = now - *self.first_reported_at.get_or_insert(now) >= STARTUP_TIMEOUT;
        }
    }
}

/// Checks periodically why the member is not serving clients yet. Stops the member if a quorum of its peers has a
/// different cluster ID, or was restored from a backup without this member.
///
/// A member that was itself just restored is not stopped. Members are often restored one after the other, so it keeps
/// waiting for its peers.
async fn find_cluster(
    node: Node,
    serves: watch::Receiver<bool>,
    data_dir: String,
    is_restored: bool,
    fatal: Fatal,
) {
    let client = node.parts().client.quiet();
    // Stop only if the peers report twice in a row that they have never seen this member run. One report is not enough,
    // because an etcd 3.5 member knows no client URLs until it has replayed its WAL.
    let (mut seemed_left_behind, mut has_warned) = (false, false);
    loop {
        tokio::time::sleep(STARTUP_TIMEOUT).await;
        if *serves.borrow() {
            return;
        }
        let cluster = node.shared().cluster();
        let others: Vec<_> = cluster.voters().filter(|member| member.id != node.id()).collect();
        let (voters, timeout) = (others.len() + 1, node.request_timeout());
        let reported = join_all(others.iter().map(|member| client.cluster(&member.peer_urls, timeout))).await;
        let reported: Vec<_> = reported.into_iter().flatten().collect();
        let own = cluster.member(node.id()).filter(|own| !own.attributes.client_urls.is_empty());
        let is_left_behind = own.is_some() && was_left_behind(node.id(), voters, &reported);
        if is_left_behind && std::mem::replace(&mut seemed_left_behind, is_left_behind) {
            return fatal.stop(NotRestored { data_dir, member: node.id() }.to_string());
        }
        seemed_left_behind = is_left_behind;
        let ids = reported.iter().map(|cluster| cluster.id);
        if let Some(other) = other_cluster(node.cluster_id(), voters, ids) {
            if is_restored {
                log::warn!("this member was restored from a backup, and the other members still run another cluster; waiting \
                    for them. Restore each of them from the same backup, with the same --initial-cluster and \
                    --initial-cluster-token. If only this member was to be repaired, replace it instead: etcdctl member \
                    remove, empty the directory, etcdctl member add, start with --initial-cluster-state=existing",
                    "data-dir" => &data_dir, "local-cluster-id" => node.cluster_id(), "remote-cluster-id" => other);
                continue;
            }
            return fatal.stop(format!(
                "{data_dir} belongs to cluster {}, but the other members run cluster {other}: their data directories, or \
                 --initial-cluster-token, differ. Start this member with its original data directory, or replace it: etcdctl \
                 member remove, empty the directory, etcdctl member add, start with --initial-cluster-state=existing",
                node.cluster_id()
            ));
        }
        if let Some(other) =
            reported.iter().find(|other| other.id != node.cluster_id()).filter(|_| !has_warned)
        {
            has_warned = true;
            log::warn!("a peer reports a different cluster ID, and no quorum shows which cluster is the right one. One member has the \
                wrong data directory, or was restored alone. Start it with its original data directory, or restore \
                all members from the same backup, with the same --initial-cluster-token",
                "data-dir" => &data_dir, "local-cluster-id" => node.cluster_id(), "remote-cluster-id" => other.id);
        }
    }
}

/// Returns whether a quorum of `members` has never seen this member run.
fn was_left_behind(own: MemberId, members: usize, reported: &[RemoteCluster]) -> bool {
    let is_new = |member: &Member| member.id == own && member.attributes.client_urls.is_empty();
    let count = reported.iter().filter(|cluster| cluster.members.iter().any(is_new)).count();
    quorum::is_reached(count, members)
}

/// Returns a cluster ID other than `own` if a quorum of the voters has `reported` that ID. `members` is the number of
/// voters.
fn other_cluster(
    own: ClusterId,
    members: usize,
    reported: impl Iterator<Item = ClusterId>,
) -> Option<ClusterId> {
    let mut counts = BTreeMap::<u64, usize>::new();
    reported.for_each(|id| *counts.entry(id.0).or_default() += 1);
    let most = counts.into_iter().find(|(id, count)| *id != own.0 && quorum::is_reached(*count, members));
    most.map(|(id, _)| ClusterId(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_says_which_cluster_it_is() {
        let check = |members, reported: &[u64]| {
            other_cluster(ClusterId(1), members, reported.iter().copied().map(ClusterId)).map(|id| id.0)
        };
        assert_eq!(check(3, &[2, 2]), Some(2));
        assert_eq!(check(3, &[2]), None, "the other one may be the wrong one");
        assert_eq!(check(3, &[1, 2]), None);
        assert_eq!(check(3, &[1, 1]), None);
        assert_eq!(check(5, &[2, 2, 3]), None);
        assert_eq!(check(2, &[2]), None, "one against one");
    }

    #[test]
    fn members_left_out_of_a_restore_do_not_confirm_each_other() {
        let count = |verdicts: &[PeerVerdict]| {
            let mut count = Count::default();
            verdicts.iter().for_each(|verdict| count.add(verdict));
            count
        };
        let known = || PeerVerdict::Known("http://a:1".to_owned());
        assert!(count(&[known()]).is_known(3));
        assert!(
            !count(&[known(), PeerVerdict::New, PeerVerdict::New, PeerVerdict::New]).is_known(5),
            "both were left out of the restore"
        );
        assert!(count(&[known(), known()]).is_known(5));
        assert!(!count(&[PeerVerdict::SeemsNew, PeerVerdict::SeemsNew]).is_known(3));
        assert!(
            count(&[PeerVerdict::SeemsNew, PeerVerdict::SeemsNew]).may_be_new(3),
            "etcd members were restored"
        );
        assert!(
            !count(&[PeerVerdict::SeemsNew]).may_be_new(3),
            "an etcd member that has not replayed its WAL yet"
        );
    }

    #[test]
    fn a_round_without_answers_neither_refutes_nor_proves_a_restore() {
        let (one, both) = (Count { new: 1, ..Count::default() }, Count { new: 2, ..Count::default() });
        let start = Instant::now();
        let mut evidence = RestoreEvidence::default();

        for (count, elapsed, suggests_restore, is_conclusive) in [
            (&one, Duration::ZERO, false, false),
            (&both, STARTUP_TIMEOUT, true, false),
            (&Count::default(), 2 * STARTUP_TIMEOUT, true, false),
            (&both, 2 * STARTUP_TIMEOUT, true, true),
        ] {
            evidence.add(count, 3, start + elapsed);
            assert_eq!(
                (evidence.suggests_restore, evidence.is_conclusive),
                (suggests_restore, is_conclusive)
            );
        }
    }

    #[test]
    fn a_quorum_reveals_a_member_left_out_of_a_restore() {
        let member = |id, url: Option<&str>| {
            let mut member = Member::new(MemberId(id), Vec::new());
            member.attributes.client_urls = url.into_iter().map(str::to_owned).collect();
            member
        };
        let cluster = |url| RemoteCluster {
            id: ClusterId(1),
            members: vec![member(7, url), member(8, Some("http://b:1"))],
        };
        let (restored, living) = (cluster(None), cluster(Some("http://a:1")));
        let check = |members, reported: &[RemoteCluster]| was_left_behind(MemberId(7), members, reported);
        assert!(check(3, &[restored.clone(), restored.clone()]));
        assert!(!check(3, std::slice::from_ref(&restored)), "the other one may lag");
        assert!(!check(3, &[restored.clone(), living]));
        assert!(!was_left_behind(MemberId(9), 3, &[restored.clone(), restored]), "it was removed");
    }
}
