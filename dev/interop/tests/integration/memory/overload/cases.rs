//! The heaviest ordinary requests of each RPC, in the notation of the JSON gateway.

use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use serde_json::{Value, json};

pub const VALUE_BYTES: usize = 999_999;
const NAME_BYTES: usize = 99_999;
/// The ID of a lease that exists.
pub const LEASE: i64 = 7;

pub struct Case {
    request: Value,
    /// A stream that never ends is read up to this size.
    pub enough_bytes: usize,
    /// Whether a member that is not overloaded accepts the request.
    pub is_valid: bool,
    pub max_callers: usize,
}

impl Case {
    /// The large fields are inserted last, because serialising them is slow in a test build.
    pub fn json(&self) -> String {
        let text = self.request.to_string();
        match (text.split_once("<value>"), text.split_once("<name>")) {
            (Some((before, after)), _) => [before, &"dnZ2".repeat(VALUE_BYTES / 3), after].concat(),
            (_, Some((before, after))) => [before, &"bm5u".repeat(NAME_BYTES / 3), after].concat(),
            _ => text,
        }
    }
}

fn valid(request: Value) -> Case {
    Case { request, enough_bytes: usize::MAX, is_valid: true, max_callers: usize::MAX }
}

fn invalid(request: Value) -> Case {
    Case { is_valid: false, ..valid(request) }
}

fn stream(request: Value, enough_bytes: usize) -> Case {
    Case { enough_bytes, ..valid(request) }
}

fn encoded(text: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// Returns the key that holds a large value for one caller.
pub fn key_of(caller: usize) -> String {
    format!("large/{caller:04}/value")
}

/// Returns the cases of a method, which is named like `KV.Put`, for one caller.
pub fn of(method: &str, caller: usize) -> Vec<Case> {
    let key = encoded(key_of(caller));
    let election = encoded(format!("large/{caller:04}"));
    let range = json!({"key": key, "range_end": encoded(key_of(caller + 3))});
    let value = "<value>";
    let name = "<name>".to_owned() + &encoded(format!("{method}{caller}"));
    let leader = json!({"key": key, "rev": 1, "lease": LEASE});

    match method {
        "KV.Put" => vec![
            valid(json!({"key": key, "value": value, "prev_kv": true})),
            valid(json!({"key": key, "value": "dg==", "prev_kv": true})),
        ],
        "KV.Range" => vec![
            valid(json!({"key": key})),
            valid(json!({"key": key, "range_end": range["range_end"], "sort_order": "DESCEND"})),
            valid(range),
        ],
        "KV.Txn" => vec![
            valid(json!({"success": [{"request_range": range}]})),
            valid(json!({"success": [{"request_put": {"key": "dA=="}}, {"request_range": {"key": key}}]})),
        ],
        "KV.RangeStream" => vec![valid(range)],
        "KV.DeleteRange" => vec![valid(json!({"key": key, "prev_kv": true}))],
        "KV.Compact" => vec![invalid(json!({"revision": i32::MAX}))],
        "Watch.Watch" => vec![
            stream(
                json!({"create_request": {"key": key, "start_revision": 1, "prev_kv": true}}),
                VALUE_BYTES,
            ),
            stream(json!({"create_request": {"key": value}}), 1),
        ],
        "Lease.LeaseGrant" => vec![valid(json!({"TTL": 600}))],
        "Lease.LeaseKeepAlive" => vec![stream(json!({"ID": LEASE}), 1)],
        "Lease.LeaseTimeToLive" => vec![valid(json!({"ID": LEASE, "keys": true}))],
        "Maintenance.Snapshot" => vec![stream(json!({}), VALUE_BYTES)],
        "Maintenance.Defragment" | "Maintenance.Hash" | "Maintenance.HashKV" => {
            vec![Case { max_callers: 2, ..valid(json!({})) }]
        }
        "Lock.Lock" => {
            // A lock stays held for a minute, so a later round must not ask for the same one.
            static LOCKS: AtomicUsize = AtomicUsize::new(0);
            let number = LOCKS.fetch_add(1, Ordering::Relaxed);
            vec![valid(json!({"name": "<name>".to_owned() + &encoded(number.to_string())}))]
        }
        "Lock.Unlock" => vec![valid(json!({"key": name}))],
        "Election.Campaign" => {
            vec![valid(json!({"name": encoded(caller.to_string()), "value": name, "lease": LEASE}))]
        }
        "Election.Proclaim" => vec![invalid(json!({"leader": leader, "value": value}))],
        "Election.Resign" => vec![valid(json!({"leader": leader}))],
        "Election.Leader" => vec![valid(json!({"name": election}))],
        "Election.Observe" => vec![stream(json!({"name": election}), VALUE_BYTES)],
        "Health.Watch" => vec![stream(json!({}), 1)],
        "ServerReflection.ServerReflectionInfo" => vec![stream(json!({"file_containing_symbol": name}), 1)],
        "Auth.Authenticate" => vec![invalid(json!({"name": "user", "password": name}))],

        "Lease.LeaseLeases" | "Cluster.MemberList" | "Maintenance.Alarm" | "Maintenance.Status"
        | "Auth.AuthDisable" | "Auth.AuthStatus" | "Auth.UserList" | "Auth.RoleList" | "Health.Check"
        | "Health.List" | "Top.Traffic" | "Top.Report" | "Top.Space" | "Quota.List" | "State.Report" => {
            vec![valid(json!({}))]
        }

        // These have small messages, and would change the member for the later cases if they succeeded.
        "Lease.LeaseRevoke"
        | "Cluster.MemberAdd"
        | "Cluster.MemberUpdate"
        | "Cluster.MemberPromote"
        | "Maintenance.MoveLeader"
        | "Maintenance.Downgrade"
        | "Auth.AuthEnable"
        | "Auth.UserAdd"
        | "Auth.UserGet"
        | "Auth.UserDelete"
        | "Auth.UserChangePassword"
        | "Auth.UserGrantRole"
        | "Auth.UserRevokeRole"
        | "Auth.RoleAdd"
        | "Auth.RoleGet"
        | "Auth.RoleDelete"
        | "Auth.RoleGrantPermission"
        | "Auth.RoleRevokePermission" => vec![invalid(json!({}))],

        // Raft drops a membership change while another one is pending, and its call then times out.
        "Cluster.MemberRemove" => vec![Case { max_callers: 1, ..invalid(json!({})) }],

        // The member has no archive.
        "Backup.Status" | "Backup.Now" | "Backup.Mark" | "Backup.Read" => vec![invalid(json!({}))],
        _ => panic!("add a case for {method}"),
    }
}
