//! Starts and stops the agent's two threads.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use api::member::Backups;
use telemetry::log;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot, watch};

use crate::Host;
use crate::Settings;
use crate::rate::Rate;
use crate::rpc::RpcServer;
use crate::status::{Operation, Reporter};
use crate::tap::Tap;
use crate::worker::Worker;
use crate::{MemberSetup, panics};

/// The increase in niceness of the worker thread, and of the blocking threads that it starts.
const NICENESS: i32 = 5;
/// The maximum number of threads for blocking I/O. If the archive is on a mount that hangs, each file operation
/// occupies one of these threads.
const MAX_BLOCKING_THREADS: usize = 32;
/// How long the supervisor waits for the worker when the member stops. The worker's own timeouts are shorter.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// The interval at which the supervisor checks the worker.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the database snapshot that was taken at startup is kept for use as the first full backup. The time is
/// limited because the database cannot reuse the snapshot's pages, so its file grows while the snapshot exists.
const INITIAL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// The backup agent of a member, before it is started.
///
/// It runs two threads, from before the first entry is applied until the last one is uploaded:
/// - The *worker* does all I/O on the archive. It may panic or hang.
/// - The *supervisor* never accesses the archive. It answers status requests, reports a worker that has panicked or
///   makes no progress, and abandons the worker if it does not exit when the member stops.
pub struct Agent {
    worker: Worker,
    stopping: watch::Sender<bool>,
    calls: Backups,
    rpc_server: RpcServer,
}

impl Agent {
    /// Creates the agent without accessing the archive. It must be created before the member applies its first entry.
    pub fn new(settings: Settings, setup: MemberSetup, host: Arc<dyn Host>) -> Self {
        let (stopping, stopped) = watch::channel(false);
        let worker = Worker::new(settings, setup, host, stopped);
        let (calls, received) = mpsc::unbounded_channel();
        let rpc_server = RpcServer::new(worker.reporter.clone(), worker.handler.clone(), received);
        Self { worker, stopping, calls, rpc_server }
    }

    /// Returns the channel on which the agent receives backup RPCs.
    pub fn calls(&self) -> Backups {
        self.calls.clone()
    }

    /// Returns the [`Tap`], the buffer of entries to upload. The apply thread must pass every applied batch to it.
    pub fn tap(&self) -> Tap {
        self.worker.tap.clone()
    }

    /// Returns a function that gives the index of the last archived entry, or 0 while that is unknown. It never waits for
    /// the archive. The member should keep the later entries in its WAL.
    pub fn archived_index(&self) -> Box<dyn Fn() -> u64 + Send> {
        let reporter = self.worker.reporter.clone();
        Box::new(move || reporter.status().stored_index)
    }

    /// Starts the worker and the supervisor.
    ///
    /// # Errors
    /// Fails if a thread or its runtime cannot be created.
    pub fn start(self) -> io::Result<RunningAgent> {
        let Self { worker, stopping, rpc_server, calls: _ } = self;
        let reporter = worker.reporter.clone();
        let tap = worker.tap.clone();
        let handler = worker.handler.clone();
        let clock = worker.host.clock().clone();
        let stopped = stopping.subscribe();

        let worker_tap = tap.clone();
        let release_memory = move || {
            worker_tap.close();
            drop(worker_tap.take_initial_snapshot());
        };
        let ended = start_worker(reporter.clone(), || worker.run(), release_memory)?;

        let runtime = Builder::new_current_thread().enable_time().build()?;
        let run = move || {
            panics::contain_thread();
            let snapshot_deadline = clock.now() + INITIAL_SNAPSHOT_TIMEOUT;
            let mut rate = Rate::default();
            let tick = || {
                let now = clock.now();
                if now >= snapshot_deadline {
                    drop(tap.take_initial_snapshot());
                }
                let requests = handler.get().map(|handler| handler.requests()).unwrap_or_default();
                reporter.set_request_rate(rate.sample(now, requests));
            };
            runtime.spawn(rpc_server.serve());
            runtime.block_on(supervise(&reporter, stopped, ended, tick));
        };
        Ok(RunningAgent { supervisor: spawn(run)?, stopping })
    }
}

/// An agent whose threads are running.
#[must_use = "dropping it stops the agent without waiting for the last upload"]
pub struct RunningAgent {
    supervisor: JoinHandle<()>,
    stopping: watch::Sender<bool>,
}

impl RunningAgent {
    /// Stops the agent, and waits a limited time for it to upload the last entries. Call it after the apply thread has exited.
    pub fn stop(self) {
        self.stopping.send_replace(true);
        // The join fails only if the supervisor thread panicked, and the panic hook has already logged that.
        let _ = self.supervisor.join();
    }
}

fn spawn(run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("backup".to_owned()).spawn(run)
}

/// Runs `work` and then `clean_up` on a thread that is never joined. The returned receiver is closed when both have
/// finished.
fn start_worker<F: Future<Output = ()>>(
    reporter: Reporter,
    work: impl FnOnce() -> F + Send + 'static,
    clean_up: impl FnOnce() + Send + 'static,
) -> io::Result<oneshot::Receiver<()>> {
    let (running, ended) = oneshot::channel();
    let runtime = worker_runtime()?;
    spawn(move || {
        prepare_thread();
        if let Err(panic) = panics::contain(|| runtime.block_on(work())) {
            reporter.worker_panicked(&panic);
        }
        clean_up();
        // Do not wait for blocking tasks, because they may hang.
        runtime.shutdown_background();
        drop(running);
    })?;
    Ok(ended)
}

fn worker_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .thread_name("backup")
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .on_thread_start(prepare_thread)
        .build()
}

fn prepare_thread() {
    panics::contain_thread();
    env::scheduler::restore_default_slices();
    env::platform::lower_thread_priority(NICENESS);
}

/// Monitors the worker until the member stops, then waits up to `STOP_TIMEOUT` for it to exit.
async fn supervise(
    reporter: &Reporter,
    mut stopping: watch::Receiver<bool>,
    ended: oneshot::Receiver<()>,
    mut tick: impl FnMut(),
) {
    loop {
        tick();
        reporter.check_progress();
        if tokio::time::timeout(POLL_INTERVAL, stopping.wait_for(|is_stopping| *is_stopping)).await.is_ok() {
            break;
        }
    }
    if tokio::time::timeout(STOP_TIMEOUT, ended).await.is_err() {
        log::warn!("the backup thread does not respond; stopping the member without waiting for it", "error" => reporter.error(Operation::Progress).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::reporter;

    #[tokio::test]
    async fn a_panic_ends_the_backup_visibly() {
        let (reporter, _) = reporter();
        reporter.became_shipper(types::MemberId(1), "m1", 1, 5);
        let ended = start_worker(reporter.clone(), || async { panic!("injected") }, || {}).unwrap();
        assert!(ended.await.is_err());
        let status = reporter.status();
        assert!(matches!(&status.errors[..], [error] if error.contains("injected")), "{status:?}");
        assert_eq!(status.shipper, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_worker_is_reported_and_does_not_prevent_the_stop() {
        let (reporter, clock) = reporter();
        let (_release, blocked) = std::sync::mpsc::channel::<()>();
        let ended = start_worker(reporter.clone(), || async move { _ = blocked.recv() }, || {}).unwrap();
        let (stopping, stopped) = watch::channel(false);
        let mut seconds = 0;
        let tick = || {
            clock.advance(POLL_INTERVAL);
            seconds += 1;
            stopping.send_replace(!reporter.status().errors.is_empty());
        };
        supervise(&reporter, stopped, ended, tick).await;
        assert!(seconds < 60 && reporter.status().errors[0].contains("opening the archive"));
    }
}
