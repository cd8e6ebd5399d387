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
//!    voters has another hash, twice at the same revision and compaction revision.
//!
//! One member runs the check at a time. That is the leader or, because an upstream etcd leader does not run it, a
//! member that has not been asked for its hash recently. Hashing reads the whole store, so the interval grows with the
//! store. Upstream etcd members block writes while they hash, so they are skipped if the store is large.
//! [`super::compaction_hashes`] compares them at any size.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use futures_util::future::join_all;
use membership::Member;
use mvcc::HashKv;
use peer::HashKvError;
use tokio::time::{Instant, sleep, timeout};
use types::MemberId;

use super::corruption::{own_hash, suspects};
use super::health;
use crate::log;
use crate::metrics::migration::Check;
use crate::node::{self, Node};

/// The minimum interval between two checks.
const INTERVAL: Duration = Duration::from_secs(20);
/// The delay before the check that confirms a newly found difference.
const CONFIRM_AFTER: Duration = Duration::from_secs(3);
/// The pause after a check is at least this many times as long as the hashing took.
const PAUSE_FACTOR: u32 = 100;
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
    /// this index.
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

/// Postpones this member's own data consistency checks. Call this when another member asks for this member's hash,
/// which shows that the other member is running the checks. `hashing` is the time that computing the hash took; the
/// delay grows with it.
pub fn suspend_checks(node: &Node, hashing: Duration) {
    node.progress().suspend_checks_until(std::time::Instant::now() + 2 * pause_after(hashing));
}

fn pause_after(hashing: Duration) -> Duration {
    INTERVAL.max(hashing * PAUSE_FACTOR)
}

/// Compares the data of all members periodically.
pub async fn watch(node: Node) {
    let mut pause = INTERVAL;
    let mut suspected = Vec::new();
    loop {
        let is_wanted = timeout(pause, node.progress().health.comparison_wanted.notified()).await.is_ok();
        pause = INTERVAL;
        let is_alone = node.shared().cluster().members().len() < 2;
        if is_alone || !(is_wanted || node.progress().is_leader() || node.progress().may_check()) {
            suspected.clear();
            continue;
        }
        // Skip the check if there are no live keys. The hash then depends on how many deleted records each member's
        // compaction has removed so far, so even correct members can have different hashes.
        if node.parts().store.live_keys() == 0 {
            continue;
        }
        let started = Instant::now();
        let Ok(hash) = own_hash(&node).await else { continue };
        let hashing = started.elapsed();
        pause = pause_after(hashing);
        let Ok(holders) = compare(&node, hash, hashing).await else { continue };
        let suspects = report(&node, Check::Full, &hash, &holders);
        judge_self(&node, hash, hashing, &holders).await;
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

/// Quarantines this member if a quorum of voters contradicts `hash`, and does so again when all hashes are recomputed.
async fn judge_self(node: &Node, hash: HashKv, hashing: Duration, holders: &Holders) {
    let outvoted = |holders: &Holders| {
        let voters: Vec<MemberId> = node.shared().cluster().voters().map(|voter| voter.id).collect();
        let mut hashes = Vec::new();
        for (state, ids) in holders {
            if let DataState::Hash(hash) = state {
                hashes.extend(ids.iter().map(|id| (*id, *hash)));
            }
        }
        member::health::outvoted_by(hash.hash, &voters, &hashes)
    };
    // At the compaction revision itself, a member may answer with the hash that it computed while compacting.
    let is_comparable = hash.hash_revision > hash.compact_revision;
    if !is_comparable || !node.progress().health.awaits_verdict() || outvoted(holders).is_none() {
        return;
    }
    let store = node.parts().store.clone();
    let again = tokio::task::spawn_blocking(move || store.hash_kv(hash.hash_revision)).await;
    let Ok(Ok(again)) = again else { return };
    if (again.hash, again.compact_revision) == (hash.hash, hash.compact_revision)
        && let Ok(holders) = compare(node, hash, hashing).await
        && let Some(agreeing) = outvoted(&holders)
    {
        health::convict(node, agreeing).await;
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
async fn compare(node: &Node, hash: HashKv, hashing: Duration) -> Result<Holders, node::Error> {
    node.read_index().await?;
    let applied = node.progress().applied.load(Acquire);
    sleep(LAG).await;
    let cluster = node.shared().cluster();
    let others = cluster.members().filter(|member| member.id != node.id());
    let common = &hash;
    let requests = others.map(|member| async move { (member.id, ask(node, member, common, hashing).await) });
    let reports = join_all(requests).await;
    node.read_index().await?;
    let store = &node.parts().store;
    let own = LocalState { hash, applied, later: (store.current_revision(), store.compacted_revision()) };
    let mut holders = Holders::from([(DataState::Hash(hash.hash), vec![node.id()])]);
    for (id, reported) in reports {
        if let Some(state) = reported.and_then(|reported| own.evaluate(&reported)) {
            holders.entry(state).or_default().push(id);
        }
    }
    Ok(holders)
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
    let (data, applied) = ask(0).await.ok()?;
    Some(HashReport { data, revision: data.current_revision, applied })
}

impl LocalState {
    /// Evaluates a report. Returns `None` if it cannot be compared with the local hash.
    fn evaluate(&self, reported: &HashReport) -> Option<DataState> {
        let (revision, compacted) = (reported.data.current_revision, reported.data.compact_revision);
        let is_ahead = revision > self.later.0 || compacted > self.later.1;
        let has_all = reported.applied.is_some_and(|applied| applied >= self.applied);
        let lacks = revision < self.hash.hash_revision || compacted < self.hash.compact_revision;
        if is_ahead || (has_all && lacks) {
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
    let (who, remedy) = match suspects[..] {
        [MemberId(0)] => (
            "unknown, because no majority of the members has identical data".to_owned(),
            "determine which member has the correct data, and replace each of the other members: run etcdctl member \
             remove, empty its data directory, then run etcdctl member add",
        ),
        _ if check == Check::Compaction => (
            suspects.iter().map(name).collect::<Vec<_>>().join(", "),
            "stop the migration, and replace the members that differ: for each one, run etcdctl member remove, empty its \
             data directory, then run etcdctl member add",
        ),
        _ => (
            suspects.iter().map(name).collect::<Vec<_>>().join(", "),
            "a retcd member repairs itself unless --self-repair is off. Otherwise replace the members that differ: for \
             each one, run etcdctl member remove, empty its data directory, then run etcdctl member add",
        ),
    };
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
