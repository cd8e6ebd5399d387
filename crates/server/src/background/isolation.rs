//! Decides when this member is isolated, and sends its clients to the others (`--redirect-clients`).
//!
//! [`api::services::Isolation`] does the sending. This task sleeps while the member has a leader.
//!
//! On its peer connections, a member cannot tell its own cut from the silent loss of all other members. So it asks for
//! `/health` at their client URLs, which is how clients and load balancers see them.

use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::internal::{Address, Encryption, Endpoint};
use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use peer::Contact;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::log;
use crate::node::Node;

/// An ordinary election, including one split vote, ends within this many election timeouts.
const ELECTION_TIMEOUTS: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between two rounds of health checks is a quarter of the time without a leader, up to this limit.
const MAX_HEALTH_INTERVAL: Duration = Duration::from_secs(5);
const MAX_HEALTH_BYTES: usize = 4096;

/// `tls` has the settings for the health checks.
pub(crate) async fn watch(node: Node, tls: tls::Settings) {
    let mut has_leader = node.progress().has_leader();

    while has_leader.wait_for(|has_leader| !has_leader).await.is_ok() {
        let without_leader = async {
            let lost = Instant::now();
            sleep(ELECTION_TIMEOUTS * node.parts().api.election_timeout).await;
            join(follow_contacts(&node), follow_health(&node, &tls, lost)).await
        };

        // Any change ends this round, because it means that there was a leader.
        tokio::select! {
            biased;
            _ = has_leader.changed() => {}
            _ = without_leader => {}
        }
        set_isolated(&node, false);
    }
}

/// Keeps deciding whether the member is isolated.
async fn follow_contacts(node: &Node) {
    loop {
        set_isolated(node, others_may_have_quorum(node));
        sleep(POLL_INTERVAL).await;
    }
}

fn set_isolated(node: &Node, is_isolated: bool) {
    let isolation = &node.parts().isolation;
    match (isolation.is_isolated(), is_isolated) {
        (false, true) => log::warn!(
            "this member has no leader and cannot reach a quorum; sending its clients to the other members",
            "local-member-id" => node.id()
        ),
        (true, false) => {
            log::info!("stopped sending clients to the other members", "local-member-id" => node.id());
        }
        _ => {}
    }
    isolation.set(is_isolated);
}

/// Keeps deciding whether the isolation is confirmed. The leader has been missing since `lost`.
async fn follow_health(node: &Node, tls: &tls::Settings, lost: Instant) {
    let isolation = &node.parts().isolation;
    // The listeners use the same files, and report their problems.
    let connector = tls::Connector::new(tls, &["http/1.1"], Arc::new(|_| {})).ok();

    loop {
        if !isolation.is_isolated() {
            sleep(POLL_INTERVAL).await;
            continue;
        }

        let was_confirmed = isolation.is_confirmed();
        isolation.confirm(is_another_healthy(node, connector.as_ref()).await);
        if isolation.is_confirmed() && !was_confirmed {
            log::info!(
                "another member is healthy; moving connections and lease renewals too",
                "local-member-id" => node.id()
            );
        }
        sleep(MAX_HEALTH_INTERVAL.min(lost.elapsed() / 4)).await;
    }
}

async fn is_another_healthy(node: &Node, connector: Option<&tls::Connector>) -> bool {
    let checks: FuturesUnordered<_> = {
        let cluster = node.shared().cluster();
        let others = cluster.voters().filter(|voter| voter.id != node.id());
        let urls = others.flat_map(|voter| &voter.attributes.client_urls);

        // A URL that this member advertises too, such as one on `localhost`, does not lead to the other member.
        let distinct = urls.filter(|url| !node.attributes().client_urls.contains(url));
        distinct.map(|url| check_health(Endpoint::parse(url), connector)).collect()
    };

    let any_healthy = checks.any(async |is_healthy| is_healthy == Some(true));
    timeout(node.parts().api.election_timeout, any_healthy).await.unwrap_or(false)
}

/// Returns whether a member says that it is healthy, or `None` if it does not answer.
async fn check_health(endpoint: Endpoint, connector: Option<&tls::Connector>) -> Option<bool> {
    let Address::Tcp(address) = &endpoint.address else { return None };
    let socket = connect(address.clone()).await?;

    let response = if endpoint.encryption == Encryption::Always {
        let stream = connector?.connect(socket, &endpoint.server_name).await.ok()?;
        client::internal::http1::get(stream, &endpoint.authority, "/health", MAX_HEALTH_BYTES).await
    } else {
        client::internal::http1::get(socket, &endpoint.authority, "/health", MAX_HEALTH_BYTES).await
    };
    let report: serde_json::Value = serde_json::from_slice(response.ok()?.body()).ok()?;
    Some(report["health"] == "true")
}

/// Connects to `host:port`.
///
/// The lookup has a thread of its own. It cannot be canceled, and the name server may be lost with the other members. On the
/// worker's few blocking threads, it would then hold up large reads.
async fn connect(address: String) -> Option<TcpStream> {
    let (sender, receiver) = oneshot::channel();
    // Sending fails if the check has timed out.
    let look_up = move || drop(sender.send(address.to_socket_addrs()));
    std::thread::Builder::new().name("lookup".to_owned()).spawn(look_up).ok()?;

    let addresses = receiver.await.ok()?.ok()?;
    dns::dial::connect_with(addresses, TcpStream::connect).await.ok()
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

    #[test]
    fn a_lookup_does_not_use_the_blocking_threads_of_its_worker() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("localhost:{}", listener.local_addr().unwrap().port());
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();

        runtime.unwrap().block_on(async {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let occupied = tokio::task::spawn_blocking(move || released.recv());

            let socket = timeout(Duration::from_secs(30), connect(address)).await;
            release.send(()).unwrap();
            occupied.await.unwrap().unwrap();

            assert!(matches!(socket, Ok(Some(_))));
        });
    }
}
