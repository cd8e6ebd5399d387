//! Decides whether the voters hold the same data.
//!
//! A large etcd member is never asked for a hash, because it blocks its writes meanwhile. The evidence is then what the
//! retcd members report about the hashes of recent compactions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::{Goal, Product};
use crate::comparisons::{self, Comparison};
use crate::gather::{Access, HASHED_BYTES, ask_hashes, member_endpoints};
use crate::observed::{Observed, Seen, Server};

/// The timeout for hashing a large retcd member.
const LARGE_HASH_TIMEOUT: Duration = Duration::from_secs(600);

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

pub(super) fn must_not_hash(server: &Server<'_>) -> bool {
    is_large(server) && Product::at(server.endpoint) != Product::Retcd
}

/// Adds the voters' hashes to the observations, unless that would block a large etcd member.
pub(super) async fn hash(access: &Access, observed: &mut Observed, goal: &Goal) {
    let voters = voters(observed);
    let takes_long = voters.iter().any(is_large);
    if voters.len() < 2 || voters.iter().any(must_not_hash) || (takes_long && goal.allows_uncompared) {
        return;
    }

    // An older revision would hide that a member lacks the latest writes.
    let revision = voters.iter().map(|server| server.status.revision).max().unwrap_or_default();
    let mut targets = member_endpoints(observed);
    targets.retain(|(_, url)| voters.iter().any(|server| server.endpoint.url == *url));

    let patience = if takes_long { LARGE_HASH_TIMEOUT } else { access.patience };
    let access = Arc::new(Access { patience, ..access.clone() });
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
    evidence.retain(|made| !made.members.iter().all(was_asked));
    evidence.extend(
        voters.iter().flat_map(|one| voters.iter().filter_map(|other| compare(one, other, observed.now))),
    );

    let names = |made: &Comparison| made.members.map(|id| observed.name(id)).join(" and ");
    let different: Vec<_> = evidence.iter().filter(|made| !made.is_same).map(names).collect();
    let (result, text) = if !different.is_empty() {
        (Agreement::Different, format!("the hashes differ between {}", different.join(", and between ")))
    } else if all.len() == 1 {
        (Agreement::Single, "not compared, because there is only one voter".to_owned())
    } else if let Some(time) = agreed_since(&all, evidence) {
        (
            Agreement::Same,
            format!("the same on all voters, compared {} s ago", observed.now.saturating_sub(time).max(0)),
        )
    } else {
        (Agreement::Unknown, format!("not compared, because {}", obstacle(&voters)))
    };
    Data { result, text }
}

fn compare(one: &Server<'_>, other: &Server<'_>, time: i64) -> Option<Comparison> {
    let (first, second) = (one.endpoint.hash.known()?, other.endpoint.hash.known()?);
    let is_comparable = one.id < other.id
        && (first.revision, first.compact_revision) == (second.revision, second.compact_revision);
    is_comparable.then_some(Comparison {
        members: [one.id, other.id],
        is_same: first.hash == second.hash,
        time,
    })
}

/// If a chain of agreements links all `members`, returns the time of the oldest agreement that it needs.
fn agreed_since(members: &BTreeSet<u64>, agreements: Vec<Comparison>) -> Option<i64> {
    let mut linked = BTreeSet::from([*members.first()?]);
    let mut oldest = i64::MAX;
    while !linked.is_superset(members) {
        let extends =
            |made: &&Comparison| linked.contains(&made.members[0]) != linked.contains(&made.members[1]);
        let newest = agreements.iter().filter(extends).max_by_key(|made| made.time)?;
        oldest = oldest.min(newest.time);
        linked.extend(newest.members);
    }
    Some(oldest)
}

fn obstacle(voters: &[Server<'_>]) -> String {
    if voters.iter().any(must_not_hash) {
        return "a hash would block the writes of a large etcd member. A retcd member compares the data after its second compaction".to_owned();
    }
    match voters.iter().find_map(|server| server.endpoint.hash.failure()) {
        Some(reason) => format!("a member returned no hash ({reason})"),
        None if voters.iter().any(|server| server.endpoint.hash.known().is_some()) => {
            "the hashes cover different compactions".to_owned()
        }
        None => "no hash was requested".to_owned(),
    }
}
