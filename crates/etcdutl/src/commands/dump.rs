//! `dump db` and `dump wal`: print every record of a database or a WAL as one JSON object per line.
//!
//! The output is meant for `jq`, for comparing two members, and for inspecting files that a server refuses to start
//! with. Keys and values are strings if they are valid UTF-8. Otherwise they are base64, and the JSON key ends in
//! `_base64`. Password hashes are never printed.
//!
//! A damaged WAL is printed up to the damage, which is then reported as an error. A database must be structurally
//! intact.

use std::io::{BufWriter, Write as _};
use std::num::NonZero;
use std::path::{Path, PathBuf};

use backend::{BucketId, schema};
use cli::text::printable_json;
use env::Disk;
use membership::{ConfChange, Member};
use prost::Message as _;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use serde_json::{Value, json};
use types::{ConfState, Entry, EntryKind, RecordKey};
use wal::format::{Record, RecordKind, Scan, ScanError};

use super::Invocation;
use crate::compressed::Decompressed;
use crate::failure::Failure;
use crate::files::{self, refused};
use crate::json::{Fields as _, without_nulls};
use crate::print::exit_on_output_error;

/// Receives the output lines. It fails if they can no longer be written.
type Sink<'a> = &'a mut dyn FnMut(String) -> Result<(), Failure>;

/// Runs `dump db`.
pub fn run_db(invocation: &Invocation) -> Result<(), Failure> {
    let file = PathBuf::from(invocation.arg_text(0));
    files::must_exist(&file)?;
    let database = Decompressed::open(&file)?;
    let tx = files::open_to_read(files::disk(), &database.path, super::timeout(&invocation.flags))?.read();
    let faults = tx.check();
    if let Some(first) = faults.first() {
        return Err(Failure::error(format!(
            "{}: found {} structural errors; the first is: {first}",
            file.display(),
            faults.len()
        )));
    }
    to_stdout(|sink| dump_db(&tx, sink))
}

/// Runs `dump wal`.
pub fn run_wal(invocation: &Invocation) -> Result<(), Failure> {
    let dir = PathBuf::from(invocation.arg_text(0));
    files::must_exist(&dir)?;
    to_stdout(|sink| dump_wal(&*files::disk(), &dir, sink))
}

fn to_stdout(dump: impl FnOnce(Sink<'_>) -> Result<(), Failure>) -> Result<(), Failure> {
    let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
    let gone = |error| exit_on_output_error(&error);
    let result = dump(&mut |line| writeln!(out, "{}", printable_json(line)).map_err(gone));
    out.flush().map_err(gone)?;
    result
}

fn dump_db(tx: &bolt::ReadTx, sink: Sink<'_>) -> Result<(), Failure> {
    for bucket in tx.buckets() {
        let (name, bucket) = bucket?;
        let known = BucketId::ALL.into_iter().find(|id| id.name() == name);
        for item in bucket.iter() {
            let (key, value) = item?;
            let line = json!({}).bytes("bucket", name);
            let line = match value.data() {
                Some(value) => item_line(line, known, key, value),
                None => line.bytes("nested_bucket", key),
            };
            sink(line.to_string())?;
        }
    }
    Ok(())
}

/// Decodes a record according to its bucket. For an unknown bucket, the raw key and value are printed.
fn item_line(line: Value, bucket: Option<BucketId>, key: &[u8], value: &[u8]) -> Value {
    let plain = |line: Value| line.bytes("key", key).bytes("value", value);
    match bucket {
        Some(BucketId::Key) => record_line(line, key, value),
        Some(BucketId::Meta) => meta_line(line, key, value),
        Some(BucketId::Lease) => match lease::decode_record(key, value) {
            Ok(record) => line.and(json!({
                "lease": format!("{:016x}", record.id.0),
                "ttl": record.ttl_seconds,
                "remaining_ttl": NonZero::new(record.remaining_ttl_seconds),
            })),
            Err(_) => plain(line),
        },
        Some(BucketId::Alarm) => match schema::parse_alarm_key(key) {
            Some((member, kind)) => line.and(json!({"member": member.to_string(), "alarm": kind})),
            None => plain(line),
        },
        Some(BucketId::Members) => match Member::from_json(value) {
            Ok(member) => line.bytes("key", key).and(json!({"member": member_body(&member)})),
            Err(_) => plain(line),
        },
        Some(BucketId::Auth) => match (key, value) {
            (schema::AUTH_ENABLED, _) => line.bytes("key", key).and(json!({"value": value == [1]})),
            (schema::AUTH_REVISION, _) => number_line(line, key, value),
            _ => plain(line),
        },
        Some(BucketId::AuthUsers) => match auth::decode_user_message(value) {
            Ok(user) => line.bytes("user", &user.name).and(json!({
                "has_password": (!user.password.is_empty()).then_some(true),
                "no_password": user.options.is_some_and(|options| options.no_password).then_some(true),
                "roles": Value::from_iter(user.roles.iter().map(|role| String::from_utf8_lossy(role))),
            })),
            Err(_) => line.bytes("user", key),
        },
        Some(BucketId::AuthRoles) => match proto::authpb::Role::decode(value) {
            Ok(role) => line
                .bytes("role", &role.name)
                .and(json!({"permissions": Value::from_iter(role.key_permission.iter().map(permission))})),
            Err(_) => plain(line),
        },
        _ => plain(line),
    }
}

fn member_body(member: &Member) -> Value {
    serde_json::from_str(&member.to_json()).expect("a member is stored as JSON")
}

fn permission(permission: &proto::authpb::Permission) -> Value {
    use proto::authpb::permission::Type;
    let kind = Type::try_from(permission.perm_type).map_or("unknown", |kind| kind.as_str_name());
    json!({"type": kind}).and(range_body(&permission.key, &permission.range_end))
}

fn record_line(line: Value, key: &[u8], value: &[u8]) -> Value {
    let (Ok(record), Ok(fields)) = (RecordKey::decode(key), mvcc::record::parse(value)) else {
        return line.bytes("key", key).bytes("value", value);
    };
    let line = line.and(json!({"main": record.revision.main, "sub": record.revision.sub}));
    match record.tombstone {
        true => line.and(json!({"tombstone": true})).bytes("key", fields.key),
        false => line
            .bytes("key", fields.key)
            .and(json!({
                "create_revision": NonZero::new(fields.create_revision),
                "mod_revision": NonZero::new(fields.mod_revision),
                "version": NonZero::new(fields.version),
            }))
            .bytes("value", fields.value)
            .and(json!({"lease": NonZero::new(fields.lease)})),
    }
}

fn meta_line(line: Value, key: &[u8], value: &[u8]) -> Value {
    match key {
        schema::CONSISTENT_INDEX | schema::TERM => number_line(line, key, value),
        schema::SCHEDULED_COMPACT_REVISION | schema::FINISHED_COMPACT_REVISION => {
            match RecordKey::decode(value) {
                Ok(record) => line.bytes("key", key).and(json!({"value": record.revision.main})),
                Err(_) => line.bytes("key", key).bytes("value", value),
            }
        }
        _ => line.bytes("key", key).bytes("value", value),
    }
}

fn number_line(line: Value, key: &[u8], value: &[u8]) -> Value {
    match <[u8; 8]>::try_from(value) {
        Ok(number) => line.bytes("key", key).and(json!({"value": u64::from_be_bytes(number)})),
        Err(_) => line.bytes("key", key).bytes("value", value),
    }
}

fn dump_wal(disk: &dyn Disk, dir: &Path, sink: Sink<'_>) -> Result<(), Failure> {
    let names = wal::segments(disk, dir)?;
    if names.is_empty() {
        return Err(Failure::error(format!("{}: the directory contains no WAL segment", dir.display())));
    }
    let mut crc = 0;
    for (number, name) in names.iter().enumerate() {
        let path = dir.join(name.file_name());
        let file = wal::open_segment(disk, &path).map_err(refused("open", &path))?;
        sink(json!({"segment": name.file_name()}).to_string())?;
        let mut scan = Scan::new(&*file, crc).map_err(refused("read", &path))?;
        loop {
            let offset = scan.offset();
            match scan.next_record() {
                Ok(Some(record)) => sink(log_line(offset, record))?,
                Ok(None) => break,
                Err(ScanError::Torn) if number + 1 == names.len() => {
                    sink(json!({"offset": offset, "torn": true}).to_string())?;
                    break;
                }
                Err(error) => {
                    return Err(Failure::error(format!(
                        "{}: damaged at byte {offset}: {}",
                        path.display(),
                        types::error_chain(&error)
                    )));
                }
            }
        }
        crc = scan.crc();
    }
    Ok(())
}

fn log_line(offset: u64, record: Record<'_>) -> String {
    let line = |kind: &str| json!({"offset": offset, "record": kind});
    let unreadable = |kind: &str| line(kind).bytes("undecoded", record.data);
    let line = match record.kind {
        RecordKind::Crc => line("crc").and(json!({"crc": record.crc})),
        RecordKind::Metadata => match wal::format::decode_metadata(record.data) {
            Ok(metadata) => line("metadata")
                .and(json!({"member": metadata.member.to_string(), "cluster": metadata.cluster.to_string()})),
            Err(_) => unreadable("metadata"),
        },
        RecordKind::State => match wal::format::decode_hard_state(record.data) {
            Ok(state) => line("state").and(
                json!({"term": state.term, "vote": format!("{:x}", state.vote), "commit": state.commit}),
            ),
            Err(_) => unreadable("state"),
        },
        RecordKind::Snapshot => match wal::format::decode_wal_snapshot(record.data) {
            Ok(snapshot) => line("snapshot").and(json!({
                "index": snapshot.position.index,
                "term": snapshot.position.term,
                "conf_state": snapshot.conf_state.as_ref().map(conf_state),
            })),
            Err(_) => unreadable("snapshot"),
        },
        RecordKind::Entry => match wal::format::decode_entry(record.data) {
            Ok(entry) => return entry_line(line("entry"), &entry),
            Err(_) => unreadable("entry"),
        },
    };
    line.to_string()
}

fn conf_state(state: &ConfState) -> Value {
    let ids = |ids: &[u64]| Value::from_iter(ids.iter().map(|id| format!("{id:x}")));
    json!({"voters": ids(&state.voters), "learners": ids(&state.learners)})
}

fn entry_line(line: Value, entry: &Entry) -> String {
    let line = |kind: &str| line.and(json!({"index": entry.index, "term": entry.term, "kind": kind}));
    match entry.kind {
        // Only this closure has enough stack to print and drop deeply nested transactions.
        EntryKind::Normal => membership::with_request(&entry.data, |decoded| match decoded {
            Ok(None) => line("empty").to_string(),
            Ok(Some(request)) => {
                let id = request.header.as_ref().map_or(request.id, |header| header.id);
                let user = request.header.as_ref().map(|header| header.username.clone()).unwrap_or_default();
                line("request")
                    .and(json!({"request_id": format!("{id:x}")}))
                    .bytes_if_any("user", &user)
                    .and(Value::from_iter([request_body(&request)]))
                    .to_string()
            }
            Err(_) => line("request").bytes("undecoded", &entry.data).to_string(),
        }),
        EntryKind::ConfChange => match proto::raftpb::ConfChange::decode(&entry.data[..]) {
            Ok(change) => line("conf_change").and(conf_change(&change)).to_string(),
            Err(_) => line("conf_change").bytes("undecoded", &entry.data).to_string(),
        },
        EntryKind::ConfChangeV2 => line("conf_change_v2").bytes("undecoded", &entry.data).to_string(),
    }
}

fn conf_change(change: &proto::raftpb::ConfChange) -> Value {
    match ConfChange::decode(change) {
        Ok(ConfChange::Add(member)) => json!({"change": "add", "member": member_body(&member)}),
        Ok(ConfChange::UpdatePeerUrls(member)) => json!({"change": "update", "member": member_body(&member)}),
        Ok(ConfChange::Promote(id)) => json!({"change": "promote", "member_id": id.to_string()}),
        Ok(ConfChange::Remove(id)) => json!({"change": "remove", "member_id": id.to_string()}),
        Err(error) => json!({"undecoded": types::error_chain(&error)}),
    }
}

/// Returns the name and the JSON body of the request that is set.
fn request_body(request: &InternalRaftRequest) -> (&'static str, Value) {
    if let Some(put) = &request.put {
        return ("put", put_body(put));
    }
    if let Some(delete) = &request.delete_range {
        return ("delete_range", range_body(&delete.key, &delete.range_end));
    }
    if let Some(txn) = &request.txn {
        return ("txn", txn_body(txn));
    }
    if let Some(compaction) = &request.compaction {
        let body = json!({"revision": compaction.revision, "physical": compaction.physical.then_some(true)});
        return ("compaction", without_nulls(body));
    }
    if let Some(grant) = &request.lease_grant {
        return ("lease_grant", json!({"id": format!("{:016x}", grant.id), "ttl": grant.ttl}));
    }
    if let Some(revoke) = &request.lease_revoke {
        return ("lease_revoke", json!({"id": format!("{:016x}", revoke.id)}));
    }
    if let Some(alarm) = &request.alarm {
        let member = format!("{:x}", alarm.member_id);
        return ("alarm", json!({"action": alarm.action, "member": member, "alarm": alarm.alarm}));
    }
    if let Some(checkpoint) = &request.lease_checkpoint {
        return ("lease_checkpoint", json!({"leases": checkpoint.checkpoints.len()}));
    }
    if let Some(set) = &request.cluster_version_set {
        return ("cluster_version_set", json!({"version": set.ver}));
    }
    if let Some(set) = &request.cluster_member_attr_set {
        let attributes = set.member_attributes.clone().unwrap_or_default();
        let member = format!("{:x}", set.member_id);
        let body = json!({"member": member, "name": attributes.name, "client_urls": attributes.client_urls});
        return ("cluster_member_attr_set", body);
    }
    if let Some(set) = &request.downgrade_info_set {
        return ("downgrade_info_set", json!({"enabled": set.enabled, "version": set.ver}));
    }
    auth_body(request)
}

/// Formats an auth request. It includes the user and role names, but never a password.
fn auth_body(request: &InternalRaftRequest) -> (&'static str, Value) {
    let named = |name: &[u8]| json!({}).bytes("name", name);
    let pair = |user: &[u8], role: &[u8]| json!({}).bytes("user", user).bytes("role", role);
    if let Some(user) = &request.auth_user_add {
        return ("auth_user_add", named(&user.name));
    }
    if let Some(user) = &request.auth_user_delete {
        return ("auth_user_delete", named(&user.name));
    }
    if let Some(user) = &request.auth_user_change_password {
        return ("auth_user_change_password", named(&user.name));
    }
    if let Some(grant) = &request.auth_user_grant_role {
        return ("auth_user_grant_role", pair(&grant.user, &grant.role));
    }
    if let Some(revoke) = &request.auth_user_revoke_role {
        return ("auth_user_revoke_role", pair(&revoke.name, &revoke.role));
    }
    if let Some(role) = &request.auth_role_add {
        return ("auth_role_add", named(&role.name));
    }
    if let Some(role) = &request.auth_role_delete {
        return ("auth_role_delete", named(&role.role));
    }
    if let Some(grant) = &request.auth_role_grant_permission {
        let mut body = json!({}).bytes("role", &grant.name);
        body["permission"] = json!(grant.perm.as_ref().map(permission));
        return ("auth_role_grant_permission", body);
    }
    if let Some(revoke) = &request.auth_role_revoke_permission {
        let body = json!({}).bytes("role", &revoke.role).and(range_body(&revoke.key, &revoke.range_end));
        return ("auth_role_revoke_permission", body);
    }
    let empty = json!({});
    match request {
        InternalRaftRequest { auth_enable: Some(_), .. } => ("auth_enable", empty),
        InternalRaftRequest { auth_disable: Some(_), .. } => ("auth_disable", empty),
        InternalRaftRequest { authenticate: Some(login), .. } => ("authenticate", named(&login.name)),
        InternalRaftRequest { range: Some(range), .. } => ("range", range_body(&range.key, &range.range_end)),
        _ => ("other", empty),
    }
}

fn put_body(put: &pb::PutRequest) -> Value {
    json!({}).bytes("key", &put.key).bytes("value", &put.value).and(json!({
        "lease": NonZero::new(put.lease),
        "ignore_value": put.ignore_value.then_some(true),
        "ignore_lease": put.ignore_lease.then_some(true),
    }))
}

fn range_body(key: &[u8], range_end: &[u8]) -> Value {
    json!({}).bytes("key", key).bytes_if_any("range_end", range_end)
}

/// Avoids `json!`, which would copy the nested transactions at each level.
fn txn_body(txn: &pb::TxnRequest) -> Value {
    Value::from_iter([
        ("compare", Value::from_iter(txn.compare.iter().map(comparison))),
        ("success", Value::from_iter(txn.success.iter().map(operation))),
        ("failure", Value::from_iter(txn.failure.iter().map(operation))),
    ])
}

/// Formats a comparison with the target names of `etcdctl txn`.
fn comparison(compare: &pb::Compare) -> Value {
    use pb::compare::TargetUnion;
    let operator = ["=", ">", "<", "!="].get(compare.result as usize).copied().unwrap_or("?");
    range_body(&compare.key, &compare.range_end).and(match &compare.target_union {
        Some(TargetUnion::Version(number)) => json!({"version": operator, "operand": number}),
        Some(TargetUnion::CreateRevision(number)) => json!({"create": operator, "operand": number}),
        Some(TargetUnion::ModRevision(number)) => json!({"mod": operator, "operand": number}),
        Some(TargetUnion::Value(value)) => json!({"value": operator}).bytes("operand", value),
        Some(TargetUnion::Lease(lease)) => json!({"lease": operator, "operand": format!("{lease:016x}")}),
        None => json!({}),
    })
}

fn operation(operation: &pb::RequestOp) -> Value {
    use pb::request_op::Request;
    Value::from_iter(operation.request.as_ref().map(|request| match request {
        Request::RequestPut(put) => ("put", put_body(put)),
        Request::RequestDeleteRange(delete) => ("delete_range", range_body(&delete.key, &delete.range_end)),
        Request::RequestRange(range) => ("range", range_body(&range.key, &range.range_end)),
        Request::RequestTxn(txn) => ("txn", txn_body(txn)),
    }))
}

#[cfg(test)]
#[path = "dump_tests.rs"]
mod tests;
