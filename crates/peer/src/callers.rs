//! Listens on the peer port before a member starts, to learn which members expect a peer there, or to tell them that the
//! member is starting.
//!
//! Every running member dials each of its peers ten times a second, and names itself and its cluster in the headers. At most
//! `GET /members` is served here. No Raft message is accepted, and nothing is written.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{ClusterId, MemberId};

use crate::RemoteCluster;
use crate::endpoints::members_json;
use crate::identity::{ACCEPT_STARTING, CLUSTER_ID, PEER_URLS, SERVER_FROM, text as header};
use crate::net::{Accepted, Acceptor, Listener};
use crate::reply::{JSON, Reply, text, typed};
use crate::server::ACCEPT_RETRY_DELAY;

/// No cluster has more members than this.
const MAX_CALLERS: usize = 64;
/// The body of the response to a request that is not served yet.
pub(crate) const STARTING: &str = "the member is starting";

/// A member that has tried to exchange Raft messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub id: MemberId,
    pub cluster: ClusterId,
    /// Its peer URLs, separated by commas.
    pub peer_urls: String,
}

struct Recorder {
    /// The response to `GET /members`, if that is served.
    own: Option<RemoteCluster>,
    callers: Mutex<BTreeMap<MemberId, Caller>>,
}

/// Returns the members that connect to `listeners` within `period`. The sockets stay open for the transport.
pub async fn listen_for_callers(
    listeners: &[Listener],
    own: RemoteCluster,
    period: Duration,
) -> io::Result<Vec<Caller>> {
    let recorder = Arc::new(Recorder { own: Some(own), callers: Mutex::default() });

    // The timeout is the normal end, and closes all connections.
    timeout(period, recorder.listen(listeners)).await.unwrap_or(Ok(()))?;
    Ok(recorder.callers.lock().values().cloned().collect())
}

/// Runs `work`, and meanwhile answers requests on `listeners` with [`crate::AskError::Starting`]. The sockets stay open
/// for the transport. Only a member without data may do this.
///
/// Upstream etcd and older releases of retcd would take that answer for the error of a member that is down, and end their
/// own checks before a late member with data can object. Their requests for `/members` therefore get no response, and
/// their connections close after `work`.
pub async fn answer_starting_during<T>(listeners: &[Listener], work: impl Future<Output = T>) -> T {
    let recorder = Arc::new(Recorder { own: None, callers: Mutex::default() });
    let mut work = pin!(work);

    tokio::select! {
        output = &mut work => output,
        // If listening fails, the peers only wait longer.
        _ = recorder.listen(listeners) => work.await,
    }
}

impl Recorder {
    /// Serves until it is dropped. Returns immediately if there are no listeners.
    async fn listen(self: &Arc<Self>, listeners: &[Listener]) -> io::Result<()> {
        let acceptors: Vec<Acceptor> =
            listeners.iter().map(|listener| listener.try_clone()?.start()).collect::<io::Result<_>>()?;
        join_all(acceptors.iter().map(|acceptor| self.accept(acceptor))).await;
        Ok(())
    }

    async fn accept(self: &Arc<Self>, acceptor: &Acceptor) {
        let mut connections = JoinSet::new();
        loop {
            match acceptor.accept().await {
                Ok(accepted) => drop(connections.spawn(self.clone().serve(accepted))),
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, accepted: Accepted) {
        let Some(io) = accepted.secure().await else { return };
        let service = service_fn(|request: Request<Incoming>| {
            let response = self.answer(&request);
            async move {
                match response {
                    Some(response) => Ok::<_, Infallible>(response),
                    None => std::future::pending().await,
                }
            }
        });

        // A member whose connection fails dials again.
        let _ = hyper::server::conn::http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(io), service)
            .await;
    }

    /// Returns `None` if the sender must keep waiting.
    fn answer(&self, request: &Request<Incoming>) -> Option<Response<Reply>> {
        let asks_for_members = request.uri().path() == "/members";
        if let Some(own) = &self.own
            && asks_for_members
        {
            let mut response = typed(JSON, members_json(&own.members));
            let id = HeaderValue::from_str(&own.id.to_string()).expect("an ID is hexadecimal");
            response.headers_mut().insert(CLUSTER_ID, id);
            return Some(response);
        }

        let headers = request.headers();
        if asks_for_members && !headers.contains_key(ACCEPT_STARTING) {
            return None;
        }

        let mut callers = self.callers.lock();
        if let Ok(id) = header(headers, &SERVER_FROM).parse()
            && let Ok(cluster) = header(headers, &CLUSTER_ID).parse()
            && request.uri().path().starts_with("/raft")
            && callers.len() < MAX_CALLERS
        {
            callers.insert(id, Caller { id, cluster, peer_urls: header(headers, &PEER_URLS).to_owned() });
        }
        Some(text(StatusCode::SERVICE_UNAVAILABLE, STARTING))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;
    use crate::net::{Dialer, Socket};
    use crate::{AskError, Client, Log};

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_starting_member_leaves_the_query_of_another_release_unanswered() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listeners = [Listener::plain(Socket::Tcp(socket), "peer")];
        let client = Client::new(Dialer::new(LIMIT, None), Log::silent());

        let mut asker = TcpStream::connect(address).await.unwrap();
        asker.write_all(b"GET /members HTTP/1.1\r\nHost: peer\r\n\r\n").await.unwrap();

        // The response to a later request shows that the first one has had its turn.
        let url = format!("http://{address}");
        let later = answer_starting_during(&listeners, client.describe(&url, LIMIT));
        let mut response = String::new();
        let (later, read) = tokio::join!(later, timeout(LIMIT, asker.read_to_string(&mut response)));

        assert!(matches!(later, Err(AskError::Starting(_))), "{later:?}");
        assert!(read.is_ok(), "the connection has outlasted the checks");
        assert_eq!(response, "");
    }

    #[tokio::test]
    async fn a_starting_member_says_so_and_reports_no_cluster() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        let listeners = [Listener::plain(Socket::Tcp(socket), "peer")];
        let client = Client::new(Dialer::new(LIMIT, None), Log::silent());

        let answer = answer_starting_during(&listeners, client.describe(&url, LIMIT)).await;
        assert!(matches!(answer, Err(AskError::Starting(_))), "{answer:?}");
    }
}
