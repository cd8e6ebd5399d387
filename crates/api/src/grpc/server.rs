//! Worker threads, listeners and the accept loop.
//!
//! Each worker is a thread with its own single-threaded runtime. A connection and all its calls stay on one worker, so
//! handlers need not be `Send` and tasks never move between threads. Connections are assigned to workers round-robin.
//!
//! In measurements on two cores, a work-stealing runtime used twice as much CPU per call.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{Semaphore, mpsc};

use super::bounds::{Hold, Kind};
use super::connection::serve_connection;
use super::lifecycle::{Lifecycle, Phase, WarningLimiter};
use super::metadata::Peer;
use super::metrics::Metrics;
use super::options::Options;
use super::secure::{AnySocket, serve_secure};
use super::service::Service;
use super::signal::run_wake_queue;

/// The amount added to the nice value of the threads that perform large reads. When the CPU is contended, such a
/// thread gets half as much CPU time as a worker thread. A higher value would starve large range requests on a busy
/// core.
const BLOCKING_NICENESS: i32 = 3;
/// The number of threads that each worker has for large reads. The number is high enough to keep a disk busy, and low
/// enough to bound memory use.
const BLOCKING_THREADS: usize = 4;
/// How long a stopping worker waits for its blocking threads.
const BLOCKING_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The idle time before the first TCP keepalive probe, and the interval between probes.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

type Job = Box<dyn FnOnce() + Send>;

/// A pool of single-threaded runtimes.
pub struct Workers {
    workers: Vec<Worker>,
    next: AtomicUsize,
}

struct Worker {
    /// Passes new connections to this worker. The channel needs no bound, because the accept loop already limits the
    /// number of connections.
    jobs: mpsc::UnboundedSender<Job>,
    thread: Option<JoinHandle<()>>,
}

impl Workers {
    /// Starts `count` threads (at least one), named `<name>-<number>`.
    pub fn start(count: usize, name: &str) -> io::Result<Self> {
        let workers = (0..count.max(1)).map(|number| Worker::start(&format!("{name}-{number}")));
        Ok(Self { workers: workers.collect::<io::Result<_>>()?, next: AtomicUsize::new(0) })
    }

    pub fn count(&self) -> usize {
        self.workers.len()
    }

    /// Runs a future on the next worker in round-robin order.
    pub fn spawn<F>(&self, make: impl FnOnce() -> F + Send + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        let turn = self.next.fetch_add(1, Ordering::Relaxed) % self.workers.len();
        self.spawn_on(turn, make);
    }

    /// Runs a future on the given worker.
    ///
    /// # Panics
    /// Panics if there is no worker with that index.
    pub fn spawn_on<F>(&self, worker: usize, make: impl FnOnce() -> F + Send + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        // Sending cannot fail, because workers stop only when the pool is dropped.
        let _ = self.workers[worker].jobs.send(Box::new(move || {
            tokio::task::spawn_local(make());
        }));
    }
}

impl Drop for Workers {
    /// Stops the threads. Tasks that are still running are dropped at their current await point.
    fn drop(&mut self) {
        for worker in &mut self.workers {
            let (closed, _) = mpsc::unbounded_channel();
            worker.jobs = closed;
        }
        for worker in &mut self.workers {
            if let Some(thread) = worker.thread.take()
                && thread.thread().id() != std::thread::current().id()
            {
                // Ignore the result: if the thread panicked, it has already printed the panic message.
                let _ = thread.join();
            }
        }
    }
}

impl Worker {
    fn start(name: &str) -> io::Result<Self> {
        let (jobs, mut incoming) = mpsc::unbounded_channel::<Job>();
        let (report, started) = std::sync::mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            env::scheduler::request_short_slices();
            let runtime = match Builder::new_current_thread()
                .enable_all()
                .max_blocking_threads(BLOCKING_THREADS)
                // Lower the priority of long reads so that they do not delay short requests. If that is not permitted,
                // they run at normal priority.
                .on_thread_start(|| {
                    env::scheduler::restore_default_slices();
                    env::platform::lower_thread_priority(BLOCKING_NICENESS);
                })
                .build_local(LocalOptions::default())
            {
                Ok(runtime) => runtime,
                Err(error) => {
                    let _ = report.send(Err(error));
                    return;
                }
            };
            let _ = report.send(Ok(()));
            runtime.block_on(async move {
                tokio::task::spawn_local(run_wake_queue());
                while let Some(job) = incoming.recv().await {
                    job();
                }
            });
            // Do not let an abandoned long read delay the shutdown.
            runtime.shutdown_timeout(BLOCKING_SHUTDOWN_TIMEOUT);
        })?;
        match started.recv() {
            Ok(result) => result?,
            Err(_) => return Err(io::Error::other("the worker thread exited during startup")),
        }
        Ok(Self { jobs, thread: Some(thread) })
    }
}

#[derive(Debug)]
pub enum Listener {
    Tcp(std::net::TcpListener),
    /// A Unix domain socket.
    Unix(std::os::unix::net::UnixListener),
}

impl Listener {
    /// Binds a TCP address.
    pub fn tcp(address: SocketAddr) -> io::Result<Self> {
        std::net::TcpListener::bind(address).map(Self::Tcp)
    }

    /// Returns the bound address, or `None` for a Unix socket.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok(),
            Self::Unix(_) => None,
        }
    }
}

/// A handle to a running listener.
#[derive(Clone, Debug)]
pub struct Serving {
    lifecycle: Arc<Lifecycle>,
    local_addr: Option<SocketAddr>,
    metrics: Metrics,
}

impl Serving {
    /// Returns the bound address, or `None` for a Unix socket.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local_addr
    }

    /// Returns the counters of calls and messages.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.lifecycle.connection_count()
    }

    /// Shuts the listener down gracefully. Stops accepting, sends GOAWAY, waits up to `grace_period` for running unary
    /// calls, and then closes all connections. Requires a Tokio runtime.
    pub async fn shutdown(&self, grace_period: Duration) {
        self.lifecycle.enter(Phase::Draining);
        if tokio::time::timeout(grace_period, self.lifecycle.idle()).await.is_err() {
            self.lifecycle.enter(Phase::Closing);
            // A client that does not even read the GOAWAY must not block the shutdown.
            let _ = tokio::time::timeout(Duration::from_secs(1), self.lifecycle.idle()).await;
        }
    }
}

/// Serves a listener with a service that is cloned to each worker.
pub fn serve<S>(
    workers: &Arc<Workers>,
    listener: Listener,
    options: Options,
    service: S,
) -> io::Result<Serving>
where
    S: Service + Clone + Send,
{
    let metrics = Metrics::new(S::METHODS);
    serve_counted(workers, listener, options, service, metrics)
}

/// Like [`serve`], but uses `metrics`, which several listeners can share.
pub fn serve_counted<S>(
    workers: &Arc<Workers>,
    listener: Listener,
    options: Options,
    service: S,
    metrics: Metrics,
) -> io::Result<Serving>
where
    S: Service + Clone + Send,
{
    if let Some(observation) = &options.observation {
        observation.prepare();
    }
    let lifecycle = Arc::new(Lifecycle::default());
    let local_addr = listener.local_addr();
    match &listener {
        Listener::Tcp(listener) => listener.set_nonblocking(true)?,
        Listener::Unix(listener) => listener.set_nonblocking(true)?,
    }
    let serving = Serving { lifecycle: lifecycle.clone(), local_addr, metrics: metrics.clone() };
    // Each worker has its own shard of the counters, which a connection finds by the worker's index.
    let shards = Arc::new((0..workers.count()).map(|_| metrics.shard()).collect::<Vec<_>>());
    let pool = Arc::downgrade(workers);
    let acceptor = workers.next.fetch_add(1, Ordering::Relaxed) % workers.count();
    workers.spawn_on(acceptor, move || async move {
        let Ok(listener) = AsyncListener::register(listener) else { return };
        let permits = Arc::new(Semaphore::new(options.max_connections.min(Semaphore::MAX_PERMITS)));
        let stop = lifecycle.entered(Phase::Draining);
        let mut stop = std::pin::pin!(stop);
        let mut turn = 0_usize;
        let (mut limit_warning, mut accept_warning) = (WarningLimiter::default(), WarningLimiter::default());
        loop {
            let next = async {
                let socket = listener.accept().await?;
                if permits.available_permits() == 0 {
                    if limit_warning.is_due(Instant::now()) {
                        tracing::warn!(
                            connections = options.max_connections,
                            "connection limit reached; to accept a new connection, the server closes the oldest \
                             connection that has not sent a request. If all have sent one, the new connection \
                             waits. Raise the open file limit (LimitNOFILE=, ulimit -n), or find the client that \
                             opens too many connections"
                        );
                    }
                    lifecycle.evict_silent();
                }
                // The semaphore is never closed.
                let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
                Ok((permit, socket))
            };
            let accepted = tokio::select! {
                biased;
                () = &mut stop => return,
                accepted = next => accepted,
            };
            let Some(pool) = pool.upgrade() else { return };
            let (permit, socket) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    back_off(&error, &mut accept_warning).await;
                    continue;
                }
            };
            let hold = match Hold::new(service.bounds(), Kind::Connection, 0) {
                Ok(hold) => hold,
                Err(status) => {
                    if limit_warning.is_due(Instant::now()) {
                        tracing::warn!(error = %status, "closed a new client connection");
                    }
                    lifecycle.evict_silent();
                    continue;
                }
            };

            let ticket = lifecycle.admit(permit);
            let worker = turn % pool.count();
            turn = turn.wrapping_add(1);
            let (service, options, shards) = (service.clone(), options.clone(), shards.clone());
            pool.spawn_on(worker, move || async move {
                let _hold = hold;
                let (service, metrics) = (Rc::new(service), shards[worker].clone());
                match socket {
                    Socket::Tcp(socket, address) => {
                        #[cfg(target_os = "linux")]
                        if service.budget().is_some() {
                            limit_unsent_bytes(&socket);
                        }
                        let peer = Peer::tcp(address, socket.local_addr().ok());
                        let Ok(socket) = TcpStream::from_std(socket) else { return };
                        if options.security.is_some() {
                            let socket = AnySocket::Tcp(socket);
                            return serve_secure(socket, peer, service, &options, metrics, ticket).await;
                        }
                        serve_connection(socket, peer, service, &options, metrics, ticket).await;
                    }
                    Socket::Unix(socket) => {
                        let Ok(socket) = UnixStream::from_std(socket) else { return };
                        let peer = Peer { is_local: true, ..Peer::default() };
                        if options.security.is_some() {
                            let socket = AnySocket::Unix(socket);
                            return serve_secure(socket, peer, service, &options, metrics, ticket).await;
                        }
                        serve_connection(socket, peer, service, &options, metrics, ticket).await;
                    }
                }
            });
        }
    });
    Ok(serving)
}

/// Serves a single connection that did not come from a listener, such as an in-memory pipe, until it closes. It has no
/// graceful shutdown; drop the future to close it.
pub async fn serve_io<IO, S>(io: IO, peer: Peer, service: Rc<S>, options: &Options, metrics: &Metrics)
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service,
{
    let Ok(permit) = Arc::new(Semaphore::new(1)).acquire_owned().await else { return };
    let ticket = Arc::new(Lifecycle::default()).admit(permit);
    serve_connection(io, peer, service, options, metrics.shard(), ticket).await;
}

/// Handles an error from `accept`. An error that affects only one connection is ignored. After any other error, such as
/// running out of file descriptors or memory, the accept loop pauses so that open connections have time to close.
async fn back_off(error: &io::Error, limiter: &mut WarningLimiter) {
    if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) {
        return;
    }
    if limiter.is_due(Instant::now()) {
        tracing::warn!(error = %error, "failed to accept a connection");
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
}

/// Enables TCP keepalive. If setting the socket options fails, HTTP/2 pings still detect dead clients.
///
/// `TCP_USER_TIMEOUT` is deliberately not set. With that option, one lost probe would close a connection, and a network
/// outage of 30 seconds would close all connections. A client that only receives, as most watchers do, would never
/// notice that its connection was closed.
fn enable_tcp_keepalive(socket: &TcpStream) {
    use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
    let _ = set_socket_keepalive(socket, true);
    let _ = set_tcp_keepidle(socket, TCP_KEEPALIVE_INTERVAL);
    let _ = set_tcp_keepintvl(socket, TCP_KEEPALIVE_INTERVAL);
}

/// Limits what the kernel holds for a client that does not read, because cgroup v2 charges that to the member. Data in
/// flight is not limited, so throughput is unaffected.
#[cfg(target_os = "linux")]
fn limit_unsent_bytes(socket: &std::net::TcpStream) {
    const MAX_UNSENT_BYTES: u32 = 128 << 10;
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
}

enum AsyncListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

enum Socket {
    Tcp(std::net::TcpStream, SocketAddr),
    Unix(std::os::unix::net::UnixStream),
}

impl AsyncListener {
    fn register(listener: Listener) -> io::Result<Self> {
        match listener {
            Listener::Tcp(listener) => TcpListener::from_std(listener).map(Self::Tcp),
            Listener::Unix(listener) => UnixListener::from_std(listener).map(Self::Unix),
        }
    }

    async fn accept(&self) -> io::Result<Socket> {
        match self {
            Self::Tcp(listener) => {
                let (socket, address) = listener.accept().await?;
                let _ = socket.set_nodelay(true);
                enable_tcp_keepalive(&socket);
                Ok(Socket::Tcp(socket.into_std()?, address))
            }
            Self::Unix(listener) => Ok(Socket::Unix(listener.accept().await?.0.into_std()?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::{socket_keepalive, tcp_keepidle};

    use super::*;

    /// A network switch may take 30 seconds to fail over, and watches whose client only receives must survive that.
    #[tokio::test]
    async fn tcp_keepalive_is_enabled_without_a_user_timeout() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let listener = AsyncListener::register(Listener::Tcp(listener)).unwrap();
        let _client = TcpStream::connect(address).await.unwrap();
        let Socket::Tcp(socket, _) = listener.accept().await.unwrap() else {
            panic!("expected a TCP socket")
        };
        assert!(socket_keepalive(&socket).unwrap());
        assert_eq!(tcp_keepidle(&socket), Ok(TCP_KEEPALIVE_INTERVAL));
        #[cfg(target_os = "linux")]
        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&socket), Ok(0));
    }
}
