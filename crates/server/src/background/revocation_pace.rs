//! Keeps this member's clients from revoking leases faster than the cluster's etcd members apply that.
//!
//! etcd fsyncs its database for each revocation, and limits its unapplied entries only by making its own clients wait.
//! retcd answers without that fsync. Its clients could put etcd members minutes behind, and an etcd leader that lags by a
//! second fails all forwarded renewals.
//!
//! Only a few answered revocations may therefore be unapplied on the leader, if that runs etcd, or else on the fastest etcd
//! voter. Further responses wait, but never fail. As in etcd, followers that the quorum does not need delay no client of
//! another member.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use membership::Member;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::node::Node;

/// How many answered revocations etcd may have left to apply.
const WINDOW: u64 = 4;
/// For how long the list of etcd voters is used.
const LIST_VALID_FOR: Duration = Duration::from_secs(5);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct RevocationPace {
    wanted: Notify,
    /// The number of revocations by this member's clients.
    applied: AtomicU64,
    /// How many of them etcd has applied, or `None` if there is no etcd member to wait for.
    confirmed: watch::Sender<Option<u64>>,
}

impl RevocationPace {
    /// Counts a revocation that this member has applied, and waits until it may be answered.
    pub(crate) async fn wait(&self, limit: Duration) {
        let earlier = self.applied.fetch_add(1, SeqCst);
        self.wanted.notify_one();

        let mut confirmed = self.confirmed.subscribe();
        let _ =
            timeout(limit, confirmed.wait_for(|count| count.is_none_or(|count| earlier < count + WINDOW)))
                .await;
    }
}

/// Finds out what etcd has applied. It does nothing while no client revokes a lease.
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

        let awaited = awaited_members(&node, &voters);
        if awaited.is_empty() {
            pace.confirmed.send_replace(None);
            continue;
        }

        let applied = pace.applied.load(SeqCst);
        pace.confirmed.send_modify(|count| *count = count.or(Some(applied)));
        read_on_any(&node, awaited).await;
        pace.confirmed.send_replace(Some(applied));
    }
}

/// Returns the members of which one must keep up.
fn awaited_members<'a>(node: &Node, etcd_voters: &'a [Member]) -> &'a [Member] {
    if let Some(leader) = etcd_voters.iter().find(|voter| voter.id == node.progress().leader()) {
        return std::slice::from_ref(leader);
    }

    let voters = node.shared().cluster().voters().count();
    if types::quorum::is_reached(voters.saturating_sub(etcd_voters.len()), voters) {
        &[]
    } else {
        etcd_voters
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

/// Waits until one of `members` has finished a linearizable read, all have failed, or the leader changes.
async fn read_on_any(node: &Node, members: &[Member]) {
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
        _ = select_ok(reads) => {}
        () = replaced => {}
    }
}
