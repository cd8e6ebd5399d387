//! Keeps a client's endpoints up to date with the member list.
//!
//! The given endpoints always stay, so that advertised URLs which the client cannot reach do not disconnect it.

use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb as pb;

use crate::endpoint::{Address, Endpoint};
use crate::peer_url::is_local;
use crate::{Client, Options};

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a task that exits after the client has been dropped.
pub(crate) fn start(client: &Client, interval: Duration) {
    let shared = Arc::downgrade(&client.shared);
    client.runtime().spawn(async move {
        while let Some(shared) = shared.upgrade() {
            sync(Client::from_shared(shared)).await;
            tokio::time::sleep(interval).await;
        }
    });
}

async fn sync(client: Client) {
    if let Ok(list) = client.for_background(true).with_timeout(LIST_TIMEOUT).member_list().await {
        client.set_endpoints(&endpoints(&client.shared.options, &list.members));
    }
}

fn endpoints(options: &Options, members: &[pb::Member]) -> Vec<String> {
    let is_on_this_host = |url: &Endpoint| matches!(url.address, Address::Unix(_)) || is_local(url);
    let mut known: Vec<_> = options.endpoints.iter().map(|text| Endpoint::parse(text)).collect();
    let is_cluster_local = known.iter().any(is_on_this_host);

    let voters = members.iter().filter(|member| !member.is_learner);
    for text in voters.flat_map(|member| options.safe_urls(&member.client_ur_ls).unwrap_or_default()) {
        let url = Endpoint::parse(&text);
        let is_new = !known.iter().any(|endpoint| endpoint.is_same(&url, options.tls.is_some()));
        // The loopback URL of a remote member could lead to another cluster on this host.
        if is_new && (is_cluster_local || !is_on_this_host(&url)) {
            known.push(url);
        }
    }
    known.into_iter().map(|endpoint| endpoint.text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_usable_urls_of_voters_are_added() {
        for (given, advertised, is_learner, expected) in [
            ("a:1", "http://b:1", false, "a:1 http://b:1"),
            ("a:1", "http://b:1", true, "a:1"),
            ("a:1", "http://a:1", false, "a:1"),
            ("https://a:1", "http://b:1", false, "https://a:1"),
            ("a:1", "http://localhost:2379", false, "a:1"),
            ("a:1", "unix:///run/etcd", false, "a:1"),
            ("127.0.0.1:1", "http://127.0.0.1:2", false, "127.0.0.1:1 http://127.0.0.1:2"),
        ] {
            let member =
                pb::Member { client_ur_ls: vec![advertised.into()], is_learner, ..Default::default() };
            assert_eq!(endpoints(&Options::new([given]), &[member]).join(" "), expected);
        }
    }
}
