//! Cluster membership and the cluster version.
//!
//! [`Cluster`] is the membership as one member sees it. It is plain data, loaded from the `members`, `members_removed`
//! and `cluster` buckets and updated by Raft entries. Each update returns the corresponding [`BucketWrite`]s. This
//! crate does no I/O, resolves no names, reads no clock and does not call Raft.
//!
//! Invariants:
//! - Members are always iterated in ascending order of ID, so all members produce the same bytes.
//! - The ID of a removed member is never reused.
//! - JSON output is byte-identical to that of Go's `encoding/json`, including the field order and the escaping of `<`,
//!   `>` and `&`. This matters because the `members` bucket is part of the hash of the whole backend, and bootstrap
//!   entries must be equal on all members.
//! - JSON is parsed as in Go: unknown fields are ignored, and field names are case-insensitive.
//!
//! **Source**: etcd `server/etcdserver/api/membership`, `server/storage/schema/membership.go`,
//! `server/etcdserver/version`, `server/config/config.go`.

#![forbid(unsafe_code)]

mod bootstrap;
mod change;
mod cluster;
mod entry;
mod history;
mod id;
mod json;
mod member;
mod reconfig;
mod resolve;
mod v2store;
mod version;

pub use bootstrap::{BootstrapError, InitialCluster, JoinError, UrlError, UrlsDiffer, parse_urls, same_text};
pub use change::{ChangeError, ConfChange, MalformedChange};
pub use cluster::{Bucket, BucketWrite, Cluster, LoadError};
pub use entry::{
    Decoded, EntryError, MAX_NESTED_LEVELS, Payload, decode_outline, publication, version_change,
    with_request,
};
pub use history::HistoryError;
pub use id::{cluster_id, member_id};
pub use json::JsonError;
pub use member::{Attributes, Member};
pub use reconfig::{Link, ReconfigError};
pub use resolve::same_addresses;
pub use v2store::{V2Membership, V2StoreError, read_v2_store, v2_user_keys, without_user_part};
pub use version::{DowngradeInfo, InvalidDowngrade, allowed_downgrade_target, is_server_too_old};
