//! Routes each gRPC path to its handler, and runs the checks that apply to every call.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/{grpc,interceptor}.go`.

use std::rc::Rc;
use std::sync::Arc;

use apply::prefix_quotas::Reservation;
use bytes::Bytes;
use http::{Request, Response};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::retcdpb;

use super::audit::{self, Action, Recorded};
use super::isolation::{self, Redirect};
use super::kv::Begun;
use super::methods::{METHODS, id, path};
use super::{
    auth, backup, cluster, concurrency, health, kv, lease, maintenance, prefix_quotas, quarantine,
    reflection, reserving, state, top, txn_size, watch,
};
use crate::error::Error;
use crate::grpc::{
    Answer, Answering, Bounds, Budget, Call, CallContext, Caller, ClientEof, Eventually, HttpBody, Measure,
    MethodId, MethodInfo, Permit, Reply, Requests, Reserved, Responses, Service, Stages, Status, unmeasured,
};
use crate::http::HttpSide;
use crate::json;
use crate::member::{ClientCall, Member, Waiter};
use crate::top::{Accounting, keys_in_reply};

/// All gRPC services and HTTP endpoints of a member's client port.
pub struct EtcdService<M> {
    member: Arc<M>,
    http: Arc<HttpSide>,
}

impl<M> Clone for EtcdService<M> {
    fn clone(&self) -> Self {
        Self { member: self.member.clone(), http: self.http.clone() }
    }
}

/// Decides whether a learner may serve a request. Such a request needs no leader.
type OnLearner<Req> = fn(&Req) -> bool;

/// The default [`OnLearner`] rule: a learner rejects every request of the method.
fn voters_only<Req>(_: &Req) -> bool {
    false
}

impl<M: Member> EtcdService<M> {
    /// Creates the services for `member`.
    pub fn new(member: Arc<M>, http: Arc<HttpSide>) -> Self {
        Self { member, http }
    }

    /// Returns the member that serves the requests.
    pub fn member(&self) -> &Arc<M> {
        &self.member
    }

    pub(crate) fn http_side(&self) -> &HttpSide {
        &self.http
    }

    /// Returns the table of methods, in the order of their counters.
    pub const fn methods() -> &'static [MethodInfo] {
        METHODS
    }

    fn unary<Req, Res, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        Res: Answer + 'static,
        H: AsyncFnOnce(&M, &CallContext, Req) -> Result<Res, Error> + 'static,
    {
        self.unary_on(call, id, voters_only, handler);
    }

    /// Runs an administrative handler, and logs who called it.
    fn recorded<Req, Res, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Recorded + Message + Default + 'static,
        Res: Answer + 'static,
        H: AsyncFnOnce(&M, &CallContext, Req) -> Result<Res, Error> + 'static,
    {
        self.recorded_on(call, id, voters_only, handler);
    }

    fn recorded_on<Req, Res, H>(
        self: &Rc<Self>,
        call: Call,
        id: MethodId,
        on_learner: OnLearner<Req>,
        handler: H,
    ) where
        Req: Recorded + Message + Default + 'static,
        Res: Answer + 'static,
        H: AsyncFnOnce(&M, &CallContext, Req) -> Result<Res, Error> + 'static,
    {
        self.unary_on(call, id, on_learner, async move |member: &M, context: &CallContext, request: Req| {
            audit::record(member, context, request.target(), handler(member, context, request)).await
        });
    }

    /// Streams the store or the archive to a client, and logs who that is.
    fn download<Req, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Recorded + Message + Default + 'static,
        H: AsyncFnOnce(&M, &CallContext, Req, &mut Responses) -> Result<(), Error> + 'static,
    {
        let recorded =
            async move |member: &M, context: &CallContext, request: Req, responses: &mut Responses| {
                audit::record(member, context, request.target(), handler(member, context, request, responses))
                    .await
            };
        self.server_stream(call, id, true, recorded);
    }

    /// Runs a handler without side effects whose response may be large.
    fn large_read<Req, Res, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Message + Default + Clone + 'static,
        Res: Message + 'static,
        H: AsyncFn(&M, &CallContext, Req) -> Result<Res, Error> + 'static,
    {
        self.unary(call, id, async move |member: &M, context: &CallContext, request: Req| {
            reserving::reread(member, async || handler(member, context, request.clone()).await).await
        });
    }

    fn unary_on<Req, Res, H>(
        self: &Rc<Self>,
        call: Call,
        id: MethodId,
        on_learner: OnLearner<Req>,
        handler: H,
    ) where
        Req: Message + Default + 'static,
        Res: Answer + 'static,
        H: AsyncFnOnce(&M, &CallContext, Req) -> Result<Res, Error> + 'static,
    {
        let handler = self.admitted(&call, on_learner, handler);
        call.unary(id, handler);
    }

    /// Wraps a unary handler in the checks that apply to every call.
    fn admitted<Req, Res, H>(
        self: &Rc<Self>,
        call: &Call,
        on_learner: OnLearner<Req>,
        handler: H,
    ) -> impl AsyncFnOnce(Req, CallContext) -> Result<Res, Status> + use<M, Req, Res, H>
    where
        H: AsyncFnOnce(&M, &CallContext, Req) -> Result<Res, Error>,
    {
        let this = self.clone();
        let redirect = Redirect::of(&*self.member, call);
        async move |request: Req, context: CallContext| {
            let member = &*this.member;
            if let Some(redirect) = redirect
                && !on_learner(&request)
            {
                Box::pin(redirect.check(member, &context)).await?;
            }

            let outcome = match admit(member, &context, ClientCall::Unary, || on_learner(&request)) {
                Ok(()) => handler(member, &context, request).await,
                Err(error) => Err(error),
            };
            outcome.map_err(|error| error.status_for(member.config().compat))
        }
    }

    /// Runs a write request. `begin` validates it and builds the Raft request, and `respond` builds the response once
    /// the request has been applied. No task waits in between. `is_serializable` says that a request needs no leader.
    fn write<Req, Res, B>(
        self: &Rc<Self>,
        call: Call,
        id: MethodId,
        measure: impl Measure,
        is_serializable: fn(&Req) -> bool,
        begin: B,
        respond: fn(&M, apply::Reply) -> Result<Res, Error>,
    ) where
        Req: Message + Default + 'static,
        Res: Answer + 'static,
        B: AsyncFnOnce(&M, &CallContext, Req) -> Result<Begun<Res>, Error> + 'static,
    {
        let this = self.clone();
        let redirect = Redirect::of(&*self.member, &call);
        call.unary_unboxed(id, measure, async move |request: Req, context: CallContext| {
            let member = &*this.member;
            if let Some(redirect) = redirect
                && !is_serializable(&request)
            {
                Box::pin(redirect.check(member, &context)).await?;
            }

            let begun = match admit(member, &context, ClientCall::Unary, || false) {
                Ok(()) => begin(member, &context, request).await,
                Err(error) => Err(error),
            };
            let request = match begun.map_err(|error| error.status_for(member.config().compat))? {
                Begun::Answered(response) => return Ok(Eventually::Now(response)),
                Begun::Entry(request) => request,
            };
            let permit = reserving::before_write(member, &request).await.map_err(|error| error.status())?;
            let action = Action::of_write(member, &context, &request);
            let reservation = match prefix_quotas::admit(member, &context, &request).await {
                Ok(reservation) => reservation,
                Err(error) => {
                    if let Some(action) = action {
                        action.end(Err(&error));
                    }
                    return Err(error.status_for(member.config().compat));
                }
            };
            Ok(Eventually::Later(move |call: Answering| {
                let deadline = context.deadline;
                let waiter = Write {
                    call,
                    service: this.clone(),
                    respond,
                    reservation: Some(reservation),
                    permit,
                    action,
                    request_bytes: 0,
                    deadline,
                };
                this.member.propose_then(request, deadline, waiter);
            }))
        });
    }

    /// Runs a handler that may wait for a long time. The handler is dropped if the client cancels the call.
    fn waiting<Req, Res, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        Res: Reply + 'static,
        H: AsyncFnOnce(&Arc<M>, &CallContext, Req) -> Result<Res, Error> + 'static,
    {
        let this = self.clone();
        let redirect = Redirect::of(&*self.member, &call);
        call.unary_cancelable(id, async move |request: Req, context: CallContext| {
            if let Some(redirect) = redirect {
                Box::pin(redirect.check(&*this.member, &context)).await?;
            }

            let outcome = match admit(&*this.member, &context, ClientCall::Unary, || false) {
                Ok(()) => handler(&this.member, &context, request).await,
                Err(error) => Err(error),
            };
            outcome.map_err(|error| error.status_for(this.member.config().compat))
        });
    }

    /// Like [`Self::waiting`], for a handler that leaves its queue when a client of the JSON gateway disconnects.
    fn contending<Req, Res, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        Res: Reply + 'static,
        H: AsyncFnOnce(&Arc<M>, &CallContext, Req, ClientEof) -> Result<Res, Error> + 'static,
    {
        let eof = call.client_eof();
        let connection = call.connection();
        self.waiting(call, id, async move |member: &Arc<M>, context: &CallContext, request: Req| {
            // The `isolation` module explains why a waiter must not lose its connection.
            let _kept = connection.keep();
            handler(member, context, request, eof).await.map_err(concurrency::as_client_error)
        });
    }

    fn server_stream<Req, H>(self: &Rc<Self>, call: Call, id: MethodId, on_learner: bool, handler: H)
    where
        Req: Message + Default + 'static,
        H: AsyncFnOnce(&M, &CallContext, Req, &mut Responses) -> Result<(), Error> + 'static,
    {
        let this = self.clone();
        let is_finite = matches!(call.path(), path::RANGE_STREAM | path::SNAPSHOT | path::BACKUP_READ);
        let in_flight = is_finite.then(|| call.connection().finish_before_stop());
        let is_watch = call.path() == path::OBSERVE;

        call.server_stream(id, async move |request: Req, context, responses: &mut Responses| {
            let _in_flight = in_flight;
            let _kept = (is_watch && !context.requires_leader()).then(|| responses.connection().keep());
            let member = &*this.member;
            let work = async {
                admit(member, &context, ClientCall::Stream, || on_learner)?;
                handler(member, &context, request, responses).await
            };
            let outcome = with_leader(member, &context, work).await;
            outcome.map_err(|error| error.status_for(member.config().compat))
        });
    }

    fn bidi<Req, H>(self: &Rc<Self>, call: Call, id: MethodId, handler: H)
    where
        Req: Message + Default + 'static,
        H: AsyncFnOnce(&M, &CallContext, Requests<Req>, &mut Responses) -> Result<(), Error> + 'static,
    {
        let (this, serves_data) = (self.clone(), quarantine::refuses(call.path()));
        let is_renewal = call.path() == path::LEASE_KEEP_ALIVE;
        let is_watch = call.path() == path::WATCH;
        if serves_data {
            isolation::release_when_isolated(&*self.member, &call.connection());
        }

        call.bidi(id, async move |requests: Requests<Req>, context, responses: &mut Responses| {
            let _kept = (is_watch && !context.requires_leader()).then(|| responses.connection().keep());
            let member = &*this.member;
            let work = async {
                admit(member, &context, ClientCall::Stream, || false)?;
                tokio::select! {
                    biased;
                    outcome = handler(member, &context, requests, responses) => outcome,
                    () = member.quarantined(), if serves_data => Err(quarantine::status().into()),
                    status = isolation::end_of_renewals(member, &context), if is_renewal => Err(status.into()),
                }
            };
            let outcome = with_leader(member, &context, work).await;
            outcome.map_err(|error| error.status_for(member.config().compat))
        });
    }
}

/// A write that has been proposed and is waiting to be applied.
struct Write<M, Res> {
    call: Answering,
    service: Rc<EtcdService<M>>,
    respond: fn(&M, apply::Reply) -> Result<Res, Error>,
    /// Released when the write is applied or dropped.
    reservation: Option<Reservation>,
    /// Covers a large response until it is charged at its real size.
    permit: Option<Permit>,
    action: Option<Box<Action>>,
    request_bytes: usize,
    deadline: Option<tokio::time::Instant>,
}

impl<M: Member, Res: Answer + 'static> Waiter for Write<M, Res> {
    /// The call keeps its request for the slow-call log. This method makes it keep the copy inside the Raft entry,
    /// which stays in memory anyway, so that the connection's receive buffer can be reused.
    fn proposed(&mut self, entry: &Bytes) {
        self.request_bytes = entry.len();
        if let Some(request) = apply::write_of(entry) {
            self.call.keep_instead(entry.slice_ref(request));
        }
    }

    fn answer(mut self, outcome: Result<apply::Reply, Error>, stages: Stages) {
        // The prefix quotas count the write itself by now.
        if let Some(reservation) = self.reservation.take() {
            prefix_quotas::settle(reservation, outcome.as_ref());
        }
        if let Some(action) = self.action.take() {
            action.end(outcome.as_ref());
        }

        let member = &self.service.member;
        let delay = outcome
            .as_ref()
            .ok()
            .and_then(|reply| member.response_delay(reply, self.request_bytes, self.deadline));
        let Some(delay) = delay else { return self.send(outcome, stages) };
        tokio::task::spawn_local(async move {
            delay.await;
            self.send(outcome, stages);
        });
    }
}

impl<M: Member, Res: Answer + 'static> Write<M, Res> {
    fn send(mut self, outcome: Result<apply::Reply, Error>, stages: Stages) {
        self.call.set_keys_visited(outcome.as_ref().map_or(0, keys_in_reply));
        let member = &*self.service.member;
        let outcome = outcome.and_then(|reply| (self.respond)(member, reply));
        drop(self.permit);
        self.call.answer(outcome.map_err(|error| error.status_for(member.config().compat)), stages);
    }
}

impl<M: Member> Service for EtcdService<M> {
    const METHODS: &'static [MethodInfo] = METHODS;

    fn grpc(self: &Rc<Self>, call: Call) {
        let is_quarantined = self.member.is_quarantined();
        if (is_quarantined || self.member.is_blocked_by_wal()) && quarantine::refuses(call.path()) {
            // Behind a load balancer, only a new connection can lead to another member.
            call.release_connection();

            if is_quarantined {
                let refusal = quarantine::refusal(call.path());
                return call.refuse(&refusal);
            }
        }

        match call.path() {
            path::PUT => self.write(call, id::PUT, unmeasured, |_| false, kv::begin_put, kv::put_response),
            path::RANGE => {
                let on_learner = |request: &pb::RangeRequest| request.serializable;
                let handler = self.admitted(&call, on_learner, kv::begin_range);
                call.unary_unboxed(id::RANGE, unmeasured, handler);
            }
            path::TXN => {
                let is_serializable = |txn: &_| apply::is_read_only(txn) && apply::is_serializable(txn);
                let max_ops = self.member.config().max_txn_ops;
                let measure = move |txn: &[u8]| txn_size::measure(txn, max_ops);
                self.write(
                    call,
                    id::TXN,
                    measure,
                    is_serializable,
                    kv::begin_reserved_txn,
                    |member, reply| Ok(Reserved(kv::txn_response(member, reply)?, None)),
                );
            }
            path::DELETE_RANGE => self.unary(call, id::DELETE_RANGE, kv::delete_range),
            path::RANGE_STREAM => self.server_stream(call, id::RANGE_STREAM, false, kv::range_stream),
            path::COMPACT => self.recorded(call, id::COMPACT, kv::compact),
            path::WATCH => self.bidi(call, id::WATCH, watch::watch),
            path::LEASE_GRANT => self.unary(call, id::LEASE_GRANT, lease::grant),
            path::LEASE_REVOKE => self.unary(call, id::LEASE_REVOKE, lease::revoke),
            path::LEASE_KEEP_ALIVE => self.bidi(call, id::LEASE_KEEP_ALIVE, lease::keep_alive),
            path::LEASE_TIME_TO_LIVE => self.large_read(call, id::LEASE_TIME_TO_LIVE, lease::time_to_live),
            path::LEASE_LEASES => self.large_read(call, id::LEASE_LEASES, lease::leases),
            path::MEMBER_LIST => self.unary(call, id::MEMBER_LIST, cluster::member_list),
            path::MEMBER_ADD => self.recorded(call, id::MEMBER_ADD, cluster::member_add),
            path::MEMBER_REMOVE => self.recorded(call, id::MEMBER_REMOVE, cluster::member_remove),
            path::MEMBER_UPDATE => self.recorded(call, id::MEMBER_UPDATE, cluster::member_update),
            path::MEMBER_PROMOTE => self.recorded(call, id::MEMBER_PROMOTE, cluster::member_promote),
            path::ALARM => self.recorded(call, id::ALARM, maintenance::alarm),
            path::STATUS => {
                self.unary_on(call, id::STATUS, |_: &pb::StatusRequest| true, maintenance::status)
            }
            path::DEFRAGMENT => self.recorded(call, id::DEFRAGMENT, maintenance::defragment),
            path::HASH => self.unary(call, id::HASH, maintenance::hash),
            path::HASH_KV => self.unary(call, id::HASH_KV, maintenance::hash_kv),
            path::SNAPSHOT => self.download(call, id::SNAPSHOT, maintenance::snapshot),
            path::MOVE_LEADER => self.waiting(
                call,
                id::MOVE_LEADER,
                async |member: &Arc<M>, context: &CallContext, request: pb::MoveLeaderRequest| {
                    let (member, target) = (&**member, request.target());
                    audit::record(member, context, target, maintenance::move_leader(member, context, request))
                        .await
                },
            ),
            path::DOWNGRADE => self.recorded(call, id::DOWNGRADE, maintenance::downgrade),
            path::AUTH_STATUS => self.unary(call, id::AUTH_STATUS, auth::status),
            path::AUTHENTICATE => self.unary(call, id::AUTHENTICATE, auth::authenticate_repeatably),
            path::HEALTH_CHECK => {
                self.unary(call, id::HEALTH_CHECK, health::check::<M>);
            }
            path::HEALTH_LIST => self.unary(call, id::HEALTH_LIST, health::list::<M>),
            path::HEALTH_WATCH => self.server_stream(call, id::HEALTH_WATCH, false, health::watch::<M>),
            path::LOCK => self.contending(call, id::LOCK, concurrency::lock_until::<M>),
            path::UNLOCK => self.unary(call, id::UNLOCK, concurrency::unlock),
            path::CAMPAIGN => self.contending(call, id::CAMPAIGN, concurrency::campaign_until::<M>),
            path::PROCLAIM => self.unary(call, id::PROCLAIM, concurrency::proclaim),
            path::LEADER => self.large_read(call, id::LEADER, concurrency::leader),
            path::OBSERVE => self.server_stream(call, id::OBSERVE, false, concurrency::observe),
            path::RESIGN => self.unary(call, id::RESIGN, concurrency::resign),
            path::AUTH_ENABLE => self.recorded(call, id::AUTH_ENABLE, auth::enable),
            path::AUTH_DISABLE => self.recorded(call, id::AUTH_DISABLE, auth::disable),
            path::USER_ADD => self.recorded(call, id::USER_ADD, auth::user_add),
            path::USER_GET => self.unary(call, id::USER_GET, auth::user_get),
            path::USER_LIST => self.unary(call, id::USER_LIST, auth::user_list),
            path::USER_DELETE => self.recorded(call, id::USER_DELETE, auth::user_delete),
            path::USER_CHANGE_PASSWORD => {
                self.recorded(call, id::USER_CHANGE_PASSWORD, auth::user_change_password)
            }
            path::USER_GRANT_ROLE => self.recorded(call, id::USER_GRANT_ROLE, auth::user_grant_role),
            path::USER_REVOKE_ROLE => self.recorded(call, id::USER_REVOKE_ROLE, auth::user_revoke_role),
            path::ROLE_ADD => self.recorded(call, id::ROLE_ADD, auth::role_add),
            path::ROLE_GET => self.unary(call, id::ROLE_GET, auth::role_get),
            path::ROLE_LIST => self.unary(call, id::ROLE_LIST, auth::role_list),
            path::ROLE_DELETE => self.recorded(call, id::ROLE_DELETE, auth::role_delete),
            path::ROLE_GRANT_PERMISSION => {
                self.recorded(call, id::ROLE_GRANT_PERMISSION, auth::role_grant_permission)
            }
            path::ROLE_REVOKE_PERMISSION => {
                self.recorded(call, id::ROLE_REVOKE_PERMISSION, auth::role_revoke_permission)
            }
            path::REFLECTION => self.bidi(call, id::REFLECTION, reflection::info::<M>),
            path::REFLECTION_V1ALPHA => self.bidi(call, id::REFLECTION_V1ALPHA, reflection::info::<M>),
            path::TOP_TRAFFIC => {
                self.unary_on(call, id::TOP_TRAFFIC, |_: &retcdpb::TopTrafficRequest| true, top::traffic)
            }
            path::TOP_REPORT => {
                self.unary_on(call, id::TOP_REPORT, |_: &retcdpb::TopReportRequest| true, top::report)
            }
            path::STATE_REPORT => {
                self.unary_on(call, id::STATE_REPORT, |_: &retcdpb::StateReportRequest| true, state::report)
            }
            path::TOP_SPACE => {
                self.unary_on(call, id::TOP_SPACE, |_: &retcdpb::TopSpaceRequest| true, top::space)
            }
            path::BACKUP_STATUS => self.unary_on(
                call,
                id::BACKUP_STATUS,
                |_: &retcdpb::BackupStatusRequest| true,
                backup::status,
            ),
            path::BACKUP_NOW => {
                self.recorded_on(call, id::BACKUP_NOW, |_: &retcdpb::BackupNowRequest| true, backup::now)
            }
            path::BACKUP_MARK => {
                self.recorded_on(call, id::BACKUP_MARK, |_: &retcdpb::BackupMarkRequest| true, backup::mark)
            }
            path::BACKUP_READ => self.download(call, id::BACKUP_READ, backup::read),
            path::QUOTA_LIST => self.unary_on(
                call,
                id::QUOTA_LIST,
                |request: &retcdpb::QuotaListRequest| request.serializable,
                prefix_quotas::list,
            ),
            _ => call.refuse_unknown(|name| METHODS.iter().any(|known| known.service == name)),
        }
    }

    fn accounting(&self) -> Option<&Arc<Accounting>> {
        self.member.accounting()
    }

    fn budget(&self) -> Option<&Arc<Budget>> {
        self.member.budget()
    }

    fn bounds(&self) -> Option<&Arc<Bounds>> {
        self.member.bounds()
    }

    async fn http(
        self: Rc<Self>,
        request: Request<crate::grpc::RequestBody>,
        caller: Caller,
    ) -> Response<HttpBody> {
        match self.http.json_path(&request) {
            Some(path) => json::answer(&self, &path, request, caller).await,
            None => self.http.answer(&*self.member, request, caller.peer()).await,
        }
    }
}

/// Runs the checks that precede every handler, in the same order as etcd.
fn admit<M: Member>(
    member: &M,
    context: &CallContext,
    kind: ClientCall,
    on_learner: impl FnOnce() -> bool,
) -> Result<(), Error> {
    let raft = member.raft();
    if raft.is_learner && !on_learner() {
        return Err(Error::NotSupportedForLearner);
    }
    match std::str::from_utf8(context.metadata("client-api-version").unwrap_or(b"unknown")) {
        Ok(version) => member.count_client(kind, version),
        Err(_) if member.config().compat >= types::CompatVersion::V3_6 => {
            return Err(Error::InvalidClientApiVersion);
        }
        Err(_) => {}
    }
    if context.requires_leader() && raft.leader.is_none() {
        return Err(Error::NoLeader);
    }
    Ok(())
}

/// Runs a streaming handler. If the client requires a leader, this function checks for a leader once per election
/// timeout. The stream fails after three consecutive checks have found no leader.
async fn with_leader<M: Member, T>(
    member: &M,
    context: &CallContext,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    if !context.requires_leader() {
        return work.await;
    }
    let lost = async {
        let mut ticker = tokio::time::interval(member.config().election_timeout);
        let mut missed = 0;
        while missed < 3 {
            ticker.tick().await;
            missed = if member.raft().leader.is_none() { missed + 1 } else { 0 };
        }
    };
    tokio::select! {
        biased;
        outcome = work => outcome,
        () = lost => Err(Error::NoLeader),
    }
}
