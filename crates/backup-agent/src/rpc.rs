//! Handles the RPCs of `etcdctl backup`. Any member can take a full backup or create a mark, even if it is not the
//! shipper.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::member::BackupCall;
use backup::layout::{MarkName, Name};
use backup::records::{self, Mark};
use backup::store::{Created, Requests};
use proto::retcdpb::{BackupMarkResponse, BackupNowResponse};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

use crate::Host;
use crate::destination::DestinationError;
use crate::full_backup::FullUploader;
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

/// Receives the backup RPCs. It runs on the agent's supervisor thread, which never accesses the archive and so cannot
/// hang.
pub struct RpcServer {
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
                drop(answer.send(self.on_worker(ArchiveHandler::take_full_backup).await))
            }
            BackupCall::Mark(name, answer) => {
                let marked = match MarkName::new(&name) {
                    Some(name) => self.on_worker(|handler, timeline| handler.mark(timeline, name)).await,
                    None => Err(format!(
                        "{name:?}: a mark name must consist of 1 to 100 letters, digits, dots, dashes and underscores, and must not start with a dot"
                    )),
                };
                drop(answer.send(marked));
            }
            BackupCall::Read(request, pages) => {
                let to_caller = pages.clone();
                let read = |handler: Arc<ArchiveHandler>, timeline| async move {
                    let work =
                        move || handler.scratch_restore.read(timeline, &handler.tap, &request, &to_caller);
                    tokio::task::spawn_blocking(work).await.map_err(|panic| panic.to_string())?
                };
                // Send the error, or the client would take the pages so far for the complete result.
                if let Err(error) = self.on_worker(read).await {
                    let _ = pages.send(Err(error)).await;
                }
            }
        }
    }

    /// Runs `work` on the worker thread, with the timeline that this cluster writes.
    async fn on_worker<T, F>(&self, work: impl FnOnce(Arc<ArchiveHandler>, u64) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let (handler, timeline) = self.wait_for_timeline().await?;
        let worker = handler.worker.clone();
        worker
            .spawn(work(handler, timeline))
            .await
            .map_err(|error| format!("internal error in the backup: {error}"))?
    }

    /// Waits until this member knows which timeline of the archive its cluster writes to, and returns the handler and
    /// that timeline. This takes a moment after startup. The function also waits until the timeline has log entries,
    /// because other members recognize their cluster's timeline by those entries.
    async fn wait_for_timeline(&self) -> Result<(Arc<ArchiveHandler>, u64), String> {
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        while Instant::now() < deadline {
            let status = self.reporter.status();
            let handler = self.handler.get().filter(|_| status.line > 0 && status.stored_until > 0);
            match (self.reporter.error(Operation::Progress), handler, self.reporter.error(Operation::Log)) {
                (None, Some(handler), _) => return Ok((handler.clone(), status.line)),
                (Some(error), ..) | (.., Some(error)) => return Err(error),
                (None, None, None) => tokio::time::sleep(ATTACH_POLL_INTERVAL).await,
            }
        }
        Err("this member has not attached to a timeline of the archive yet; check etcdctl backup status and try again".to_owned())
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

    async fn take_full_backup(self: Arc<Self>, timeline: u64) -> Result<BackupNowResponse, String> {
        let name =
            self.full_uploader.clone().upload(None, timeline).await.map_err(|error| error.to_string())?;
        self.reporter.set_last_full(name.time);
        Ok(BackupNowResponse { object: name.to_string(), revision: name.revision })
    }

    async fn mark(self: Arc<Self>, timeline: u64, name: MarkName) -> Result<BackupMarkResponse, String> {
        let mut attempts = 0;
        let (position, revision) = loop {
            match self.tap.applied_position(&*self.host) {
                Some(point) => break point,
                None if attempts == MAX_POSITION_ATTEMPTS => {
                    return Err("this member is too busy to create a mark; try again".to_owned());
                }
                None => attempts += 1,
            }
            tokio::time::sleep(POSITION_POLL_INTERVAL).await;
        };
        let mark = Mark { line: timeline, index: position.index, revision, time: self.host.wall_clock() };
        let (store, object) = (&self.full_uploader.options.store, Name::Mark(name.clone()));
        let create = async {
            self.full_uploader.destination.check_expected(store).await?;
            Ok::<_, DestinationError>(store.create(&object, records::write(&mark)).await?)
        };
        let created = tokio::time::timeout(MARK_TIMEOUT, create).await;
        // Keep the words "nobody knows" and " already" in the errors below, because the Kubernetes operator matches
        // them.
        let timed_out = |_| {
            format!("{} did not respond in time, so nobody knows whether {object} was created", store.url())
        };
        match created.map_err(timed_out)?.map_err(|error| error.to_string())? {
            Created::Ours => Ok(BackupMarkResponse { revision }),
            Created::Theirs(_) => Err(format!("a mark named {name} already exists")),
        }
    }
}
