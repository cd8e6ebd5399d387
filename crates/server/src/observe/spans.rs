//! Builds the tracing spans of a gRPC call.
//!
//! Each call has a span. Most unary calls also have a child span that describes the request.
//!
//! There are deliberately no spans for individual watches or lease renewals. Trace IDs are not propagated either,
//! because the member makes no gRPC calls on behalf of a client.
//!
//! **Source**: the spans of etcd `server/etcdserver/v3_server.go`, and what otelgrpc 0.68 sends.

use std::time::SystemTime;

use api::grpc::{Code, Ended, Span};
use opentelemetry::trace::{Event, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use telemetry::otlp::{Tracer, new_span};

// These are etcd's scopes, so that existing queries for them keep working.
const INNER_SCOPE: &str = "go.etcd.io/etcd";
const CALL_SCOPE: &str = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
const CALL_SCOPE_VERSION: &str = "0.68.0";

/// The length in bytes at which a key is truncated in a span attribute.
const MAX_KEY_BYTES: usize = 1024;

/// Exports the spans of a finished call.
pub fn finish(tracer: &Tracer, span: Span, call: &Ended<'_>) {
    let end_time = SystemTime::now();
    let start_time = end_time - call.took;
    let context = |id: [u8; 8]| {
        let state = span.state.parse().unwrap_or_default();
        SpanContext::new(
            TraceId::from_bytes(span.trace),
            SpanId::from_bytes(id),
            TraceFlags::SAMPLED,
            false,
            state,
        )
    };

    // The events belong to the child span if there is one.
    let mut events = events(call, start_time, end_time);
    if let Some((name, attributes)) = inner(call) {
        tracer.send(SpanData {
            span_context: context(new_span()),
            parent_span_id: SpanId::from_bytes(span.id),
            parent_span_is_remote: false,
            span_kind: SpanKind::Internal,
            name: name.into(),
            start_time,
            end_time,
            attributes,
            dropped_attributes_count: 0,
            events: std::mem::take(&mut events),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: InstrumentationScope::builder(INNER_SCOPE).build(),
        });
    }

    let method = call.path.strip_prefix('/').unwrap_or(call.path);
    let mut attributes =
        vec![KeyValue::new("rpc.method", method.to_owned()), KeyValue::new("rpc.system.name", "grpc")];
    if let Some(own) = call.peer.own {
        attributes.push(KeyValue::new("server.address", own.ip().to_string()));
        attributes.push(KeyValue::new("server.port", i64::from(own.port())));
    }
    attributes.push(KeyValue::new("rpc.response.status_code", code_name(call.code)));

    tracer.send(SpanData {
        span_context: context(span.id),
        parent_span_id: span.parent.map_or(SpanId::INVALID, SpanId::from_bytes),
        parent_span_is_remote: true,
        span_kind: SpanKind::Server,
        name: method.to_owned().into(),
        start_time,
        end_time,
        attributes,
        dropped_attributes_count: 0,
        events,
        links: SpanLinks::default(),
        status: if is_fault(call.code) { Status::error(call.message.to_owned()) } else { Status::Unset },
        instrumentation_scope: InstrumentationScope::builder(CALL_SCOPE)
            .with_version(CALL_SCOPE_VERSION)
            .build(),
    });
}

fn events(call: &Ended<'_>, start_time: SystemTime, end_time: SystemTime) -> SpanEvents {
    let mut span_events = SpanEvents::default();
    if let Some(proposed) = call.stages.proposed {
        let sent = end_time.min(start_time + proposed.saturating_duration_since(call.started));
        span_events.events.push(Event::new("Send raft proposal", sent, Vec::new(), 0));
        span_events.events.push(Event::new("Receive raft result", end_time, Vec::new(), 0));
    }
    span_events
}

/// Converts an etcd key to a string attribute, replacing invalid UTF-8. Long keys are truncated to bound memory use, because
/// the export queue limits only the number of spans and not their size.
fn key_attribute(name: &'static str, key: &[u8]) -> KeyValue {
    KeyValue::new(name, String::from_utf8_lossy(&key[..key.len().min(MAX_KEY_BYTES)]).into_owned())
}

/// Returns the name and attributes of a call's child span, if it has one.
fn inner(call: &Ended<'_>) -> Option<(&'static str, Vec<KeyValue>)> {
    let request = call.request?.clone();
    Some(match call.path {
        "/etcdserverpb.KV/Range" => {
            let message = pb::RangeRequest::decode(request).ok()?;
            let attributes = vec![
                key_attribute("range_begin", &message.key),
                key_attribute("range_end", &message.range_end),
                KeyValue::new("rev", message.revision),
                KeyValue::new("limit", message.limit),
                KeyValue::new("count_only", message.count_only),
                KeyValue::new("keys_only", message.keys_only),
            ];
            ("range", attributes)
        }
        "/etcdserverpb.KV/Put" => {
            let message = pb::PutRequest::decode(request).ok()?;
            ("put", vec![key_attribute("key", &message.key)])
        }
        "/etcdserverpb.KV/DeleteRange" => {
            let message = pb::DeleteRangeRequest::decode(request).ok()?;
            let attributes = vec![
                key_attribute("range_begin", &message.key),
                key_attribute("range_end", &message.range_end),
            ];
            ("delete_range", attributes)
        }
        "/etcdserverpb.KV/Txn" => ("txn", txn(&pb::TxnRequest::decode(request).ok()?)),
        "/etcdserverpb.KV/Compact" => {
            let message = pb::CompactionRequest::decode(request).ok()?;
            let attributes =
                vec![KeyValue::new("is_physical", message.physical), KeyValue::new("rev", message.revision)];
            ("compact", attributes)
        }
        "/etcdserverpb.Lease/LeaseGrant" => {
            let message = pb::LeaseGrantRequest::decode(request).ok()?;
            // Prefer the lease ID in the response, because the server chooses the ID if the request has none.
            let reply = call.reply.and_then(|reply| pb::LeaseGrantResponse::decode(reply.buf()).ok());
            let id = reply.map_or(message.id, |reply| reply.id);
            ("lease_grant", vec![KeyValue::new("id", id), KeyValue::new("ttl", message.ttl)])
        }
        "/etcdserverpb.Lease/LeaseRevoke" => {
            let message = pb::LeaseRevokeRequest::decode(request).ok()?;
            ("lease_revoke", vec![KeyValue::new("id", message.id)])
        }
        _ => return None,
    })
}

fn txn(message: &pb::TxnRequest) -> Vec<KeyValue> {
    let key_of = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestPut(put)) => put.key.clone(),
        Some(Request::RequestRange(range)) => range.key.clone(),
        Some(Request::RequestDeleteRange(delete)) => delete.key.clone(),
        Some(Request::RequestTxn(_)) | None => bytes::Bytes::new(),
    };
    let kind = message.success.iter().find_map(|op| match &op.request {
        Some(Request::RequestPut(_)) => Some("put"),
        Some(Request::RequestRange(_)) => Some("range"),
        Some(Request::RequestDeleteRange(_)) => Some("delete_range"),
        Some(Request::RequestTxn(_)) => Some("txn"),
        None => None,
    });
    let lease = message.success.iter().find_map(|op| match &op.request {
        Some(Request::RequestPut(put)) => Some(put.lease),
        _ => None,
    });
    let compared = message.compare.iter().map(|compare| compare.key.clone()).find(|key| !key.is_empty());
    let changed = message.success.iter().map(key_of).find(|key| !key.is_empty());
    let count = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
    vec![
        key_attribute("compare_first_key", &compared.unwrap_or_default()),
        key_attribute("success_first_key", &changed.unwrap_or_default()),
        KeyValue::new("success_first_type", kind.unwrap_or_default()),
        KeyValue::new("success_first_lease", lease.unwrap_or(-1)),
        KeyValue::new("compare_len", count(message.compare.len())),
        KeyValue::new("success_len", count(message.success.len())),
        KeyValue::new("failure_len", count(message.failure.len())),
        KeyValue::new("read_only", apply::is_read_only(message)),
    ]
}

/// Returns the name of a status code in the OpenTelemetry semantic conventions.
const fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Canceled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// Returns whether the OpenTelemetry semantic conventions treat this code as a server error.
const fn is_fault(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_txn_is_summed_up() {
        let put = pb::PutRequest { key: "k".into(), lease: 7, ..Default::default() };
        let message = pb::TxnRequest {
            compare: vec![pb::Compare { key: "c".into(), ..Default::default() }],
            success: vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![],
        };
        let attributes = txn(&message);
        assert!(attributes.contains(&KeyValue::new("success_first_type", "put")));
        assert!(attributes.contains(&KeyValue::new("success_first_lease", 7)));
        assert!(attributes.contains(&KeyValue::new("read_only", false)));
        assert_eq!(txn(&pb::TxnRequest::default())[3], KeyValue::new("success_first_lease", -1));
    }
}
