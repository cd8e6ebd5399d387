//! Classifies errors by what a program can do about them.

use crate::error::{Code, Error};

/// The category of an [`Error`], as returned by [`Error::kind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The call timed out, in the client or in the server. A write may still be applied.
    Timeout,
    /// The connection failed, or the cluster has no leader. A write may still be applied.
    Unavailable,
    /// The server is overloaded, and has refused the request.
    TooManyRequests,
    /// The credentials are missing, wrong or expired.
    Unauthenticated,
    /// The user may not make this request.
    PermissionDenied,
    /// The requested revision has been compacted.
    Compacted,
    /// The requested revision does not exist yet.
    FutureRevision,
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound,
    /// The key, user, role or member does not exist.
    NotFound,
    /// The lease, user, role or member exists already.
    AlreadyExists,
    /// The database has reached its quota.
    NoSpace,
    /// The request or the response exceeds a size limit.
    TooLarge,
    /// The request or a setting of the client is invalid.
    InvalidArgument,
    /// The session has ended, or its place in the queue of a lock or an election is gone.
    SessionExpired,
    /// The lock has another holder.
    Locked,
    /// The caller does not hold the lock or the leadership.
    NotHeld,
    /// Any other error. A later release may give it a category, so match it with a wildcard.
    Other,
}

impl Error {
    /// Returns the category of this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Rpc { code, message } => of_message(message).unwrap_or_else(|| of_code(*code)),
            Self::DeadlineExceeded => ErrorKind::Timeout,
            Self::NoEndpoints | Self::Limits { .. } => ErrorKind::InvalidArgument,
            Self::SessionExpired => ErrorKind::SessionExpired,
            Self::Locked => ErrorKind::Locked,
            Self::LockReleased | Self::NotLeader => ErrorKind::NotHeld,
            Self::Canceled | Self::WatchLost => ErrorKind::Other,
        }
    }
}

/// The text takes precedence, because etcd uses one status code for unrelated errors.
fn of_message(message: &str) -> Option<ErrorKind> {
    Some(match message.strip_prefix("etcdserver: ").unwrap_or(message) {
        "too many requests" => ErrorKind::TooManyRequests,
        "authentication failed, invalid user ID or password"
        | "user name is empty"
        | "revision of auth store is old" => ErrorKind::Unauthenticated,
        "mvcc: required revision has been compacted" => ErrorKind::Compacted,
        "mvcc: required revision is a future revision" => ErrorKind::FutureRevision,
        "mvcc: database space exceeded" => ErrorKind::NoSpace,
        "requested lease not found" => ErrorKind::LeaseNotFound,
        "key not found" | "user name not found" | "role name not found" => ErrorKind::NotFound,
        "lease already exists"
        | "user name already exists"
        | "role name already exists"
        | "member ID already exist"
        | "Peer URLs already exists" => ErrorKind::AlreadyExists,
        "request is too large" => ErrorKind::TooLarge,
        "context deadline exceeded" => ErrorKind::Timeout,
        text if text.contains("message larger than max") => ErrorKind::TooLarge,
        text if text.starts_with("request timed out") => ErrorKind::Timeout,
        text if text.ends_with("etcdserver: permission denied") => ErrorKind::PermissionDenied,
        _ => return None,
    })
}

fn of_code(code: Code) -> ErrorKind {
    match code {
        Code::DeadlineExceeded => ErrorKind::Timeout,
        Code::Unavailable => ErrorKind::Unavailable,
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::InvalidArgument => ErrorKind::InvalidArgument,
        _ => ErrorKind::Other,
    }
}
