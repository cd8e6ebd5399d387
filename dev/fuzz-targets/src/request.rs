//! Client requests, and the payloads of Raft log entries.
//!
//! ```text
//! kind:u8, message     kind selects the message type
//! ```
//!
//! Properties: a message that decodes is unchanged by a round trip, and `encoded_len` is exact. The services validate
//! it, serve reads, and reject or propose writes without a panic.

use std::fmt::Debug;

use api::grpc::CallContext;
use api::services::{kv, lease, maintenance};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::{health, v3electionpb, v3lockpb};
use types::CompatVersion;

use crate::Seed;
use crate::read_only_member::{ReadOnlyMember, member};

/// Decodes, encodes and decodes again. Returns the message if the bytes are valid.
fn round_trip<M: Message + Default + PartialEq>(bytes: &[u8]) -> Option<M> {
    let message = M::decode(Bytes::copy_from_slice(bytes)).ok()?;
    let encoded = message.encode_to_vec();
    assert_eq!(encoded.len(), message.encoded_len());
    let again = M::decode(&encoded[..]);
    assert!(again.as_ref() == Ok(&message), "the message changed in a round trip");
    Some(message)
}

fn only_decoded<M: Message + Default + PartialEq>(bytes: &[u8]) {
    round_trip::<M>(bytes);
}

/// Decodes a request and passes it to a service.
fn served<M, R: Debug, E: Debug>(
    bytes: &[u8],
    service: impl AsyncFnOnce(&ReadOnlyMember, &CallContext, M) -> Result<R, E>,
) where
    M: Message + Default + PartialEq,
{
    let Some(message) = round_trip::<M>(bytes) else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("cannot create a runtime");
    // Any response or error is fine, as long as the service returns.
    let _ = runtime.block_on(service(member(), &CallContext::local(), message));
}

const KINDS: &[fn(&[u8])] = &[
    |bytes| served(bytes, async |member, ctx, request: pb::PutRequest| kv::put(member, ctx, request).await),
    |bytes| {
        served(bytes, async |member, ctx, request: pb::RangeRequest| kv::range(member, ctx, request).await)
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::DeleteRangeRequest| {
            kv::delete_range(member, ctx, request).await
        })
    },
    |bytes| served(bytes, async |member, ctx, request: pb::TxnRequest| kv::txn(member, ctx, request).await),
    |bytes| {
        served(bytes, async |member, ctx, request: pb::CompactionRequest| {
            kv::compact(member, ctx, request).await
        })
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::LeaseGrantRequest| {
            lease::grant(member, ctx, request).await
        })
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::LeaseRevokeRequest| {
            lease::revoke(member, ctx, request).await
        })
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::LeaseTimeToLiveRequest| {
            lease::time_to_live(member, ctx, request).await
        })
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::AlarmRequest| {
            maintenance::alarm(member, ctx, request).await
        })
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::HashKvRequest| {
            maintenance::hash_kv(member, ctx, request).await
        })
    },
    |bytes| {
        served(bytes, async |member, ctx, request: pb::DowngradeRequest| {
            maintenance::downgrade(member, ctx, request).await
        })
    },
    entry,
    only_decoded::<pb::WatchRequest>,
    only_decoded::<pb::LeaseKeepAliveRequest>,
    only_decoded::<pb::LeaseLeasesRequest>,
    only_decoded::<pb::LeaseCheckpointRequest>,
    only_decoded::<pb::MemberAddRequest>,
    only_decoded::<pb::MemberRemoveRequest>,
    only_decoded::<pb::MemberUpdateRequest>,
    only_decoded::<pb::MemberListRequest>,
    only_decoded::<pb::MemberPromoteRequest>,
    only_decoded::<pb::DefragmentRequest>,
    only_decoded::<pb::MoveLeaderRequest>,
    only_decoded::<pb::StatusRequest>,
    only_decoded::<pb::HashRequest>,
    only_decoded::<pb::SnapshotRequest>,
    only_decoded::<pb::AuthEnableRequest>,
    only_decoded::<pb::AuthDisableRequest>,
    only_decoded::<pb::AuthStatusRequest>,
    only_decoded::<pb::AuthenticateRequest>,
    only_decoded::<pb::AuthUserAddRequest>,
    only_decoded::<pb::AuthUserGetRequest>,
    only_decoded::<pb::AuthUserListRequest>,
    only_decoded::<pb::AuthUserDeleteRequest>,
    only_decoded::<pb::AuthUserChangePasswordRequest>,
    only_decoded::<pb::AuthUserGrantRoleRequest>,
    only_decoded::<pb::AuthUserRevokeRoleRequest>,
    only_decoded::<pb::AuthRoleAddRequest>,
    only_decoded::<pb::AuthRoleGetRequest>,
    only_decoded::<pb::AuthRoleListRequest>,
    only_decoded::<pb::AuthRoleDeleteRequest>,
    only_decoded::<pb::AuthRoleGrantPermissionRequest>,
    only_decoded::<pb::AuthRoleRevokePermissionRequest>,
    only_decoded::<v3lockpb::LockRequest>,
    only_decoded::<v3lockpb::UnlockRequest>,
    only_decoded::<v3electionpb::CampaignRequest>,
    only_decoded::<v3electionpb::ProclaimRequest>,
    only_decoded::<v3electionpb::LeaderRequest>,
    only_decoded::<v3electionpb::ResignRequest>,
    only_decoded::<health::HealthCheckRequest>,
    only_decoded::<pb::legacy::Request>,
    only_decoded::<pb::legacy::Metadata>,
];

/// Runs one input.
pub fn run(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    KINDS[usize::from(*kind) % KINDS.len()](bytes);
}

/// Decodes the payload of a Raft entry in the formats of all releases, and classifies the request.
fn entry(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Some(request) = round_trip::<pb::InternalRaftRequest>(&bytes) {
        let _ = apply::RequestKind::of(&request);
        if let Some(txn) = &request.txn {
            let _ = (apply::is_read_only(txn), apply::is_serializable(txn));
        }
        if let Some(range) = &request.range {
            let _ = apply::range::query(range, CompatVersion::V3_7);
        }
    }
    membership::with_request(&bytes, |decoded| {
        let Ok(Some(request)) = decoded else { return };
        let encoded = request.encode_to_vec();
        // A request without any known field encodes to zero bytes. That looks like the empty entry at the start of a
        // term, which decodes to `None`.
        let expected = (!encoded.is_empty()).then_some(request);
        membership::with_request(&encoded.into(), |again| {
            assert_eq!(again.ok(), Some(expected), "round trip")
        });
    });
}

/// One request of each kind that is passed to a service, and a few others.
pub fn seeds() -> Vec<Seed> {
    fn seed(kind: u8, message: &impl Message) -> Vec<u8> {
        [&[kind], &message.encode_to_vec()[..]].concat()
    }
    let put =
        pb::PutRequest { key: "k1".into(), value: "v".into(), lease: 5, prev_kv: true, ..Default::default() };
    let range = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        limit: 3,
        revision: 4,
        sort_order: 2,
        sort_target: 4,
        min_mod_revision: 2,
        ..Default::default()
    };
    let delete = pb::DeleteRangeRequest { key: "k1".into(), range_end: "\0".into(), prev_kv: true };
    let op = |request| pb::RequestOp { request: Some(request) };
    let compare = pb::Compare {
        key: "k1".into(),
        target: 2,
        target_union: Some(pb::compare::TargetUnion::ModRevision(3)),
        ..Default::default()
    };
    let inner = pb::TxnRequest {
        compare: vec![compare.clone()],
        success: vec![op(Request::RequestRange(range.clone()))],
        failure: vec![],
    };
    let reads = pb::TxnRequest {
        compare: vec![compare],
        success: vec![op(Request::RequestTxn(inner)), op(Request::RequestRange(range.clone()))],
        failure: vec![op(Request::RequestRange(range.clone()))],
    };
    let writes = pb::TxnRequest {
        success: vec![op(Request::RequestPut(put.clone())), op(Request::RequestDeleteRange(delete.clone()))],
        ..reads.clone()
    };
    let raft = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader { id: 77, ..Default::default() }),
        txn: Some(writes.clone()),
        ..Default::default()
    };
    let legacy = pb::legacy::Request {
        id: Some(9),
        method: Some("PUT".into()),
        path: Some("/0/members/8e9e05c52164694d/attributes".into()),
        val: Some(r#"{"name":"a","clientURLs":["http://127.0.0.1:2379"]}"#.into()),
        ..Default::default()
    };
    let create = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let watch =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    vec![
        ("put", seed(0, &put)),
        ("range", seed(1, &range)),
        ("delete", seed(2, &delete)),
        ("txn-reads", seed(3, &reads)),
        ("txn-writes", seed(3, &writes)),
        ("compact", seed(4, &pb::CompactionRequest { revision: 5, physical: true })),
        ("grant", seed(5, &pb::LeaseGrantRequest { ttl: 60, id: 0 })),
        ("revoke", seed(6, &pb::LeaseRevokeRequest { id: 5 })),
        ("time-to-live", seed(7, &pb::LeaseTimeToLiveRequest { id: 5, keys: true })),
        ("alarm", seed(8, &pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 })),
        ("hash", seed(9, &pb::HashKvRequest { revision: 8 })),
        ("downgrade", seed(10, &pb::DowngradeRequest { action: 0, version: "3.6.0".into() })),
        ("entry", seed(11, &raft)),
        ("legacy-entry", seed(11, &legacy)),
        ("watch", seed(12, &watch)),
    ]
}
