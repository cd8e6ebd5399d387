//! Asks the other members for their space recovery settings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use membership::Member;
use types::MemberId;

use super::Known;
use super::policy::Policy;
use crate::node::Node;

/// How long another member may take to answer, unless the election timeout is longer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between two requests to a connected member that has not reported its settings yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Remembers when each member was asked.
#[derive(Default)]
pub(super) struct Others {
    asked: BTreeMap<MemberId, Asked>,
}

struct Asked {
    /// The time at which the member connected. A member that restarts, perhaps with new settings, has a new connection.
    connected_since: Option<Instant>,
    /// When to ask the member again on the same connection. `None` if the member has reported its settings.
    retry_at: Option<Duration>,
}

impl Others {
    /// Asks other members for their settings. If a decision to compact or disarm is due (`is_due`), all members are
    /// asked. Otherwise only connected members that have not reported on their current connection are asked.
    ///
    /// Returns the ID of a member that is connected but did not answer, if there is one. Its last known settings may be
    /// outdated.
    pub(super) async fn ask(&mut self, node: &Node, policy: &mut Policy, is_due: bool) -> Option<MemberId> {
        let (cluster, now) = (node.shared().cluster(), node.clock().now());
        self.asked.retain(|id, _| cluster.member(*id).is_some());
        let others = cluster.members().filter(|member| member.id != node.id());
        let requests = others.filter_map(|member| {
            let connected_since = node.parts().transport.active_since(member.id);
            let is_outdated = self.asked.get(&member.id).is_none_or(|asked| {
                asked.connected_since != connected_since || asked.retry_at.is_some_and(|at| at <= now)
            });
            (is_due || (is_outdated && connected_since.is_some()))
                .then_some(async move { (member.id, connected_since, ask_member(node, member).await) })
        });
        let mut unanswered = None;
        for (id, connected_since, answer) in join_all(requests).await {
            let has_reported = matches!(answer, Some(Known::Retcd(_) | Known::Etcd));
            self.asked.insert(
                id,
                Asked { connected_since, retry_at: (!has_reported).then(|| now + RETRY_INTERVAL) },
            );
            match answer {
                Some(known) => policy.hear(id, known),
                None => unanswered = unanswered.or(connected_since.map(|_| id)),
            }
        }
        unanswered
    }
}

async fn ask_member(node: &Node, member: &Member) -> Option<Known> {
    let (client, limit) =
        (node.parts().client.quiet(), ANSWER_TIMEOUT.max(node.parts().api.election_timeout));
    for url in &member.peer_urls {
        if let Ok(answer) = client.space_settings(url, node.parts().api.cluster_id, limit).await {
            return Some(answer.map_or(Known::Etcd, |text| Known::parse(&text)));
        }
    }
    None
}
