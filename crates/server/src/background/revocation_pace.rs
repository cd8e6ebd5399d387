//! Keeps this member's clients from revoking leases faster than the cluster's etcd members apply that.
//!
//! etcd fsyncs its database for each revocation, and limits its unapplied entries only by making its own clients wait.
//! retcd answers without that fsync. Its clients could put etcd members minutes behind, and an etcd leader that lags by a
//! second fails all forwarded renewals.
//!
//! The response to a revocation therefore waits for a linearizable read on the leader, if that runs etcd, and otherwise on
//! the fastest etcd voter. It waits for at most an election timeout, and never fails.

use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use membership::Member;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::node::Node;

/// For how long the list of etcd voters is used.
const LIST_VALID_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct RevocationPace {
    wanted: Notify,
    /// When the last finished read began, or `None` if there is no etcd member to wait for.
    read_at: watch::Sender<Option<Instant>>,
}

impl RevocationPace {
    /// Waits until etcd has applied what this member has applied now.
    pub(crate) async fn wait(&self, limit: Duration) {
        let applied_at = Instant::now();
        self.wanted.notify_one();

        let mut read_at = self.read_at.subscribe();
        let _ = timeout(limit, read_at.wait_for(|at| at.is_none_or(|at| at >= applied_at))).await;
    }
}

/// Performs the reads. It does nothing while no client revokes a lease.
pub(super) async fn run(node: Node) {
    let pace = &node.progress().revocation_pace;
    let mut voters = Vec::new();
    let mut valid_until = Instant::now();

    loop {
        pace.wanted.notified().await;
        if Instant::now() >= valid_until {
            voters = etcd_voters(&node).await;
            valid_until = Instant::now() + LIST_VALID_FOR;
        }

        let began = Instant::now();
        let is_paced = match voters.iter().find(|voter| voter.id == node.progress().leader()) {
            Some(leader) => {
                pace.read_at.send_modify(|at| *at = at.or(Some(began)));
                read_on_any(&node, std::slice::from_ref(leader)).await;
                true
            }
            // As in etcd, followers that are stalled or far behind delay no client of another member.
            None => !voters.is_empty() && read_on_any(&node, &voters).await,
        };
        pace.read_at.send_replace(is_paced.then_some(began));
    }
}

async fn etcd_voters(node: &Node) -> Vec<Member> {
    let parts = node.parts();
    let client = parts.client.quiet();
    let keep_if_etcd = async |voter: &Member| {
        for url in &voter.peer_urls {
            if let Ok(settings) =
                client.space_settings(url, parts.api.cluster_id, parts.api.election_timeout).await
            {
                return settings.is_none().then(|| voter.clone());
            }
        }
        None
    };

    let cluster = node.shared().cluster();
    let connected = cluster.voters().filter(|voter| parts.transport.active_since(voter.id).is_some());
    join_all(connected.map(keep_if_etcd)).await.into_iter().flatten().collect()
}

/// Returns whether one of `members` has finished a linearizable read in time.
async fn read_on_any(node: &Node, members: &[Member]) -> bool {
    let client = node.parts().client.quiet();
    let limit = 2 * node.parts().api.election_timeout;

    // This is the only request on etcd's peer port that makes such a read.
    let reads =
        members.iter().map(|member| Box::pin(client.downgrade_enabled(member.id, &member.peer_urls, limit)));
    select_ok(reads).await.is_ok()
}
