//! Which requests are recorded, and which of their fields the record names.

use apply::Reply;
use pb::request_op::Request;
use pb::response_op::Response;
use prefix_quota::{is_rule_key, label};
use proto::{etcdserverpb as pb, retcdpb};
use telemetry::log::Value;
use telemetry::secrets;
use types::MemberId;

use super::{MAX_TEXT_BYTES, text};

/// What an action applies to.
#[derive(Default)]
pub(in crate::services) struct Target {
    fields: Vec<(&'static str, Value<'static>)>,
    /// Whether the start of the action is recorded too.
    pub(super) is_download: bool,
    /// Whether it only deletes ranges that do not begin at a quota rule.
    pub(super) is_range_deletion: bool,
}

impl Target {
    fn download() -> Self {
        Self { is_download: true, ..Self::default() }
    }

    fn with(mut self, name: &'static str, value: impl Into<Value<'static>>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    fn text(self, name: &'static str, value: &str) -> Self {
        self.with(name, text(value))
    }

    /// Keys need not be UTF-8, so they get Go's escapes.
    fn key(self, name: &'static str, key: &[u8]) -> Self {
        let start = label(&key[..key.len().min(MAX_TEXT_BYTES)]);
        if key.len() <= MAX_TEXT_BYTES {
            self.with(name, start)
        } else {
            self.with(name, format!("{start}... ({} bytes)", key.len()))
        }
    }

    fn range(self, key: &[u8], range_end: &[u8]) -> Self {
        self.key("key", key).key("range-end", range_end)
    }

    fn member(self, id: u64) -> Self {
        self.with("member", MemberId(id))
    }

    fn peer_urls(self, urls: &[String]) -> Self {
        let shown: Vec<&str> = urls.iter().map(|url| secrets::shown("", url)).collect();
        self.text("peer-urls", &shown.join(","))
    }

    pub(super) fn to_value(&self) -> Value<'static> {
        Value::Object(self.fields.iter().map(|(name, value)| ((*name).into(), value.clone())).collect())
    }
}

/// The request of an administrative method.
pub(in crate::services) trait Recorded {
    /// Returns `None` if this request only reads.
    fn target(&self) -> Option<Target>;
}

/// Implements [`Recorded`] for requests that are always recorded.
macro_rules! always {
    ($($request:ty => |$name:pat_param| $target:expr;)*) => {$(
        impl Recorded for $request {
            fn target(&self) -> Option<Target> {
                let $name = self;
                Some($target)
            }
        }
    )*};
}

always! {
    pb::CompactionRequest => |request| Target::default().with("revision", request.revision);

    pb::MemberAddRequest => |request| {
        Target::default().peer_urls(&request.peer_ur_ls).with("learner", request.is_learner)
    };
    pb::MemberRemoveRequest => |request| Target::default().member(request.id);
    pb::MemberUpdateRequest => |request| Target::default().member(request.id).peer_urls(&request.peer_ur_ls);
    pb::MemberPromoteRequest => |request| Target::default().member(request.id);

    pb::DefragmentRequest => |_| Target::default();
    pb::MoveLeaderRequest => |request| Target::default().member(request.target_id);
    pb::SnapshotRequest => |_| Target::download();

    pb::AuthEnableRequest => |_| Target::default();
    pb::AuthDisableRequest => |_| Target::default();
    pb::AuthUserAddRequest => |request| Target::default().text("user", &request.name);
    pb::AuthUserDeleteRequest => |request| Target::default().text("user", &request.name);
    pb::AuthUserChangePasswordRequest => |request| Target::default().text("user", &request.name);
    pb::AuthUserGrantRoleRequest => |request| {
        Target::default().text("user", &request.user).text("role", &request.role)
    };
    pb::AuthUserRevokeRoleRequest => |request| {
        Target::default().text("user", &request.name).text("role", &request.role)
    };
    pb::AuthRoleAddRequest => |request| Target::default().text("role", &request.name);
    pb::AuthRoleDeleteRequest => |request| Target::default().text("role", &request.role);
    pb::AuthRoleGrantPermissionRequest => |request| {
        let role = Target::default().text("role", &request.name);
        match &request.perm {
            Some(perm) => role.with("permission", perm.perm_type().as_str_name()).range(&perm.key, &perm.range_end),
            None => role,
        }
    };
    pb::AuthRoleRevokePermissionRequest => |request| {
        Target::default().text("role", &request.role).range(&request.key, &request.range_end)
    };

    retcdpb::BackupNowRequest => |_| Target::default();
    retcdpb::BackupMarkRequest => |request| Target::default().text("mark", &request.name);
    retcdpb::BackupReadRequest => |request| {
        Target::download()
            .with("reply", request.reply().as_str_name())
            .range(&request.key, &request.range_end)
            .with("revision", request.revision)
            .with("time-ms", request.time)
            .text("mark", &request.mark)
    };
}

impl Recorded for pb::AlarmRequest {
    fn target(&self) -> Option<Target> {
        match self.action() {
            // This includes unknown actions, which are rejected.
            pb::alarm_request::AlarmAction::Get => None,
            action => {
                let target = Target::default().with("operation", action.as_str_name().to_lowercase());
                Some(target.with("alarm", self.alarm().as_str_name()).member(self.member_id))
            }
        }
    }
}

impl Recorded for pb::DowngradeRequest {
    fn target(&self) -> Option<Target> {
        match self.action() {
            // This includes unknown actions, which are rejected.
            pb::downgrade_request::DowngradeAction::Validate => None,
            action => {
                let target = Target::default().with("operation", action.as_str_name().to_lowercase());
                Some(target.text("version", &self.version))
            }
        }
    }
}

/// A write that may delete a range of keys or change a quota rule. It shares the buffers of the request.
pub(super) struct Writes(Request);

impl Writes {
    #[inline]
    pub(super) fn of(request: &pb::InternalRaftRequest) -> Option<Self> {
        match (&request.put, &request.delete_range, &request.txn) {
            (Some(put), ..) if is_rule_key(&put.key) => Some(Self(Request::RequestPut(put.clone()))),
            (_, Some(delete), _) if is_recorded_deletion(delete) => {
                Some(Self(Request::RequestDeleteRange(delete.clone())))
            }
            (.., Some(txn)) if has_recorded_write(txn) => Some(Self(Request::RequestTxn(txn.clone()))),
            _ => None,
        }
    }

    /// Visits the target of each operation that has taken effect.
    pub(super) fn visit(&self, reply: &Reply, visit: &mut dyn FnMut(Target)) {
        let effect = match reply {
            Reply::DeleteRange(response) => Effect::Deleted(response.deleted),
            Reply::Txn(response) => Effect::Txn(response),
            _ => Effect::Unspecified,
        };
        visit_operation(&self.0, effect, visit);
    }

    /// Returns one target for a call without a reply, in which any operation may have taken effect. Several operations
    /// are named by their number and by a range that covers them, because a transaction can have thousands.
    pub(super) fn summary(&self) -> Target {
        let mut writes = Vec::new();
        collect_writes(&self.0, &mut writes);
        if let [write] = writes[..] {
            return write.target();
        }

        let key = writes.iter().map(|write| write.key).min().unwrap_or_default();
        let ends = writes.iter().map(Write::end);
        let range_end = ends.max_by_key(|end| (end == TO_LAST_KEY, end.clone())).unwrap_or_default();
        let operation = if writes.iter().any(|write| write.range_end.is_some()) { "delete" } else { "put" };

        let target =
            Target { is_range_deletion: writes.iter().all(Write::is_range_deletion), ..Target::default() };
        target.with("operation", operation).range(key, &range_end).with("operations", writes.len())
    }
}

/// The `range_end` of a range that has no end.
const TO_LAST_KEY: &[u8] = b"\0";

/// A single operation that is recorded.
#[derive(Clone, Copy)]
struct Write<'a> {
    key: &'a [u8],
    /// `None` for a put.
    range_end: Option<&'a [u8]>,
}

impl<'a> Write<'a> {
    fn of(request: &'a Request) -> Option<Self> {
        match request {
            Request::RequestPut(put) if is_rule_key(&put.key) => {
                Some(Self { key: &put.key, range_end: None })
            }
            Request::RequestDeleteRange(delete) if is_recorded_deletion(delete) => {
                Some(Self { key: &delete.key, range_end: Some(&delete.range_end) })
            }
            _ => None,
        }
    }

    /// Returns the end of the keys that it changes, also if that is a single key.
    fn end(&self) -> Vec<u8> {
        match self.range_end {
            Some(end) if !end.is_empty() => end.to_vec(),
            _ => [self.key, b"\0"].concat(),
        }
    }

    fn is_range_deletion(&self) -> bool {
        self.range_end.is_some() && !is_rule_key(self.key)
    }

    fn target(self) -> Target {
        let target = Target { is_range_deletion: self.is_range_deletion(), ..Target::default() };
        match self.range_end {
            Some(end) => target.with("operation", "delete").range(self.key, end),
            None => target.with("operation", "put").key("key", self.key),
        }
    }
}

fn collect_writes<'a>(request: &'a Request, writes: &mut Vec<Write<'a>>) {
    let Request::RequestTxn(txn) = request else { return writes.extend(Write::of(request)) };

    for request in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        collect_writes(request, writes);
    }
}

/// What the response says about an operation.
#[derive(Clone, Copy)]
enum Effect<'a> {
    Deleted(i64),
    Txn(&'a pb::TxnResponse),
    Unspecified,
}

fn is_recorded_deletion(delete: &pb::DeleteRangeRequest) -> bool {
    !delete.range_end.is_empty() || is_rule_key(&delete.key)
}

fn has_recorded_write(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(put)) => is_rule_key(&put.key),
        Some(Request::RequestDeleteRange(delete)) => is_recorded_deletion(delete),
        Some(Request::RequestTxn(nested)) => has_recorded_write(nested),
        Some(Request::RequestRange(_)) | None => false,
    })
}

fn visit_operation(request: &Request, effect: Effect<'_>, visit: &mut dyn FnMut(Target)) {
    match (request, effect) {
        (_, Effect::Deleted(0)) => {}
        (Request::RequestTxn(txn), Effect::Txn(response)) => {
            let branch = if response.succeeded { &txn.success } else { &txn.failure };
            for (op, response) in branch.iter().zip(&response.responses) {
                let effect = match &response.response {
                    Some(Response::ResponseDeleteRange(response)) => Effect::Deleted(response.deleted),
                    Some(Response::ResponseTxn(response)) => Effect::Txn(response),
                    _ => Effect::Unspecified,
                };
                if let Some(request) = &op.request {
                    visit_operation(request, effect, visit);
                }
            }
        }
        _ => match (Write::of(request), effect) {
            (Some(write), Effect::Deleted(count)) => visit(write.target().with("deleted", count)),
            (Some(write), _) => visit(write.target()),
            (None, _) => {}
        },
    }
}
