//! Authentication and authorization checks for the services.
//!
//! While auth is disabled, each check is one relaxed atomic load. With auth enabled, a caller is identified by a token
//! or a client certificate. An invalid token is rejected, and a caller with neither is anonymous.
//!
//! A request that goes through Raft is authorized when it is applied (in the `apply` crate). A read is authorized here,
//! and the auth revision is checked again afterwards. If users or roles changed in between, the read fails with
//! "revision of auth store is old", and clients retry.
//!
//! In recovery mode (an empty `--auth-token`, with which no user can log in), a caller on the same machine that
//! presents the password from [`auth::recovery`] acts as root, but only for the Auth service. With
//! `--auth-recovery=on`, no password is needed. The Raft entry contains root's name and the current auth revision, just
//! as for root's client certificate, so other members need no special handling. The JSON gateway is treated as remote,
//! because a web page in a browser can reach it.
//!
//! **Source**: etcd `server/etcdserver/v3_server.go`, `server/etcdserver/api/v3rpc/{auth,maintenance}.go`.

use apply::Reply;
use apply::access::Access;
use auth::recovery::RecoveryPassword;
use auth::{AuthError, Identity, Tokens, tokens};
use futures_util::future::Either;
use proto::etcdserverpb as pb;
use types::{CompatVersion, LeaseId};

use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::Member;

/// Identifies the caller. Returns `None` if the caller sent no credentials or auth is disabled.
pub async fn identity<M: Member>(member: &M, context: &CallContext) -> Result<Option<Identity>, Error> {
    if !member.shared().auth().is_enabled() {
        return Ok(None);
    }
    let Some(token) = context.token() else { return Ok(certified(member, context)) };
    let who = identify(member, token).await?;
    crate::top::note_user(who.username.as_bytes());
    Ok(Some(who))
}

/// Returns the user that a token belongs to.
pub async fn identify<M: Member>(member: &M, token: &str) -> Result<Identity, Error> {
    let Some(who) = owner_of(member, token).await? else {
        tracing::warn!("token-fingerprint" = tokens::fingerprint(token), "invalid auth token");
        return Err(Error::InvalidAuthToken);
    };

    // A JWT cannot be forgotten like a simple token. etcd gives this error too, but only for requests on keys.
    let auth = member.shared().auth();
    if matches!(auth.tokens, Tokens::Jwt(_)) && auth.is_superseded(&who) {
        return Err(Error::AuthOldRevision);
    }
    Ok(who)
}

/// Like [`identify`], but returns `None` for an invalid token, logs nothing, and accepts a superseded JWT.
pub(super) async fn owner_of<M: Member>(member: &M, token: &str) -> Result<Option<Identity>, Error> {
    let auth = member.shared().auth();
    if let Tokens::Simple(_) = auth.tokens {
        // Another member may have just issued this token, and this member may not have applied the Raft entry that
        // registers it yet. A simple token contains the Raft index that precedes that entry. Do not wait for that index,
        // which may never come if the token is from before a restore. A read index covers every token issued so far.
        let index = tokens::index_of(token).and_then(|index| index.checked_add(1));
        let Some(index) = index else { return Ok(None) };
        if index > member.raft().applied_index {
            let confirmed = Box::pin(member.read_index()).await;
            // A failure does not matter if the entry has arrived meanwhile.
            if index > member.raft().applied_index {
                confirmed?;
            }
        }
    }
    let unix = std::time::Duration::from_secs(member.unix_seconds());
    Ok(auth.tokens.identify(token, auth.revision(), member.now(), unix).ok())
}

/// Extends the life of the caller's simple token, if it is valid. This never waits for a leader.
pub(super) fn touch_token<M: Member>(member: &M, context: &CallContext) {
    let auth = member.shared().auth();
    if let (Some(token), Tokens::Simple(_)) = (context.token(), &auth.tokens) {
        let unix = std::time::Duration::from_secs(member.unix_seconds());
        let _ = auth.tokens.identify(token, auth.revision(), member.now(), unix);
    }
}

/// Identifies the caller by the common name of its client certificate. Returns `None` for a request that a gRPC gateway
/// forwarded, because the certificate then belongs to the gateway and not to the caller.
fn certified<M: Member>(member: &M, context: &CallContext) -> Option<Identity> {
    let username = context.peer.common_name.clone().filter(|_| member.config().client_cert_auth)?;
    if context.metadata("grpcgateway-accept").is_some() {
        tracing::warn!("common-name" = username, "ignoring common name in gRPC-gateway proxy request");
        return None;
    }
    Some(Identity { username, revision: member.shared().auth().revision() })
}

/// Returns the name of the user that [`certified`] would identify, and logs nothing.
pub(super) fn certificate_user<'c, M: Member>(member: &M, context: &'c CallContext) -> Option<&'c str> {
    let name = context.peer.common_name.as_deref()?;
    let is_usable = member.config().client_cert_auth && context.metadata("grpcgateway-accept").is_none();
    is_usable.then_some(name)
}

/// Requires an authenticated user, if auth is enabled.
pub async fn require<M: Member>(member: &M, context: &CallContext) -> Result<(), Error> {
    if !member.shared().auth().is_enabled() {
        return Ok(());
    }
    Box::pin(identity(member, context)).await?.map(drop).ok_or(Error::UserEmpty)
}

/// Requires a user with the root role, if auth is enabled.
pub(crate) async fn administrate<M: Member>(member: &M, context: &CallContext) -> Result<(), Error> {
    if !member.shared().auth().is_enabled() {
        return Ok(());
    }
    let who = Box::pin(identity(member, context)).await?;
    Ok(member.shared().auth().store().may_administrate(who.as_ref())?)
}

/// Like [`administrate`], but also admits a caller in recovery mode. Only methods of the Auth service use this check.
pub(crate) async fn administrate_users<M: Member>(member: &M, context: &CallContext) -> Result<(), Error> {
    if recovering(member, context)?.is_some() {
        return Ok(());
    }
    administrate(member, context).await.map_err(|error| offer_recovery(member, context, error))
}

/// Tells a caller whose certificate is not an administrator's where the recovery password is. Under mutual TLS, no caller
/// can omit its certificate.
fn offer_recovery<M: Member>(member: &M, context: &CallContext, error: Error) -> Error {
    let Some(password) = &member.config().recovery_password else { return error };
    let is_denied = matches!(error, Error::UserNotFound | Error::PermissionDenied)
        && may_recover(member, context)
        && member.shared().auth().store().may_administrate(certified(member, context).as_ref()).is_err();

    if is_denied { ask_for(password) } else { error }
}

fn ask_for(password: &RecoveryPassword) -> Error {
    Error::Status(Status::new(Code::InvalidArgument, password.refusal().to_owned()))
}

/// Returns the administrator identity that the caller gets in auth recovery mode, which lets local callers replace a
/// lost root password. Returns `None` if the mode is off or does not admit this caller.
///
/// If a recovery password is required and the caller sent no credentials, fails with an error that says where to find
/// the password.
fn recovering<M: Member>(member: &M, context: &CallContext) -> Result<Option<Identity>, Error> {
    if !may_recover(member, context) {
        return Ok(None);
    }
    let config = member.config();
    let is_admitted = match (context.token(), &config.recovery_password) {
        (Some(token), password) => password.as_ref().is_some_and(|password| password.matches(token)),
        (None, _) if certified(member, context).is_some() => false,
        (None, Some(password)) => return Err(ask_for(password)),
        (None, None) => config.auth_recovery,
    };
    Ok(is_admitted.then(|| member.shared().auth().store().administrator()).flatten())
}

/// Returns the administrator as whom recovery mode lets the caller make this call.
pub(super) fn recovering_administrator<M: Member>(member: &M, context: &CallContext) -> Option<Identity> {
    if !context.headers.path().starts_with("/etcdserverpb.Auth/") {
        return None;
    }
    recovering(member, context).ok().flatten()
}

/// Returns whether this request logs in as root with the recovery password. After such a login, the password also
/// serves as the caller's token.
pub(super) fn is_recovery_login<M: Member>(
    member: &M,
    context: &CallContext,
    request: &pb::AuthenticateRequest,
) -> bool {
    let password = member.config().recovery_password.as_ref();
    may_recover(member, context)
        && request.name == auth::ROOT
        && password.is_some_and(|password| password.matches(&request.password))
}

fn may_recover<M: Member>(member: &M, context: &CallContext) -> bool {
    let config = member.config();
    (config.auth_recovery || config.recovery_password.is_some())
        && member.shared().auth().is_enabled()
        && context.peer.is_local
        && context.metadata("grpcgateway-accept").is_none()
}

/// Requires a user with the root role for a Maintenance call, if auth is enabled. It differs from [`administrate`]
/// only when etcd 3.5 is emulated: errors then have the code `Unknown`, because that is what etcd 3.5 sends for these
/// calls.
pub async fn maintain<M: Member>(member: &M, context: &CallContext) -> Result<(), Error> {
    if !member.shared().auth().is_enabled() {
        return Ok(());
    }
    let store = member.shared().auth().store();
    let who = Box::pin(identity(member, context)).await;
    let verdict = match &who {
        Ok(who) => store.may_administrate(who.as_ref()),
        Err(Error::InvalidAuthToken) => Err(AuthError::InvalidToken),
        Err(error) => return Err(error.clone()),
    };
    verdict.map_err(|error| match member.config().compat {
        CompatVersion::V3_5 => Error::Other(error.to_string()),
        _ => error.into(),
    })
}

/// Proposes a request to Raft on behalf of the caller. This function returns a future instead of being an `async fn`,
/// to save memory. The future of an `async fn` would hold its `request` argument, about 500 bytes, until the result
/// arrives.
pub fn propose<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::InternalRaftRequest,
) -> impl Future<Output = Result<Reply, Error>> {
    match member.shared().auth().is_enabled() {
        true => Either::Left(Box::pin(propose_as_caller(member, context, request))),
        false => Either::Right(member.propose(with_certificate_name(member, context, request))),
    }
}

/// Like [`propose`], but a caller in recovery mode acts as an administrator. Only methods of the Auth service use this
/// function.
pub async fn propose_users<M: Member>(
    member: &M,
    context: &CallContext,
    mut request: pb::InternalRaftRequest,
) -> Result<Reply, Error> {
    let Some(Identity { username, revision }) = recovering(member, context)? else {
        return propose(member, context, request)
            .await
            .map_err(|error| offer_recovery(member, context, error));
    };
    let remote = context.peer.address.map_or_else(|| "unix socket".to_owned(), |address| address.to_string());
    tracing::warn!(
        method = context.headers.path(),
        user = username,
        "remote-addr" = remote,
        "recovery mode: a local caller without credentials acts as this user"
    );
    request.header = Some(pb::RequestHeader { id: 0, username: username.into(), auth_revision: revision });
    member.propose(request).await
}

async fn propose_as_caller<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::InternalRaftRequest,
) -> Result<Reply, Error> {
    let request = sign(member, context, request).await?;
    member.propose(request).await
}

/// Adds the caller's user name and auth revision to a request, if the caller is authenticated.
pub async fn sign<M: Member>(
    member: &M,
    context: &CallContext,
    mut request: pb::InternalRaftRequest,
) -> Result<pb::InternalRaftRequest, Error> {
    if !member.shared().auth().is_enabled() {
        return Ok(with_certificate_name(member, context, request));
    }
    if let Some(Identity { username, revision }) = Box::pin(identity(member, context)).await? {
        request.header =
            Some(pb::RequestHeader { id: 0, username: username.into(), auth_revision: revision });
    }
    Ok(request)
}

/// Records the common name of the caller's certificate while auth is disabled, as etcd does. The WAL then shows which
/// client made each change.
fn with_certificate_name<M: Member>(
    member: &M,
    context: &CallContext,
    mut request: pb::InternalRaftRequest,
) -> pb::InternalRaftRequest {
    if let Some(name) = certificate_user(member, context) {
        let (username, revision) = (name.to_owned(), member.shared().auth().revision());
        request.header =
            Some(pb::RequestHeader { id: 0, username: username.into(), auth_revision: revision });
    }
    request
}

/// Checks with `check` that the caller is authorized, and then runs the read `get`.
///
/// This function returns a future instead of being an `async fn`, to keep the future small. An `async fn` would store
/// `get` twice: once as its argument, and once while awaiting it.
pub fn read<M: Member, T>(
    member: &M,
    context: &CallContext,
    check: impl Fn(&Access<'_>) -> Result<(), AuthError>,
    get: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    match member.shared().auth().is_enabled() {
        true => Either::Left(Box::pin(read_as_caller(member, context, check, get))),
        false => Either::Right(get),
    }
}

async fn read_as_caller<M: Member, T>(
    member: &M,
    context: &CallContext,
    check: impl Fn(&Access<'_>) -> Result<(), AuthError>,
    get: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let who = identity(member, context).await?.unwrap_or_default();
    let auth = member.shared().auth();
    {
        let lessor = member.shared().lessor.lock();
        check(&Access { auth: &auth.store(), lessor: &lessor, who: &who })?;
    }
    let read = get.await;
    if who.revision != 0 && who.revision != auth.revision() {
        return Err(Error::AuthOldRevision);
    }
    read
}

/// Checks that the caller may read a key range, and returns who the caller is.
pub async fn may_read<M: Member>(
    member: &M,
    context: &CallContext,
    key: &[u8],
    range_end: &[u8],
) -> Result<Identity, Error> {
    let who = identity(member, context).await?.unwrap_or_default();
    member.shared().auth().store().may_read(&who, key, range_end)?;
    Ok(who)
}

/// The permission that a call needs on the keys attached to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKeys {
    /// Read permission, to list the keys.
    Read,
    /// Write permission, to renew or revoke the lease.
    Write,
}

/// Checks that the caller is authenticated and has the permission `need` on all keys attached to `leases`.
pub async fn leases<M: Member>(
    member: &M,
    context: &CallContext,
    leases: &[LeaseId],
    need: LeaseKeys,
) -> Result<(), Error> {
    let auth = member.shared().auth();
    if !auth.is_enabled() {
        return Ok(());
    }
    let revision = auth.revision();
    let who = Box::pin(identity(member, context)).await?.ok_or(Error::UserEmpty)?;
    {
        let store = auth.store();
        let lessor = member.shared().lessor.lock();
        let access = Access { auth: &store, lessor: &lessor, who: &who };
        for lease in leases {
            match need {
                LeaseKeys::Read => access.reads_keys_of(*lease)?,
                LeaseKeys::Write => access.writes_keys_of(*lease)?,
            }
        }
    }
    if auth.revision() == revision { Ok(()) } else { Err(Error::AuthOldRevision) }
}
