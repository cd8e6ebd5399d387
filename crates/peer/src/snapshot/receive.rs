//! Receives a snapshot and saves its database.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use env::{Disk, File, OpenMode};
use gotext::size;
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proto::raftpb::{self, MessageType};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use types::MemberId;

use super::BUFFERED_CHUNKS;
use crate::codec::{Decoder, MessageDecoder};
use crate::context::{Shared, Undelivered};
use crate::handler::StepError;
use crate::metrics::{PeerMetrics, SavedDatabase};
use crate::reply::{Reply, empty, text};

/// The size limit for the message that precedes the database. It holds only the configuration and the v2 store.
const MAX_MESSAGE_BYTES: u64 = 64 << 20;
/// The maximum number of attempts to deliver a snapshot message while the Raft thread's queue is full.
const DELIVERY_ATTEMPTS: u32 = 50;
/// The delay between two delivery attempts.
const DELIVERY_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(100);
/// How often a transfer checks whether the disk is stalled.
const STALL_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

/// An error saving a received database.
#[derive(Debug, thiserror::Error)]
enum SaveError {
    #[error("{0}")]
    Body(#[from] hyper::Error),
    #[error("no data received within the read timeout")]
    ReadTimeout,
    #[error("{action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("the thread that writes the snapshot file stopped unexpectedly")]
    Writer,
    #[error("the disk of this member is stalled")]
    Stalled,
}

/// Handles `POST /raft/snapshot`. The caller has already checked the identity headers.
pub(crate) async fn receive(shared: &Arc<Shared>, body: Incoming, remote: &str) -> Response<Reply> {
    let mut body = BodyChunks { body, shared: shared.clone() };
    let (message, rest) = match read_message(&mut body).await {
        Ok(parts) => parts,
        Err(reason) => {
            shared.log().warn(
                "failed to decode Raft message",
                &[("local-member-id", shared.id().into()), ("error", reason.clone().into())],
            );
            shared.metrics.request_failed(remote);
            shared.metrics.peer(MemberId(0)).snapshot_receive_failures.inc();
            return text(StatusCode::BAD_REQUEST, &format!("failed to decode raft message ({reason})"));
        }
    };
    let from = MemberId(message.from());
    let metrics = shared.metrics.peer(from);
    if message.r#type() != MessageType::MsgSnap {
        shared.log().warn(
            "unexpected Raft message type",
            &[
                ("local-member-id", shared.id().into()),
                ("remote-snapshot-sender-id", from.into()),
                ("message-type", message.r#type().as_str_name().into()),
            ],
        );
        metrics.snapshot_receive_failures.inc();
        return text(StatusCode::BAD_REQUEST, "wrong raft message type");
    }
    metrics.snapshot_receive_inflights.add(1);
    let _in_flight = InFlight(metrics.clone());
    Reception { shared, metrics: &metrics, from, started: Instant::now() }.run(message, rest, body).await
}

struct InFlight(Arc<PeerMetrics>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.snapshot_receive_inflights.add(-1);
    }
}

struct Reception<'r> {
    shared: &'r Arc<Shared>,
    metrics: &'r PeerMetrics,
    from: MemberId,
    started: Instant,
}

impl Reception<'_> {
    async fn run(&self, message: raftpb::Message, rest: Bytes, body: BodyChunks) -> Response<Reply> {
        // Reject a message that cannot be delivered before transferring its database.
        if let Err(error) = self.shared.admit(&message) {
            return self.refuse(error);
        }
        let index = snapshot_index(&message);
        self.log("receiving database snapshot", index, None);
        let saved = tokio::select! {
            biased;
            () = self.stalled() => Err(SaveError::Stalled),
            saved = self.save(index, rest, body) => saved,
        };
        let bytes = match saved {
            Ok(bytes) => bytes,
            Err(error) => {
                self.metrics.snapshot_receive_failures.inc();
                self.log("failed to save incoming database snapshot", index, Some(error.to_string()));
                let reason = format!("failed to save KV snapshot ({error})");
                return text(StatusCode::INTERNAL_SERVER_ERROR, &reason);
            }
        };
        self.metrics.received_bytes.add(bytes);
        self.shared.log().info(
            "received and saved database snapshot",
            &[
                ("local-member-id", self.shared.id().into()),
                ("remote-snapshot-sender-id", self.from.into()),
                ("incoming-snapshot-index", index.into()),
                ("incoming-snapshot-size-bytes", bytes.into()),
                ("incoming-snapshot-size", size(bytes).into()),
                ("download-took", self.started.elapsed().into()),
            ],
        );
        if let Err(error) = self.deliver(message).await {
            return self.refuse(error);
        }
        self.metrics.snapshot_receive_success.inc();
        self.metrics.snapshot_receive_duration.observe(self.started.elapsed());
        empty(StatusCode::NO_CONTENT)
    }

    async fn stalled(&self) {
        while !self.shared.handler().abandons_snapshot() {
            tokio::time::sleep(STALL_POLL_INTERVAL).await;
        }
    }

    /// Delivers the message to Raft. Retries while the queue is full, so that a brief overload does not waste the
    /// transfer.
    async fn deliver(&self, message: raftpb::Message) -> Result<(), Undelivered> {
        for _ in 1..DELIVERY_ATTEMPTS {
            match self.shared.deliver_snapshot(message.clone()) {
                Err(Undelivered::Step(StepError::Full)) => tokio::time::sleep(DELIVERY_RETRY_DELAY).await,
                other => return other,
            }
        }
        self.shared.deliver_snapshot(message)
    }

    fn refuse(&self, error: Undelivered) -> Response<Reply> {
        self.metrics.snapshot_receive_failures.inc();
        self.shared.log().warn(
            "failed to process Raft message",
            &[
                ("local-member-id", self.shared.id().into()),
                ("remote-snapshot-sender-id", self.from.into()),
                ("error", error.to_string().into()),
            ],
        );
        text(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to process raft message ({error})"))
    }

    fn log(&self, line: &str, index: u64, error: Option<String>) {
        let mut fields = vec![
            ("local-member-id", self.shared.id().into()),
            ("remote-snapshot-sender-id", self.from.into()),
            ("incoming-snapshot-index", index.into()),
        ];
        match error {
            None => self.shared.log().info(line, &fields),
            Some(error) => {
                fields.push(("error", error.into()));
                self.shared.log().warn(line, &fields);
            }
        }
    }

    /// Writes the body to the snapshot file and returns its length.
    async fn save(&self, index: u64, first: Bytes, mut body: BodyChunks) -> Result<u64, SaveError> {
        let (to_writer, chunks) = mpsc::channel(BUFFERED_CHUNKS);
        let config = &self.shared.config;
        let target = Target::new(config.disk.clone(), &config.snapshot_dir, index);
        let writer = tokio::task::spawn_blocking(move || target.write(chunks));
        let started = Instant::now();
        let fed = feed(&to_writer, first, &mut body).await;
        // If the channel closes without an end marker, the writer deletes the partial file.
        drop(to_writer);
        let (bytes, sync) = fed.and(writer.await.map_err(|_| SaveError::Writer)?)?;
        self.shared.metrics.database_saved(SavedDatabase { total: started.elapsed(), sync });
        Ok(bytes)
    }
}

/// Passes the request body in chunks to the thread that writes the snapshot file. If that thread stops early, this
/// returns `Ok`, because the thread reports its own error.
async fn feed(to_writer: &mpsc::Sender<Chunk>, first: Bytes, body: &mut BodyChunks) -> Result<(), SaveError> {
    let mut chunk = Some(first);
    while let Some(data) = chunk {
        if to_writer.send(Chunk::Data(data)).await.is_err() {
            return Ok(());
        }
        chunk = body.next().await?;
    }
    // Tell the writing thread that the body is complete. Without this marker, it deletes the file.
    let _ = to_writer.send(Chunk::End).await;
    Ok(())
}

fn snapshot_index(message: &raftpb::Message) -> u64 {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(0, raftpb::SnapshotMetadata::index)
}

struct BodyChunks {
    body: Incoming,
    shared: Arc<Shared>,
}

impl BodyChunks {
    async fn next(&mut self) -> Result<Option<Bytes>, SaveError> {
        loop {
            let read_timeout = self.shared.config.read_timeout;
            let Some(frame) =
                timeout(read_timeout, self.body.frame()).await.map_err(|_| SaveError::ReadTimeout)?
            else {
                return Ok(None);
            };
            if let Ok(data) = frame?.into_data() {
                return Ok(Some(data));
            }
        }
    }
}

/// Reads the Raft message at the start of the body. Also returns any database bytes that were read with it.
async fn read_message(body: &mut BodyChunks) -> Result<(raftpb::Message, Bytes), String> {
    let mut decoder = MessageDecoder::with_limit(MAX_MESSAGE_BYTES);
    loop {
        match decoder.next() {
            Ok(Some(message)) => return Ok((message, decoder.into_rest())),
            Ok(None) => {}
            Err(error) => return Err(error.to_string()),
        }
        match body.next().await {
            Ok(Some(chunk)) => decoder.feed(&chunk),
            Ok(None) => return Err("unexpected EOF".to_owned()),
            Err(error) => return Err(error.to_string()),
        }
    }
}

enum Chunk {
    Data(Bytes),
    /// Marks the end of a complete body.
    End,
}

/// The destination of a received database.
struct Target {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    temporary: PathBuf,
    path: PathBuf,
}

impl Target {
    fn new(disk: Arc<dyn Disk>, dir: &Path, index: u64) -> Self {
        /// Makes the temporary file name unique among concurrent transfers.
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let temporary = dir.join(format!("tmp{:x}-{number}-{index:016x}", std::process::id()));
        Self { disk, dir: dir.to_owned(), temporary, path: dir.join(wal::snap::db_file_name(index)) }
    }

    /// Writes and renames the file. Returns its length and the duration of the final fsync.
    fn write(self, chunks: mpsc::Receiver<Chunk>) -> Result<(u64, Duration), SaveError> {
        let result = self.write_temporary(chunks).and_then(|written| {
            self.rename_into_place()?;
            Ok(written)
        });
        if result.is_err() {
            // Ignore errors: the file may not exist, and a leftover file is removed at the next start.
            let _ = self.disk.remove_file(&self.temporary);
        }
        result
    }

    fn write_temporary(&self, mut chunks: mpsc::Receiver<Chunk>) -> Result<(u64, Duration), SaveError> {
        let path = &self.temporary;
        let file: Arc<dyn File> =
            self.disk.open(path, OpenMode::CreateNew(0o600)).map_err(at("create", path))?;
        let mut writer = env::pacing::PacedWriter::new(file.clone());
        loop {
            match chunks.blocking_recv() {
                Some(Chunk::Data(bytes)) => writer.append(&bytes).map_err(at("write", path))?,
                Some(Chunk::End) => break,
                None => return Err(SaveError::ReadTimeout),
            }
        }
        let started = Instant::now();
        file.sync_all().map_err(at("sync", path))?;
        Ok((writer.written_bytes(), started.elapsed()))
    }

    /// Renames the temporary file to its final name. An existing database with the same index is kept instead, because
    /// Raft may be using it. The transfer that stored it may not have fsynced the directory.
    fn rename_into_place(&self) -> Result<(), SaveError> {
        if self.disk.exists(&self.path).map_err(at("check for", &self.path))? {
            self.disk.remove_file(&self.temporary).map_err(at("remove", &self.temporary))?;
        } else {
            self.disk.rename(&self.temporary, &self.path).map_err(at("rename to", &self.path))?;
        }
        self.disk.sync_dir(&self.dir).map_err(at("sync directory", &self.dir))
    }
}

fn at<'p>(action: &'static str, path: &'p Path) -> impl Fn(io::Error) -> SaveError + 'p {
    move |source| SaveError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use env::sim::{SimDisk, Survival};

    use super::*;

    #[test]
    fn a_repeated_transfer_makes_the_existing_file_durable() {
        let disk = SimDisk::new();
        let target = Target::new(Arc::new(disk.clone()), Path::new("."), 7);
        for path in [&target.path, &target.temporary] {
            disk.open(path, OpenMode::CreateNew(0o600)).unwrap();
        }

        target.rename_into_place().unwrap();
        assert!(disk.crash(Survival::Nothing).exists(&target.path).unwrap());
    }
}
