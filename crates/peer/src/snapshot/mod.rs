//! Snapshot transfer: a leader sends its whole database to a follower that lags too far behind, using `POST
//! /raft/snapshot`.
//!
//! ```text
//! chunked body: u64be length, raftpb.Message (MsgSnap), then the database until the end of the body
//! ```
//!
//! Both sides stream the database in chunks, so memory use does not depend on its size. The receiver saves it as
//! `<index:016x>.snap.db` and fsyncs it before notifying Raft. A failed transfer leaves no file behind. A crash can
//! leave a `tmp…` file, which is removed at the next start.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/{snapshot_sender,http}.go`, `api/snap/db.go`.

pub(crate) mod receive;
pub(crate) mod send;

/// The size of each read from an outgoing snapshot.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// The number of chunks that can be buffered between the disk and the socket.
pub(crate) const BUFFERED_CHUNKS: usize = 4;
/// The HTTP path to which snapshots are posted.
pub(crate) const PATH: &str = "/raft/snapshot";
