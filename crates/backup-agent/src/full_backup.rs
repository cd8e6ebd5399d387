//! Takes a full backup: compresses, encrypts and uploads a snapshot of the database while the member keeps serving.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::Moment;
use backup::age::{AgeError, Sealer};
use backup::full::Packed;
use backup::layout::{FullName, Name};
use backup::store::StoreError;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinError;

use crate::baseline::Baseline;
use crate::destination::{Destination, DestinationError};
use crate::{Clocks, Options, panics};

/// The number of bytes passed to the upload at a time.
const PIECE_BYTES: usize = 1 << 20;
/// The maximum number of pieces that wait for upload.
const PIECES_AHEAD: usize = 8;
/// How long one step of an upload may take. A stalled upload must not keep its snapshot forever, because the database
/// file grows while a snapshot is held.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Covers the last part, the completion, and the check whether the object exists. The snapshot is released by then.
const FINISH_TIMEOUT: Duration = STEP_TIMEOUT.saturating_mul(3);

/// The reason why a full backup failed.
#[derive(Debug, thiserror::Error)]
pub enum FullBackupError {
    /// The snapshot cannot be taken.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The snapshot cannot be read or compressed.
    #[error("cannot read the database: {}", types::os_reason(.0))]
    Read(#[from] std::io::Error),
    /// The snapshot cannot be encrypted.
    #[error(transparent)]
    Age(#[from] AgeError),
    /// A request to the object storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The URL does not lead to the archive.
    #[error(transparent)]
    Destination(#[from] DestinationError),
    /// The object storage stopped responding.
    #[error("the upload of the full backup made no progress for {} seconds", STEP_TIMEOUT.as_secs())]
    Stalled,
    /// Backup code panicked.
    #[error("internal error: {0}")]
    Panic(#[from] JoinError),
    /// The member is stopping.
    #[error("the member is stopping")]
    Stopped,
}

/// A snapshot of the database, and when it was taken. The database cannot reuse its pages until it is dropped.
pub struct DbSnapshot {
    pub snapshot: backend::Snapshot,
    pub time: Moment,
}

impl DbSnapshot {
    /// Takes a snapshot of the current database.
    pub fn take(backend: &Backend, clocks: &Clocks) -> Result<Self, backend::Error> {
        // Taking a snapshot commits the backend's open batch, so a panic here must abort the member.
        Ok(Self { snapshot: panics::critical(|| backend.snapshot())?, time: clocks.now().latest })
    }
}

/// Uploads full backups.
#[derive(Clone)]
pub struct FullUploader {
    pub options: Options,
    pub backend: Backend,
    pub clocks: Arc<Clocks>,
    pub destination: Destination,
    pub baseline: Arc<Baseline>,
    /// Set when uploads must be aborted. Each upload holds a receiver until it has ended.
    pub closing: watch::Sender<bool>,
}

impl FullUploader {
    /// Uploads `snapshot` as a full backup, or a new snapshot if it is `None`.
    pub async fn upload(
        self,
        snapshot: Option<DbSnapshot>,
        timeline: u64,
    ) -> Result<FullName, FullBackupError> {
        let Self { options, backend, clocks, destination, baseline, closing } = self;
        let mut closing = closing.subscribe();
        step(&mut closing, destination.check_expected(&options.store)).await?;

        let DbSnapshot { snapshot, time } = match snapshot {
            Some(snapshot) => snapshot,
            None => tokio::task::spawn_blocking(move || DbSnapshot::take(&backend, &clocks)).await??,
        };
        let encrypted = !options.recipients.is_empty();
        let index = snapshot.position().index;
        let name = FullName { line: timeline, index, revision: snapshot.revision(), time, encrypted };
        let sealer = if encrypted { Some(Sealer::new(&options.recipients)?) } else { None };

        let mut upload = step(&mut closing, options.store.upload(Name::Full(name))).await?;
        let (send, mut pieces) = mpsc::channel(PIECES_AHEAD);
        let packing = tokio::task::spawn_blocking(move || pack(snapshot, sealer, &send));
        let written = async {
            while let Some(piece) = pieces.recv().await {
                step(&mut closing, upload.write(&piece)).await?;
            }
            // The channel also closes if compression or encryption fails, so check the task's result.
            packing.await?
        };
        if let Err(error) = written.await {
            drop(pieces);
            upload.abort().await;
            return Err(error);
        }

        tokio::time::timeout(FINISH_TIMEOUT, upload.finish())
            .await
            .map_err(|_| FullBackupError::Stalled)??;
        baseline.full_backup_stored();
        Ok(name)
    }
}

/// Runs one request to the object storage. Fails if it times out or the member stops.
async fn step<T, E: Into<FullBackupError>>(
    closing: &mut watch::Receiver<bool>,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, FullBackupError> {
    tokio::select! {
        biased;
        _ = closing.wait_for(|is_closing| *is_closing) => Err(FullBackupError::Stopped),
        done = tokio::time::timeout(STEP_TIMEOUT, work) => done.map_err(|_| FullBackupError::Stalled)?.map_err(Into::into),
    }
}

/// Compresses and encrypts the snapshot, and sends it in pieces. Sending fails if the upload was aborted, which is
/// reported there.
fn pack(
    snapshot: backend::Snapshot,
    mut sealer: Option<Sealer>,
    send: &mpsc::Sender<Vec<u8>>,
) -> Result<(), FullBackupError> {
    let mut packed = Packed::new(snapshot)?;
    loop {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        packed.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        if piece.is_empty() {
            break;
        }

        if let Some(sealer) = &mut sealer {
            piece = sealer.push(&piece)?;
        }
        if send.blocking_send(piece).is_err() {
            return Ok(());
        }
        env::scheduler::yield_cpu();
    }

    let last = match sealer {
        Some(sealer) => sealer.finish()?,
        None => Vec::new(),
    };
    let _ = send.blocking_send(last);
    Ok(())
}
