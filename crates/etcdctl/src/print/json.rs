//! The `json` output format. It matches Go's encoder: keys are in declaration order, zero values are omitted, bytes are
//! base64, and `<`, `>` and `&` are escaped.

use std::fmt::{Display, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::proto::authpb::Permission;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::response_op::Response;
use client::proto::mvccpb::{Event, KeyValue};
use gotext::json_string as string;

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
            Object::new().raw("Endpoint", string(endpoint)).raw("Status", status_3_5(response).end()).end()
        })),
        Answer::EndpointHashKv(list) => array(list.iter().map(|(endpoint, response)| {
            Object::new().raw("Endpoint", string(endpoint)).raw("HashKV", hash_3_5(response).end()).end()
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
        Answer::Grant(response) => Object::embedding(&response.header)
            .number("ID", response.id)
            .number("TTL", response.ttl)
            .raw("Error", string(&response.error))
            .end(),
        Answer::Revoke(_, response) => header_only(&response.header),
        Answer::KeepAlive(response) => {
            Object::embedding(&response.header).raw("ID", response.id).raw("TTL", response.ttl).end()
        }
        Answer::TimeToLive(response, _) => time_to_live(response),
        Answer::Leases(response) => {
            let lease = |lease: &pb::LeaseStatus| Object::new().raw("id", lease.id).end();
            Object::embedding(&response.header).raw("leases", array(response.leases.iter().map(lease))).end()
        }
        Answer::Alarm(response) => {
            let alarm = |alarm: &pb::AlarmMember| {
                Object::new().number("memberID", alarm.member_id).number("alarm", alarm.alarm).end()
            };
            Object::with(&response.header).list("alarms", response.alarms.iter().map(alarm)).end()
        }
        Answer::MemberAdd(response) => match hex {
            true => Object::new()
                .raw("header", hex_header(&response.header))
                .raw("member", response.member.as_ref().map_or("null".to_owned(), hex_member))
                .raw("members", array(response.members.iter().map(hex_member)))
                .end(),
            false => Object::with(&response.header)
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
            Object::new().raw("Endpoint", string(endpoint)).raw("Status", status(response)).end()
        })),
        Answer::EndpointHashKv(list) => array_or_null(list.iter().map(|(endpoint, response)| {
            let hash = hash_3_5(response).number("hash_revision", response.hash_revision).end();
            Object::new().raw("Endpoint", string(endpoint)).raw("HashKV", hash).end()
        })),
        Answer::MoveLeader(_, _, response) => header_only(&response.header),
        Answer::Downgrade(_, response) => {
            Object::with(&response.header).text("version", &response.version).end()
        }
        Answer::RoleGet(_, response) => {
            Object::with(&response.header).list("perm", response.perm.iter().map(permission)).end()
        }
        Answer::RoleList(response) => {
            Object::with(&response.header).list("roles", response.roles.iter().map(string)).end()
        }
        Answer::UserGet(_, response) => {
            Object::with(&response.header).list("roles", response.roles.iter().map(string)).end()
        }
        Answer::UserList(response) => {
            Object::with(&response.header).list("users", response.users.iter().map(string)).end()
        }
        Answer::AuthStatus(response) => Object::with(&response.header)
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

/// The output so far, which ends inside an object. Keys and values are encoded in place, because they can be large.
struct Object(String);

impl Object {
    fn new() -> Self {
        Self("{".to_owned())
    }

    /// Starts an object with the response header nested under the key `header`.
    fn with(header: &Header) -> Self {
        Self::new().header(header)
    }

    fn header(self, header: &Header) -> Self {
        self.object("header", header.as_ref(), Self::header_members)
    }

    /// Starts an object with the fields of the response header at the top level.
    fn embedding(header: &Header) -> Self {
        Self::new().header_members(&header.unwrap_or_default())
    }

    fn header_members(self, header: &pb::ResponseHeader) -> Self {
        self.number("cluster_id", header.cluster_id)
            .number("member_id", header.member_id)
            .number("revision", header.revision)
            .number("raft_term", header.raft_term)
    }

    fn raw(mut self, name: &str, value: impl Display) -> Self {
        if !self.0.ends_with('{') {
            self.0.push(',');
        }
        let _ = write!(self.0, "\"{name}\":{value}");
        self
    }

    fn option(self, name: &str, value: Option<String>) -> Self {
        match value {
            Some(value) => self.raw(name, value),
            None => self,
        }
    }

    fn number(self, name: &str, value: impl Into<i128>) -> Self {
        let value = value.into();
        if value == 0 { self } else { self.raw(name, value) }
    }

    fn flag(self, name: &str, value: bool) -> Self {
        self.option(name, value.then(|| "true".to_owned()))
    }

    fn text(self, name: &str, value: &str) -> Self {
        self.option(name, (!value.is_empty()).then(|| string(value)))
    }

    fn bytes(mut self, name: &str, value: &[u8]) -> Self {
        if !value.is_empty() {
            self = self.raw(name, '"');
            STANDARD.encode_string(value, &mut self.0);
            self.0.push('"');
        }
        self
    }

    /// Adds an object, whose members `fill` adds.
    fn object<T>(self, name: &str, value: Option<&T>, fill: fn(Self, &T) -> Self) -> Self {
        match value {
            Some(value) => Self(fill(self.raw(name, '{'), value).end()),
            None => self,
        }
    }

    /// Adds a list of objects, unless it is empty.
    fn objects<T>(mut self, name: &str, items: &[T], fill: fn(Self, &T) -> Self) -> Self {
        let Some((first, others)) = items.split_first() else { return self };
        self = fill(self.raw(name, "[{"), first);
        for item in others {
            self.0.push_str("},{");
            self = fill(self, item);
        }
        self.0.push_str("}]");
        self
    }

    fn list(self, name: &str, items: impl ExactSizeIterator<Item = String>) -> Self {
        let value = (items.len() > 0).then(|| array(items));
        self.option(name, value)
    }

    fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

fn array(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

fn array_or_null(items: impl ExactSizeIterator<Item = String>) -> String {
    if items.len() == 0 { "null".to_owned() } else { array(items) }
}

fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

fn response_header(header: &pb::ResponseHeader) -> String {
    Object::new().header_members(header).end()
}

fn header_only(header: &Header) -> String {
    Object::with(header).end()
}

fn key_value(object: Object, kv: &KeyValue) -> Object {
    object
        .bytes("key", &kv.key)
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease)
}

fn range(object: Object, response: &pb::RangeResponse) -> Object {
    object
        .header(&response.header)
        .objects("kvs", &response.kvs, key_value)
        .flag("more", response.more)
        .number("count", response.count)
}

fn put(object: Object, response: &pb::PutResponse) -> Object {
    object.header(&response.header).object("prev_kv", response.prev_kv.as_ref(), key_value)
}

fn delete_range(object: Object, response: &pb::DeleteRangeResponse) -> Object {
    object.header(&response.header).number("deleted", response.deleted).objects(
        "prev_kvs",
        &response.prev_kvs,
        key_value,
    )
}

fn txn(object: Object, response: &pb::TxnResponse) -> Object {
    object.header(&response.header).flag("succeeded", response.succeeded).objects(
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
    Object::embedding(&response.header)
        .raw("id", response.id)
        .raw("ttl", response.ttl)
        .raw("granted-ttl", response.granted_ttl)
        .raw("keys", array_or_null(response.keys.iter().map(|key| base64(key))))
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
        .raw("name", string(&member.name))
        .raw("peerURLs", array_or_null(member.peer_ur_ls.iter().map(string)))
        .raw("clientURLS", array_or_null(member.client_ur_ls.iter().map(string)))
        .end()
}

fn member_with(object: Object, member: &pb::Member) -> String {
    object
        .text("name", &member.name)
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
        false => Object::with(header).list("members", list.iter().map(member)).end(),
    }
}

fn health(health: &Health) -> String {
    Object::new()
        .raw("endpoint", string(&health.endpoint))
        .raw("health", health.health)
        .raw("took", string(&health.took))
        .text("error", &health.error)
        .end()
}

/// Starts an object with the fields of a hash that etcd 3.5 knows.
fn hash_3_5(response: &pb::HashKvResponse) -> Object {
    Object::with(&response.header)
        .number("hash", response.hash)
        .number("compact_revision", response.compact_revision)
}

/// Starts an object with the fields of a status that etcd 3.5 knows.
fn status_3_5(response: &pb::StatusResponse) -> Object {
    Object::with(&response.header)
        .text("version", &response.version)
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
        Object::new().flag("enabled", info.enabled).text("targetVersion", &info.target_version).end()
    };
    status_3_5(response)
        .text("storageVersion", &response.storage_version)
        .number("dbSizeQuota", response.db_size_quota)
        .option("downgradeInfo", response.downgrade_info.as_ref().map(downgrade))
        .end()
}

fn permission(permission: &Permission) -> String {
    Object::new()
        .number("permType", permission.perm_type)
        .bytes("key", &permission.key)
        .bytes("range_end", &permission.range_end)
        .end()
}
