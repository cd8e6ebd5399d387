//! The client's error type.
//!
//! An [`Error`] is displayed as etcd's tools print it. A message from etcd's table of errors is printed alone
//! (`etcdserver: key is not provided`), and any other status is wrapped (`rpc error: code = Unknown desc = …`).
//!
//! **Source**: etcd `api/v3rpc/rpctypes/error.go`.

use std::fmt;

pub use tonic::Code;

/// The server messages that are printed without wrapping. The common prefix `etcdserver: ` is omitted here.
const KNOWN: &[&str] = &[
    "key is not provided",
    "key not found",
    "value is provided",
    "lease is provided",
    "too many operations in txn request",
    "duplicate key given in txn request",
    "invalid client api version",
    "invalid sort option",
    "mvcc: required revision has been compacted",
    "mvcc: required revision is a future revision",
    "mvcc: database space exceeded",
    "requested lease not found",
    "lease already exists",
    "too large lease TTL",
    "watch canceled",
    "member ID already exist",
    "Peer URLs already exists",
    "re-configuration failed due to not enough started members",
    "given member URLs are invalid",
    "member not found",
    "can only promote a learner member",
    "can only promote a learner member which is in sync with leader",
    "too many learner members in cluster",
    "cluster ID mismatch",
    "request is too large",
    "too many requests",
    "root user does not exist",
    "root user does not have root role",
    "user name already exists",
    "user name is empty",
    "user name not found",
    "role name already exists",
    "role name not found",
    "role name is empty",
    "authentication failed, invalid user ID or password",
    "permission not given",
    "permission denied",
    "role is not granted to the user",
    "permission is not granted to the role",
    "authentication is not enabled",
    "invalid auth token",
    "invalid auth management",
    "revision of auth store is old",
    "no leader",
    "not leader",
    "leader changed",
    "not capable",
    "server stopped",
    "request timed out",
    "request timed out, possibly due to previous leader failure",
    "request timed out, possibly due to connection lost",
    "request timed out, waiting for the applied index took too long",
    "unhealthy cluster",
    "corrupt cluster",
    "rpc not supported for learner",
    "bad leader transferee",
    "wrong downgrade target version format",
    "invalid downgrade target version",
    "cluster version not found during downgrade",
    "cluster has a downgrade job in progress",
    "no inflight downgrade job",
    "request canceled",
    "context deadline exceeded",
];

/// The status message for a request that certainly was not processed by any server.
pub(crate) const NOT_SENT: &str = "there is no connection available";

/// tonic's messages for a response that ends early, as it does when a load balancer loses the member or closes an idle
/// stream.
const TRUNCATED: [&str; 3] =
    ["protocol error: missing grpc-status", "Unexpected EOF decoding stream", "Missing response message"];

/// An error from a call, a watch, a lock or an election. To tell errors apart, match on [`Error::kind`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server or the transport returned a gRPC status other than OK.
    #[error("{}", StatusText { code: *code, message })]
    Rpc {
        /// The gRPC status code.
        code: Code,
        /// The status message.
        message: String,
    },
    /// The deadline passed before the response arrived. The server may still have executed the request.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// The caller canceled the operation.
    #[error("context canceled")]
    Canceled,
    /// The list of endpoints is empty.
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    /// The size limit for requests is larger than the limit for responses.
    #[error("gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)")]
    Limits {
        /// The size limit for a response, in bytes.
        receive: usize,
        /// The size limit for a request, in bytes.
        send: usize,
    },
    /// The session's lease or the contender's key was lost while waiting for a lock or an election.
    #[error("mutex: session is expired")]
    SessionExpired,
    /// The caller tried to release a lock that it does not hold.
    #[error("mutex: lock has already been released")]
    LockReleased,
    /// Another session holds the lock.
    #[error("mutex: Locked by another session")]
    Locked,
    /// The candidate has lost the leadership or never held it.
    #[error("election: not leader")]
    NotLeader,
    /// The watch used by a lock or an election ended unexpectedly.
    #[error("lost watcher waiting for delete")]
    WatchLost,
}

impl Error {
    /// Returns the gRPC status code, if the error has one.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rpc { code, .. } => Some(*code),
            Self::DeadlineExceeded => Some(Code::DeadlineExceeded),
            Self::Canceled => Some(Code::Cancelled),
            _ => None,
        }
    }

    /// Returns whether this is the server error `etcdserver: <text>`, for example `is_server("permission denied")`.
    pub fn is_server(&self, text: &str) -> bool {
        matches!(self, Self::Rpc { message, .. } if message.strip_prefix("etcdserver: ") == Some(text))
    }

    /// Returns whether reopening a stream that failed with this error would fail again.
    pub(crate) fn is_final(&self) -> bool {
        // "Too many requests" is worth retrying. Each reopened stream logs in first, so reopening many streams at once
        // can briefly exceed the server's limit on concurrent logins.
        !matches!(self.code(), Some(Code::Unavailable | Code::Internal))
            && !self.is_server("too many requests")
    }

    /// Returns whether a failed member or load balancer can have caused this error. etcd reports some failures of Raft as
    /// `Unknown`, and its own shutdown as `Cancelled`.
    pub(crate) fn is_temporary(&self) -> bool {
        !self.is_final()
            || matches!(self.code(), Some(Code::DeadlineExceeded | Code::Unknown | Code::Cancelled))
    }

    /// Returns whether a new login may help. The reason for a refused watch has the same texts after a prefix.
    pub(crate) fn is_stale_token(&self) -> bool {
        const TEXTS: [&str; 3] =
            ["invalid auth token", "revision of auth store is old", "user name is empty"];
        matches!(self, Self::Rpc { message, .. } if TEXTS.iter().any(|text| message.ends_with(text)))
    }

    pub(crate) fn stream_ended() -> Self {
        Self::Rpc { code: Code::Unavailable, message: "error reading from server: EOF".to_owned() }
    }

    pub(crate) fn response_too_large(length: impl fmt::Display, limit: impl fmt::Display) -> Self {
        let message = format!("grpc: received message larger than max ({length} vs. {limit})");
        Self::Rpc { code: Code::ResourceExhausted, message }
    }

    /// Returns whether the requested revision has been compacted.
    pub(crate) fn is_compacted(&self) -> bool {
        self.is_server("mvcc: required revision has been compacted")
    }

    /// Returns whether no connection accepted the request, so that no server can have processed it.
    pub fn is_not_sent(&self) -> bool {
        matches!(self, Self::Rpc { code: Code::Unavailable, message } if message == NOT_SENT)
    }

    /// Formats the error in gRPC's long form, `rpc error: code = … desc = …`, for log records.
    pub fn status_text(&self) -> String {
        match self {
            Self::Rpc { code, message } => {
                format!("rpc error: code = {} desc = {message}", code_name(*code))
            }
            Self::DeadlineExceeded => format!("rpc error: code = DeadlineExceeded desc = {self}"),
            Self::Canceled => format!("rpc error: code = Canceled desc = {self}"),
            other => other.to_string(),
        }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        if TRUNCATED.iter().any(|text| status.message().starts_with(text)) {
            return Self::stream_ended();
        }
        too_large(status.message())
            .unwrap_or_else(|| Self::Rpc { code: status.code(), message: status.message().to_owned() })
    }
}

/// Translates tonic's message for an oversized response into the gRPC-Go equivalent.
fn too_large(message: &str) -> Option<Error> {
    let rest = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (found, rest) = rest.split_once(" bytes, the limit is: ")?;
    let limit = rest.strip_suffix(" bytes")?;
    Some(Error::response_too_large(found, limit))
}

struct StatusText<'a> {
    code: Code,
    message: &'a str,
}

impl fmt::Display for StatusText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = self.message.strip_prefix("etcdserver: ").is_some_and(|text| KNOWN.contains(&text));
        match known {
            true => f.write_str(self.message),
            false => write!(f, "rpc error: code = {} desc = {}", code_name(self.code), self.message),
        }
    }
}

/// Returns the name of a status code as gRPC-Go prints it.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_texts_stand_alone_and_others_are_wrapped() {
        let error = |code, message: &str| Error::Rpc { code, message: message.to_owned() };
        let known = error(Code::NotFound, "etcdserver: requested lease not found");
        assert_eq!(known.to_string(), "etcdserver: requested lease not found");
        assert_eq!(
            known.status_text(),
            "rpc error: code = NotFound desc = etcdserver: requested lease not found"
        );
        assert!(known.is_server("requested lease not found"));
        let unknown = error(Code::Unknown, "auth: authentication failed");
        assert_eq!(unknown.to_string(), "rpc error: code = Unknown desc = auth: authentication failed");
        let foreign = error(Code::Unknown, "etcdserver: unknown method");
        assert_eq!(foreign.to_string(), "rpc error: code = Unknown desc = etcdserver: unknown method");
    }

    #[test]
    fn an_answer_above_the_limit() {
        let text = "Error, decoded message length too large: found 45 bytes, the limit is: 10 bytes";
        let error = Error::from(tonic::Status::out_of_range(text));
        assert_eq!(error.code(), Some(Code::ResourceExhausted));
        let expected =
            "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (45 vs. 10)";
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn only_transient_stream_errors_are_retried() {
        let error = |code| Error::Rpc { code, message: String::new() };
        assert!(!error(Code::Unavailable).is_final());
        assert!(!error(Code::Internal).is_final());
        assert!(error(Code::PermissionDenied).is_final());
        let busy = Error::Rpc { code: Code::Unknown, message: "etcdserver: too many requests".to_owned() };
        assert!(!busy.is_final());
        assert!(Error::DeadlineExceeded.is_final());
    }
}
