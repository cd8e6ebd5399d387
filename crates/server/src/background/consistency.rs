//! Detects automatically that members hold different data.
//!
//! The checks in [`super::corruption`] run only if a flag enables them, and trust the leader. This check always runs,
//! and trusts the quorum:
//!
//! 1. A member hashes its store at revision R.
//! 2. It asks the other members for their hash at R or, if they can no longer compute that, for their current hash.
//! 3. Members that agree with a quorum are considered correct. The others are reported in the server log and in a
//!    metric. This check never raises the CORRUPT alarm, because that would stop writes on the correct members too.
//! 4. Each reported member runs the check too, because a member judges only itself. It is quarantined if a quorum of
//!    voters has another hash or revision after the same entries, and released if a quorum agrees with it. Each change
//!    needs the same result twice ([`super::divergence`]).
//!
//! One member runs the check at a time. That is the leader or, because an upstream etcd leader does not run it, a
//! member that has not been asked for its hash recently. Hashing reads the whole store, so the interval grows with the
//! store. Upstream etcd members block writes while they hash, so they are skipped if the store is large.
//! [`super::compaction_hashes`] compares them at any size.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use datadir::admission::REPLACE;
use futures_util::future::join_all;
use membership::Member;
use mvcc::HashKv;
use peer::HashKvError;
use tokio::time::{Instant, sleep, timeout};
use types::{MemberId, quorum};

use super::corruption::{own_hash, suspects};
use super::divergence::{self, Opposition};
use crate::log;
use crate::metrics::migration::Check;
use crate::node::Node;
use crate::node::hashing::{INTERVAL, pause_after};

/// The delay before the check that confirms a newly found difference.
const CONFIRM_AFTER: Duration = Duration::from_secs(3);
/// Members that run upstream etcd are left out of the check if hashing the local store takes longer than this,
/// because etcd blocks writes while it computes a hash.
const MAX_ETCD_HASH_TIME: Duration = Duration::from_millis(100);
/// How long to wait before asking other members for their hashes, so that they can catch up to the revision that this
/// member hashed. It is also the delay before a lagging member is asked again.
const LAG: Duration = Duration::from_millis(300);
/// The number of attempts to get a hash from a member that lags behind.
const LAG_RETRIES: u32 = 3;

/// The hash that another member reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HashReport {
    data: peer::HashKv,
    /// The revision that the hash covers.
    revision: i64,
    /// A Raft index that the other member had already applied when it computed the hash. Upstream etcd does not report
    /// this index, so it is known only after a linearizable read on that member.
    applied: Option<u64>,
}

/// This member's hash and revisions, with which the hashes of the other members are compared.
#[derive(Clone, Copy, Debug)]
struct LocalState {
    hash: HashKv,
    /// This member's applied index after it computed `hash`. Any member that has applied this index must have all the
    /// data that `hash` covers.
    applied: u64,
    /// This member's revision and compaction revision, read after the other members had answered and this member had
    /// caught up with the leader. If another member reported a higher value, its data must be wrong.
    later: (i64, i64),
}

/// Identifies the data of a member. Members with equal data have equal values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DataState {
    /// The member's hash, computed at the same revision and compaction revision as this member's hash.
    Hash(u32),
    /// The member's hash is not comparable, but the revision and compaction revision that it reported already prove
    /// that its data differ from this member's.
    Revisions(i64, i64),
}

pub(super) type Holders = BTreeMap<DataState, Vec<MemberId>>;

/// The result of one check.
struct Comparison {
    hash: HashKv,
    /// How long computing `hash` took.
    hashing: Duration,
    holders: Holders,
    /// The group in `holders` whose members agree with each other, and have another revision than this member.
    other_revision: Option<DataState>,
    /// Whether this member has any key.
    has_keys: bool,
}

/// What a check says about the member that ran it.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// A quorum of voters has its data.
    Confirmed,
    Outvoted(Opposition),
    Undecided,
}

/// Compares the data of all members periodically.
pub async fn watch(node: Node) {
    let health = &node.progress().health;
    divergence::preserve(&node, None).await;

    let mut pause = INTERVAL;
    let mut suspected = Vec::new();
    loop {
        let is_wanted = timeout(pause, node.parts().comparison_wanted.notified()).await.is_ok();
        pause = INTERVAL;
        let has_peers = node.shared().cluster().members().len() > 1;
        let is_due = is_wanted || node.progress().is_leader() || node.progress().may_check();
        if !(has_peers && is_due) && health.outvoted_by().is_none() {
            suspected.clear();
            continue;
        }

        let Some(comparison) = compare(&node).await else { continue };
        let hashing = comparison.hashing;
        pause = pause_after(hashing);
        let suspects = match comparison.has_keys || comparison.holders.len() > 1 {
            true => report(&node, Check::Full, &comparison.hash, &comparison.holders),
            false => Vec::new(),
        };
        if health.is_enabled() {
            judge_self(&node, &comparison).await;
        }

        // Two suspects would otherwise ask each other without a pause.
        if !is_wanted {
            join_all(suspects.iter().map(|suspect| request_comparison(&node, *suspect))).await;
        }
        if !suspects.is_empty() && suspects != suspected {
            pause = CONFIRM_AFTER.max(hashing);
        }
        suspected = suspects;
    }
}

/// Begins or ends this member's quarantine, if a second check confirms `first`.
async fn judge_self(node: &Node, first: &Comparison) {
    let voters = || node.shared().cluster().voters().map(|voter| voter.id).collect::<Vec<_>>();
    let repeat = async || compare(node).await.map(|second| second.standing(&voters()));
    let is_quarantined = node.progress().health.outvoted_by().is_some();

    match first.standing(&voters()) {
        Standing::Outvoted(opposition) if is_quarantined => divergence::explain(node, &opposition).await,
        Standing::Outvoted(_) => {
            if let Some(Standing::Outvoted(opposition)) = repeat().await {
                divergence::convict(node, &opposition).await;
            }
        }
        Standing::Confirmed if is_quarantined && repeat().await == Some(Standing::Confirmed) => {
            divergence::acquit(node).await;
        }
        Standing::Confirmed | Standing::Undecided => {}
    }
}

impl Comparison {
    fn standing(&self, voters: &[MemberId]) -> Standing {
        let HashKv { hash, hash_revision, compact_revision, .. } = self.hash;
        for (state, ids) in &self.holders {
            let group: Vec<MemberId> = voters.iter().filter(|voter| ids.contains(voter)).copied().collect();
            if !quorum::is_reached(group.len(), voters.len()) {
                continue;
            }

            let revision = match *state {
                DataState::Hash(theirs) if theirs == hash => return Standing::Confirmed,
                // At the compaction revision itself, a member may answer with the hash that it computed while compacting.
                DataState::Hash(_) if hash_revision > compact_revision => hash_revision,
                DataState::Revisions(revision, _) if self.other_revision == Some(*state) => revision,
                DataState::Hash(_) | DataState::Revisions(..) => continue,
            };
            return Standing::Outvoted(Opposition { voters: group, revision });
        }
        Standing::Undecided
    }
}

/// Asks another member, whose data seem to differ, to run the check itself.
async fn request_comparison(node: &Node, suspect: MemberId) {
    let cluster = node.shared().cluster();
    let url =
        cluster.member(suspect).filter(|_| suspect != node.id()).and_then(|member| member.peer_urls.first());
    if let Some(url) = url {
        // The next check repeats a request that fails.
        let ids = (node.cluster_id(), node.id());
        let _ = node.parts().client.request_comparison(url, ids, node.request_timeout()).await;
    }
}

/// Asks all other members for their hashes, and groups the members by the data that they hold. Members whose hash
/// cannot be compared are left out.
async fn compare(node: &Node) -> Option<Comparison> {
    let store = &node.parts().store;
    let has_keys = store.live_keys() > 0;
    let started = Instant::now();
    let hash = own_hash(node).await.ok()?;
    let hashing = started.elapsed();

    node.read_index().await.ok()?;
    let applied = node.progress().applied.load(Acquire);
    sleep(LAG).await;
    let cluster = node.shared().cluster();
    let others = cluster.members().filter(|member| member.id != node.id());
    let reports = join_all(others.clone().map(|member| ask(node, member, &hash, hashing))).await;
    node.read_index().await.ok()?;

    let own = LocalState { hash, applied, later: (store.current_revision(), store.compacted_revision()) };
    let reports: Vec<_> =
        others.zip(reports).filter_map(|(member, report)| Some((member, report?))).collect();
    let differing: Vec<_> =
        reports.iter().filter(|(_, report)| own.has_other_revision(report)).copied().collect();
    let group = largest_group(node, &differing, hashing).await;

    let mut holders = Holders::from([(DataState::Hash(hash.hash), vec![node.id()])]);
    for (member, report) in reports {
        let is_grouped = group.as_ref().is_some_and(|(_, ids)| ids.contains(&member.id));
        match own.evaluate(&report) {
            // Without keys, the hash depends on how many deleted records each member's compaction has removed so far.
            Some(DataState::Hash(theirs)) if !has_keys && theirs != hash.hash => {}
            Some(state) if !is_grouped => holders.entry(state).or_default().push(member.id),
            _ => {}
        }
    }

    let other_revision = group.as_ref().map(|(state, _)| *state);
    holders.extend(group);
    Some(Comparison { hash, hashing, holders, other_revision, has_keys })
}

/// Returns the most members in `differing` that agree with each other. Writes continue, so their reports are of different
/// moments. They are asked again for the highest revision that one of them reported.
async fn largest_group(
    node: &Node,
    differing: &[(&Member, HashReport)],
    hashing: Duration,
) -> Option<(DataState, Vec<MemberId>)> {
    let peer::HashKv { current_revision, compact_revision, .. } =
        differing.iter().map(|(_, report)| report.data).max_by_key(|data| data.current_revision)?;
    let wanted = HashKv { hash: 0, hash_revision: current_revision, current_revision, compact_revision };
    let reports = join_all(differing.iter().map(|(member, _)| ask(node, member, &wanted, hashing))).await;

    let mut groups = BTreeMap::<_, Vec<MemberId>>::new();
    for ((member, _), report) in differing.iter().zip(reports) {
        let Some(HashReport { data, revision, .. }) = report else { continue };
        groups
            .entry((DataState::Revisions(revision, data.compact_revision), data.hash))
            .or_default()
            .push(member.id);
    }
    groups.into_iter().map(|((state, _), ids)| (state, ids)).max_by_key(|(_, ids)| ids.len())
}

/// Asks a member for its hash, if possible at the revision of `hash`.
async fn ask(node: &Node, member: &Member, hash: &HashKv, hashing: Duration) -> Option<HashReport> {
    // Allow at least four times the local hashing time, because the other member needs about as long as this member
    // to hash its store.
    let (client, timeout) = (&node.parts().client, node.request_timeout().max(4 * hashing));
    let url = member.peer_urls.first()?;
    if hashing > MAX_ETCD_HASH_TIME && client.applied_index(url, timeout).await.ok()?.is_none() {
        return None;
    }
    let ask = |revision| client.hash_kv_and_index(url, node.cluster_id(), revision, timeout);
    for _ in 0..LAG_RETRIES {
        match ask(hash.hash_revision).await {
            Ok((data, applied)) if data.compact_revision == hash.compact_revision => {
                return Some(HashReport { data, revision: hash.hash_revision, applied });
            }
            Ok(_) | Err(HashKvError::Compacted) => break,
            Err(HashKvError::FutureRevision) => sleep(LAG).await,
            Err(_) => return None,
        }
    }

    // This is etcd's only linearizable read on the peer port. After it, the peer has applied all that this member had.
    let own_applied = node.progress().applied.load(Acquire);
    let has_caught_up = client.quiet().downgrade_enabled(member.id, &[url], timeout).await.is_ok();
    let (data, applied) = ask(0).await.ok()?;
    let applied = applied.or(has_caught_up.then_some(own_applied));
    Some(HashReport { data, revision: data.current_revision, applied })
}

impl LocalState {
    /// Returns whether the other member had applied every entry that the local hash covers.
    fn has_all(&self, reported: &HashReport) -> bool {
        reported.applied.is_some_and(|applied| applied >= self.applied)
    }

    /// Returns whether the same entries have brought the other member to a higher or a lower revision.
    fn has_other_revision(&self, reported: &HashReport) -> bool {
        let revision = reported.data.current_revision;
        revision > self.later.0 || (self.has_all(reported) && revision < self.hash.hash_revision)
    }

    /// Evaluates a report. Returns `None` if it cannot be compared with the local hash.
    fn evaluate(&self, reported: &HashReport) -> Option<DataState> {
        let (revision, compacted) = (reported.data.current_revision, reported.data.compact_revision);
        let has_other_compaction =
            compacted > self.later.1 || (self.has_all(reported) && compacted < self.hash.compact_revision);
        if self.has_other_revision(reported) || has_other_compaction {
            return Some(DataState::Revisions(revision, compacted));
        }
        let is_comparable =
            (reported.revision, compacted) == (self.hash.hash_revision, self.hash.compact_revision);
        is_comparable.then_some(DataState::Hash(reported.data.hash))
    }
}

/// Records the result of a check in the server log and the metrics. Returns the suspects.
pub(super) fn report(node: &Node, check: Check, hash: &HashKv, holders: &Holders) -> Vec<MemberId> {
    let cluster = node.shared().cluster();
    let suspects = suspects(holders, cluster.members().len());
    let metrics = node.metrics();
    let compared: usize = holders.values().map(Vec::len).sum();
    let result = match (suspects.is_empty(), compared == cluster.members().len()) {
        (false, _) => "different",
        (true, true) => "same",
        (true, false) => "incomplete",
    };
    match (check, result) {
        // The member that differed may be the one that could not be compared.
        (Check::Compaction, "incomplete") => {}
        (Check::Full, "same") => {
            [Check::Full, Check::Compaction].into_iter().for_each(|check| metrics.set_suspects(check, &[]))
        }
        _ => metrics.set_suspects(check, &suspects),
    }
    let results = holders
        .iter()
        .flat_map(|(state, ids)| ids.iter().map(|id| (*id, *state == DataState::Hash(hash.hash))));
    metrics.compared(&cluster, hash.hash_revision, results.filter(|(id, _)| *id != node.id()));
    metrics.data_checks.inc([result]);

    if suspects.is_empty() {
        log::debug!("compared the data of the members", "revision" => hash.hash_revision,
            "compared-members" => compared as u64, "members" => cluster.members().len() as u64);
        return suspects;
    }
    let name = |id: &MemberId| {
        let name = cluster.member(*id).map(|member| member.attributes.name.as_str()).unwrap_or_default();
        format!("{name} ({id})")
    };
    let groups: Vec<String> = holders
        .iter()
        .map(|(state, ids)| {
            let ids: Vec<String> = ids.iter().map(name).collect();
            format!("{}: {state}", ids.join(", "))
        })
        .collect();
    let who = match suspects[..] {
        [MemberId(0)] => "unknown, because no majority of the members has identical data".to_owned(),
        _ => suspects.iter().map(name).collect::<Vec<_>>().join(", "),
    };
    let remedy = format!(
        "{}keep a copy of each side's data, and determine which side you want. The majority may be the wrong one. To keep its \
         data, replace each other member: {REPLACE}. Otherwise restore all members from a snapshot of the wanted side",
        if check == Check::Compaction { "stop the migration, " } else { "" }
    );
    log::error!("members hold different data", "members-that-differ" => who, "revision" => hash.hash_revision,
        "compact-revision" => hash.compact_revision, "found" => &groups, "remedy" => remedy);
    suspects
}

impl std::fmt::Display for DataState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Hash(hash) => write!(f, "hash {hash}"),
            Self::Revisions(revision, compacted) => {
                write!(f, "revision {revision}, compacted at {compacted}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: LocalState = LocalState {
        hash: HashKv { hash: 7, compact_revision: 3, hash_revision: 9, current_revision: 9 },
        applied: 50,
        later: (12, 3),
    };

    fn reported(hash: u32, revision: i64, compact_revision: i64, current_revision: i64) -> HashReport {
        let data = peer::HashKv { hash, compact_revision, hash_revision: revision, current_revision };
        HashReport { data, revision, applied: None }
    }

    #[test]
    fn hashes_are_compared_only_at_equal_revisions() {
        assert_eq!(OWN.evaluate(&reported(7, 9, 3, 11)), Some(DataState::Hash(7)));
        assert_eq!(OWN.evaluate(&reported(8, 9, 3, 9)), Some(DataState::Hash(8)));
        assert_eq!(OWN.evaluate(&reported(8, 8, 3, 8)), None, "it is behind");
        assert_eq!(OWN.evaluate(&reported(8, 9, 2, 9)), None, "it has not compacted yet");
    }

    #[test]
    fn impossible_revisions_are_a_difference() {
        assert_eq!(
            OWN.evaluate(&reported(7, 9, 3, 13)),
            Some(DataState::Revisions(13, 3)),
            "it is ahead of the Raft log"
        );
        assert_eq!(OWN.evaluate(&reported(7, 9, 4, 9)), Some(DataState::Revisions(9, 4)));
        let applied = |applied, reported| HashReport { applied: Some(applied), ..reported };
        assert_eq!(OWN.evaluate(&applied(49, reported(8, 8, 3, 8))), None, "still applying");
        assert_eq!(
            OWN.evaluate(&applied(50, reported(8, 8, 3, 8))),
            Some(DataState::Revisions(8, 3)),
            "a revision is missing"
        );
        assert_eq!(OWN.evaluate(&applied(60, reported(8, 11, 2, 11))), Some(DataState::Revisions(11, 2)));
        assert_eq!(OWN.evaluate(&applied(60, reported(7, 9, 3, 12))), Some(DataState::Hash(7)));
    }

    #[test]
    fn a_member_is_judged_only_by_a_quorum_of_voters_that_agree() {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
        let standing = |state, others: &[u64], other_revision| {
            let mut holders = Holders::from([(DataState::Hash(OWN.hash.hash), ids(&[1]))]);
            holders.entry(state).or_default().extend(ids(others));
            Comparison { hash: OWN.hash, hashing: Duration::ZERO, holders, other_revision, has_keys: true }
                .standing(&ids(&[1, 2, 3]))
        };
        let outvoted = |revision| Standing::Outvoted(Opposition { voters: ids(&[2, 3]), revision });

        assert_eq!(standing(DataState::Hash(7), &[2], None), Standing::Confirmed);
        assert_eq!(standing(DataState::Hash(7), &[4], None), Standing::Undecided, "a learner agrees");
        assert_eq!(standing(DataState::Hash(8), &[2, 3], None), outvoted(9));
        assert_eq!(standing(DataState::Hash(8), &[2, 4], None), Standing::Undecided, "a learner differs");
        assert_eq!(
            standing(DataState::Revisions(9, 4), &[2, 3], None),
            Standing::Undecided,
            "only a compaction differs"
        );
        for revision in [5, 100] {
            let state = DataState::Revisions(revision, 3);
            assert_eq!(standing(state, &[2, 3], Some(state)), outvoted(revision));
            assert_eq!(standing(state, &[2], Some(state)), Standing::Undecided);
        }
    }

    #[test]
    fn the_quorum_decides_whichever_member_checks() {
        let check = |groups: &[&[u64]], members| {
            let ids = |ids: &&[u64]| ids.iter().copied().map(MemberId).collect::<Vec<_>>();
            let groups = groups.iter().map(ids).zip(0..);
            let holders: Holders = groups.map(|(ids, hash)| (DataState::Hash(hash), ids)).collect();
            suspects(&holders, members).iter().map(|id| id.0).collect::<Vec<_>>()
        };
        assert_eq!(check(&[&[1, 2, 3]], 3), [0; 0]);
        assert_eq!(check(&[&[1]], 3), [0; 0], "no other member was compared");
        assert_eq!(check(&[&[1, 2], &[3]], 3), [3]);
        assert_eq!(check(&[&[1], &[2, 3]], 3), [1], "the member that runs the check differs");
        assert_eq!(check(&[&[5], &[1, 2, 3], &[4]], 5), [4, 5]);
        assert_eq!(check(&[&[1], &[2]], 2), [0]);
        assert_eq!(check(&[&[1], &[2]], 3), [0], "a member that does not answer supports neither side");
    }
}
