//! All calls that modify the cluster. A key is written only if it still has the revision that the user last saw.

use bytes::Bytes;
use client::internal::with_prefix;
use client::proto::authpb::{Permission, permission};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::alarm_request::AlarmAction;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request;
use client::proto::etcdserverpb::response_op::Response;
use client::{Condition, Txn};
use serde::Deserialize;
use serde_json::{Value, json};
use web::Refusal;

use super::restorable::{Restore, old_version};
use super::value::entry;
use super::{objects, read};
use crate::sessions::Connection;
use crate::wire::{Id, LeaseId, Long, Octets, Span};

/// Dispatches a `change/…` call.
pub async fn call(connection: &Connection, name: &str, input: Value) -> Result<Value, Refusal> {
    let done = match name {
        "put" => put(connection, read(input)?).await,
        "restore" => restore(connection, read(input)?).await,
        "rename" => rename(connection, read(input)?).await,
        "delete" => delete(connection, read(input)?).await,
        "delete-span" => delete_span(connection, read(input)?).await,
        "grant" | "renew" | "revoke" => lease(connection, name, read(input)?).await,
        "compact" => {
            let Compact { revision } = read(input)?;
            nothing(connection.ask(pb::CompactionRequest { revision: revision.0, physical: false }).await)
        }
        "defragment" => defragment(connection, read(input)?).await,
        "disarm" => disarm(connection, read(input)?).await,
        "move-leader" => move_leader(connection, read(input)?).await,
        _ => auth_change(connection, name, read(input)?).await,
    };
    done.map_err(|refusal| match refusal.code {
        "unreachable" | "no-leader" => Refusal {
            text: format!(
                "{} The change may or may not have been applied. Check before you retry.",
                refusal.text
            ),
            ..refusal
        },
        _ => refusal,
    })
}

fn nothing<T>(answer: Result<T, Refusal>) -> Result<Value, Refusal> {
    answer.map(|_| json!({}))
}

#[derive(Deserialize)]
struct Put {
    key: Octets,
    value: Octets,
    /// The mod revision that the user saw, or 0 if the key did not exist.
    seen: Long,
    /// The new lease, or `0` for none. If omitted, the key keeps its lease.
    lease: Option<LeaseId>,
}

async fn put(connection: &Connection, asked: Put) -> Result<Value, Refusal> {
    let request = pb::PutRequest {
        lease: asked.lease.unwrap_or_default().0,
        ignore_lease: asked.lease.is_none() && asked.seen.0 != 0,
        ..client::Op::put(&asked.key.0, asked.value.0)
    };
    if_unchanged(connection, asked.key, asked.seen, Request::RequestPut(request)).await
}

/// Restores an old value exactly, with its lease. The value does not pass through the browser.
async fn restore(connection: &Connection, asked: Restore) -> Result<Value, Refusal> {
    let old = old_version(connection, &asked).await?;
    let lease = Some(LeaseId(old.lease));
    put(connection, Put { key: asked.key, value: Octets(old.value), seen: asked.seen, lease }).await
}

#[derive(Deserialize)]
struct Rename {
    key: Octets,
    to: Octets,
    seen: Long,
}

/// Renames a key in one transaction and keeps its lease. It fails if the key has changed or the new name exists. The
/// value does not pass through the browser. A Kubernetes object takes two transactions: see [`objects`].
async fn rename(connection: &Connection, asked: Rename) -> Result<Value, Refusal> {
    let (old, new) = (asked.key.0, asked.to.0);
    let conflict = |text: &str| Refusal::new("conflict", format!("Nothing was renamed: {text}."));
    let changed = || conflict("the key has changed since you read it");
    if old == new {
        return Err(conflict("the key already has this name"));
    }
    let answer = connection.ask(client::Op::get(&old)).await?;
    let kv =
        answer.kvs.into_iter().next().filter(|kv| kv.mod_revision == asked.seen.0).ok_or_else(changed)?;
    let is_object = objects::scope_above(connection, &old).await?.object(&kv).is_some();

    let delete_old = Request::RequestDeleteRange(client::Op::delete(&old));
    let put = pb::PutRequest { lease: kv.lease, ..client::Op::put(&new, kv.value) };
    let txn = Txn::new()
        .when(Condition::mod_revision(&old, CompareResult::Equal, asked.seen.0))
        .when(Condition::create_revision(&new, CompareResult::Equal, 0))
        .and_then(Request::RequestPut(put))
        .or_else(Request::RequestRange(pb::RangeRequest { count_only: true, ..client::Op::get(new) }));
    let txn = if is_object { txn } else { txn.and_then(delete_old.clone()) };
    let answer = connection.ask(txn.build()).await?;
    if answer.succeeded {
        if is_object
            && if_unchanged(connection, Octets(old), asked.seen, delete_old).await?["revision"].is_null()
        {
            return Err(Refusal::new(
                "conflict",
                "The key was copied but not deleted, because it has just changed.",
            ));
        }
        return Ok(json!({}));
    }
    let is_taken = answer.responses.iter().any(|answer| match &answer.response {
        Some(Response::ResponseRange(range)) => range.count > 0,
        _ => false,
    });
    Err(if is_taken { conflict("a key with that name already exists") } else { changed() })
}

#[derive(Deserialize)]
struct Delete {
    key: Octets,
    seen: Long,
}

async fn delete(connection: &Connection, asked: Delete) -> Result<Value, Refusal> {
    let request = client::Op::delete(&asked.key.0);
    if_unchanged(connection, asked.key, asked.seen, Request::RequestDeleteRange(request)).await
}

/// Applies a change if the key's mod revision is still `seen`, the revision that the user last saw. Otherwise changes
/// nothing, and returns the key's current state as a conflict.
async fn if_unchanged(
    connection: &Connection,
    key: Octets,
    seen: Long,
    change: Request,
) -> Result<Value, Refusal> {
    let compare = match seen.0 {
        0 => Condition::create_revision(&key.0, CompareResult::Equal, 0),
        seen => Condition::mod_revision(&key.0, CompareResult::Equal, seen),
    };
    let txn =
        Txn::new().when(compare).and_then(change).or_else(Request::RequestRange(client::Op::get(key.0)));
    let answer = connection.ask(txn.build()).await?;
    if answer.succeeded {
        return Ok(json!({ "revision": Long(answer.header.map_or(0, |header| header.revision)) }));
    }
    let now = answer.responses.into_iter().find_map(|answer| match answer.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    });
    Ok(json!({ "conflict": { "entry": now.map(|kv| entry(&kv, false)) } }))
}

#[derive(Deserialize)]
struct DeleteSpan {
    span: Span,
    /// The number of keys that the user confirmed for deletion.
    count: i64,
}

async fn delete_span(connection: &Connection, asked: DeleteSpan) -> Result<Value, Refusal> {
    let count = connection.ask(pb::RangeRequest { count_only: true, ..asked.span.request() }).await?.count;
    if count != asked.count {
        let text = format!("Nothing was deleted: there are now {count} keys instead of {}.", asked.count);
        return Err(Refusal::new("conflict", text));
    }
    Ok(json!({ "deleted": objects::delete_span(connection, asked.span).await? }))
}

#[derive(Deserialize)]
struct Lease {
    id: Option<LeaseId>,
    seconds: Option<i64>,
    /// The number of attached keys that the user confirmed for deletion.
    #[serde(default)]
    count: usize,
}

async fn lease(connection: &Connection, name: &str, asked: Lease) -> Result<Value, Refusal> {
    let id = asked.id.unwrap_or_default().0;
    match name {
        "grant" => {
            let answer = connection
                .ask(pb::LeaseGrantRequest { ttl: asked.seconds.unwrap_or_default(), id: 0 })
                .await?;
            Ok(json!({ "id": LeaseId(answer.id), "seconds": answer.ttl }))
        }
        "renew" => {
            let renewed =
                connection.client.with_timeout(connection.settings.patience).keep_alive_once(id).await;
            let renewed = renewed
                .map_err(|error| crate::errors::refusal(&connection.settings, &connection.client, &error))?;
            Ok(json!({ "seconds": renewed.ttl }))
        }
        _ => {
            let count = connection.ask(pb::LeaseTimeToLiveRequest { id, keys: true }).await?.keys.len();
            if count > asked.count {
                let text = format!(
                    "Nothing was revoked: the lease now has {count} keys instead of {}. Refresh the list.",
                    asked.count
                );
                return Err(Refusal::new("conflict", text));
            }
            nothing(connection.ask(pb::LeaseRevokeRequest { id }).await)
        }
    }
}

#[derive(Deserialize)]
struct Compact {
    revision: Long,
}

#[derive(Deserialize)]
struct Defragment {
    endpoint: String,
}

/// Defragments one member. There is no timeout, because the duration depends on the size of the database.
async fn defragment(connection: &Connection, asked: Defragment) -> Result<Value, Refusal> {
    let connection = connection.to_endpoint(&asked.endpoint).await?;
    connection.ask(pb::StatusRequest::default()).await?;
    let done = connection.client.without_timeout().call(pb::DefragmentRequest {}).await;
    nothing(done.map_err(|error| crate::errors::refusal(&connection.settings, &connection.client, &error)))
}

#[derive(Deserialize)]
struct Disarm {
    /// The kinds of alarms that the user saw.
    kinds: Vec<String>,
}

async fn disarm(connection: &Connection, asked: Disarm) -> Result<Value, Refusal> {
    let raised = connection.ask(pb::AlarmRequest::default()).await?.alarms;
    let mut kinds = raised.iter().map(|raised| raised.alarm().as_str_name());
    if let Some(new) = kinds.find(|kind| !asked.kinds.iter().any(|seen| seen == kind)) {
        let text = format!("Nothing was disarmed: a member has just raised the {new} alarm.");
        return Err(Refusal::new("conflict", text));
    }

    for pb::AlarmMember { member_id, alarm } in &raised {
        let action = AlarmAction::Deactivate.into();
        connection.ask(pb::AlarmRequest { action, member_id: *member_id, alarm: *alarm }).await?;
    }
    Ok(json!({ "disarmed": raised.len() }))
}

#[derive(Deserialize)]
struct MoveLeader {
    to: Id,
}

/// Finds the leader among the members and sends it the request, because only the leader can transfer leadership.
async fn move_leader(connection: &Connection, asked: MoveLeader) -> Result<Value, Refusal> {
    for endpoint in &connection.member_endpoints().await {
        let Ok(member) = connection.to_endpoint(endpoint).await else { continue };
        let Ok(status) = member.ask(pb::StatusRequest::default()).await else { continue };
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return nothing(member.ask(pb::MoveLeaderRequest { target_id: asked.to.0 }).await);
        }
    }
    Err(Refusal::new(
        "failed",
        "No member that the console can reach is the leader. The overview shows the state of each member.",
    ))
}

/// The parameters of all calls that change users and roles.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthChange {
    user: String,
    password: String,
    role: String,
    kind: String,
    /// The scope of a permission: `key`, `prefix` or `from-key`.
    covers: String,
    key: Octets,
    span: Span,
}

async fn auth_change(connection: &Connection, name: &str, asked: AuthChange) -> Result<Value, Refusal> {
    let AuthChange { user, password, role, kind, covers, key, span } = asked;
    match name {
        "user-add" => nothing(
            connection.ask(pb::AuthUserAddRequest { name: user, password, ..Default::default() }).await,
        ),
        "user-delete" => nothing(connection.ask(pb::AuthUserDeleteRequest { name: user }).await),
        "user-password" => {
            let request = pb::AuthUserChangePasswordRequest { name: user, password, ..Default::default() };
            nothing(connection.ask(request).await)
        }
        "user-grant" => nothing(connection.ask(pb::AuthUserGrantRoleRequest { user, role }).await),
        "user-revoke" => nothing(connection.ask(pb::AuthUserRevokeRoleRequest { name: user, role }).await),
        "role-add" => nothing(connection.ask(pb::AuthRoleAddRequest { name: role }).await),
        "role-delete" => nothing(connection.ask(pb::AuthRoleDeleteRequest { role }).await),
        "role-grant" => {
            let (key, range_end) = match covers.as_str() {
                "prefix" => with_prefix(key.0),
                "from-key" => (key.0, Bytes::from_static(b"\0")),
                _ => (key.0, Bytes::new()),
            };
            let kind = permission::Type::from_str_name(&kind.to_uppercase());
            let kind =
                kind.ok_or(Refusal::new("input", "The permission must be read, write or readwrite."))?;
            nothing(grant(connection, role, Permission { perm_type: kind.into(), key, range_end }).await)
        }
        "role-revoke" => {
            let request =
                pb::AuthRoleRevokePermissionRequest { role, key: span.from.0, range_end: span.to.0 };
            nothing(connection.ask(request).await)
        }
        _ => Err(Refusal::unknown(name)),
    }
}

/// Grants a permission, and checks that it has replaced the role's earlier one for the same keys.
async fn grant(connection: &Connection, role: String, granted: Permission) -> Result<(), Refusal> {
    connection
        .ask(pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(granted.clone()) })
        .await?;

    let held = connection.ask(pb::AuthRoleGetRequest { role: role.clone() }).await.map_err(|refusal| {
        Refusal::new(
            refusal.code,
            format!("The permission was added, but the result is unchecked. {}", refusal.text),
        )
    })?;
    if auth::exceeds_grant(&role, &held.perm, &granted) {
        let text = "The permission was added, but the role also keeps its earlier permission for these keys. \
                    Revoke that permission, and then repeat the grant.";
        return Err(Refusal::new("input", text));
    }
    Ok(())
}
