//! Decides whether the voters hold the same keys.
//!
//! A large etcd member is never asked for a hash, because it blocks its writes meanwhile. The evidence is then what the
//! retcd members report about the hashes of recent compactions.
//!
//! A large cluster with only etcd members is therefore not compared.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Goal;
use crate::comparisons::{self, Comparison};
use crate::gather::{Access, HASHED_BYTES, ask_hashes, member_endpoints, settled_revisions};
use crate::observed::{Observed, Seen, Server};
use crate::state::Product;

/// The timeout for hashing a large retcd member.
const LARGE_HASH_TIMEOUT: Duration = Duration::from_secs(600);

/// The end of etcd's error for a revision that a member does not have.
const FUTURE_REVISION: &str = "future revision";

/// An agreement expires after this time, unless nothing has been written since.
const MAX_AGE_SECONDS: i64 = 3600;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Agreement {
    Same,
    Different,
    /// There is only one voter.
    Single,
    #[default]
    Unknown,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Data {
    pub result: Agreement,
    pub text: String,
}

fn voters(observed: &Observed) -> Vec<Server<'_>> {
    let is_voter = |server: &Server<'_>| !server.status.is_learner && !observed.was_removed(server.id);
    observed.servers().into_iter().filter(is_voter).collect()
}

fn is_large(server: &Server<'_>) -> bool {
    server.status.in_use_bytes > HASHED_BYTES
}

pub(super) fn has_large_etcd_voter(observed: &Observed) -> bool {
    voters(observed).iter().any(must_not_hash)
}

pub(super) fn must_not_hash(server: &Server<'_>) -> bool {
    is_large(server) && server.endpoint.product() != Product::Retcd
}

/// Adds the voters' hashes to the observations, unless that would block a large etcd member.
pub(super) async fn hash(access: &Access, observed: &mut Observed, goal: &Goal) {
    let voters = voters(observed);
    let takes_long = voters.iter().any(is_large);
    let skips_hashes = voters.iter().any(must_not_hash) || (takes_long && goal.allows_uncompared);
    if voters.len() < 2 {
        return;
    }

    // An older revision would hide that a member lacks the latest writes.
    let revision = voters.iter().map(|server| server.status.revision).max().unwrap_or_default();
    let mut targets = member_endpoints(observed);
    targets.retain(|(_, url)| voters.iter().any(|server| server.endpoint.url == *url));

    let request_timeout = if takes_long { LARGE_HASH_TIMEOUT } else { access.patience };
    let access = Arc::new(Access { patience: request_timeout, ..access.clone() });

    // A missing write shows at any size, without a hash.
    for (index, settled) in settled_revisions(&access, targets.clone()).await {
        if settled.is_ok_and(|settled| settled < revision) {
            observed.endpoints[index].hash = Err::<_, &str>(FUTURE_REVISION).into();
            return;
        }
    }
    if skips_hashes {
        return;
    }

    let mut hashes = ask_hashes(&access, targets.clone(), revision, false).await;

    // An idle cluster can stay at the revision of a compaction. Members that have not restarted since then answer from
    // their cache, with a hash that is not comparable. The current hash is never cached.
    if hashes.iter().any(|(_, hash)| hash.known().is_some_and(|hash| hash.compact_revision == revision)) {
        hashes = ask_hashes(&access, targets, 0, false).await;
    }
    for (index, hash) in hashes {
        observed.endpoints[index].hash = hash;
    }
}

pub(super) fn judge(observed: &Observed) -> Data {
    let all: BTreeSet<u64> =
        observed.roster().iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
    let voters = voters(observed);
    let was_asked =
        |id: &u64| observed.server(*id).is_some_and(|server| server.endpoint.hash != Seen::default());

    let mut evidence = comparisons::reported(observed);
    evidence.retain(|made| {
        !made.members.iter().all(was_asked) && (!made.is_same || is_conclusive(observed, made))
    });
    evidence.extend(
        voters.iter().flat_map(|one| voters.iter().filter_map(|other| compare(one, other, observed.now))),
    );

    let names = |made: &Comparison| made.members.map(|id| observed.name(id)).join(" and ");
    let different: Vec<_> = evidence.iter().filter(|made| !made.is_same).map(names).collect();
    // The request was repeated after a linearizable read, so the member is not merely lagging.
    let lacks_writes = |server: &&Server<'_>| {
        server.endpoint.hash.failure().is_some_and(|reason| reason.contains(FUTURE_REVISION))
    };

    let (result, text) = if let Some(server) = voters.iter().find(lacks_writes) {
        (
            Agreement::Different,
            format!(
                "{} has caught up, but lacks revisions that another member has",
                observed.name(server.id)
            ),
        )
    } else if !different.is_empty() {
        (Agreement::Different, format!("the hashes differ between {}", different.join(", and between ")))
    } else if all.len() == 1 {
        (Agreement::Single, "not compared, because there is only one voter".to_owned())
    } else if let Some(Comparison { revision, time, .. }) = weakest_link(&all, &evidence) {
        let age = observed.now.saturating_sub(time).max(0);
        (
            Agreement::Same,
            format!(
                "all voters have the same keys up to revision {revision}, compared {age} s ago (not compared: leases, users, learners)"
            ),
        )
    } else {
        (Agreement::Unknown, format!("not compared, because {}", obstacle(&voters)))
    };
    Data { result, text }
}

/// A retcd member reports an agreement only if it covers some of its own writes. It cannot know that of a retcd peer.
fn is_conclusive(observed: &Observed, agreement: &Comparison) -> bool {
    observed.server(agreement.members[1]).is_some_and(|peer| {
        let is_recent = observed.now.saturating_sub(agreement.time) <= MAX_AGE_SECONDS
            || agreement.revision >= peer.status.revision;
        is_recent && peer.endpoint.product() == Product::Etcd
    })
}

fn compare(one: &Server<'_>, other: &Server<'_>, time: i64) -> Option<Comparison> {
    let (first, second) = (one.endpoint.hash.known()?, other.endpoint.hash.known()?);
    let is_comparable = one.id < other.id
        && (first.revision, first.compact_revision) == (second.revision, second.compact_revision);
    is_comparable.then_some(Comparison {
        members: [one.id, other.id],
        is_same: first.hash == second.hash,
        revision: first.revision,
        time,
    })
}

/// If a chain of agreements links all `members`, returns the one that covers the fewest revisions.
fn weakest_link(members: &BTreeSet<u64>, agreements: &[Comparison]) -> Option<Comparison> {
    let mut linked = BTreeSet::from([*members.first()?]);
    let mut chain = Vec::new();
    while !linked.is_superset(members) {
        let extends =
            |made: &&Comparison| linked.contains(&made.members[0]) != linked.contains(&made.members[1]);
        let newest = *agreements.iter().filter(extends).max_by_key(|made| made.revision)?;
        linked.extend(newest.members);
        chain.push(newest);
    }
    chain.into_iter().min_by_key(|made| made.revision)
}

fn obstacle(voters: &[Server<'_>]) -> String {
    if voters.iter().any(must_not_hash) {
        return "a hash would block the writes of a large etcd member. Each retcd member needs two compactions at revisions that were written after its start. With a long history, that takes hours: raise --wait-timeout".to_owned();
    }
    match voters.iter().find_map(|server| server.endpoint.hash.failure()) {
        Some(reason) => format!("a member returned no hash ({reason})"),
        None if voters.iter().any(|server| server.endpoint.hash.known().is_some()) => {
            "the hashes cover different compactions".to_owned()
        }
        None => "no hash was requested".to_owned(),
    }
}
