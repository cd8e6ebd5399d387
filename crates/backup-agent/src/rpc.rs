//! Handles the RPCs of `etcdctl backup`. Any member can take a full backup or create a mark, even if it is not the
//! shipper.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::member::BackupCall;
use backup::layout::{MarkName, Name};
use backup::records::{self, Mark};
use backup::store::{Created, Requests};
use proto::retcdpb::{BackupMarkResponse, BackupNowResponse, BackupReadRequest, BackupReadResponse};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Sender, UnboundedReceiver};
use tokio::time::Instant;
use types::LogPosition;

use crate::Host;
use crate::full_backup::FullUploader;
use crate::request_error::RequestError;
use crate::scratch_restore::ScratchRestore;
use crate::shipper::Shipping;
use crate::status::{Operation, Reporter};
use crate::tap::Tap;

/// The interval between two checks whether the member has attached to a timeline.
const ATTACH_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between two attempts to read a consistent index and revision.
const POSITION_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long an RPC waits for the member to attach to a timeline. A member that stands by learns of the first upload only
/// from a renewal of the claim, and two renewals can be 30 seconds apart.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(75);
/// How long storing a mark may take. This is shorter than the timeout of `etcdctl`, so that the user sees an error
/// about the object storage instead of a generic cluster timeout.
const MARK_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of attempts to read a consistent index and revision before a mark fails.
const MAX_POSITION_ATTEMPTS: usize = 5000;

/// The response stream of `Backup.Read`. An error is sent as its message.
pub type Pages = Sender<Result<BackupReadResponse, String>>;

/// Receives the backup RPCs. It runs on the agent's supervisor thread, which never accesses the archive and so cannot
/// hang.
pub(crate) struct RpcServer {
    dispatcher: Dispatcher,
    calls: UnboundedReceiver<BackupCall>,
}

#[derive(Clone)]
struct Dispatcher {
    reporter: Reporter,
    handler: Arc<OnceLock<Arc<ArchiveHandler>>>,
}

/// Executes the RPCs that need the archive, on the worker thread.
pub struct ArchiveHandler {
    worker: Handle,
    full_uploader: FullUploader,
    tap: Tap,
    host: Arc<dyn Host>,
    reporter: Reporter,
    scratch_restore: ScratchRestore,
}

impl RpcServer {
    pub fn new(
        reporter: Reporter,
        handler: Arc<OnceLock<Arc<ArchiveHandler>>>,
        calls: UnboundedReceiver<BackupCall>,
    ) -> Self {
        Self { dispatcher: Dispatcher { reporter, handler }, calls }
    }

    /// Handles RPCs until all senders are dropped.
    pub async fn serve(mut self) {
        while let Some(call) = self.calls.recv().await {
            tokio::spawn(self.dispatcher.clone().answer(call));
        }
    }
}

impl Dispatcher {
    async fn answer(self, call: BackupCall) {
        // Sending a response fails if the client has disconnected, which needs no handling.
        match call {
            BackupCall::Status(answer) => drop(answer.send(Ok(self.reporter.status()))),
            BackupCall::Now(answer) => {
                let stored = self.on_worker(ArchiveHandler::take_full_backup).await;
                drop(answer.send(stored.map_err(|error| error.to_string())));
            }
            BackupCall::Mark(name, answer) => {
                let marked = match MarkName::new(&name) {
                    Some(name) => self.on_worker(|handler, timeline| handler.mark(timeline, name)).await,
                    None => Err(RequestError::InvalidMarkName(name)),
                };
                drop(answer.send(marked.map_err(|error| error.to_string())));
            }
            BackupCall::Read(request, pages) => {
                let to_client = pages.clone();
                let read = self.on_worker(|handler, timeline| handler.read(timeline, request, to_client));
                // Send the error, or the client would take the pages so far for the complete result.
                if let Err(error) = read.await {
                    drop(pages.send(Err(error.to_string())).await);
                }
            }
        }
    }

    /// Runs `work` on the worker thread, with the timeline that this cluster writes.
    async fn on_worker<T, F>(
        &self,
        work: impl FnOnce(Arc<ArchiveHandler>, u64) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let (handler, timeline) = self.wait_for_timeline().await?;
        let worker = handler.worker.clone();
        worker.spawn(work(handler, timeline)).await?
    }

    /// Waits until this member knows which timeline of the archive its cluster writes to, and returns the handler and
    /// that timeline. This takes a moment after startup. The function also waits until the timeline has log entries,
    /// because other members recognize their cluster's timeline by those entries.
    async fn wait_for_timeline(&self) -> Result<(Arc<ArchiveHandler>, u64), RequestError> {
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(error) = self.reporter.error(Operation::Progress) {
                return Err(RequestError::BackupFailing(error));
            }

            let status = self.reporter.status();
            let is_attached = status.line > 0 && status.stored_until > 0;
            if is_attached && let Some(handler) = self.handler.get() {
                return Ok((handler.clone(), status.line));
            }

            if let Some(error) = self.reporter.error(Operation::Keys).or(self.reporter.error(Operation::Log))
            {
                return Err(RequestError::BackupFailing(error));
            }
            tokio::time::sleep(ATTACH_POLL_INTERVAL).await;
        }
        Err(RequestError::NotAttached)
    }
}

impl ArchiveHandler {
    /// Must be called on the worker thread.
    pub fn new(shipping: &Shipping) -> Self {
        Self {
            worker: Handle::current(),
            full_uploader: shipping.full_uploader.clone(),
            tap: shipping.tap.clone(),
            host: shipping.host.clone(),
            reporter: shipping.reporter.clone(),
            scratch_restore: shipping.scratch_restore.clone(),
        }
    }

    /// Returns the number of requests to the object storage so far.
    pub fn requests(&self) -> Requests {
        self.full_uploader.options.store.requests()
    }

    async fn take_full_backup(self: Arc<Self>, timeline: u64) -> Result<BackupNowResponse, RequestError> {
        // This member's status can be 15 seconds old, so ask the archive whether its keys have changed.
        let options = &self.full_uploader.options;
        options.keys().compare_with_archive(&options.store, timeline).await??;

        let name = self.full_uploader.clone().upload(None, timeline).await?;
        self.reporter.set_last_full(name.time);
        Ok(BackupNowResponse { object: name.to_string(), revision: name.revision })
    }

    async fn read(
        self: Arc<Self>,
        timeline: u64,
        request: BackupReadRequest,
        pages: Pages,
    ) -> Result<(), RequestError> {
        tokio::task::spawn_blocking(move || self.scratch_restore.read(timeline, &self.tap, &request, &pages))
            .await?
    }

    async fn mark(
        self: Arc<Self>,
        timeline: u64,
        name: MarkName,
    ) -> Result<BackupMarkResponse, RequestError> {
        let (position, revision) = self.wait_between_entries().await?;
        let time = self.host.clocks().now().earliest;
        let mark = Mark { line: timeline, index: position.index, revision, time };

        let store = &self.full_uploader.options.store;
        let object = Name::Mark(name.clone());
        let create = async {
            self.full_uploader.destination.check_expected(store).await?;
            Ok::<_, RequestError>(store.create(&object, records::write_mark(&name, mark)).await?)
        };
        let Ok(created) = tokio::time::timeout(MARK_TIMEOUT, create).await else {
            return Err(RequestError::MarkTimeout { url: store.url().to_owned(), object: object.clone() });
        };

        match created? {
            Created::Ours => Ok(BackupMarkResponse { revision }),
            Created::Theirs(_) => Err(RequestError::MarkExists(name)),
        }
    }

    /// Returns the last applied entry and the revision after it, at a moment when no entry is being applied.
    async fn wait_between_entries(&self) -> Result<(LogPosition, i64), RequestError> {
        for _ in 0..MAX_POSITION_ATTEMPTS {
            if let Some(point) = self.tap.applied_position(&*self.host) {
                return Ok(point);
            }
            tokio::time::sleep(POSITION_POLL_INTERVAL).await;
        }
        Err(RequestError::TooBusyToMark)
    }
}
