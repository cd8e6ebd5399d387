//! What a quarantined member refuses. Its data are damaged, so clients must use the other members.
//!
//! Writes are refused too, because their responses come from the local data. The calls that an administrator needs to
//! inspect or replace the member keep working.

use super::methods::path;
use crate::grpc::{Code, Status};

/// The reason that a quarantined member gives in errors, health checks and its status.
pub const REASON: &str =
    "etcdserver: this member is quarantined because its data are damaged; use another member";

/// etcd's Go client repeats a write on another endpoint only after an error that shows that it was not processed, and
/// recognizes that by the exact text (`isSafeRetryMutableRPC` in `client/v3/retry.go`). So does retcd's client.
pub(super) const NOT_PROCESSED: &str = "there is no connection available";

/// The refused unary methods that change data.
const WRITES: [&str; 11] = [
    path::PUT,
    path::DELETE_RANGE,
    path::TXN,
    path::COMPACT,
    path::LEASE_GRANT,
    path::LEASE_REVOKE,
    path::LOCK,
    path::UNLOCK,
    path::CAMPAIGN,
    path::PROCLAIM,
    path::RESIGN,
];

const DATA_SERVICES: [&str; 5] = [
    "/etcdserverpb.KV/",
    "/etcdserverpb.Watch/",
    "/etcdserverpb.Lease/",
    "/v3lockpb.Lock/",
    "/v3electionpb.Election/",
];

/// Returns whether a quarantined member refuses the method with this path.
pub(super) fn refuses(method: &str) -> bool {
    matches!(method, path::SNAPSHOT | path::HEALTH_CHECK)
        || DATA_SERVICES.iter().any(|service| method.starts_with(service))
}

/// Returns the error. Clients repeat a read that fails with this code on another endpoint.
pub(super) fn status() -> Status {
    Status::new(Code::Unavailable, REASON)
}

/// Returns the error for a call of `method` that has not been started.
pub(super) fn refusal(method: &str) -> Status {
    if WRITES.contains(&method) { Status::new(Code::Unavailable, NOT_PROCESSED) } else { status() }
}
