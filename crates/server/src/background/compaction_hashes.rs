//! Compares the data of a cluster that has upstream etcd members, at any size.
//!
//! etcd blocks its writes while it computes a hash. Since 3.5.5 it also keeps the hashes of its last ten compactions, and
//! returns them without a scan. A hash that it has not kept is a cheap error only below its compacted revision. So each
//! retcd member asks for the hash of an earlier compaction, once the peer has applied the latest one.
//!
//! A difference is only reported. It raises no alarm and quarantines no member.
//!
//! Compactions to revisions from before the member's start are ignored, because they cover none of its writes. An
//! agreement expires after an hour.

use std::time::Duration;

use futures_util::future::join_all;
use membership::Member;
use mvcc::HashKv;
use tokio::time::sleep;

use super::consistency::{DataState, Holders, report};
use crate::metrics::migration::Check;
use crate::node::Node;
use crate::polling;

/// How often this member looks for a new hash of its own.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A peer may be down or still compacting. It logs a warning for each hash that it lacks, so the attempts are limited.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Compares the data after each compaction.
pub async fn watch(node: Node) {
    // An agreement up to this revision would cover nothing that this process has written.
    let at_start = node.parts().store.current_revision();
    let mut revision = 0;
    let mut attempts_left = 0;
    loop {
        polling::pause(POLL_INTERVAL).await;
        let store = &node.parts().store;
        let compacted = store.compacted_revision();
        let Some(hash) = store
            .compaction_hashes()
            .into_iter()
            .rfind(|hash| (at_start + 1..compacted).contains(&hash.hash_revision))
        else {
            continue;
        };

        if hash.hash_revision != revision {
            revision = hash.hash_revision;
            attempts_left = MAX_ATTEMPTS;
        }
        if attempts_left == 0 || compare(&node, &hash).await {
            attempts_left = 0;
        } else {
            attempts_left -= 1;
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns whether nothing is left to compare for this hash.
async fn compare(node: &Node, hash: &HashKv) -> bool {
    let cluster = node.shared().cluster();
    let others: Vec<_> = cluster.members().filter(|member| member.id != node.id()).collect();
    let products = join_all(others.iter().map(|member| is_upstream(node, member))).await;
    if products.iter().all(|is_upstream| *is_upstream == Some(false)) {
        // `consistency` compares retcd members at any size.
        node.metrics().set_suspects(Check::Compaction, &[]);
        return true;
    }
    if !products.contains(&Some(true)) {
        return false;
    }

    let answers = join_all(others.iter().map(|member| ask(node, member, hash))).await;
    let mut holders = Holders::from([(DataState::Hash(hash.hash), vec![node.id()])]);
    for (member, answer) in others.iter().zip(&answers) {
        if let Some(theirs) = answer {
            holders.entry(DataState::Hash(*theirs)).or_default().push(member.id);
        }
    }

    report(node, Check::Compaction, hash, &holders);
    answers.iter().all(Option::is_some)
}

/// Returns `None` if the member does not answer.
async fn is_upstream(node: &Node, member: &Member) -> Option<bool> {
    let applied = node.parts().client.applied_index(member.peer_urls.first()?, node.request_timeout()).await;
    applied.ok().map(|index| index.is_none())
}

async fn ask(node: &Node, member: &Member, hash: &HashKv) -> Option<u32> {
    let (client, timeout) = (node.parts().client.quiet(), node.request_timeout());
    let url = member.peer_urls.first()?;

    // This is etcd's only linearizable read on the peer port. After it, the peer has applied the latest compaction.
    client.downgrade_enabled(member.id, &[url], timeout).await.ok()?;

    let theirs = client.hash_kv(url, node.cluster_id(), hash.hash_revision, timeout).await.ok()?;
    (theirs.compact_revision == hash.compact_revision).then_some(theirs.hash)
}
