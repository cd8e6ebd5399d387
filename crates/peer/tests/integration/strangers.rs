//! Responses from a peer's address that no member of the cluster has sent.

use std::sync::atomic::Ordering;
use std::time::Duration;

use peer::{Client, HashKvError, LeaseError, Log, PromoteError};
use proto::raftpb::{Message, MessageType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use types::{LeaseId, MemberId};

use crate::common::{CLUSTER, Node, Setting, dialer, eventually, message, node};

const LIMIT: Duration = Duration::from_secs(20);
const PEER: MemberId = MemberId(2);

const OWN_CLUSTER: &str = "X-Server-Version: 3.7.1\r\nX-Etcd-Cluster-ID: c1\r\n";
/// The headers of a proxy, of an unrelated product, and of another cluster.
const STRANGERS: [&str; 3] = [
    "Via: 1.1 proxy\r\n",
    "X-Server-Version: 8.2.0\r\n",
    "X-Server-Version: 3.7.1\r\nX-Etcd-Cluster-ID: c2\r\n",
];

/// Starts a server that gives every request the same response, and returns its URL.
async fn serve(status: u16, headers: &str, body: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response = response.clone();
            tokio::spawn(async move {
                stream.read_u8().await?;
                stream.write_all(response.as_bytes()).await?;
                // Closing with unread data would reset the connection.
                stream.read_to_end(&mut Vec::new()).await
            });
        }
    });
    url
}

/// Returns a member that has posted a message to such a server, and has seen that fail.
fn after_failed_post(runtime: &Runtime, status: u16, headers: &str) -> Node {
    let one = node(1, Setting::default());
    one.transport.add_peer(PEER, &[runtime.block_on(serve(status, headers, ""))]).unwrap();

    one.transport.send(vec![Message { to: Some(PEER.0), ..message(MessageType::MsgVote, &one, &one, 1) }]);
    eventually("the post fails", || one.member.unreachable.load(Ordering::SeqCst) > 0);
    one
}

/// Regression test: all members exited as removed, because an HTTP proxy answered 403.
#[test]
fn a_stranger_neither_removes_a_member_nor_passes_for_its_peer() {
    let runtime = Runtime::new().unwrap();

    for status in [403, 410, 200, 204] {
        for headers in STRANGERS {
            let one = after_failed_post(&runtime, status, headers);
            one.member.snapshot_bytes.store(1, Ordering::SeqCst);
            one.transport
                .send(vec![Message { to: Some(PEER.0), ..message(MessageType::MsgSnap, &one, &one, 1) }]);
            eventually("the transfer ends", || !one.member.snapshots_sent.lock().is_empty());

            assert_eq!(one.member.snapshots_sent.lock()[..], [false], "{status} {headers}");
            assert!(!one.member.told_to_stop.load(Ordering::SeqCst), "{status} {headers}");
            assert!(!one.member.logged("peer became active"), "{status} {headers}");
        }
    }
}

#[test]
fn a_member_reports_a_removal_for_a_post_or_a_stream() {
    let runtime = Runtime::new().unwrap();

    for status in [403, 410] {
        let one = after_failed_post(&runtime, status, OWN_CLUSTER);
        eventually("the member is told to stop", || one.member.told_to_stop.load(Ordering::SeqCst));
    }
}

/// A client would give up its session, although the lease exists.
#[tokio::test]
async fn a_stranger_does_not_report_a_missing_lease_or_learner() {
    let client = Client::new(dialer(), Log::silent());

    for body in ["", "404 page not found\n", "<html><title>404 Not Found</title></html>"] {
        let urls = [serve(404, STRANGERS[0], body).await];

        assert!(matches!(client.renew_lease(&urls, LeaseId(7), LIMIT).await, Err(LeaseError::Other(_))));
        assert!(matches!(
            client.lease_times(&urls, LeaseId(7), false, LIMIT).await,
            Err(LeaseError::Other(_))
        ));
        assert!(matches!(client.promote(&urls, PEER, None, LIMIT).await, Err(PromoteError::Other(_))));
    }
}

#[tokio::test]
async fn a_stranger_reports_no_hash_and_no_applied_index() {
    let client = Client::new(dialer(), Log::silent());

    let other_cluster = serve(200, STRANGERS[2], r#"{"header":{"revision":5},"hash":1}"#).await;
    assert_eq!(client.hash_kv(&other_cluster, CLUSTER, 5, LIMIT).await, Err(HashKvError::ClusterIdMismatch));

    let login_page = serve(200, STRANGERS[0], "<html>").await;
    assert!(client.applied_index(&login_page, LIMIT).await.is_err());
}
