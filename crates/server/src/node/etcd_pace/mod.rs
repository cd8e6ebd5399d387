//! Keeps this member's clients from outrunning the cluster's etcd members.
//!
//! etcd limits its unapplied entries only by making its own clients wait, and a retcd member answers as soon as it has
//! applied an entry itself. An etcd leader that lags by a second fails all forwarded renewals, but keeps expiring leases.
//! A linearizable read on an etcd member shows when it has caught up.

mod distance;
pub(crate) mod revocations;
pub(crate) mod writes;

use std::time::{Duration, Instant};

use futures_util::future::select_ok;
use membership::Member;
use tokio::time::sleep;

use super::Node;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Shortens a delay so that it leaves half of the client's remaining time for the response.
fn before_deadline(delay: Duration, client_deadline: Instant, now: Instant) -> Duration {
    delay.min(client_deadline.saturating_duration_since(now) / 2)
}

/// Returns `None` if the member does not answer.
async fn runs_retcd(node: &Node, member: &Member) -> Option<bool> {
    if member.id == node.id() {
        return Some(true);
    }

    let parts = node.parts();
    parts.transport.active_since(member.id)?;
    let client = parts.client.quiet();
    for url in &member.peer_urls {
        if let Ok(settings) =
            client.space_settings(url, parts.api.cluster_id, parts.api.election_timeout).await
        {
            return Some(settings.is_some());
        }
    }
    None
}

/// Waits until one of `members` has finished a linearizable read, all have failed, or the leader changes. Returns
/// whether a read has succeeded.
async fn read_on_any(node: &Node, members: &[Member]) -> bool {
    let client = node.parts().client.quiet();
    let limit = node.parts().api.request_timeout;
    // This is the only request on etcd's peer port that makes such a read.
    let reads =
        members.iter().map(|member| Box::pin(client.downgrade_enabled(member.id, &member.peer_urls, limit)));

    let leader = node.progress().leader();
    let replaced = async {
        while node.progress().leader() == leader {
            sleep(LEADER_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        read = select_ok(reads) => read.is_ok(),
        () = replaced => false,
    }
}
