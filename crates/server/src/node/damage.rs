//! Finds out which members are damaged, and sends a damaged peer this member's database.
//!
//! The database is sent only if the request names a member that reports damage or does not answer.

use std::time::Duration;

use futures_util::future::join_all;
use member::health::{Cause, PeerHealth};
use peer::{CopyError, OutgoingCopy};
use types::MemberId;

use super::Node;

/// How long a member that has asked for a copy gets to report that it needs none.
const REQUESTER_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens a copy of this member's database for the damaged member `to`.
pub(super) async fn open_copy(
    node: &Node,
    to: MemberId,
    after_barrier: bool,
) -> Result<OutgoingCopy, CopyError> {
    let unavailable = |reason: &dyn std::fmt::Display| CopyError::Unavailable(reason.to_string());
    if !node.progress().health.is_enabled() {
        return Err(CopyError::Refused("it has --self-repair=off".to_owned()));
    }
    if cause(node).is_some() {
        return Err(unavailable(&"it is damaged too"));
    }
    if !node.backend().has_all_checksums() {
        return Err(unavailable(&"its database has pages without checksums"));
    }
    // Without peer certificates, any client of the peer port can claim a member's ID. A member that needs a copy either
    // reports damage, or is starting and does not answer.
    let urls = node.shared().cluster().member(to).map(|member| member.peer_urls.clone()).unwrap_or_default();
    if ask_peer(node, &urls, REQUESTER_TIMEOUT).await == Some(PeerHealth::Sound) {
        return Err(CopyError::Refused(format!("member {to} is running and reports no damage")));
    }
    if after_barrier {
        let failed = |error| unavailable(&format!("the other members have no quorum: {error}"));
        node.propose_barrier().await.map_err(failed)?;
    }
    let backend = node.backend().clone();
    let opened = tokio::task::spawn_blocking(move || backend.snapshot()).await;
    let content = opened.map_err(|error| unavailable(&error))?.map_err(|error| unavailable(&error))?;
    Ok(OutgoingCopy { bytes: content.size(), content: Box::new(content) })
}

/// Returns whether a voter without known damage is reachable. Only such a member can send a snapshot to a new one.
pub(super) async fn has_sound_voter(node: &Node) -> bool {
    if cause(node).is_none() {
        return true;
    }

    let peers = ask_peers(node).await;
    node.shared().cluster().voters().any(|voter| peers.contains(&(voter.id, PeerHealth::Sound)))
}

/// Returns what is wrong with the database, if anything is.
pub(crate) fn cause(node: &Node) -> Option<Cause> {
    Cause::of(node.progress().health.outvoted_by(), !node.backend().damage().is_empty())
}

/// Returns the health of the other members that answer.
pub(crate) async fn ask_peers(node: &Node) -> Vec<(MemberId, PeerHealth)> {
    let (cluster, timeout) = (node.shared().cluster(), node.parts().api.election_timeout);
    let asked = cluster
        .members()
        .filter(|member| member.id != node.id())
        .map(|member| async move { Some((member.id, ask_peer(node, &member.peer_urls, timeout).await?)) });
    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask_peer(node: &Node, urls: &[String], timeout: Duration) -> Option<PeerHealth> {
    for url in urls {
        if let Ok(is_damaged) = node.parts().client.is_damaged(url, node.cluster_id(), timeout).await {
            return Some(if is_damaged { PeerHealth::Damaged } else { PeerHealth::Sound });
        }
    }
    None
}
