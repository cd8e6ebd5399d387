//! The `json` output format. It matches Go's encoder: keys are in declaration order, zero values are omitted, bytes are
//! base64, and `<`, `>` and `&` are escaped.

use std::fmt::{self, Display};

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use client::proto::authpb::Permission;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::response_op::Response;
use client::proto::mvccpb::{Event, KeyValue};
use gotext::json_string as string;
use gotext::json_writer::{Object, array};

use super::{Answer, Health, OutputVersion};

pub(super) fn render(version: OutputVersion, hex: bool, answer: Answer<'_>) -> String {
    match version {
        OutputVersion::V3_5 => render_3_5(hex, answer),
        OutputVersion::V3_7 => render_3_7(hex, answer),
    }
}

/// etcd 3.5 knows fewer fields, prints most empty lists as `[]`, and applies `--hex` only to `member list`.
fn render_3_5(hex: bool, answer: Answer<'_>) -> String {
    match answer {
        Answer::Watch(response) => watch(OutputVersion::V3_5, response),
        Answer::MemberList(response) if hex => {
            let header = response.header.map(|header| pb::ResponseHeader { revision: 0, ..header });
            Object::new()
                .raw("header", hex_header(&header))
                .list("members", response.members.iter().map(hex_member_3_5))
                .end()
        }
        Answer::EndpointHealth(list) => array(list.iter().map(health)),
        Answer::EndpointStatus(list) => array(list.iter().map(|(endpoint, response)| {
            Object::new().text("Endpoint", endpoint).raw("Status", status_3_5(response).end()).end()
        })),
        Answer::EndpointHashKv(list) => array(list.iter().map(|(endpoint, response)| {
            Object::new().text("Endpoint", endpoint).raw("HashKV", hash_3_5(response).end()).end()
        })),
        _ => render_3_7(false, answer),
    }
}

fn render_3_7(hex: bool, answer: Answer<'_>) -> String {
    match answer {
        Answer::Get(response) => range(Object::new(), response).end(),
        Answer::Put(response) => put(Object::new(), response).end(),
        Answer::Del(response) => delete_range(Object::new(), response).end(),
        Answer::Txn(response) => txn(Object::new(), response).end(),
        Answer::Watch(response) => watch(OutputVersion::V3_7, response),
        Answer::Grant(response) => embedding(&response.header)
            .number("ID", response.id)
            .number("TTL", response.ttl)
            .text("Error", &response.error)
            .end(),
        Answer::Revoke(_, response) => header_only(&response.header),
        Answer::KeepAlive(response) => {
            embedding(&response.header).raw("ID", response.id).raw("TTL", response.ttl).end()
        }
        Answer::TimeToLive(response, _) => time_to_live(response),
        Answer::Leases(response) => {
            let lease = |lease: &pb::LeaseStatus| Object::new().raw("id", lease.id).end();
            embedding(&response.header).raw("leases", array(response.leases.iter().map(lease))).end()
        }
        Answer::Alarm(response) => {
            let alarm = |alarm: &pb::AlarmMember| {
                Object::new().number("memberID", alarm.member_id).number("alarm", alarm.alarm).end()
            };
            with_header(&response.header).list("alarms", response.alarms.iter().map(alarm)).end()
        }
        Answer::MemberAdd(response) => match hex {
            true => Object::new()
                .raw("header", hex_header(&response.header))
                .raw("member", response.member.as_ref().map_or("null".to_owned(), hex_member))
                .raw("members", array(response.members.iter().map(hex_member)))
                .end(),
            false => with_header(&response.header)
                .option("member", response.member.as_ref().map(member))
                .list("members", response.members.iter().map(member))
                .end(),
        },
        Answer::MemberRemove(_, response) => members(hex, &response.header, &response.members),
        Answer::MemberUpdate(_, response) => members(hex, &response.header, &response.members),
        Answer::MemberPromote(_, response) => members(hex, &response.header, &response.members),
        Answer::MemberList(response) => members(hex, &response.header, &response.members),
        Answer::EndpointHealth(list) => array_or_null(list.iter().map(health)),
        Answer::EndpointStatus(list) => array_or_null(list.iter().map(|(endpoint, response)| {
            Object::new().text("Endpoint", endpoint).raw("Status", status(response)).end()
        })),
        Answer::EndpointHashKv(list) => array_or_null(list.iter().map(|(endpoint, response)| {
            let hash = hash_3_5(response).number("hash_revision", response.hash_revision).end();
            Object::new().text("Endpoint", endpoint).raw("HashKV", hash).end()
        })),
        Answer::MoveLeader(_, _, response) => header_only(&response.header),
        Answer::Downgrade(_, response) => {
            with_header(&response.header).text_if_any("version", &response.version).end()
        }
        Answer::RoleGet(_, response) => {
            with_header(&response.header).list("perm", response.perm.iter().map(permission)).end()
        }
        Answer::RoleList(response) => {
            with_header(&response.header).list("roles", response.roles.iter().map(string)).end()
        }
        Answer::UserGet(_, response) => {
            with_header(&response.header).list("roles", response.roles.iter().map(string)).end()
        }
        Answer::UserList(response) => {
            with_header(&response.header).list("users", response.users.iter().map(string)).end()
        }
        Answer::AuthStatus(response) => with_header(&response.header)
            .flag("enabled", response.enabled)
            .number("authRevision", response.auth_revision)
            .end(),
        Answer::RoleAdd(_, response) => header_only(&response.header),
        Answer::RoleDelete(_, response) => header_only(&response.header),
        Answer::RoleGrant(_, response) => header_only(&response.header),
        Answer::RoleRevoke(_, _, _, response) => header_only(&response.header),
        Answer::UserAdd(_, response) => header_only(&response.header),
        Answer::UserPasswd(response) => header_only(&response.header),
        Answer::UserGrant(_, _, response) => header_only(&response.header),
        Answer::UserRevoke(_, _, response) => header_only(&response.header),
        Answer::UserDelete(_, response) => header_only(&response.header),
    }
}

type Header = Option<pb::ResponseHeader>;

/// Bytes as a JSON string. They are encoded in place, because keys and values can be large.
struct Base64<'a>(&'a [u8]);

impl Display for Base64<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"")?;
        Display::fmt(&Base64Display::new(self.0, &STANDARD), f)?;
        f.write_str("\"")
    }
}

/// Returns `None` for empty bytes, which are omitted.
fn bytes(value: &[u8]) -> Option<Base64<'_>> {
    (!value.is_empty()).then_some(Base64(value))
}

/// Starts an object with the response header nested under the key `header`.
fn with_header(header: &Header) -> Object {
    add_header(Object::new(), header)
}

fn add_header(object: Object, header: &Header) -> Object {
    object.object("header", header.as_ref(), header_fields)
}

/// Starts an object with the fields of the response header at the top level.
fn embedding(header: &Header) -> Object {
    header_fields(Object::new(), &header.unwrap_or_default())
}

fn header_fields(object: Object, header: &pb::ResponseHeader) -> Object {
    object
        .number("cluster_id", header.cluster_id)
        .number("member_id", header.member_id)
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
}

fn array_or_null(items: impl ExactSizeIterator<Item = String>) -> String {
    if items.len() == 0 { "null".to_owned() } else { array(items) }
}

fn response_header(header: &pb::ResponseHeader) -> String {
    header_fields(Object::new(), header).end()
}

fn header_only(header: &Header) -> String {
    with_header(header).end()
}

fn key_value(object: Object, kv: &KeyValue) -> Object {
    object
        .option("key", bytes(&kv.key))
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .option("value", bytes(&kv.value))
        .number("lease", kv.lease)
}

fn range(object: Object, response: &pb::RangeResponse) -> Object {
    add_header(object, &response.header)
        .objects("kvs", &response.kvs, key_value)
        .flag("more", response.more)
        .number("count", response.count)
}

fn put(object: Object, response: &pb::PutResponse) -> Object {
    add_header(object, &response.header).object("prev_kv", response.prev_kv.as_ref(), key_value)
}

fn delete_range(object: Object, response: &pb::DeleteRangeResponse) -> Object {
    add_header(object, &response.header).number("deleted", response.deleted).objects(
        "prev_kvs",
        &response.prev_kvs,
        key_value,
    )
}

fn txn(object: Object, response: &pb::TxnResponse) -> Object {
    add_header(object, &response.header).flag("succeeded", response.succeeded).objects(
        "responses",
        &response.responses,
        operation,
    )
}

fn operation(object: Object, operation: &pb::ResponseOp) -> Object {
    object.object("Response", Some(&operation.response), |object, response| match response {
        Some(Response::ResponseRange(response)) => object.object("response_range", Some(response), range),
        Some(Response::ResponsePut(response)) => object.object("response_put", Some(response), put),
        Some(Response::ResponseDeleteRange(response)) => {
            object.object("response_delete_range", Some(response), delete_range)
        }
        Some(Response::ResponseTxn(response)) => object.object("response_txn", Some(response), txn),
        None => object,
    })
}

fn watch(version: OutputVersion, response: &pb::WatchResponse) -> String {
    let event = |event: &Event| {
        Object::new()
            .number("type", event.r#type)
            .object("kv", event.kv.as_ref(), key_value)
            .object("prev_kv", event.prev_kv.as_ref(), key_value)
            .end()
    };
    let events = response.events.iter().map(event);

    // If a watch fails, the client creates a response with an empty header. Even etcd 3.5 prints `null` for its events.
    let is_from_server = response.header.unwrap_or_default() != pb::ResponseHeader::default();
    let events = match version {
        OutputVersion::V3_5 if is_from_server => array(events),
        _ => array_or_null(events),
    };

    Object::new()
        .raw("Header", response.header.as_ref().map_or("null".to_owned(), response_header))
        .raw("Events", events)
        .raw("CompactRevision", response.compact_revision)
        .raw("Canceled", response.canceled)
        .raw("Created", response.created)
        .option("CancelReason", (version == OutputVersion::V3_7).then(|| string(&response.cancel_reason)))
        .end()
}

fn time_to_live(response: &pb::LeaseTimeToLiveResponse) -> String {
    embedding(&response.header)
        .raw("id", response.id)
        .raw("ttl", response.ttl)
        .raw("granted-ttl", response.granted_ttl)
        .raw("keys", array_or_null(response.keys.iter().map(|key| Base64(key).to_string())))
        .end()
}

fn member(member: &pb::Member) -> String {
    member_with(Object::new().number("ID", member.id), member)
}

fn hex_member(member: &pb::Member) -> String {
    member_with(Object::new().raw("ID", format_args!("\"{:x}\"", member.id)), member)
}

/// etcd 3.5 prints empty fields here, omits `isLearner`, and spells `clientURLS` with a capital S.
fn hex_member_3_5(member: &pb::Member) -> String {
    Object::new()
        .raw("ID", format_args!("\"{:x}\"", member.id))
        .text("name", &member.name)
        .raw("peerURLs", array_or_null(member.peer_ur_ls.iter().map(string)))
        .raw("clientURLS", array_or_null(member.client_ur_ls.iter().map(string)))
        .end()
}

fn member_with(object: Object, member: &pb::Member) -> String {
    object
        .text_if_any("name", &member.name)
        .list("peerURLs", member.peer_ur_ls.iter().map(string))
        .list("clientURLs", member.client_ur_ls.iter().map(string))
        .flag("isLearner", member.is_learner)
        .end()
}

fn hex_header(header: &Header) -> String {
    let header = header.unwrap_or_default();
    Object::new()
        .raw("cluster_id", format_args!("\"{:x}\"", header.cluster_id))
        .raw("member_id", format_args!("\"{:x}\"", header.member_id))
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
        .end()
}

fn members(hex: bool, header: &Header, list: &[pb::Member]) -> String {
    match hex {
        true => Object::new()
            .raw("header", hex_header(header))
            .raw("members", array(list.iter().map(hex_member)))
            .end(),
        false => with_header(header).list("members", list.iter().map(member)).end(),
    }
}

fn health(health: &Health) -> String {
    Object::new()
        .text("endpoint", &health.endpoint)
        .raw("health", health.health)
        .text("took", &health.took)
        .text_if_any("error", &health.error)
        .end()
}

/// Starts an object with the fields of a hash that etcd 3.5 knows.
fn hash_3_5(response: &pb::HashKvResponse) -> Object {
    with_header(&response.header)
        .number("hash", response.hash)
        .number("compact_revision", response.compact_revision)
}

/// Starts an object with the fields of a status that etcd 3.5 knows.
fn status_3_5(response: &pb::StatusResponse) -> Object {
    with_header(&response.header)
        .text_if_any("version", &response.version)
        .number("dbSize", response.db_size)
        .number("leader", response.leader)
        .number("raftIndex", response.raft_index)
        .number("raftTerm", response.raft_term)
        .number("raftAppliedIndex", response.raft_applied_index)
        .list("errors", response.errors.iter().map(string))
        .number("dbSizeInUse", response.db_size_in_use)
        .flag("isLearner", response.is_learner)
}

fn status(response: &pb::StatusResponse) -> String {
    let downgrade = |info: &pb::DowngradeInfo| {
        Object::new().flag("enabled", info.enabled).text_if_any("targetVersion", &info.target_version).end()
    };
    status_3_5(response)
        .text_if_any("storageVersion", &response.storage_version)
        .number("dbSizeQuota", response.db_size_quota)
        .option("downgradeInfo", response.downgrade_info.as_ref().map(downgrade))
        .end()
}

fn permission(permission: &Permission) -> String {
    Object::new()
        .number("permType", permission.perm_type)
        .option("key", bytes(&permission.key))
        .option("range_end", bytes(&permission.range_end))
        .end()
}
