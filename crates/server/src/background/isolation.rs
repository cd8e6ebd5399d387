//! Decides when this member is isolated, and sends its clients to the others (`--redirect-clients`).
//!
//! [`api::services::Isolation`] does the sending. This task sleeps while the member has a leader.

use std::time::{Duration, Instant};

use peer::Contact;

use crate::log;
use crate::node::Node;

/// An ordinary election, including one split vote, ends within this many election timeouts.
const ELECTION_TIMEOUTS: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn watch(node: Node) {
    let isolation = &node.parts().isolation;
    let threshold = ELECTION_TIMEOUTS * node.parts().api.election_timeout;
    let mut has_leader = node.progress().has_leader();

    while has_leader.wait_for(|has_leader| !has_leader).await.is_ok() {
        let lost = Instant::now();

        // Any change ends this round, because it means that there was a leader.
        while tokio::time::timeout(POLL_INTERVAL, has_leader.changed()).await.is_err() {
            let is_isolated = lost.elapsed() >= threshold && others_may_have_quorum(&node);
            announce(&node, is_isolated);
            isolation.set(is_isolated);
        }

        announce(&node, false);
        isolation.set(false);
    }
}

fn announce(node: &Node, is_isolated: bool) {
    match (node.parts().isolation.is_isolated(), is_isolated) {
        (false, true) => log::warn!(
            "this member has no leader and cannot reach a quorum; sending its clients to the other members",
            "local-member-id" => node.id()
        ),
        (true, false) => {
            log::info!("stopped sending clients to the other members", "local-member-id" => node.id());
        }
        _ => {}
    }
}

fn others_may_have_quorum(node: &Node) -> bool {
    let cluster = node.shared().cluster();
    let contact = |id| if id == node.id() { None } else { Some(node.parts().transport.contact(id)) };
    let others: Vec<Contact> = cluster.voters().filter_map(|voter| contact(voter.id)).collect();
    is_cut_off(&others, cluster.voters().count())
}

/// Returns whether this member cannot reach a quorum of `voters`, although the `others` among them could form one.
fn is_cut_off(others: &[Contact], voters: usize) -> bool {
    let count = |wanted| others.iter().filter(|contact| **contact == wanted).count();
    let own_vote = voters - others.len();

    let reaches_quorum = types::quorum::is_reached(own_vote + count(Contact::Heard), voters);
    let others_suffice = types::quorum::is_reached(others.len() - count(Contact::Down), voters);
    !reaches_quorum && others_suffice
}

#[cfg(test)]
mod tests {
    use Contact::{Down, Heard, Silent};

    use super::*;

    #[test]
    fn a_member_is_cut_off_only_if_a_quorum_may_exist_without_it() {
        let cases: [(&[Contact], usize, bool); 11] = [
            (&[], 1, false),
            (&[Silent], 2, false),
            (&[Silent, Silent], 3, true),
            (&[Heard, Silent], 3, false),
            (&[Down, Silent], 3, false),
            (&[Down, Down], 3, false),
            (&[Heard, Silent, Silent, Silent], 5, true),
            (&[Heard, Heard, Silent, Silent], 5, false),
            (&[Down, Silent, Silent, Silent], 5, true),
            (&[Down, Down, Silent, Silent], 5, false),
            // A learner.
            (&[Heard, Silent, Silent], 3, true),
        ];
        for (others, voters, expected) in cases {
            assert_eq!(is_cut_off(others, voters), expected, "{others:?} of {voters}");
        }
    }
}
