//! The generic call path with its retry logic, and the table of unary RPCs.
//!
//! A call is retried only when that is safe. A request that certainly was not sent is always retried, and so is one that
//! a learner refused, if there is another endpoint. A [`Rpc::REPEATABLE`] request is also retried if the server was
//! unavailable. If a call fails because the auth token has expired, the client fetches a new token and then retries.
//!
//! **Source**: etcd `client/v3/retry.go`, `retry_interceptor.go`.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::{retcdpb as retcd, v3electionpb as election, v3lockpb as lock};
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Streaming};
use tonic_prost::ProstCodec;

use crate::client::{Client, FailedAttempt, parse_token};
use crate::connection::Connection;
use crate::connection::health::Health;
use crate::encoded::{BytesCodec, EncodedRequest, decode};
use crate::error::Error;
use crate::leader_search::LeaderSearch;

/// The request message of a unary RPC. Pass it to [`Client::call`].
pub trait Rpc: Message + Default + Clone + 'static {
    /// The response message.
    type Response: Message + Default + 'static;
    /// The gRPC method path, `/package.Service/Method`.
    const PATH: &'static str;
    /// Whether it is safe for the server to execute the request twice.
    const REPEATABLE: bool;
}

macro_rules! rpcs {
    ($($path:literal: $request:ty => $response:ty, $repeatable:literal;)*) => {
        $(impl Rpc for $request {
            type Response = $response;
            const PATH: &'static str = $path;
            const REPEATABLE: bool = $repeatable;
        })*
    };
}

rpcs! {
    "/etcdserverpb.KV/Range": pb::RangeRequest => pb::RangeResponse, true;
    "/etcdserverpb.KV/Put": pb::PutRequest => pb::PutResponse, false;
    "/etcdserverpb.KV/DeleteRange": pb::DeleteRangeRequest => pb::DeleteRangeResponse, false;
    "/etcdserverpb.KV/Txn": pb::TxnRequest => pb::TxnResponse, false;
    "/etcdserverpb.KV/Compact": pb::CompactionRequest => pb::CompactionResponse, false;
    "/etcdserverpb.Lease/LeaseGrant": pb::LeaseGrantRequest => pb::LeaseGrantResponse, true;
    "/etcdserverpb.Lease/LeaseRevoke": pb::LeaseRevokeRequest => pb::LeaseRevokeResponse, true;
    "/etcdserverpb.Lease/LeaseTimeToLive": pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse, true;
    "/etcdserverpb.Lease/LeaseLeases": pb::LeaseLeasesRequest => pb::LeaseLeasesResponse, true;
    "/etcdserverpb.Cluster/MemberAdd": pb::MemberAddRequest => pb::MemberAddResponse, false;
    "/etcdserverpb.Cluster/MemberRemove": pb::MemberRemoveRequest => pb::MemberRemoveResponse, false;
    "/etcdserverpb.Cluster/MemberUpdate": pb::MemberUpdateRequest => pb::MemberUpdateResponse, false;
    "/etcdserverpb.Cluster/MemberPromote": pb::MemberPromoteRequest => pb::MemberPromoteResponse, false;
    "/etcdserverpb.Cluster/MemberList": pb::MemberListRequest => pb::MemberListResponse, true;
    "/etcdserverpb.Maintenance/Alarm": pb::AlarmRequest => pb::AlarmResponse, true;
    "/etcdserverpb.Maintenance/Status": pb::StatusRequest => pb::StatusResponse, true;
    "/etcdserverpb.Maintenance/Defragment": pb::DefragmentRequest => pb::DefragmentResponse, false;
    "/etcdserverpb.Maintenance/Hash": pb::HashRequest => pb::HashResponse, true;
    "/etcdserverpb.Maintenance/HashKV": pb::HashKvRequest => pb::HashKvResponse, true;
    "/etcdserverpb.Maintenance/MoveLeader": pb::MoveLeaderRequest => pb::MoveLeaderResponse, true;
    "/etcdserverpb.Maintenance/Downgrade": pb::DowngradeRequest => pb::DowngradeResponse, false;
    "/etcdserverpb.Auth/AuthEnable": pb::AuthEnableRequest => pb::AuthEnableResponse, false;
    "/etcdserverpb.Auth/AuthDisable": pb::AuthDisableRequest => pb::AuthDisableResponse, false;
    "/etcdserverpb.Auth/AuthStatus": pb::AuthStatusRequest => pb::AuthStatusResponse, false;
    "/etcdserverpb.Auth/Authenticate": pb::AuthenticateRequest => pb::AuthenticateResponse, true;
    "/etcdserverpb.Auth/UserAdd": pb::AuthUserAddRequest => pb::AuthUserAddResponse, false;
    "/etcdserverpb.Auth/UserGet": pb::AuthUserGetRequest => pb::AuthUserGetResponse, true;
    "/etcdserverpb.Auth/UserList": pb::AuthUserListRequest => pb::AuthUserListResponse, true;
    "/etcdserverpb.Auth/UserDelete": pb::AuthUserDeleteRequest => pb::AuthUserDeleteResponse, false;
    "/etcdserverpb.Auth/UserChangePassword":
        pb::AuthUserChangePasswordRequest => pb::AuthUserChangePasswordResponse, false;
    "/etcdserverpb.Auth/UserGrantRole": pb::AuthUserGrantRoleRequest => pb::AuthUserGrantRoleResponse, false;
    "/etcdserverpb.Auth/UserRevokeRole": pb::AuthUserRevokeRoleRequest => pb::AuthUserRevokeRoleResponse, false;
    "/etcdserverpb.Auth/RoleAdd": pb::AuthRoleAddRequest => pb::AuthRoleAddResponse, false;
    "/etcdserverpb.Auth/RoleGet": pb::AuthRoleGetRequest => pb::AuthRoleGetResponse, true;
    "/etcdserverpb.Auth/RoleList": pb::AuthRoleListRequest => pb::AuthRoleListResponse, true;
    "/etcdserverpb.Auth/RoleDelete": pb::AuthRoleDeleteRequest => pb::AuthRoleDeleteResponse, false;
    "/etcdserverpb.Auth/RoleGrantPermission":
        pb::AuthRoleGrantPermissionRequest => pb::AuthRoleGrantPermissionResponse, false;
    "/etcdserverpb.Auth/RoleRevokePermission":
        pb::AuthRoleRevokePermissionRequest => pb::AuthRoleRevokePermissionResponse, false;
    "/v3lockpb.Lock/Lock": lock::LockRequest => lock::LockResponse, false;
    "/v3lockpb.Lock/Unlock": lock::UnlockRequest => lock::UnlockResponse, false;
    "/v3electionpb.Election/Campaign": election::CampaignRequest => election::CampaignResponse, false;
    "/v3electionpb.Election/Proclaim": election::ProclaimRequest => election::ProclaimResponse, false;
    "/v3electionpb.Election/Leader": election::LeaderRequest => election::LeaderResponse, true;
    "/v3electionpb.Election/Resign": election::ResignRequest => election::ResignResponse, false;
    "/retcdpb.Top/Traffic": retcd::TopTrafficRequest => retcd::TopTrafficResponse, true;
    "/retcdpb.Top/Report": retcd::TopReportRequest => retcd::TopReportResponse, true;
    "/retcdpb.Top/Space": retcd::TopSpaceRequest => retcd::TopSpaceResponse, true;
    "/retcdpb.Backup/Status": retcd::BackupStatusRequest => retcd::BackupStatusResponse, true;
    "/retcdpb.Backup/Now": retcd::BackupNowRequest => retcd::BackupNowResponse, false;
    "/retcdpb.Backup/Mark": retcd::BackupMarkRequest => retcd::BackupMarkResponse, false;
    "/retcdpb.State/Report": retcd::StateReportRequest => retcd::StateReportResponse, true;
    "/retcdpb.Quota/List": retcd::QuotaListRequest => retcd::QuotaListResponse, true;
}

const MAX_ATTEMPTS: usize = 100;
/// The pause between retries of a call. The client pauses only after it has tried a quorum of the endpoints, for
/// example after every second failed attempt if there are three endpoints.
const RETRY_DELAY: Duration = Duration::from_millis(25);
const API_VERSION: &str = "3.7";

/// One attempt of a call.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    /// The number of earlier attempts that have failed.
    number: usize,
    deadline: Option<Instant>,
    requires_leader: bool,
}

impl Client {
    /// Sends a unary request and returns the response, retrying where that is safe.
    ///
    /// Dropping the future cancels the request, but the server may already have executed it.
    ///
    /// # Errors
    /// Fails if the server returns an error, the request exceeds
    /// [`Options::max_send_bytes`](crate::Options::max_send_bytes), or the client's deadline passes.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Error> {
        let mut response: R::Response = decode(self.call_without_decoding(request).await?)?;
        self.namespace.strip_response(&mut response);
        Ok(response)
    }

    /// Like [`Client::call`], but returns the response as the server has encoded it, so its keys include the namespace.
    #[doc(hidden)]
    pub async fn call_without_decoding<R: Rpc>(&self, mut request: R) -> Result<Bytes, Error> {
        self.namespace.prefix_request(&mut request);
        if let Err(error) = self.check_size(&request) {
            self.report(R::PATH, self.first_attempt(), None, &error, None);
            return Err(error);
        }

        let encoded = EncodedRequest::new(&request);
        drop(request);
        self.call_encoded(encoded).await
    }

    /// The future is boxed, so that it is compiled here, and not again in each crate that makes a call.
    fn call_encoded(
        &self,
        request: EncodedRequest,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, Error>> + Send + '_>> {
        Box::pin(self.within_deadline(request.path, self.attempts(request)))
    }

    async fn attempts(&self, request: EncodedRequest) -> Result<Bytes, Error> {
        let mut attempt = Attempt { deadline: self.call_deadline(), ..self.first_attempt() };
        let seeks_leader = self.seeks_leader && request.needs_leader && !self.requires_leader;
        let mut search = LeaderSearch::default();

        loop {
            let is_search = seeks_leader && search.continues();
            attempt.requires_leader = self.requires_leader || is_search;

            let connection = self.connection().await;
            let token = self.shared.token();
            let error = match self.attempt(connection, &request, attempt).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if is_search && error.is_server("no leader") {
                tracing::debug!(method = request.path, "the member has no leader; repeating a call");
                search.after_refusal(self.shared.pool.endpoint_count()).await;
                continue;
            }

            attempt.number += 1;
            let again = error.is_not_sent()
                || self.should_try_voter(&error)
                || (request.is_repeatable && error.code() == Some(Code::Unavailable))
                || self.renew_token(request.path, token, &error).await?;
            if !again || attempt.number == MAX_ATTEMPTS {
                return Err(error);
            }

            tracing::debug!(method = request.path, attempt = attempt.number, %error, "repeating a call");
            self.pause_before_retry(attempt.number).await;
        }
    }

    pub(crate) fn first_attempt(&self) -> Attempt {
        Attempt { number: 0, deadline: self.deadline, requires_leader: self.requires_leader }
    }

    /// Returns the deadline of a call that begins now.
    fn call_deadline(&self) -> Option<Instant> {
        self.deadline.or_else(|| Instant::now().checked_add(self.call_timeout?))
    }

    /// Returns whether a learner refused a request that another endpoint may serve. The learner has executed nothing.
    /// Only the text identifies this error, because its status code depends on the version of etcd.
    pub(crate) fn should_try_voter(&self, error: &Error) -> bool {
        error.is_server("rpc not supported for learner") && self.shared.pool.endpoint_count() > 1
    }

    async fn pause_before_retry(&self, failed_attempts: usize) {
        if failed_attempts.is_multiple_of(self.shared.pool.quorum()) {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request once over the given connection, without retrying.
    pub(crate) async fn attempt(
        &self,
        connection: Connection,
        request: &EncodedRequest,
        attempt: Attempt,
    ) -> Result<Bytes, Error> {
        let peer = connection.peer().clone();
        let health = connection.health.clone();
        let mut message = Request::new(request.message.clone());
        self.add_metadata(&mut message, attempt)?;

        let result = self.unary(connection, message, request.path).await;
        result.inspect_err(|error| {
            note_error(&health, error);
            self.report(request.path, attempt, Some(&peer), error, None);
        })
    }

    async fn unary(
        &self,
        connection: Connection,
        message: Request<Bytes>,
        path: &'static str,
    ) -> Result<Bytes, Error> {
        let mut grpc = self.grpc(connection);
        grpc.ready().await.map_err(Error::from)?;
        Ok(grpc.unary(message, PathAndQuery::from_static(path), BytesCodec).await?.into_inner())
    }

    /// Opens a server-streaming call to the method at `path`.
    ///
    /// # Errors
    /// Fails if the server rejects the call or the connection fails.
    #[doc(hidden)]
    pub async fn server_stream<Q, A>(&self, request: Q, path: &'static str) -> Result<Streaming<A>, Error>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.check_size(&request)?;

        let mut refusals = 0;
        loop {
            match self.open_server_stream(request.clone(), path).await {
                Err(error) if error.is_not_sent() => {}
                Err(error) if self.should_try_voter(&error) && refusals < MAX_ATTEMPTS => {
                    refusals += 1;
                    self.pause_before_retry(refusals).await;
                }
                result => return result,
            }
        }
    }

    async fn open_server_stream<Q, A>(&self, request: Q, path: &'static str) -> Result<Streaming<A>, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let mut grpc = self.grpc_for_stream(self.connection().await).await?;
        let mut message = Request::new(request);
        self.add_metadata(&mut message, self.first_attempt())?;
        let codec = ProstCodec::<Q, A>::default();
        Ok(grpc.server_streaming(message, PathAndQuery::from_static(path), codec).await?.into_inner())
    }

    /// Fetches a fresh auth token over the connection of a new stream.
    async fn grpc_for_stream(&self, connection: Connection) -> Result<Grpc<Connection>, Error> {
        self.refresh_for_stream(&connection).await?;
        let mut grpc = self.grpc(connection);
        grpc.ready().await?;
        Ok(grpc)
    }

    /// Opens a bidirectional stream to the method at `path`. With `require_leader`, the member closes the stream if it
    /// has no leader.
    ///
    /// This method does not time out by itself. If the client has a deadline, it is passed to the server.
    ///
    /// # Errors
    /// Fails if the server rejects the call or the connection fails.
    #[doc(hidden)]
    pub async fn open_stream<Q, A, S>(
        &self,
        requests: S,
        path: &'static str,
        require_leader: bool,
    ) -> Result<Streaming<A>, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
        S: Stream<Item = Q> + Send + 'static,
    {
        let client = Self { requires_leader: require_leader, ..self.clone() };
        let connection = client.connection().await;
        client.open_stream_on(connection, requests, path, self.shared.options.max_receive_bytes).await
    }

    pub(crate) async fn open_stream_on<Q, A, S>(
        &self,
        connection: Connection,
        requests: S,
        path: &'static str,
        max_receive_bytes: usize,
    ) -> Result<Streaming<A>, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
        S: Stream<Item = Q> + Send + 'static,
    {
        let health = connection.health.clone();
        let mut grpc = self.grpc_for_stream(connection).await?.max_decoding_message_size(max_receive_bytes);
        let mut message = Request::new(requests);
        self.add_metadata(&mut message, self.first_attempt())?;
        let codec = ProstCodec::<Q, A>::default();

        let opened =
            grpc.streaming(message, PathAndQuery::from_static(path), codec).await.map_err(Error::from);
        Ok(opened.inspect_err(|error| note_error(&health, error))?.into_inner())
    }

    /// Runs `work` until it finishes or the client's deadline or call timeout passes.
    pub(crate) async fn within_deadline<T>(
        &self,
        path: &'static str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(deadline) = self.call_deadline() else { return work.await };
        match tokio::time::timeout_at(deadline, work).await {
            // The server enforces the same deadline, and its DeadlineExceeded status may arrive before the local timer
            // fires. Return the same error in both cases.
            Ok(Err(error)) if error.code() == Some(Code::DeadlineExceeded) && Instant::now() >= deadline => {
                Err(Error::DeadlineExceeded)
            }
            Ok(result) => result,
            Err(_) => {
                let unreachable = self.shared.pool.last_failure();
                let message = match &unreachable {
                    Some((_, text)) => format!(
                        "latest balancer error: last connection error: connection error: desc = \"{text}\""
                    ),
                    None => "context deadline exceeded".to_owned(),
                };
                let error = Error::Rpc { code: Code::DeadlineExceeded, message };
                self.report(path, self.first_attempt(), None, &error, unreachable.as_ref());
                Err(if self.explains_timeouts && unreachable.is_some() {
                    error
                } else {
                    Error::DeadlineExceeded
                })
            }
        }
    }

    fn grpc(&self, connection: Connection) -> Grpc<Connection> {
        Grpc::new(connection)
            .max_encoding_message_size(usize::MAX)
            .max_decoding_message_size(self.shared.options.max_receive_bytes)
    }

    pub(crate) fn check_size(&self, request: &impl Message) -> Result<(), Error> {
        let length = request.encoded_len();
        let limit = self.shared.options.max_send_bytes;
        match length <= limit {
            true => Ok(()),
            false => Err(Error::Rpc {
                code: Code::ResourceExhausted,
                message: format!("trying to send message larger than max ({length} vs. {limit})"),
            }),
        }
    }

    fn add_metadata<T>(&self, request: &mut Request<T>, attempt: Attempt) -> Result<(), Error> {
        if let Some(deadline) = attempt.deadline {
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        }
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static(API_VERSION));
        if attempt.requires_leader {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        let token = self.token.as_deref().map(parse_token).transpose()?;
        if let Some(token) = token.or_else(|| self.shared.token()) {
            metadata.insert("token", token);
        }
        Ok(())
    }

    fn report(
        &self,
        method: &'static str,
        attempt: Attempt,
        peer: Option<&str>,
        error: &Error,
        unreachable: Option<&(String, String)>,
    ) {
        // The client's own search for a responsive member with a leader is not a failure of the caller's request.
        let is_search = (attempt.requires_leader && error.is_server("no leader"))
            || (self.requires_leader && error.code() == Some(Code::DeadlineExceeded));
        if !self.reports_failures || is_search {
            return;
        }

        if let Some(hook) = &self.shared.options.on_failure {
            let unreachable = unreachable.map(|(endpoint, reason)| (&endpoint[..], &reason[..]));
            hook(&FailedAttempt { method, attempt: attempt.number, peer, error, unreachable });
        }
    }
}

fn note_error(health: &Health, error: &Error) {
    if error.is_server("no leader") {
        health.note_failure(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{self, Reply, say};

    /// Returns a client whose third member, if there is one, is the only voter.
    async fn with_learners(members: usize, code: Code) -> Client {
        fake::client(members, move |call| match call.method {
            _ if call.member != 2 => Reply::Fail(code, "etcdserver: rpc not supported for learner"),
            "LeaseKeepAlive" => say(&pb::LeaseKeepAliveResponse { ttl: 10, ..Default::default() }),
            "Watch" => say(&pb::WatchResponse { created: true, ..Default::default() }),
            _ => say(&()),
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn calls_and_streams_move_from_a_learner_to_a_voter() {
        for code in [Code::Unavailable, Code::FailedPrecondition] {
            let client = with_learners(3, code).await;

            assert!(client.call(pb::PutRequest::default()).await.is_ok());
            assert!(client.range_stream(pb::RangeRequest::default()).await.is_ok());
            assert_eq!(client.keep_alive_once(7).await.unwrap().ttl, 10);

            let watcher = client.watcher(false);
            let mut watch = watcher.watch_and_notify(pb::WatchCreateRequest::default());
            assert!(watch.next().await.unwrap().unwrap().created);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_opens_while_authentication_is_off_keeps_the_login() {
        let client = fake::client(1, |call| match (call.method, call.header("token")) {
            ("Authenticate", "") => {
                say(&pb::AuthenticateResponse { token: "t".into(), ..Default::default() })
            }
            ("Authenticate", _) => {
                Reply::Fail(Code::FailedPrecondition, "etcdserver: authentication is not enabled")
            }
            _ => say(&()),
        })
        .await;

        for _ in 0..2 {
            client.range_stream(pb::RangeRequest::default()).await.unwrap();
            assert_eq!(client.shared.token().unwrap(), "t");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_calls_share_one_login() {
        let login =
            std::sync::Mutex::new(Some(pb::AuthenticateResponse { token: "t".into(), ..Default::default() }));
        let client = fake::client(3, move |call| match (call.method, call.header("token")) {
            ("Authenticate", _) => match login.lock().unwrap().take() {
                Some(response) => say(&response),
                None => Reply::Fail(Code::Unknown, "a second login"),
            },
            (_, "t") => say(&()),
            _ => Reply::Fail(Code::Unauthenticated, "etcdserver: invalid auth token"),
        })
        .await;

        tokio::try_join!(client.kv().get("k"), client.kv().put("k", "v"), client.grant(5)).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_fails_if_all_endpoints_are_learners() {
        for members in [1, 2] {
            let client = with_learners(members, Code::FailedPrecondition).await;

            let put = client.call(pb::PutRequest::default()).await.unwrap_err();
            assert!(put.is_server("rpc not supported for learner"));
            assert_eq!(client.range_stream(pb::RangeRequest::default()).await, Err(put));
        }
    }
}
