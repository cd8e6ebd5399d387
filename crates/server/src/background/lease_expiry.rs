//! Proposes the checkpoints and revocations that [`member::leases::expiry`] asks for.

use std::rc::Rc;

use apply::Reply;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use member::leases;
use member::leases::expiry::{Checkpoint, Expiry, Step};
use proto::etcdserverpb as pb;
use tokio::time::sleep;
use types::LeaseId;

use crate::log;
use crate::node::Node;
use crate::node::etcd_pace::revocations::{expiry_pace, note_expiry};
use crate::polling;

/// Runs for the life of the member.
pub(super) async fn run(node: Rc<Node>) {
    let mut tick = polling::ticks(leases::INTERVAL);
    let mut expiry = Expiry::default();
    let mut checkpoints = FuturesUnordered::new();
    let mut revocations = FuturesUnordered::new();

    loop {
        let pause = match expiry.step(node.parts(), expiry_pace(&node)) {
            Step::Revoke { term, leases } => {
                note_expiry(&node);
                revocations.push(revoke(&node, term, leases));
                continue;
            }
            Step::Pause(time) => Some(time),
            Step::Idle => None,
        };

        tokio::select! {
            _ = tick.tick() => checkpoints.extend(expiry.tick(node.parts()).map(|due| checkpoint(&node, due))),
            Some(()) = checkpoints.next() => expiry.checkpoint_ended(node.parts()),
            Some(()) = revocations.next() => expiry.batch_ended(),
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

async fn checkpoint(node: &Node, Checkpoint { term, request }: Checkpoint) {
    if let Err(error) = node.propose_leading(term, request).await {
        log::warn!("failed to checkpoint leases", "error" => error.to_string());
    }
}

async fn revoke(node: &Node, term: u64, ids: Vec<LeaseId>) {
    let header = as_root(node);
    let request =
        |id: &LeaseId| pb::InternalRaftRequest { header: header.clone(), ..leases::revocation(*id) };
    let results = node.propose_all_leading(term, ids.iter().map(request).collect()).await;

    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(Reply::LeaseRevoke(_)) => node.metrics().lease_expired(),
            // The revocation was rejected, either because the lease is already gone or for a temporary reason. No retry
            // is needed here: a lease that still exists is reported as expired again.
            Ok(_) => {}
            Err(error) => log::warn!(
                "failed to revoke lease", "lease-id" => id.to_string(), "error" => error.to_string()
            ),
        }
    }
}

/// Returns a header that makes an internal request run as root if auth is enabled, because a lease's keys may belong to
/// any user.
fn as_root(node: &Node) -> Option<pb::RequestHeader> {
    let auth = node.shared().auth();
    let header = || pb::RequestHeader { id: 0, username: auth::ROOT.into(), auth_revision: auth.revision() };
    auth.is_enabled().then(header)
}
