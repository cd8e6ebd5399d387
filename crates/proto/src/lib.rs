//! The protobuf messages of etcd's client API, Raft log, on-disk records and peer protocol.
//!
//! The schemas in `proto/` use upstream's field numbers. `generated/` contains the Rust code generated from them, and
//! `tests/generated.rs` checks that it is up to date. All `bytes` fields have the type [`bytes::Bytes`], so decoding
//! from a `Bytes` does not copy them.
//!
//! The messages in `raftpb`, `walpb`, `snappb` and `legacy` are proto2, so their scalar fields are `Option`s. Writers
//! set these fields even when they are zero, because etcd 3.5 and 3.6 do so on disk.
//!
//! **Source**: the API definitions of etcd 3.7.1 (`api/`, `raft/raftpb`).

#![forbid(unsafe_code)]
// The doc comments of the generated code are copied from the schemas, including their indentation.
#![allow(clippy::doc_overindented_list_items)]

/// Key-value records and events.
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}
pub mod authpb {
    include!("generated/authpb.rs");
}
pub mod membershippb {
    include!("generated/membershippb.rs");
}
/// The client API and the payload of Raft entries.
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
    /// proto2 messages that are still found on disk.
    pub mod legacy {
        include!("generated/etcdserverpb.legacy.rs");
    }
}
pub mod leasepb {
    include!("generated/leasepb.rs");
}
/// Raft entries and peer messages.
pub mod raftpb {
    include!("generated/raftpb.rs");
}
pub mod walpb {
    include!("generated/walpb.rs");
}
pub mod snappb {
    include!("generated/snappb.rs");
}
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}
/// The standard health service.
pub mod health {
    include!("generated/grpc.health.v1.rs");
}
/// A retcd extension: the RPCs for backups, prefix quotas, `etcdctl top` and a member's state.
pub mod retcdpb {
    include!("generated/retcdpb.rs");
}
/// This crate's schemas as an encoded `google.protobuf.FileDescriptorSet`, without comments. Each file comes after the
/// files that it imports.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// The gRPC reflection service. Its older version, v1alpha, uses the same messages.
pub mod reflection {
    include!("generated/grpc.reflection.v1.rs");
}

mod auth_entries;
mod operations;
