//! The Auth service. Requests are proposed to Raft, and the applier executes them using the `auth` crate. Only the
//! password check of a login is done locally.
//!
//! Passwords are hashed before they are proposed, so the Raft log never contains one in plaintext.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/auth.go`, `server/etcdserver/v3_server.go`.

use std::time::Duration;

use ::auth::{AuthError, Identity, check_name_length, password, tokens};
use apply::Reply;
use bytes::Bytes;
use proto::etcdserverpb as pb;
use telemetry::log;

use super::kv::unexpected;
use super::passwords::draw;
use super::quarantine::NOT_PROCESSED;
use super::{access, audit};
use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::{Headers, Member};

/// The number of simple tokens from which logins are slowed down, unless the memory limit allows fewer.
const MAX_TOKENS: usize = 1_000_000;
/// The approximate memory that a simple token takes.
const TOKEN_BYTES: usize = 256;
/// The pause before a client is told to repeat a login. Its 100 attempts then last for at least 25 seconds.
const REPEAT_DELAY: Duration = Duration::from_millis(250);
/// The limit for a user name in etcd's records of a failed login.
const MAX_LOGGED_NAME_BYTES: usize = 1024;

macro_rules! logged {
    ($($(#[$doc:meta])* $name:ident: $request:ident as $field:ident => $reply:ident $response:ident;)*) => {$(
        $(#[$doc])*
        pub async fn $name<M: Member>(
            member: &M,
            context: &CallContext,
            request: pb::$request,
        ) -> Result<pb::$response, Error> {
            let request = pb::InternalRaftRequest { $field: Some(request.into()), ..Default::default() };
            match access::propose_users(member, context, request).await? {
                Reply::$reply(answer) => {
                    let mut response = pb::$response::from(Answer(answer));
                    member.complete(&mut response.header);
                    Ok(response)
                }
                other => Err(unexpected(&other)),
            }
        }
    )*};
}

/// Wraps the result of applying a request, for conversion to the method's response type.
struct Answer<T>(T);

macro_rules! answers {
    (header only: $($response:ident,)*) => {$(
        impl From<Answer<Option<pb::ResponseHeader>>> for pb::$response {
            fn from(Answer(header): Answer<Option<pb::ResponseHeader>>) -> Self {
                Self { header }
            }
        }
    )*};
    (whole: $($response:ident,)*) => {$(
        impl From<Answer<pb::$response>> for pb::$response {
            fn from(Answer(response): Answer<pb::$response>) -> Self {
                response
            }
        }
    )*};
}

answers! { header only:
    AuthEnableResponse, AuthDisableResponse, AuthUserAddResponse, AuthUserDeleteResponse,
    AuthUserChangePasswordResponse, AuthUserGrantRoleResponse, AuthUserRevokeRoleResponse,
    AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGrantPermissionResponse,
    AuthRoleRevokePermissionResponse,
}

answers! { whole:
    AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse, AuthRoleGetResponse,
    AuthRoleListResponse,
}

logged! {
    /// Handles `Auth.AuthEnable`.
    enable: AuthEnableRequest as auth_enable => AuthChange AuthEnableResponse;
    /// Handles `Auth.AuthDisable`.
    disable: AuthDisableRequest as auth_disable => AuthChange AuthDisableResponse;
    /// Handles `Auth.AuthStatus`.
    status: AuthStatusRequest as auth_status => AuthStatus AuthStatusResponse;
    /// Proposes an `Auth.UserAdd` request whose password is already hashed.
    log_user_add: AuthUserAddRequest as auth_user_add => AuthChange AuthUserAddResponse;
    /// Handles `Auth.UserGet`.
    user_get: AuthUserGetRequest as auth_user_get => AuthUser AuthUserGetResponse;
    /// Handles `Auth.UserList`.
    user_list: AuthUserListRequest as auth_user_list => AuthUsers AuthUserListResponse;
    /// Handles `Auth.UserDelete`.
    user_delete: AuthUserDeleteRequest as auth_user_delete => AuthChange AuthUserDeleteResponse;
    /// Proposes an `Auth.UserChangePassword` request whose password is already hashed.
    log_user_change_password: AuthUserChangePasswordRequest as auth_user_change_password
        => AuthChange AuthUserChangePasswordResponse;
    /// Handles `Auth.UserGrantRole`.
    user_grant_role: AuthUserGrantRoleRequest as auth_user_grant_role => AuthChange AuthUserGrantRoleResponse;
    /// Handles `Auth.UserRevokeRole`.
    user_revoke_role: AuthUserRevokeRoleRequest as auth_user_revoke_role
        => AuthChange AuthUserRevokeRoleResponse;
    /// Proposes an `Auth.RoleAdd` request whose name is checked.
    log_role_add: AuthRoleAddRequest as auth_role_add => AuthChange AuthRoleAddResponse;
    /// Handles `Auth.RoleGet`.
    role_get: AuthRoleGetRequest as auth_role_get => AuthRole AuthRoleGetResponse;
    /// Handles `Auth.RoleList`.
    role_list: AuthRoleListRequest as auth_role_list => AuthRoles AuthRoleListResponse;
    /// Handles `Auth.RoleDelete`.
    role_delete: AuthRoleDeleteRequest as auth_role_delete => AuthChange AuthRoleDeleteResponse;
    /// Handles `Auth.RoleGrantPermission`.
    role_grant_permission: AuthRoleGrantPermissionRequest as auth_role_grant_permission
        => AuthChange AuthRoleGrantPermissionResponse;
    /// Handles `Auth.RoleRevokePermission`.
    role_revoke_permission: AuthRoleRevokePermissionRequest as auth_role_revoke_permission
        => AuthChange AuthRoleRevokePermissionResponse;
}

/// Handles `Auth.UserAdd`. Permission is checked first, so that unauthorized callers cannot cause password hashing.
pub async fn user_add<M: Member>(
    member: &M,
    context: &CallContext,
    mut request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Error> {
    access::administrate_users(member, context).await?;
    check_name_length(request.name.as_bytes())?;

    if !request.options.as_ref().is_some_and(|options| options.no_password) {
        let password = std::mem::take(&mut request.password);
        request.hashed_password = password::to_wire(&member.passwords().hash(&request.name, password).await?);
    }
    log_user_add(member, context, request).await
}

/// Handles `Auth.RoleAdd`. A name that is too long is not proposed, because it would stop every member of etcd.
pub async fn role_add<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Error> {
    check_name_length(request.name.as_bytes())?;
    log_role_add(member, context, request).await
}

/// Handles `Auth.UserChangePassword`. The request may contain a hash instead of a password.
pub async fn user_change_password<M: Member>(
    member: &M,
    context: &CallContext,
    mut request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Error> {
    access::administrate_users(member, context).await?;
    if !request.password.is_empty() {
        let password = std::mem::take(&mut request.password);
        request.hashed_password = password::to_wire(&member.passwords().hash(&request.name, password).await?);
    }
    log_user_change_password(member, context, request).await
}

/// Handles `Auth.Authenticate`: checks the password and returns a token. It retries if the user's password changes
/// between the password check and the Raft entry.
pub async fn authenticate<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Error> {
    if access::is_recovery_login(member, context, &request) {
        let mut response = pb::AuthenticateResponse { header: None, token: request.password };
        member.complete(&mut response.header);
        return Ok(response);
    }
    member.read_index().await?;
    let auth = member.shared().auth();
    loop {
        let checked_hash = check_password(member, context, &request).await?;
        let login = pb::InternalAuthenticateRequest {
            name: request.name.clone().into(),
            password: Bytes::new(),
            simple_token: match auth.tokens {
                ::auth::Tokens::Simple(_) => tokens::prefix(draw),
                _ => String::new(),
            },
        };
        let logged = pb::InternalRaftRequest { authenticate: Some(login.into()), ..Default::default() };
        let mut response = match member.propose(logged).await? {
            Reply::Authenticate(response) => response,
            other => return Err(unexpected(&other)),
        };

        let store = auth.store();
        let current_hash = store.user(&request.name).map(|user| &user.password_hash);
        if !store.is_enabled() || current_hash != Some(&checked_hash) {
            tracing::info!("revision when password checked became stale; retrying");
            continue;
        }

        crate::top::note_login(request.name.as_bytes());
        let who = Identity { username: request.name, revision: store.revision() };
        let unix = Duration::from_secs(member.unix_seconds());
        response.token = auth.tokens.sign(response.token, &who, unix)?;
        member.complete(&mut response.header);
        return Ok(response);
    }
}

/// Like [`authenticate`], but makes a client repeat a login that failed for a temporary reason, if it can.
///
/// Go's client logs in before it resumes a watch, and ends the watch for good after any of etcd's errors. A repeated
/// login only issues a second token.
pub(super) async fn authenticate_repeatably<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Error> {
    let is_temporary =
        |error: &Error| *error == Error::TooManyRequests || error.status().code == Code::Unavailable;

    match authenticate(member, context, request).await {
        Err(error) if is_temporary(&error) && context.repeats_refused_calls() => {
            tokio::time::sleep(REPEAT_DELAY).await;
            Err(Status::new(Code::Unavailable, NOT_PROCESSED).into())
        }
        outcome => outcome,
    }
}

/// Checks the password, and returns the stored hash that it matches.
async fn check_password<M: Member>(
    member: &M,
    context: &CallContext,
    request: &pb::AuthenticateRequest,
) -> Result<Bytes, Error> {
    let auth = member.shared().auth().store();
    if !auth.is_enabled() {
        return Err(Error::AuthNotEnabled);
    }

    let name = log::cut(&request.name, MAX_LOGGED_NAME_BYTES);
    let refuse = |error: AuthError| {
        tracing::warn!(user = &*name, %error, "invalid authentication was requested");
        let error = Error::from(error);
        audit::record_failed_login(context, &request.name, &error);
        Err(error)
    };
    let Some(user) = auth.user(&request.name) else { return refuse(AuthError::AuthFailed) };
    if user.no_password == Some(true) {
        return refuse(AuthError::NoPasswordUser);
    }

    let stored = user.password_hash.clone();
    // In etcd, the cost of bcrypt limits how many tokens a login loop can pile up on all members.
    let is_right = match has_too_many_tokens(member, &request.name) {
        true => member.passwords().check_uncached(&request.name, stored, &request.password).await?,
        false => member.passwords().check(&request.name, auth.revision(), stored, &request.password).await?,
    };
    if !is_right {
        tracing::info!("user-name" = &*name, "invalid password");
        return refuse(AuthError::AuthFailed);
    }
    Ok(user.password_hash.clone())
}

fn has_too_many_tokens<M: Member>(member: &M, user: &str) -> bool {
    // This is about a sixteenth of the memory limit.
    let max_tokens =
        member.budget().map_or(MAX_TOKENS, |budget| MAX_TOKENS.min(budget.capacity() / 16 * 3 / TOKEN_BYTES));
    matches!(&member.shared().auth().tokens, ::auth::Tokens::Simple(tokens) if tokens.has_too_many(user, max_tokens))
}
