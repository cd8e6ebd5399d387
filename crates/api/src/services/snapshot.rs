//! `Maintenance.Snapshot`: streams the database file, followed by its SHA-256 checksum.
//!
//! Hashing is the slowest step, so it must not wait for the others. A few buffers go round between a blocking thread,
//! which fills and hashes them, and the worker, which sends them. The blocking thread is released whenever no buffer is
//! free, so a slow client occupies none.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/maintenance.go`.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{self, SHA256};
use bytes::{Bytes, BytesMut};
use futures_util::future::try_join;
use gotext::GoDuration;
use proto::etcdserverpb as pb;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;
use types::CompatVersion;

use super::access;
use super::kv::off_thread;
use crate::error::Error;
use crate::grpc::{CallContext, Code, Hold, Kind, Responses, Status};
use crate::member::{Member, Work};

/// The amount of data in one snapshot message, which is the same as in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// The time after which a snapshot transfer is aborted if the client reads nothing. The limit is needed because the
/// database pages of an open snapshot cannot be reused, so the database grows.
const SEND_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const BUFFER_BYTES: usize = 2 * BLOB_BYTES;
const BUFFERS: usize = 8;
/// After filling this many buffers, a snapshot lets other long reads have its blocking thread.
const FILLS_PER_TURN: usize = 128;

/// Handles `Maintenance.Snapshot`. The responses have no header.
pub async fn snapshot<M: Member>(
    member: &M,
    context: &CallContext,
    _: pb::SnapshotRequest,
    responses: &mut Responses,
) -> Result<(), Error> {
    access::maintain(member, context).await?;
    let _hold = Hold::new(member.bounds(), Kind::StreamBuffer, BUFFERS * BUFFER_BYTES)?;

    let version = match member.config().compat {
        CompatVersion::V3_5 => String::new(),
        _ => member.storage_version().map(|version| version.to_string()).unwrap_or_default(),
    };
    let start = Instant::now();
    let backend = member.backend().clone();
    let database = off_thread(move || backend.snapshot()).await??;
    let total = database.size();
    let size = gotext::size(total);
    tracing::info!(
        "total-bytes" = total,
        size,
        "storage-version" = version,
        "sending database snapshot to client"
    );

    responses.send_as_bulk();
    let (producer, consumer) = pipeline(database, total);
    let send = async |blob, remaining_bytes| {
        let part = pb::SnapshotResponse { header: None, remaining_bytes, blob, version: version.clone() };
        let sent = timeout(SEND_TIMEOUT, responses.send(&part)).await.map_err(|_| {
            Status::new(Code::Unavailable, "timed out waiting for the client to read the snapshot")
        })?;
        Ok(sent?)
    };
    let (checksum, ()) = try_join(producer.run(), consumer.run(send)).await?;

    tracing::info!(
        "total-bytes" = total,
        "checksum-size" = checksum.len(),
        "sending database sha256 checksum to client"
    );
    let last = pb::SnapshotResponse { header: None, remaining_bytes: 0, blob: checksum, version };
    responses.send(&last).await?;

    let took = start.elapsed();
    member.count_work(Work::Snapshot, took);
    tracing::info!(
        "total-bytes" = total,
        size,
        took = %GoDuration::from(took),
        "storage-version" = last.version,
        "successfully sent database snapshot to client"
    );
    Ok(())
}

/// Returns the two ends of a transfer of `total` bytes, which must run at the same time.
fn pipeline<R>(source: R, total: u64) -> (Producer<R>, Consumer) {
    let (free_sender, free_receiver) = unbounded_channel();
    let (filled_sender, filled_receiver) = unbounded_channel();
    for _ in 0..BUFFERS {
        free_sender.send(BytesMut::new()).expect("the receiver is in scope");
    }

    let digest = digest::Context::new(&SHA256);
    let producer = Producer { source, unread: total, digest, free: free_receiver, filled: filled_sender };
    let consumer = Consumer { unsent: total, filled: filled_receiver, free: free_sender };
    (producer, consumer)
}

/// Reads and hashes the database.
struct Producer<R> {
    source: R,
    unread: u64,
    digest: digest::Context,
    free: UnboundedReceiver<BytesMut>,
    filled: UnboundedSender<Bytes>,
}

impl<R: Read + Send + 'static> Producer<R> {
    /// Returns the checksum.
    async fn run(mut self) -> Result<Bytes, Error> {
        while self.unread > 0 {
            let buffer = self.free.recv().await.ok_or(Error::Stopped)?;
            let turn = off_thread(move || self.take_turn(buffer).map(|()| self)).await?;
            self = turn.map_err(|error| Error::Other(format!("failed to read the snapshot: {error}")))?;
        }
        Ok(Bytes::copy_from_slice(self.digest.finish().as_ref()))
    }

    /// Fills `first`, and then the buffers that are free without waiting.
    fn take_turn(&mut self, first: BytesMut) -> io::Result<()> {
        self.fill(first)?;

        for _ in 1..FILLS_PER_TURN {
            if self.unread == 0 {
                break;
            }
            let Ok(buffer) = self.free.try_recv() else { break };
            self.fill(buffer)?;
        }
        Ok(())
    }

    fn fill(&mut self, mut buffer: BytesMut) -> io::Result<()> {
        buffer.resize(self.unread.min(BUFFER_BYTES as u64) as usize, 0);
        self.source.read_exact(&mut buffer)?;
        self.unread -= buffer.len() as u64;
        self.digest.update(&buffer);

        // This fails only if the call has ended.
        self.filled.send(buffer.freeze()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Cuts the filled buffers into the blobs of the responses.
struct Consumer {
    unsent: u64,
    filled: UnboundedReceiver<Bytes>,
    free: UnboundedSender<BytesMut>,
}

impl Consumer {
    /// Passes each blob to `send`, with the number of bytes that follow it. It ends when the producer has ended.
    async fn run(mut self, mut send: impl AsyncFnMut(Bytes, u64) -> Result<(), Error>) -> Result<(), Error> {
        while let Some(buffer) = self.filled.recv().await {
            for blob in buffer.chunks(BLOB_BYTES) {
                self.unsent -= blob.len() as u64;
                send(buffer.slice_ref(blob), self.unsent).await?;
            }

            // The producer ends without taking the last buffers back.
            let _ = self.free.send(buffer.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn data(len: usize) -> Vec<u8> {
        (0..len).map(|offset| (offset % 251) as u8).collect()
    }

    #[tokio::test]
    async fn the_blobs_and_the_checksum_are_those_of_the_source() {
        for len in [1, BUFFER_BYTES, (FILLS_PER_TURN + 1) * BUFFER_BYTES + 512] {
            let source = data(len);
            let (producer, consumer) = pipeline(Cursor::new(source.clone()), len as u64);

            let mut received = Vec::new();
            let receive = async |blob: Bytes, remaining| {
                assert_eq!(blob.len(), BLOB_BYTES.min(len - received.len()));
                received.extend_from_slice(&blob);
                assert_eq!(remaining, (len - received.len()) as u64);
                Ok(())
            };
            let (checksum, ()) = try_join(producer.run(), consumer.run(receive)).await.unwrap();

            assert!(received == source);
            assert_eq!(checksum, digest::digest(&SHA256, &source).as_ref());
        }
    }

    #[tokio::test]
    async fn a_failed_read_gives_no_checksum() {
        let (producer, consumer) = pipeline(Cursor::new(data(BUFFER_BYTES)), 2 * BUFFER_BYTES as u64);

        let error = try_join(producer.run(), consumer.run(async |_, _| Ok(()))).await.unwrap_err();
        assert!(error.to_string().contains("failed to read the snapshot"), "{error}");
    }

    #[test]
    fn a_client_that_reads_nothing_holds_only_the_buffers_and_no_thread() {
        let (mut producer, consumer) = pipeline(io::repeat(1), u64::MAX);

        let first = producer.free.try_recv().unwrap();
        producer.take_turn(first).unwrap();
        assert_eq!(consumer.filled.len(), BUFFERS);
    }
}
