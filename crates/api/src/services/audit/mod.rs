//! The `client action` record, which says who changed the cluster, deleted a range of keys or downloaded the store.
//!
//! The member that took the call writes the record, after the call has ended. Nothing waits for it, and it is not part of
//! any Raft entry.
//!
//! - A record is built from named fields of the request ([`targets`]), so it never holds a value, a password or a token.
//! - The caller is identified before the action, which may delete the caller or disable authentication.
//! - An [`Action`] that is dropped still writes its record, because a proposal outlives a call that has timed out.
//! - Only those actions of an authenticated root that have or may have succeeded bypass the [`limits`]. Its deletions of
//!   ranges do not, because applications that run as root make them all the time.
//! - The address is that of the connection, so the clients of a proxy share one limit for each user. `X-Forwarded-For` is ignored,
//!   because any client can set it.
//!
//! Administrative methods are wrapped by [`record`] in `dispatch.rs`. Writes of keys are inspected just before they are
//! proposed ([`Action::of_write`]), so the Lock and Election services cannot change a quota rule unrecorded either.

mod limits;
mod targets;

use ::auth::Identity;
use apply::Reply;
use proto::etcdserverpb as pb;
use telemetry::log::{self, Field, Level, Value};

use self::limits::Class;
pub(super) use self::targets::Recorded;
use self::targets::{Target, Writes};
use super::access;
use crate::error::Error;
use crate::grpc::{CallContext, Code};
use crate::member::Member;

/// The limit for each text that a client has chosen.
const MAX_TEXT_BYTES: usize = 256;

const OK: &str = "ok";
const STARTED: &str = "started";
/// The result of a call that timed out or was canceled, and that may still take effect.
const UNKNOWN: &str = "unknown";

/// Runs the handler of an administrative method, and records the call if its request has a target.
pub(super) async fn record<M: Member, T>(
    member: &M,
    context: &CallContext,
    target: Option<Target>,
    handler: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(target) = target else { return handler.await };
    let caller = Caller::identify(member, context).await?;

    // A download can take hours, and the member may be killed before its end.
    if target.is_download && matches!(caller.standing, Standing::Root | Standing::Unchecked) {
        caller.write(caller.class_of_success(), &target, STARTED);
    }

    let action = Action { caller, subject: Some(Subject::Administration(target)) };
    let outcome = handler.await;
    action.end(outcome.as_ref().map(|_| &Reply::Empty));
    outcome
}

/// Records a login with an unknown user or a wrong password.
pub(super) fn record_failed_login(context: &CallContext, user: &str, error: &Error) {
    let caller = Caller {
        context: context.clone(),
        user: user.to_owned(),
        credential: "password",
        standing: Standing::Unknown,
    };
    caller.write(Class::Refusal, &Target::default(), &error.to_string());
}

/// A call that is recorded when it ends.
pub(super) struct Action {
    caller: Caller,
    /// `None` once the records are written.
    subject: Option<Subject>,
}

enum Subject {
    Administration(Target),
    Keys(Writes),
}

impl Action {
    /// Begins an action if the request, whose header names its user, may delete a range or change a quota rule.
    ///
    /// This is on the path of every write. For the others, it only compares the start of each key.
    #[inline]
    pub(super) fn of_write<M: Member>(
        member: &M,
        context: &CallContext,
        request: &pb::InternalRaftRequest,
    ) -> Option<Box<Self>> {
        let writes = Writes::of(request)?;

        let user = request.header.as_ref().map(|header| auth::name_text(&header.username));
        let caller = Caller::new(member, context, user);
        Some(Box::new(Self { caller, subject: Some(Subject::Keys(writes)) }))
    }

    pub(super) fn end(mut self, outcome: Result<&Reply, &Error>) {
        let Some(subject) = self.subject.take() else { return };

        match outcome {
            Ok(reply) => self.write(self.caller.class_of_success(), subject, Some(reply), OK),
            Err(error) => {
                let class = self.caller.class_of_failure(&subject, error);
                self.write(class, subject, None, &error.to_string());
            }
        }
    }

    fn write(&self, class: Class, subject: Subject, reply: Option<&Reply>, result: &str) {
        match (subject, reply) {
            (Subject::Administration(target), _) => self.caller.write(class, &target, result),
            (Subject::Keys(writes), None) => self.caller.write(class, &writes.summary(), result),
            (Subject::Keys(writes), Some(reply)) => {
                writes.visit(reply, &mut |target| self.caller.write(class, &target, result))
            }
        }
    }
}

impl Drop for Action {
    fn drop(&mut self) {
        if let Some(subject) = self.subject.take() {
            let class = self.caller.class_of_failure(&subject, &Error::Canceled);
            self.write(class, subject, None, UNKNOWN);
        }
    }
}

struct Caller {
    context: CallContext,
    /// Empty if the caller is not known.
    user: String,
    credential: &'static str,
    standing: Standing,
}

/// What the caller was when the call began.
#[derive(Clone, Copy)]
enum Standing {
    /// Authentication is disabled, or recovery mode admits the caller.
    Unchecked,
    /// The caller has the root role.
    Root,
    /// The caller is a user without the root role.
    Restricted,
    /// The caller has no valid credentials.
    Unknown,
}

impl Caller {
    /// Fails only if the member cannot tell whether the token is valid. The handler would then fail in the same way.
    async fn identify<M: Member>(member: &M, context: &CallContext) -> Result<Self, Error> {
        if let Some(Identity { username, .. }) = access::recovering_administrator(member, context) {
            let context = context.clone();
            return Ok(Self {
                context,
                user: username,
                credential: "recovery",
                standing: Standing::Unchecked,
            });
        }

        let user = match context.token() {
            Some(token) if member.shared().auth().is_enabled() => {
                access::owner_of(member, token).await?.map(|who| who.username)
            }
            _ => access::certificate_user(member, context).map(str::to_owned),
        };
        Ok(Self::new(member, context, user))
    }

    fn new<M: Member>(member: &M, context: &CallContext, user: Option<String>) -> Self {
        let store = member.shared().auth().store();
        let standing = match &user {
            _ if !store.is_enabled() => Standing::Unchecked,
            Some(user) if store.has_role(user, ::auth::ROOT) => Standing::Root,
            Some(_) => Standing::Restricted,
            None => Standing::Unknown,
        };

        let credential = if store.is_enabled() && context.token().is_some() {
            "token"
        } else if user.is_some() {
            "certificate"
        } else {
            "none"
        };
        Self { context: context.clone(), user: user.unwrap_or_default(), credential, standing }
    }

    fn class_of_success(&self) -> Class {
        match self.standing {
            Standing::Root => Class::Unlimited,
            Standing::Unchecked | Standing::Restricted | Standing::Unknown => Class::Action,
        }
    }

    fn class_of_failure(&self, subject: &Subject, error: &Error) -> Class {
        // `AuthOldRevision` is no refusal. The client logs in again, and repeats the call.
        let is_denied = matches!(error, Error::PermissionDenied);

        match (self.standing, subject) {
            (Standing::Unknown, _) => Class::Refusal,
            (Standing::Root, _) if may_have_taken_effect(error) => Class::Unlimited,
            // A restricted user may have got the root role before the call was applied.
            _ if may_have_taken_effect(error) => Class::Interruption,
            (Standing::Restricted, Subject::Administration(_)) => Class::Refusal,
            (Standing::Restricted, Subject::Keys(_)) if is_denied => Class::Refusal,
            _ => Class::Failure,
        }
    }

    fn write(&self, class: Class, target: &Target, result: &str) {
        let class = match class {
            Class::Unlimited if target.is_range_deletion => Class::RootDeletion,
            _ => class,
        };
        let (level, message) = match class {
            Class::Refusal => (Level::Warn, "client action refused"),
            _ => (Level::Info, "client action"),
        };
        let peer = &self.context.peer;
        // The client may append a query to the path.
        let method = self.context.headers.path().split('?').next().unwrap_or_default();
        if !log::wanted(level) || !limits::admit(class, peer.address, &self.user, method) {
            return;
        }

        let common_name = peer.common_name.as_ref().or(peer.gateway_common_name.as_ref());
        let remote =
            peer.address.map_or_else(|| limits::UNIX_SOCKET.to_owned(), |address| address.to_string());
        let fields: [Field<'_>; 7] = [
            ("method", text(method)),
            ("user", text(&self.user)),
            ("credential", self.credential.into()),
            ("common-name", text(common_name.map_or("", String::as_str))),
            ("remote", remote.into()),
            ("target", target.to_value()),
            ("result", text(result)),
        ];
        match class {
            Class::Unlimited | Class::Action | Class::RootDeletion => log::protected(level, message, &fields),
            // A caller without any permission can cause these.
            Class::Failure | Class::Interruption | Class::Refusal => log::unsampled(level, message, &fields),
        }
    }
}

/// Returns whether a call that has ended with this error may have left a proposal behind.
fn may_have_taken_effect(error: &Error) -> bool {
    let is_interrupted =
        matches!(error.status().code, Code::Canceled | Code::DeadlineExceeded | Code::Unavailable);
    is_interrupted && !matches!(error, Error::NoLeader | Error::Unhealthy)
}

fn text(text: &str) -> Value<'static> {
    log::cut(text, MAX_TEXT_BYTES).into_owned().into()
}
