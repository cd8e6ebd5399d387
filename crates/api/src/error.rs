//! Every error that a client can see, with its gRPC code and exact message.
//!
//! Clients compare these messages, so they must match etcd's. `tests/errors.golden` pins the table. Each message is
//! sent with the prefix `etcdserver: `.
//!
//! **Source**: etcd `api/v3rpc/rpctypes/error.go`. For two errors, etcd declares one code but sends `Unknown`, because
//! its conversion table maps them to an error without a status. This table has the codes that etcd actually sends.

use types::CompatVersion;

use crate::grpc::{Code, Status};

/// The prefix of every message in the table.
pub const PREFIX: &str = "etcdserver: ";

macro_rules! table {
    ($($(#[$doc:meta])* $name:ident: $code:ident $text:literal,)*) => {
        /// The reason why a request was rejected or failed.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Error {
            $($(#[$doc])* $name,)*
            /// An error that is not in the table. It is sent with the code `Unknown` and this message.
            Other(String),
            /// An error that already has a gRPC status.
            Status(Status),
        }

        impl Error {
            /// All errors in the table.
            pub const TABLE: &'static [Error] = &[$(Error::$name,)*];

            /// Returns the name of the variant.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Error::$name => stringify!($name),)*
                    Error::Other(_) => "Other",
                    Error::Status(_) => "Status",
                }
            }

            /// Returns the status that etcd 3.7 sends for this error.
            pub fn status(&self) -> Status {
                match self {
                    $(Error::$name => Status::new(Code::$code, concat!("etcdserver: ", $text)),)*
                    Error::Other(text) => Status::new(Code::Unknown, text.clone()),
                    Error::Status(status) => status.clone(),
                }
            }
        }
    };
}

table! {
    EmptyKey: InvalidArgument "key is not provided",
    /// `ignore_value` or `ignore_lease` was used on a missing key, or a transaction has an empty operation.
    KeyNotFound: InvalidArgument "key not found",
    /// A put has both `ignore_value` and a value.
    ValueProvided: InvalidArgument "value is provided",
    /// A put has both `ignore_lease` and a lease.
    LeaseProvided: InvalidArgument "lease is provided",
    /// A transaction has more than `--max-txn-ops` operations.
    TooManyOps: InvalidArgument "too many operations in txn request",
    /// Two writes of a transaction overlap.
    DuplicateKey: InvalidArgument "duplicate key given in txn request",
    /// The `client-api-version` metadata is not valid UTF-8.
    InvalidClientApiVersion: InvalidArgument "invalid client api version",
    /// The sort order or sort target is unknown.
    InvalidSortOption: InvalidArgument "invalid sort option",
    /// The requested revision has been compacted.
    Compacted: OutOfRange "mvcc: required revision has been compacted",
    /// The requested revision is newer than the current one.
    FutureRevision: OutOfRange "mvcc: required revision is a future revision",
    /// The request would exceed the quota, or the NOSPACE alarm is active.
    NoSpace: ResourceExhausted "mvcc: database space exceeded",
    /// The lease does not exist.
    LeaseNotFound: NotFound "requested lease not found",
    /// The requested lease ID is already in use.
    LeaseExists: FailedPrecondition "lease already exists",
    /// The requested TTL exceeds the maximum.
    LeaseTtlTooLarge: OutOfRange "too large lease TTL",
    /// The client canceled a watch stream.
    WatchCanceled: Canceled "watch canceled",
    /// The ID derived for a new member is already in use.
    MemberExists: FailedPrecondition "member ID already exist",
    /// Another member already has this peer URL.
    PeerUrlExists: FailedPrecondition "Peer URLs already exists",
    /// Too few members have started for this membership change. etcd declares `FailedPrecondition` but sends `Unknown`.
    MemberNotEnoughStarted: Unknown "re-configuration failed due to not enough started members",
    /// The peer URLs cannot be parsed.
    MemberBadUrls: InvalidArgument "given member URLs are invalid",
    /// The member does not exist.
    MemberNotFound: NotFound "member not found",
    /// The member to promote is already a voting member.
    MemberNotLearner: FailedPrecondition "can only promote a learner member",
    /// The learner to promote has not caught up with the leader.
    LearnerNotReady: FailedPrecondition "can only promote a learner member which is in sync with leader",
    /// The cluster already has the maximum number of learners.
    TooManyLearners: FailedPrecondition "too many learner members in cluster",
    /// A hash request came from a member of a different cluster.
    ClusterIdMismatch: FailedPrecondition "cluster ID mismatch",
    /// The Raft entry would exceed `--max-request-bytes`.
    RequestTooLarge: InvalidArgument "request is too large",
    /// The commit index is too far ahead of the applied index. etcd declares `ResourceExhausted` but sends `Unknown`.
    TooManyRequests: Unknown "too many requests",
    /// Auth cannot be enabled until the user `root` exists.
    RootUserNotExist: FailedPrecondition "root user does not exist",
    /// Auth cannot be enabled until the user `root` has the role `root`.
    RootRoleNotExist: FailedPrecondition "root user does not have root role",
    /// A user with this name already exists.
    UserAlreadyExists: FailedPrecondition "user name already exists",
    /// The request has no user name or no credentials.
    UserEmpty: InvalidArgument "user name is empty",
    /// The user does not exist.
    UserNotFound: FailedPrecondition "user name not found",
    /// A role with this name already exists.
    RoleAlreadyExists: FailedPrecondition "role name already exists",
    /// The role does not exist.
    RoleNotFound: FailedPrecondition "role name not found",
    /// The request has no role name.
    RoleEmpty: InvalidArgument "role name is empty",
    /// The user is unknown or the password is wrong.
    AuthFailed: InvalidArgument "authentication failed, invalid user ID or password",
    /// A request to grant a permission contains no permission.
    PermissionNotGiven: InvalidArgument "permission not given",
    /// The user lacks the required permission.
    PermissionDenied: PermissionDenied "permission denied",
    /// The request revokes a role that was not granted to the user.
    RoleNotGranted: FailedPrecondition "role is not granted to the user",
    /// The request revokes a permission that was not granted to the role.
    PermissionNotGranted: FailedPrecondition "permission is not granted to the role",
    AuthNotEnabled: FailedPrecondition "authentication is not enabled",
    /// The token is unknown, expired or malformed.
    InvalidAuthToken: Unauthenticated "invalid auth token",
    /// The change would lock out all administrators, or a permission has an invalid key range.
    InvalidAuthManagement: InvalidArgument "invalid auth management",
    /// Users or roles changed since the caller authenticated.
    AuthOldRevision: InvalidArgument "revision of auth store is old",
    /// The member knows of no leader.
    NoLeader: Unavailable "no leader",
    /// Only the leader can serve this request.
    NotLeader: FailedPrecondition "not leader",
    /// The leader changed during a linearizable read.
    LeaderChanged: Unavailable "leader changed",
    /// The cluster version does not support this feature.
    NotCapable: FailedPrecondition "not capable",
    Stopped: Unavailable "server stopped",
    /// The request timed out.
    Timeout: Unavailable "request timed out",
    /// The request timed out around the time of a leader election.
    TimeoutLeaderFailure: Unavailable "request timed out, possibly due to previous leader failure",
    /// The request timed out while the member had no connection to the leader.
    TimeoutConnectionLost: Unavailable "request timed out, possibly due to connection lost",
    /// The applied index did not catch up in time.
    TimeoutWaitAppliedIndex: Unavailable "request timed out, waiting for the applied index took too long",
    /// Too few members are connected for this membership change.
    Unhealthy: Unavailable "unhealthy cluster",
    /// The CORRUPT alarm is active.
    Corrupt: DataLoss "corrupt cluster",
    /// A learner cannot serve this request.
    NotSupportedForLearner: FailedPrecondition "rpc not supported for learner",
    /// Leadership cannot be transferred to that member.
    BadLeaderTransferee: FailedPrecondition "bad leader transferee",
    /// The downgrade target is not a valid version.
    WrongDowngradeVersionFormat: InvalidArgument "wrong downgrade target version format",
    /// The downgrade target is not exactly one minor version lower.
    InvalidDowngradeTargetVersion: InvalidArgument "invalid downgrade target version",
    /// The cluster version has not been decided yet.
    ClusterVersionUnavailable: FailedPrecondition "cluster version not found during downgrade",
    DowngradeInProcess: FailedPrecondition "cluster has a downgrade job in progress",
    /// No downgrade is in progress.
    NoInflightDowngrade: FailedPrecondition "no inflight downgrade job",
    /// The client canceled the call while its proposal was pending.
    Canceled: Canceled "request canceled",
    /// The server never sends this variant; it exists so that the table has all of etcd's errors. When a client's
    /// deadline expires, the server sends the same text, but without the `etcdserver: ` prefix.
    DeadlineExceeded: DeadlineExceeded "context deadline exceeded",
    /// The request has an unknown Downgrade or Alarm action.
    UnknownMethod: Unknown "unknown method",
}

impl From<auth::AuthError> for Error {
    fn from(error: auth::AuthError) -> Self {
        use auth::AuthError as Auth;
        match error {
            Auth::RootUserNotExist => Self::RootUserNotExist,
            Auth::RootRoleNotExist => Self::RootRoleNotExist,
            Auth::UserAlreadyExists => Self::UserAlreadyExists,
            Auth::UserEmpty => Self::UserEmpty,
            Auth::UserNotFound => Self::UserNotFound,
            Auth::RoleAlreadyExists => Self::RoleAlreadyExists,
            Auth::RoleNotFound => Self::RoleNotFound,
            Auth::RoleEmpty => Self::RoleEmpty,
            Auth::PermissionNotGiven => Self::PermissionNotGiven,
            Auth::AuthFailed => Self::AuthFailed,
            Auth::PermissionDenied => Self::PermissionDenied,
            Auth::RoleNotGranted => Self::RoleNotGranted,
            Auth::PermissionNotGranted => Self::PermissionNotGranted,
            Auth::NotEnabled => Self::AuthNotEnabled,
            Auth::OldRevision => Self::AuthOldRevision,
            Auth::InvalidToken => Self::InvalidAuthToken,
            Auth::InvalidManagement => Self::InvalidAuthManagement,
            Auth::NoPasswordUser | Auth::VerifyOnly => Self::Other(error.to_string()),
        }
    }
}

impl Error {
    /// Returns the status that the emulated etcd release sends. etcd 3.5 sends the code `Unavailable` for three errors
    /// that later releases send as `FailedPrecondition`.
    pub(crate) fn status_for(&self, compat: CompatVersion) -> Status {
        let mut status = self.status();
        if compat == CompatVersion::V3_5
            && matches!(
                self,
                Self::NotCapable | Self::NotSupportedForLearner | Self::ClusterVersionUnavailable
            )
        {
            status.code = Code::Unavailable;
        }
        status
    }

    /// Returns the message without its prefix, as etcd's internal errors and HTTP endpoints show it.
    pub fn text(&self) -> String {
        let text = self.to_string();
        text.strip_prefix(PREFIX).map(str::to_owned).unwrap_or(text)
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.status().message)
    }
}

impl std::error::Error for Error {}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        error.status()
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl From<mvcc::ReadError> for Error {
    fn from(error: mvcc::ReadError) -> Self {
        match error {
            mvcc::ReadError::Compacted => Self::Compacted,
            mvcc::ReadError::FutureRevision { .. } => Self::FutureRevision,
            mvcc::ReadError::TooLong { most_bytes } => {
                let text = format!(
                    "trying to send message larger than max ({} vs. {most_bytes}): request the range in pages: set a \
                     limit, and start each page after the last key of the previous one",
                    most_bytes + 1
                );
                Self::Status(Status::new(Code::ResourceExhausted, text))
            }
            mvcc::ReadError::Backend(error) if error.damaged_page().is_some() => error.into(),
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<backend::Error> for Error {
    fn from(error: backend::Error) -> Self {
        match error.damaged_page() {
            // With this code, clients repeat a read on another member.
            Some(_) => Self::Status(Status::new(Code::Unavailable, error.to_string())),
            None => Self::Other(error.to_string()),
        }
    }
}

impl From<apply::ApplyError> for Error {
    fn from(error: apply::ApplyError) -> Self {
        use apply::ApplyError;
        match error {
            ApplyError::Corrupt => Self::Corrupt,
            ApplyError::NoSpace => Self::NoSpace,
            ApplyError::KeyNotFound => Self::KeyNotFound,
            ApplyError::LeaseNotFound(_) => Self::LeaseNotFound,
            ApplyError::LeaseExists(_) => Self::LeaseExists,
            ApplyError::LeaseTtlTooLarge => Self::LeaseTtlTooLarge,
            ApplyError::Compacted => Self::Compacted,
            ApplyError::FutureRevision => Self::FutureRevision,
            ApplyError::Membership(change) => change.into(),
            ApplyError::Auth(error) => error.into(),
            ApplyError::UnknownAlarmAction => Self::Other(error.to_string()),
        }
    }
}

impl From<apply::ReadTxnError> for Error {
    fn from(error: apply::ReadTxnError) -> Self {
        match error {
            apply::ReadTxnError::Refused(error) => error.into(),
            apply::ReadTxnError::Store(error) => error.into(),
        }
    }
}

impl From<membership::ChangeError> for Error {
    fn from(error: membership::ChangeError) -> Self {
        use membership::ChangeError;
        match error {
            ChangeError::IdRemoved | ChangeError::IdNotFound => Self::MemberNotFound,
            ChangeError::IdExists => Self::MemberExists,
            ChangeError::PeerUrlExists => Self::PeerUrlExists,
            ChangeError::NotLearner => Self::MemberNotLearner,
            ChangeError::TooManyLearners => Self::TooManyLearners,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_upstreams() {
        let line = |error: &Error| {
            let status = error.status();
            format!("{} {} {}\n", status.code as u8, status.code.name(), status.message)
        };
        let table: String = Error::TABLE.iter().map(line).collect();
        assert_eq!(table, include_str!("../tests/errors.golden"));
    }

    #[test]
    fn three_codes_differ_in_3_5() {
        let differing: Vec<&str> = Error::TABLE
            .iter()
            .filter(|error| error.status_for(CompatVersion::V3_5) != error.status_for(CompatVersion::V3_7))
            .map(Error::name)
            .collect();
        assert_eq!(differing, ["NotCapable", "NotSupportedForLearner", "ClusterVersionUnavailable"]);
    }
}
