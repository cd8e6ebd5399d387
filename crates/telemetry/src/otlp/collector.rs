//! Delivers a batch of spans to a collector with OTLP over gRPC, and retries for 30 s. It uses TLS only if the environment
//! variables specify an HTTPS endpoint.
//!
//! This calls the client of `opentelemetry-proto` directly. The wrapper `opentelemetry-otlp` (0.33) sends the attributes of the
//! resource in random order, unlike etcd, and leaves the collector's message out of its errors.

use std::error::Error;
use std::io;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Response, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use opentelemetry::KeyValue;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::trace::SpanData;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Extensions, Request, Status};
use tower::ServiceExt as _;

/// The timeout for one export attempt, and the period during which a failed batch is retried.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The collector to export to, and the identity of this process.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// The collector's address, `host:port`.
    pub address: String,
    /// The attributes that describe this process.
    pub resource: Vec<KeyValue>,
    /// The headers sent with every batch.
    pub headers: Vec<(String, String)>,
    /// The TLS connector, if the collector uses TLS.
    pub tls: Option<tls::Connector>,
}

/// A client of the collector.
#[derive(Debug)]
pub(super) struct Collector {
    target: Target,
    /// The connection of the last attempt, if that succeeded.
    connection: Mutex<Option<Channel>>,
    /// It is set when shutdown begins. From then on, a batch gets one more attempt, which ends at this time.
    shutdown_deadline: watch::Receiver<Option<Instant>>,
}

impl Collector {
    pub fn new(target: Target, shutdown_deadline: watch::Receiver<Option<Instant>>) -> Self {
        Self { target, connection: Mutex::new(None), shutdown_deadline }
    }

    pub fn address(&self) -> &str {
        &self.target.address
    }

    /// Returns the reason of the last failure if the batch is lost.
    pub async fn deliver(&self, batch: Vec<SpanData>) -> Result<(), String> {
        let resource = ResourceAttributesWithSchema {
            attributes: self.target.resource.clone().into(),
            schema_url: None,
        };
        let message =
            ExportTraceServiceRequest { resource_spans: group_spans_by_resource_and_scope(batch, &resource) };

        let begun = Instant::now();
        let mut pause = FIRST_RETRY_DELAY;
        loop {
            let is_last = self.shutdown_deadline.borrow().is_some();
            let attempt = tokio::select! {
                biased;
                attempt = timeout(EXPORT_TIMEOUT, self.export(message.clone())) => attempt.ok(),
                () = async { sleep_until(self.shutdown_begun().await).await } => None,
            };
            let status = match attempt {
                Some(Ok(())) => return Ok(()),
                Some(Err(status)) => status,
                None => return Err("timed out waiting for the collector".to_owned()),
            };

            if !is_retryable(&status) || is_last || begun.elapsed() + pause > EXPORT_TIMEOUT {
                return Err(describe(&status));
            }
            tokio::select! {
                () = sleep(pause) => {}
                _ = self.shutdown_begun() => {}
            }
            pause *= 2;
        }
    }

    /// Waits until shutdown begins, and returns its deadline.
    async fn shutdown_begun(&self) -> Instant {
        let deadline = self
            .shutdown_deadline
            .clone()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|deadline| *deadline);
        deadline.unwrap_or_else(Instant::now)
    }

    async fn export(&self, message: ExportTraceServiceRequest) -> Result<(), Status> {
        let kept = self.connection.lock().take();
        let channel = match kept {
            Some(channel) => channel,
            None => self.target.channel().map_err(Status::from_error)?,
        };

        let request = Request::from_parts(self.target.metadata(), Extensions::new(), message);
        TraceServiceClient::new(channel.clone().map_response(decodable)).export(request).await?;
        *self.connection.lock() = Some(channel);
        Ok(())
    }
}

/// Removes what tonic 0.14 cannot decode. It panics on status details that are not base64, which would abort the member. It
/// also takes a proxy's error page for a message, and then ignores the HTTP status.
fn decodable(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().remove(Status::GRPC_STATUS_DETAILS);
    if response.status() != StatusCode::OK {
        return response.map(|_| Body::empty());
    }

    response.map(|body| {
        Body::new(body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                trailers.remove(Status::GRPC_STATUS_DETAILS);
            }
            frame
        }))
    })
}

/// A status has a source if the connection failed. `ResourceExhausted` is permanent, because it can mean that the batch is too
/// large.
fn is_retryable(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, Unavailable};
    status.source().is_some()
        || matches!(
            status.code(),
            Cancelled | DeadlineExceeded | Aborted | OutOfRange | Unavailable | DataLoss
        )
}

fn describe(status: &Status) -> String {
    match std::iter::successors(status.source(), |&error| error.source()).last() {
        Some(cause) => cause.to_string(),
        None => format!("the collector returned gRPC status {}: {}", status.code() as i32, status.message()),
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Target {
    /// Returns a channel that connects when it is first used.
    fn channel(&self) -> Result<Channel, Box<dyn Error + Send + Sync>> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address))?
            .origin(format!("{scheme}://{}", self.address).parse()?)
            .user_agent(concat!("retcd/", env!("CARGO_PKG_VERSION")))?;

        let target = self.clone();
        Ok(endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| target.clone().connect())))
    }

    async fn connect(self) -> io::Result<TokioIo<Box<dyn Stream>>> {
        let socket = dns::dial::connect(&self.address).await?;
        let _ = socket.set_nodelay(true);

        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        let stream: Box<dyn Stream> = match &self.tls {
            Some(connector) => Box::new(connector.connect(socket, host).await?),
            None => Box::new(socket),
        };
        Ok(TokioIo::new(stream))
    }

    /// Leaves out headers that HTTP cannot carry.
    fn metadata(&self) -> MetadataMap {
        let headers = self.headers.iter().filter_map(|(name, value)| {
            Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?))
        });
        MetadataMap::from_headers(headers.collect())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::rc::Rc;

    use http2::{Field, Head};
    use tokio::net::TcpListener;
    use tokio::task::{LocalSet, spawn_local};

    use super::*;

    /// Closes the first connection, and sends an error page on the second. On the third, accepts one batch and rejects the next.
    /// The details of each status are malformed.
    async fn serve(listener: TcpListener) {
        drop(listener.accept().await.unwrap());
        let details = || Field::new("grpc-status-details-bin", "not base64!");

        let (socket, _) = listener.accept().await.unwrap();
        spawn_local(async move {
            let mut proxy = http2::server::Connection::new(socket, &[], http2::Config::default());
            while let Some(mut request) = poll_fn(|cx| proxy.poll_accept(cx)).await {
                spawn_local(async move {
                    while request.body.data().await.is_some() {}
                    request.respond.send_head(&Rc::new(Head::response(503).with(details())), false).unwrap();
                    request.respond.send_data("<html>".into(), true).unwrap();
                });
            }
        });

        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = http2::server::Connection::new(socket, &[], http2::Config::default());

        let mut codes = ["0", "8"].into_iter();
        while let Some(mut request) = poll_fn(|cx| connection.poll_accept(cx)).await {
            let code = codes.next().expect("a rejected batch is not sent again");
            spawn_local(async move {
                while request.body.data().await.is_some() {}
                assert_eq!(request.head.get("api-key"), Some(&b"a b"[..]));

                let head = Head::response(200).with(Field::new("content-type", "application/grpc"));
                let trailers = Head::trailers()
                    .with(Field::new("grpc-status", code))
                    .with(Field::new("grpc-message", "full"))
                    .with(details());
                let empty_message = vec![0; 5].into();
                request.respond.send_all(&Rc::new(head), empty_message, &Rc::new(trailers)).unwrap();
            });
        }
    }

    #[tokio::test]
    async fn a_lost_connection_or_an_error_page_is_retried_and_a_rejection_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let headers =
            [("api-key", "a b"), ("broken", "a\nb")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let (_running, deadline) = watch::channel(None);
        let collector = Collector::new(
            Target { address, resource: Vec::new(), headers: headers.into(), tls: None },
            deadline,
        );

        let work = async {
            spawn_local(serve(listener));
            assert_eq!(collector.deliver(Vec::new()).await, Ok(()));
            assert_eq!(
                collector.deliver(Vec::new()).await.unwrap_err(),
                "the collector returned gRPC status 8: full"
            );
        };
        LocalSet::new().run_until(work).await;
    }
}
