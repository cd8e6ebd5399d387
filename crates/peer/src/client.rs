//! The client for requests to other members that are not Raft messages: member lists, versions, hashes, leases and
//! learner promotion.
//!
//! Lease requests reuse connections, because a busy follower would otherwise run out of ports. So do the requests that
//! measure a member's lag, which must not include a handshake. Other requests are rare,
//! so each one opens its own connection, on the caller's runtime. Every request has a timeout.
//! Methods that take several URLs try them in order and apply the timeout to each URL.
//!
//! **Source**: etcd `server/etcdserver/{cluster_util,corrupt}.go`, `server/lease/leasehttp/http.go`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, StatusCode, request};
use membership::Member;
use prost::Message as _;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest};
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use serde_json::Value;
use tokio::time::timeout;
use types::{ClusterId, LeaseId, MemberId, Version};

use crate::callers::STARTING;
use crate::handler::{HashKv, HashKvError, LeaseError, LeaseTimes, PromoteError};
use crate::identity::{
    ACCEPT_STARTING, APPLIED_INDEX, CLUSTER_ID, CLUSTER_MISMATCH, KEY_COUNT, ORIGIN, SERVER_FROM,
    SPACE_SETTINGS, bare_request, text as header,
};
use crate::link::{Body, IdleLinks, Link, LinkError, LinkLimits, full, read_body};
use crate::log::Log;
use crate::net::Dialer;
use crate::prober;
use crate::repair::{self, CopyError, CopyRequest};
use crate::url::{BadUrl, PeerUrl};

const DOWNGRADE_PATH: &str = "/downgrade/enabled";
/// The size limit for a response body. The largest expected response lists the keys of a lease.
const MAX_RESPONSE_BYTES: usize = 100 << 20;
/// The timeout that etcd uses when a joining member fetches the member list from a peer.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Client {
    dialer: Dialer,
    log: Log,
    idle_links: Arc<IdleLinks>,
}

/// The ID and member list of a cluster, as reported by one of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCluster {
    pub id: ClusterId,
    pub members: Vec<Member>,
}

/// Everything that a member reports at `/members`.
#[derive(Clone, Debug)]
pub struct Description {
    pub cluster: RemoteCluster,
    pub is_retcd: bool,
    /// See [`crate::Handler::origin`]. It is empty if the member reports none.
    pub origin: String,
    pub key_count: Option<u64>,
}

/// The versions that a member reports at `/version`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    pub server: String,
    /// The cluster version, or `not_decided` in a new cluster.
    pub cluster: String,
    /// The storage version. Members older than 3.6 leave it empty.
    pub storage: String,
}

impl Versions {
    /// Returns the server version, or `None` if it cannot be parsed.
    pub fn server_version(&self) -> Option<Version> {
        self.server.parse().ok()
    }

    /// Returns the cluster version, or `None` if it has not been decided yet.
    pub fn cluster_version(&self) -> Option<Version> {
        self.cluster.parse().ok()
    }
}

/// An error fetching the member list of a cluster. The messages are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// None of the URLs returned a valid response.
    #[error("could not retrieve cluster information from the given URLs")]
    NoAnswer,
    /// A member returned an empty member list.
    #[error("failed to get raft cluster member(s) from the given URLs")]
    NoMembers,
}

/// An error from a request to another member.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The peer URL is invalid.
    #[error(transparent)]
    Url(#[from] BadUrl),
    /// The connection could not be established, or it failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The request timed out.
    #[error("request to {0} timed out")]
    Timeout(String),
    /// The member serves no requests yet. In response to [`Client::describe`], this also means that it has no data.
    #[error("request to {0} was refused: the member is starting")]
    Starting(String),
    /// The response has an unexpected HTTP status.
    #[error("{url} returned HTTP status {status}: {body}")]
    Status { url: String, status: StatusCode, body: String },
    /// The response is malformed.
    #[error("invalid response from {url}: {reason}")]
    Answer {
        url: String,
        /// A description of the problem.
        reason: String,
    },
    /// The list of URLs was empty.
    #[error("no peer URL is known for the member")]
    NoUrl,
}

struct PeerResponse {
    url: String,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl PeerResponse {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim_end().to_owned()
    }

    /// Returns whether this is a member's 404 with `reason`, and not that of a proxy or an unrelated server.
    fn is_not_found(&self, reason: impl ToString) -> bool {
        self.status == StatusCode::NOT_FOUND && self.text().contains(&reason.to_string())
    }

    fn cluster_id(&self) -> Result<ClusterId, AskError> {
        header(&self.headers, &CLUSTER_ID).parse().map_err(|error| self.invalid(error))
    }

    fn ok(self) -> Result<Self, AskError> {
        if self.status == StatusCode::OK {
            return Ok(self);
        }

        let body = self.text();
        if self.status == StatusCode::SERVICE_UNAVAILABLE && body == STARTING {
            return Err(AskError::Starting(self.url));
        }
        Err(AskError::Status { url: self.url, status: self.status, body })
    }

    fn json(&self) -> Result<Value, AskError> {
        serde_json::from_slice(&self.body).map_err(|error| self.invalid(error))
    }

    fn applied_index(&self) -> Option<u64> {
        header(&self.headers, &APPLIED_INDEX).parse().ok()
    }

    fn invalid(&self, reason: impl std::fmt::Display) -> AskError {
        AskError::Answer { url: self.url.clone(), reason: reason.to_string() }
    }
}

impl Client {
    /// Creates a client that reports failures to `log`.
    pub fn new(dialer: Dialer, log: Log) -> Self {
        Self { dialer, log, idle_links: Arc::default() }
    }

    /// Returns a copy of the client that does not log, for requests that are expected to fail at times.
    pub fn quiet(&self) -> Self {
        Self { log: Log::silent(), ..self.clone() }
    }

    /// Fetches the cluster ID and member list from the first URL that responds. etcd tries the URLs in ascending order
    /// and waits [`JOIN_TIMEOUT`] for each.
    ///
    /// # Errors
    /// Fails if no URL returns a member list. The error for each URL is logged.
    pub async fn cluster<U: AsRef<str>>(
        &self,
        urls: &[U],
        per_url_timeout: Duration,
    ) -> Result<RemoteCluster, ClusterError> {
        for url in urls {
            let address = format!("{}/members", url.as_ref());
            match self.describe(url.as_ref(), per_url_timeout).await.map(|found| found.cluster) {
                Ok(cluster) if cluster.members.is_empty() => return Err(ClusterError::NoMembers),
                Ok(cluster) => return Ok(cluster),
                Err(error) => {
                    let line = match error {
                        AskError::Answer { .. } => "failed to unmarshal cluster response",
                        _ => "failed to get cluster response",
                    };
                    self.log.warn(line, &[("address", address.into()), ("error", error.to_string().into())]);
                }
            }
        }
        Err(ClusterError::NoAnswer)
    }

    /// Asks the member at this URL about its cluster and itself.
    pub async fn describe(&self, url: &str, limit: Duration) -> Result<Description, AskError> {
        let identify = |request: request::Builder| request.header(ACCEPT_STARTING, "true");
        let answer = self.send(url, Method::GET, "/members", limit, Bytes::new(), identify).await?.ok()?;
        let members = members_of(&answer)?;
        let id = answer.cluster_id()?;

        Ok(Description {
            cluster: RemoteCluster { id, members },
            is_retcd: answer.applied_index().is_some(),
            origin: header(&answer.headers, &ORIGIN).to_owned(),
            key_count: header(&answer.headers, &KEY_COUNT).parse().ok(),
        })
    }

    /// Returns whether the cluster at these URLs knows client URLs of member `id`, which means that the member has
    /// run before. A member that has run before but now has an empty data directory has lost its data, and must not
    /// be bootstrapped again.
    pub async fn is_bootstrapped<U: AsRef<str>>(
        &self,
        urls: &[U],
        id: MemberId,
        per_url_timeout: Duration,
    ) -> bool {
        let Ok(cluster) = self.quiet().cluster(urls, per_url_timeout).await else { return false };
        cluster.members.iter().any(|member| member.id == id && !member.attributes.client_urls.is_empty())
    }

    /// Fetches the versions of the member at these URLs.
    ///
    /// # Errors
    /// If all URLs fail, returns the last error.
    pub async fn versions<U: AsRef<str>>(
        &self,
        id: MemberId,
        urls: &[U],
        per_url_timeout: Duration,
    ) -> Result<Versions, AskError> {
        let mut last = AskError::NoUrl;
        for url in urls {
            match self.versions_from(url.as_ref(), per_url_timeout).await {
                Ok(versions) => return Ok(versions),
                Err(error) => {
                    self.log_unreachable(&format!("{}/version", url.as_ref()), id, &error);
                    last = error;
                }
            }
        }
        let fields = [("remote-member-id", id.into()), ("error", last.to_string().into())];
        self.log.warn("failed to get version", &fields);
        Err(last)
    }

    async fn versions_from(&self, url: &str, limit: Duration) -> Result<Versions, AskError> {
        let answer = self.get(url, "/version", limit).await?;
        let json = answer.json()?;
        let field = |name| json.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        if !json.is_object() {
            return Err(answer.invalid("expected a JSON object"));
        }
        Ok(Versions { server: field("etcdserver"), cluster: field("etcdcluster"), storage: field("storage") })
    }

    /// Asks the member at these URLs whether a cluster downgrade is in progress.
    ///
    /// # Errors
    /// If all URLs fail, returns the last error.
    pub async fn downgrade_enabled<U: AsRef<str>>(
        &self,
        id: MemberId,
        urls: &[U],
        per_url_timeout: Duration,
    ) -> Result<bool, AskError> {
        let mut last = AskError::NoUrl;
        for url in urls {
            let answer = self.get(url.as_ref(), DOWNGRADE_PATH, per_url_timeout).await;
            let enabled = answer.and_then(|answer| match &answer.body[..] {
                b"true" => Ok(true),
                b"false" => Ok(false),
                _ => Err(answer.invalid("expected true or false")),
            });
            match enabled {
                Ok(enabled) => return Ok(enabled),
                Err(error) => {
                    self.log_unreachable(&format!("{}{DOWNGRADE_PATH}", url.as_ref()), id, &error);
                    last = error;
                }
            }
        }
        Err(last)
    }

    /// Makes a request that needs neither Raft nor a disk. [`Client::downgrade_enabled`] can then use its connection.
    pub async fn ping(&self, url: &str, limit: Duration) -> Result<(), AskError> {
        self.get(url, prober::PATH, limit).await.map(drop)
    }

    /// Fetches the hash of the key-value store at `revision` from the member at this URL.
    ///
    /// # Errors
    /// Fails if the member returns an error or does not respond.
    pub async fn hash_kv(
        &self,
        url: &str,
        cluster: ClusterId,
        revision: i64,
        limit: Duration,
    ) -> Result<HashKv, HashKvError> {
        let (hash, _) = self.hash_kv_and_index(url, cluster, revision, limit).await?;
        Ok(hash)
    }

    /// Like [`Client::hash_kv`], but also returns the member's applied index from just before it computed the hash.
    /// Upstream etcd members do not report that index.
    ///
    /// # Errors
    /// Fails if the member returns an error or does not respond.
    pub async fn hash_kv_and_index(
        &self,
        url: &str,
        cluster: ClusterId,
        revision: i64,
        limit: Duration,
    ) -> Result<(HashKv, Option<u64>), HashKvError> {
        let body = if revision == 0 { "{}".to_owned() } else { format!("{{\"revision\":{revision}}}") };
        let answer = self
            .send(url, Method::GET, "/members/hashkv", limit, body, |request| {
                request.header(CONTENT_TYPE, "application/json").header(CLUSTER_ID, cluster.to_string())
            })
            .await
            .map_err(|error| HashKvError::Other(error.to_string()))?;
        let text = answer.text();
        match answer.status {
            // Older releases of etcd do not compare the cluster ID of the request.
            StatusCode::OK if answer.cluster_id().is_ok_and(|id| id != cluster) => {
                Err(HashKvError::ClusterIdMismatch)
            }
            StatusCode::OK => {
                let hash = read_hash(&answer).map_err(|error| HashKvError::Other(error.to_string()))?;
                Ok((hash, answer.applied_index()))
            }
            StatusCode::BAD_REQUEST if text.contains(&HashKvError::Compacted.to_string()) => {
                Err(HashKvError::Compacted)
            }
            StatusCode::BAD_REQUEST if text.contains(&HashKvError::FutureRevision.to_string()) => {
                Err(HashKvError::FutureRevision)
            }
            StatusCode::PRECONDITION_FAILED if text.contains(CLUSTER_MISMATCH) => {
                Err(HashKvError::ClusterIdMismatch)
            }
            _ => Err(HashKvError::Other(format!("unknown error: {text}"))),
        }
    }

    /// Fetches the applied index of the member at this URL. Returns `None` for upstream etcd members, which do not
    /// report it.
    ///
    /// # Errors
    /// Fails if the member does not respond.
    pub async fn applied_index(&self, url: &str, limit: Duration) -> Result<Option<u64>, AskError> {
        let answer = self.get(url, "/members", limit).await?;
        // Any web server could pass for an etcd member otherwise.
        answer.cluster_id()?;
        Ok(answer.applied_index())
    }

    /// Fetches the settings for automatic compaction near the backend quota (`--space-recovery`) from the member at
    /// this URL. Returns an empty string if the member runs a release of retcd that does not report them, and `None` if
    /// it runs upstream etcd.
    ///
    /// # Errors
    /// Fails if the member does not respond or belongs to another cluster.
    pub async fn space_settings(
        &self,
        url: &str,
        cluster: ClusterId,
        limit: Duration,
    ) -> Result<Option<String>, AskError> {
        let answer = self.get(url, "/members", limit).await?;
        if header(&answer.headers, &CLUSTER_ID) != cluster.to_string() {
            return Err(answer.invalid(CLUSTER_MISMATCH));
        }
        let is_retcd = answer.headers.contains_key(SPACE_SETTINGS) || answer.applied_index().is_some();
        Ok(is_retcd.then(|| header(&answer.headers, &SPACE_SETTINGS).to_owned()))
    }

    /// Returns whether the member at this URL knows of damage to its data. Upstream etcd members never do.
    ///
    /// # Errors
    /// Fails if the member does not respond or belongs to another cluster.
    pub async fn is_damaged(&self, url: &str, cluster: ClusterId, limit: Duration) -> Result<bool, AskError> {
        let answer = self.get(url, "/members", limit).await?;
        match header(&answer.headers, &CLUSTER_ID) == cluster.to_string() {
            true => Ok(answer.headers.contains_key(repair::DAMAGED)),
            false => Err(answer.invalid(CLUSTER_MISMATCH)),
        }
    }

    /// Passes a copy of the database of the member at this URL to `write`, in chunks. `limit` applies to the response's
    /// head and to each chunk.
    ///
    /// # Errors
    /// Fails unless the whole copy has arrived. Whatever was written must then be discarded.
    pub async fn copy_database(
        &self,
        url: &str,
        request: &CopyRequest,
        limit: Duration,
        write: &mut dyn FnMut(&[u8]) -> std::io::Result<()>,
    ) -> Result<(), CopyError> {
        repair::fetch(&self.dialer, url, request, limit, write).await
    }

    /// Asks the member at this URL to compare its hash with those of its peers. `own` is the member that asks.
    ///
    /// # Errors
    /// Fails if the member does not respond.
    pub async fn request_comparison(
        &self,
        url: &str,
        (cluster, own): (ClusterId, MemberId),
        limit: Duration,
    ) -> Result<(), AskError> {
        let identify = |request: request::Builder| {
            request.header(CLUSTER_ID, cluster.to_string()).header(SERVER_FROM, own.to_string())
        };
        self.send(url, Method::POST, repair::COMPARE_PATH, limit, Bytes::new(), identify).await.map(drop)
    }

    /// Asks the leader at these URLs to renew a lease, and returns the lease's TTL in seconds.
    ///
    /// # Errors
    /// Returns `NotFound` immediately. After any other error the next URL is tried, and the last error is returned.
    pub async fn renew_lease<U: AsRef<str>>(
        &self,
        urls: &[U],
        id: LeaseId,
        per_url_timeout: Duration,
    ) -> Result<i64, LeaseError> {
        let request = LeaseKeepAliveRequest { id: id.0 }.encode_to_vec();
        let answer = self.post_to_leader(urls, "/leases", request, per_url_timeout).await?;
        let response = LeaseKeepAliveResponse::decode(answer).map_err(invalid_lease_response)?;
        if response.id != id.0 {
            return Err(LeaseError::Other("lease: renew id mismatch".to_owned()));
        }
        Ok(response.ttl)
    }

    /// Fetches the TTL of a lease, and optionally its keys, from the leader at these URLs.
    ///
    /// # Errors
    /// Returns `NotFound` immediately. After any other error the next URL is tried, and the last error is returned.
    pub async fn lease_times<U: AsRef<str>>(
        &self,
        urls: &[U],
        id: LeaseId,
        keys: bool,
        per_url_timeout: Duration,
    ) -> Result<LeaseTimes, LeaseError> {
        let request = LeaseTimeToLiveRequest { id: id.0, keys };
        let request = LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec();
        let answer = self.post_to_leader(urls, "/leases/internal", request, per_url_timeout).await?;
        let response = LeaseInternalResponse::decode(answer).map_err(invalid_lease_response)?;
        let response = response.lease_time_to_live_response.unwrap_or_default();
        if response.id != id.0 {
            return Err(LeaseError::Other("lease: TTL id mismatch".to_owned()));
        }
        Ok(LeaseTimes {
            granted_seconds: response.granted_ttl,
            remaining_seconds: response.ttl,
            keys: response.keys,
        })
    }

    /// Posts a lease request to each URL in turn until one succeeds or reports that the lease does not exist.
    async fn post_to_leader<U: AsRef<str>>(
        &self,
        urls: &[U],
        path: &'static str,
        request: Vec<u8>,
        per_url_timeout: Duration,
    ) -> Result<Bytes, LeaseError> {
        let request = Bytes::from(request);
        let mut last = LeaseError::Other(AskError::NoUrl.to_string());
        for url in urls {
            let sent =
                self.send(url.as_ref(), Method::POST, path, per_url_timeout, request.clone(), |request| {
                    request.header(CONTENT_TYPE, "application/protobuf")
                });
            last = match sent.await {
                Ok(answer) if answer.status == StatusCode::OK => return Ok(answer.body),
                Ok(answer) if answer.is_not_found(LeaseError::NotFound) => return Err(LeaseError::NotFound),
                Ok(answer) if answer.status == StatusCode::REQUEST_TIMEOUT => LeaseError::Timeout,
                Ok(answer) => LeaseError::Other(format!("lease: unknown error({})", answer.text())),
                Err(error) => LeaseError::Other(error.to_string()),
            };
        }
        Err(last)
    }

    /// Asks the leader at these URLs to promote a learner, and returns the updated member list.
    ///
    /// # Errors
    /// Returns `NotFound`, `NotLearner` and `NotReady` immediately. Other errors may be transient: the next URL is
    /// tried, and the last error is returned.
    pub async fn promote<U: AsRef<str>>(
        &self,
        urls: &[U],
        id: MemberId,
        token: Option<&str>,
        per_url_timeout: Duration,
    ) -> Result<Vec<Member>, PromoteError> {
        let mut last = PromoteError::Other(AskError::NoUrl.to_string());
        for url in urls {
            last = match self.promote_at(url.as_ref(), id, token, per_url_timeout).await {
                Err(error @ (PromoteError::Timeout | PromoteError::Other(_))) => error,
                decided => return decided,
            };
        }
        Err(last)
    }

    async fn promote_at(
        &self,
        url: &str,
        id: MemberId,
        token: Option<&str>,
        limit: Duration,
    ) -> Result<Vec<Member>, PromoteError> {
        let other = |error: AskError| PromoteError::Other(error.to_string());
        let path = format!("/members/promote/{}", id.0);
        let sent = self.send(url, Method::POST, &path, limit, Bytes::new(), |request| {
            match token.map(HeaderValue::from_str) {
                Some(Ok(token)) => request.header(AUTHORIZATION, token),
                _ => request,
            }
        });
        let answer = sent.await.map_err(other)?;
        let text = answer.text();
        match answer.status {
            StatusCode::OK => members_of(&answer).map_err(other),
            _ if answer.is_not_found(PromoteError::NotFound) => Err(PromoteError::NotFound),
            StatusCode::REQUEST_TIMEOUT => Err(PromoteError::Timeout),
            StatusCode::PRECONDITION_FAILED if text.contains(&PromoteError::NotReady.to_string()) => {
                Err(PromoteError::NotReady)
            }
            StatusCode::PRECONDITION_FAILED if text.contains(&PromoteError::NotLearner.to_string()) => {
                Err(PromoteError::NotLearner)
            }
            _ => Err(PromoteError::Other(format!("member promote: unknown error({text})"))),
        }
    }

    async fn get(&self, url: &str, path: &str, limit: Duration) -> Result<PeerResponse, AskError> {
        self.send(url, Method::GET, path, limit, Bytes::new(), |request| request).await?.ok()
    }

    async fn send(
        &self,
        url: &str,
        method: Method,
        path: &str,
        limit: Duration,
        body: impl Into<Bytes>,
        extend: impl Fn(request::Builder) -> request::Builder,
    ) -> Result<PeerResponse, AskError> {
        let peer = PeerUrl::parse(url)?;
        let body = body.into();
        let request = || -> http::Request<Body> {
            extend(bare_request(method.clone(), &peer, path))
                .body(full(body.clone()))
                .expect("the URL and headers were validated earlier")
        };

        let limits = LinkLimits { write: limit, response: limit };
        let is_frequent = path.starts_with("/leases") || [DOWNGRADE_PATH, prober::PATH].contains(&path);
        let idle = is_frequent.then_some(&self.idle_links);
        let mut link = match idle {
            Some(idle) => idle.take(&peer, &self.dialer, limits),
            None => Link::new(self.dialer.clone(), limits),
        };

        let exchange = async {
            let response = link.send(&peer, request).await?;
            let (head, body) = response.into_parts();
            let body = read_body(body, MAX_RESPONSE_BYTES, limit, &peer).await?;
            if let Some(idle) = idle {
                idle.give_back(link);
            }
            Ok(PeerResponse {
                url: format!("{peer}{path}"),
                status: head.status,
                headers: head.headers,
                body,
            })
        };
        timeout(limit, exchange).await.unwrap_or_else(|_| Err(AskError::Timeout(peer.to_string())))
    }

    fn log_unreachable(&self, address: &str, id: MemberId, error: &AskError) {
        let line = match error {
            AskError::Answer { .. } => "failed to unmarshal response",
            _ => "failed to reach the peer URL",
        };
        self.log.warn(
            line,
            &[
                ("address", address.into()),
                ("remote-member-id", id.into()),
                ("error", error.to_string().into()),
            ],
        );
    }
}

fn members_of(answer: &PeerResponse) -> Result<Vec<Member>, AskError> {
    let Value::Array(members) = answer.json()? else { return Err(answer.invalid("expected a JSON array")) };
    let read = |member: &Value| Member::from_json(member.to_string().as_bytes());
    members.iter().map(read).collect::<Result<_, _>>().map_err(|error| answer.invalid(error))
}

fn read_hash(answer: &PeerResponse) -> Result<HashKv, AskError> {
    let json = answer.json()?;
    let number = |value: Option<&Value>| match value {
        None => Ok(0),
        Some(value) => value.as_i64().ok_or_else(|| answer.invalid("expected an integer")),
    };
    let header = json.get("header").ok_or_else(|| answer.invalid("the header field is missing"))?;
    let hash = number(json.get("hash"))?;
    Ok(HashKv {
        hash: u32::try_from(hash).map_err(|error| answer.invalid(error))?,
        compact_revision: number(json.get("compact_revision"))?,
        hash_revision: number(json.get("hash_revision"))?,
        current_revision: number(header.get("revision"))?,
    })
}

fn invalid_lease_response(error: prost::DecodeError) -> LeaseError {
    LeaseError::Other(format!("lease: {error}"))
}
