//! Calls of the Maintenance service: status, leadership transfer and snapshots.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tonic::Streaming;

use crate::client::Client;
use crate::error::Error;

/// A database snapshot that is being downloaded. It consists of the database file followed by its 32-byte SHA-256
/// checksum.
pub struct Snapshot {
    stream: Streaming<pb::SnapshotResponse>,
    first: Option<pb::SnapshotResponse>,
    storage_version: String,
    size_bytes: u64,
}

impl Snapshot {
    /// Returns the server's storage version. It is empty for servers older than etcd 3.6.
    pub fn storage_version(&self) -> &str {
        &self.storage_version
    }

    /// Returns the size of the snapshot in bytes, as announced by the server with the first chunk.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the next chunk, or `None` at the end of the snapshot. Dropping the future loses no chunk.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let piece = match self.first.take() {
            Some(first) => Some(first),
            None => self.stream.message().await?,
        };
        Ok(piece.map(|piece| piece.blob))
    }
}

impl Client {
    /// Returns the status of one of the endpoints. To choose the member, use a client with one endpoint.
    pub async fn status(&self) -> Result<pb::StatusResponse, Error> {
        self.call(pb::StatusRequest {}).await
    }

    /// Transfers leadership to a voting member. The leader must be the client's only endpoint.
    pub async fn move_leader(&self, target_id: u64) -> Result<pb::MoveLeaderResponse, Error> {
        self.call(pb::MoveLeaderRequest { target_id }).await
    }

    /// Starts downloading a snapshot. The client's deadline limits the wait for the first chunk; this client does not
    /// enforce it for the rest of the download.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        const PATH: &str = "/etcdserverpb.Maintenance/Snapshot";
        let work = async {
            let mut stream =
                self.server_stream::<_, pb::SnapshotResponse>(pb::SnapshotRequest::default(), PATH).await?;
            let first = stream.message().await?;
            let storage_version = first.as_ref().map(|piece| piece.version.clone()).unwrap_or_default();
            let size_bytes =
                first.as_ref().map_or(0, |piece| piece.blob.len() as u64 + piece.remaining_bytes);
            Ok(Snapshot { stream, first, storage_version, size_bytes })
        };
        self.within_deadline(PATH, work).await
    }
}
