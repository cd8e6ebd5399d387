//! Exports spans to a collector with OTLP over gRPC. It uses TLS only if the environment variables specify an HTTPS
//! endpoint.
//!
//! The exporter has its own thread and runtime. Spans wait in a queue of 2,048 and are sent in batches of up to 512, at
//! the latest after 5 s. If the queue is full, new spans are dropped and counted, so a request never waits for the
//! collector. A batch that fails is retried for 30 s.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http2::client::{Requests, connect};
use http2::{Field, Head};
use parking_lot::Mutex;
use prost::Message;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::message::{ExportRequest, Resource, ResourceSpans, Scope, ScopeSpans, SpanData};
use crate::log;

/// The capacity of the span queue.
pub(super) const QUEUE: usize = 2048;
const BATCH: usize = 512;
const BATCH_WAIT: Duration = Duration::from_secs(5);
/// The timeout for one export attempt, and the period during which a failed batch is retried.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The total time allowed for exporting the remaining spans at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
const PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// A finished span.
#[derive(Debug)]
pub struct Finished {
    /// Whether the span covers a whole gRPC call rather than a step within one.
    pub is_call: bool,
    /// The span's contents.
    pub data: SpanData,
}

/// The collector to export to, and the identity of this process.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// The collector's address, `host:port`.
    pub address: String,
    /// The resource that describes this process.
    pub resource: Resource,
    /// The headers sent with every batch. Names are lowercase.
    pub headers: Vec<(String, String)>,
    /// The TLS connector, if the collector uses TLS.
    pub tls: Option<tls::Connector>,
}

/// A handle to the exporter thread.
#[derive(Debug)]
pub(super) struct Exporter {
    queue: mpsc::Sender<Finished>,
    lost: Arc<AtomicU64>,
    /// The running thread, or `None` once it has been stopped. Dropping the sender tells the thread to stop.
    running: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl Exporter {
    pub fn start(target: Target) -> std::io::Result<Self> {
        let (queue, spans) = mpsc::channel(QUEUE);
        let (running, stopping) = oneshot::channel();
        let lost = Arc::<AtomicU64>::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let counter = lost.clone();
        let thread = std::thread::Builder::new().name("otlp".to_owned()).spawn(move || {
            let sending = ExportTask {
                spans,
                stop: Stop { stopping, deadline: None },
                lost: counter,
                link: Link { target, connection: None },
            };
            LocalSet::new().block_on(&runtime, sending.run());
            // Do not wait for a DNS lookup that is still in progress.
            runtime.shutdown_background();
        })?;
        Ok(Self { queue, lost, running: Mutex::new(Some((running, thread))) })
    }

    /// Queues a span. If the queue is full, the span is dropped and counted.
    pub fn send(&self, span: Finished) {
        if self.queue.try_send(span).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Exports the queued spans and stops the thread, waiting at most [`SHUTDOWN_TIMEOUT`] in total.
    pub fn stop(&self) {
        if let Some((running, thread)) = self.running.lock().take() {
            drop(running);
            // If the thread panicked, it has already reported that.
            let _ = thread.join();
        }
    }
}

struct ExportTask {
    spans: mpsc::Receiver<Finished>,
    stop: Stop,
    lost: Arc<AtomicU64>,
    link: Link,
}

/// The shutdown signal, as seen by the exporter thread.
struct Stop {
    stopping: oneshot::Receiver<()>,
    /// The time by which the thread must finish. It is set when the signal arrives.
    deadline: Option<Instant>,
}

impl Stop {
    fn has_begun(&self) -> bool {
        self.deadline.is_some()
    }

    /// Waits for the shutdown signal and returns the deadline.
    async fn begun(&mut self) -> Instant {
        match self.deadline {
            Some(deadline) => deadline,
            None => {
                let _ = (&mut self.stopping).await;
                *self.deadline.insert(Instant::now() + SHUTDOWN_TIMEOUT)
            }
        }
    }

    async fn deadline_passed(&mut self) {
        sleep_until(self.begun().await).await;
    }
}

/// The collector, and the current connection to it if there is one.
struct Link {
    target: Target,
    connection: Option<Requests>,
}

/// The reason why a batch could not be exported, and whether the failure is permanent.
struct ExportError {
    reason: String,
    is_final: bool,
}

impl ExportError {
    fn transport(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), is_final: false }
    }
}

impl ExportTask {
    async fn run(mut self) {
        while let Some(batch) = self.gather().await {
            let count = batch.len() as u64;
            if let Err(reason) = self.deliver(batch).await {
                log::warn!("failed to export traces", "address" => &self.link.target.address, "spans" => count, "error" => reason);
            }
            match self.lost.swap(0, Ordering::Relaxed) {
                0 => {}
                lost => log::warn!("dropped trace spans because the export queue was full", "spans" => lost),
            }
        }
    }

    /// Collects the next batch. Returns `None` once shutdown has begun and the queue is empty.
    async fn gather(&mut self) -> Option<Vec<Finished>> {
        let mut batch = vec![self.next(None).await?];
        let end = Instant::now() + BATCH_WAIT;
        while batch.len() < BATCH {
            match self.next(Some(end)).await {
                Some(span) => batch.push(span),
                None => break,
            }
        }
        Some(batch)
    }

    /// Waits for the next span. Returns `None` if none arrives before `end`, or if shutdown has begun and the queue is
    /// empty.
    async fn next(&mut self, end: Option<Instant>) -> Option<Finished> {
        if !self.stop.has_begun() {
            let late = async {
                match end {
                    Some(end) => sleep_until(end).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                span = self.spans.recv() => return span,
                _ = self.stop.begun() => {}
                () = late => return None,
            }
        }
        self.spans.try_recv().ok()
    }

    async fn deliver(&mut self, batch: Vec<Finished>) -> Result<(), String> {
        let message = frame(&self.link.target.resource, batch);
        let begun = Instant::now();
        let mut pause = FIRST_RETRY_DELAY;
        loop {
            let is_last = self.stop.has_begun();
            let attempt = tokio::select! {
                biased;
                attempt = timeout(EXPORT_TIMEOUT, self.link.export(message.clone())) => attempt.ok(),
                () = self.stop.deadline_passed() => None,
            };
            let error = match attempt {
                Some(Ok(())) => return Ok(()),
                Some(Err(error)) => error,
                None => ExportError::transport("timed out waiting for the collector"),
            };
            if !error.is_final {
                self.link.connection = None;
            }
            if error.is_final || is_last || begun.elapsed() + pause > EXPORT_TIMEOUT {
                return Err(error.reason);
            }
            tokio::select! {
                () = sleep(pause) => {}
                _ = self.stop.begun() => {}
            }
            pause *= 2;
        }
    }
}

impl Target {
    /// Starts HTTP/2 on a socket to the collector, after a TLS handshake if one is configured.
    async fn connect(&self, socket: TcpStream) -> Result<Requests, ExportError> {
        let Some(connector) = &self.tls else {
            let (requests, connection) = connect(socket, http2::Config::default());
            tokio::task::spawn_local(connection);
            return Ok(requests);
        };
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        let socket = connector.connect(socket, host).await.map_err(ExportError::transport)?;
        let (requests, connection) = connect(socket, http2::Config::default());
        tokio::task::spawn_local(connection);
        Ok(requests)
    }
}

impl Link {
    async fn export(&mut self, message: Bytes) -> Result<(), ExportError> {
        let requests = match &self.connection {
            Some(requests) => requests.clone(),
            None => {
                let socket =
                    dns::dial::connect(&self.target.address).await.map_err(ExportError::transport)?;
                let _ = socket.set_nodelay(true);
                self.connection.insert(self.target.connect(socket).await?).clone()
            }
        };
        let scheme = if self.target.tls.is_some() { "https" } else { "http" };
        let head = Head::request("POST", scheme, &self.target.address, PATH)
            .with(Field::new("content-type", "application/grpc"))
            .with(Field::new("te", "trailers"))
            .with(Field::new("user-agent", concat!("retcd/", env!("CARGO_PKG_VERSION"))));
        let head =
            self.target.headers.iter().fold(head, |head, (name, value)| head.with(Field::new(name, value)));
        let broken = |_| ExportError::transport("lost the connection to the collector");
        let (mut body, mut sender) = requests.open(&Rc::new(head), false).await.map_err(broken)?;
        sender.send_data(message, true).map_err(broken)?;
        let head = body.head().await.map_err(broken)?;
        while let Some(data) = body.data().await {
            data.map_err(broken)?;
        }
        let trailers = body.take_trailers();
        let field = |name: &str| {
            let trailer = trailers.as_ref().and_then(|trailers| trailers.get(name));
            let text = trailer.or_else(|| head.get(name)).unwrap_or_default();
            String::from_utf8_lossy(text).into_owned()
        };
        match (head.status(), field("grpc-status").as_str()) {
            (200, "0") => Ok(()),
            // The retryable codes are Canceled, DeadlineExceeded, Aborted, OutOfRange, Unavailable and DataLoss.
            // ResourceExhausted (8) is permanent, because it can mean that the batch is too large.
            (200, code) => Err(ExportError {
                reason: format!("the collector returned gRPC status {code}: {}", field("grpc-message")),
                is_final: !matches!(code, "1" | "4" | "10" | "11" | "14" | "15"),
            }),
            (status, _) => Err(ExportError {
                reason: format!("the collector returned HTTP status {status}"),
                is_final: true,
            }),
        }
    }
}

/// Encodes a batch as a framed gRPC message.
fn frame(resource: &Resource, batch: Vec<Finished>) -> Bytes {
    let (calls, parts): (Vec<Finished>, Vec<Finished>) = batch.into_iter().partition(|span| span.is_call);
    let scope = |name: &str, version: &str, spans: Vec<Finished>| ScopeSpans {
        scope: Some(Scope { name: name.to_owned(), version: version.to_owned() }),
        spans: spans.into_iter().map(|span| span.data).collect(),
    };
    // Use etcd's scope names, so that existing queries for them keep working.
    let scope_spans = [
        scope("go.etcd.io/etcd", "", parts),
        scope("go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc", "0.68.0", calls),
    ];
    let request = ExportRequest {
        resource_spans: vec![ResourceSpans {
            resource: Some(resource.clone()),
            scope_spans: scope_spans.into_iter().filter(|scope| !scope.spans.is_empty()).collect(),
        }],
    };
    let length = request.encoded_len();
    let mut message = BytesMut::with_capacity(5 + length);
    message.put_u8(0);
    message.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    request.encode_raw(&mut message);
    message.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test with a collector that accepts connections but never responds. At shutdown, each queued batch
    /// used to get its own timeout, and the batch in progress got the full 30 s.
    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_collector_delays_shutdown_only_once() {
        let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = collector.local_addr().unwrap().to_string();
        let (queue, spans) = mpsc::channel(QUEUE);
        for _ in 0..QUEUE {
            queue.try_send(Finished { is_call: true, data: SpanData::default() }).unwrap();
        }
        let (running, stopping) = oneshot::channel();
        let target = Target { address, resource: Resource::default(), headers: Vec::new(), tls: None };
        let sending = ExportTask {
            spans,
            stop: Stop { stopping, deadline: None },
            lost: Arc::default(),
            link: Link { target, connection: None },
        };
        let local = LocalSet::new();
        let ended = local.spawn_local(sending.run());
        let before_stop = Duration::from_secs(1);
        let begun = Instant::now();
        local
            .run_until(async {
                sleep(before_stop).await;
                drop(running);
                ended.await.unwrap();
            })
            .await;
        let took = begun.elapsed() - before_stop;
        assert!(took <= SHUTDOWN_TIMEOUT + Duration::from_millis(100), "{took:?}");
    }
}
