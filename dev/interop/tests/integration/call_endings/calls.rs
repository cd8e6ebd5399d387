//! Makes one call over gRPC or JSON, and describes how it ends.

use std::future::poll_fn;
use std::rc::Rc;

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http2::{Body, Field, Head};
use interop::cluster::WAIT_TIMEOUT;
use json_api::answer::Generation;
use json_api::routes;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Clients treat a broken connection like the code `Unavailable`. Which of the two a stopping member causes first is a
/// race in etcd, whose gateway also quotes the error of its internal connection.
const INTERRUPTED: &str = "interrupted, so the client may try another member";

#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Grpc,
    Json,
}

pub struct Call {
    pub name: &'static str,
    /// The path in the JSON API.
    path: String,
    request: String,
    requires_leader: bool,
}

impl Call {
    pub fn new(name: &'static str, path: &str, request: &Value) -> Self {
        Self { name, path: format!("/v3/{path}"), request: request.to_string(), requires_leader: false }
    }

    pub fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    pub fn requiring_leader(self) -> Self {
        Self { requires_leader: true, ..self }
    }

    /// Sends the request on a connection of its own. The result describes the end of the call.
    pub async fn start(
        &self,
        protocol: Protocol,
        authority: &str,
    ) -> anyhow::Result<LocalBoxFuture<'static, String>> {
        let socket = TcpStream::connect(authority).await?;
        let ending = match protocol {
            Protocol::Grpc => grpc_ending(self.send_grpc(socket, authority).await?).boxed_local(),
            Protocol::Json => json_ending(self.send_json(socket, authority).await?).boxed_local(),
        };

        let limited = tokio::time::timeout(WAIT_TIMEOUT, ending);
        Ok(limited.map(|ending| ending.unwrap_or_else(|_| "never ends".to_owned())).boxed_local())
    }

    async fn send_grpc(&self, socket: TcpStream, authority: &str) -> anyhow::Result<Body> {
        let route = routes::find(&self.path).with_context(|| format!("no route for {}", self.path))?;
        let message = Generation::Second.decode(route.request, self.request.as_bytes())?;
        let head = Head::request("POST", "http", authority, &route.method)
            .with(Field::new("content-type", "application/grpc"))
            .with(Field::new("te", "trailers"))
            .with(Field::new("hasleader", self.requires_leader.to_string()));

        let (requests, connection) = http2::client::connect(socket, http2::Config::default());
        tokio::task::spawn_local(connection);
        let (body, mut sender) = requests.open(&Rc::new(head), false).await?;
        sender.send_data(bench::wire::frame_raw(&message), true)?;
        Ok(body)
    }

    async fn send_json(&self, mut socket: TcpStream, authority: &str) -> anyhow::Result<TcpStream> {
        let Self { path, request, requires_leader, .. } = self;
        let text = format!(
            "POST {path} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\nGrpc-Metadata-Hasleader: {requires_leader}\r\n\
             Content-Length: {}\r\n\r\n{request}",
            request.len()
        );
        socket.write_all(text.as_bytes()).await?;
        Ok(socket)
    }
}

/// Describes the last headers of a call: its trailers, or the headers of a response that has nothing else.
async fn grpc_ending(mut body: Body) -> String {
    let Ok(head) = poll_fn(|cx| body.poll_head(cx)).await else { return INTERRUPTED.to_owned() };
    while let Some(data) = poll_fn(|cx| body.poll_data(cx)).await {
        if data.is_err() {
            return INTERRUPTED.to_owned();
        }
    }

    let (place, last) = body.take_trailers().map_or(("headers", head), |trailers| ("trailers", trailers));
    let describe =
        |field: &Field| format!("{}={:?}", text(field.name()), without_cause(&text(field.value())));
    format!("{place}: {}", last.fields().map(describe).collect::<Vec<_>>().join(", "))
}

/// Describes the HTTP status, and the last line of the body.
async fn json_ending(mut socket: TcpStream) -> String {
    let mut response = Vec::new();
    // A reset shows as an incomplete response.
    let _ = socket.read_to_end(&mut response).await;
    let Some(answer) = interop::http::parse(&response) else { return INTERRUPTED.to_owned() };

    let last_line = text(&answer.body).lines().last().map(serde_json::from_str::<Value>);
    let Some(Ok(last_line)) = last_line else { return format!("HTTP {}, without JSON", answer.status) };
    let error = last_line.get("error").unwrap_or(&last_line);
    let (Some(code), Some(message)) = (error["code"].as_u64(), error["message"].as_str()) else {
        return format!("HTTP {}, ending with a result", answer.status);
    };

    let is_interruption = message == "etcdserver: server stopped" || !message.starts_with("etcdserver: ");
    if code == 14 && is_interruption {
        return INTERRUPTED.to_owned();
    }
    format!("HTTP {}, ending with code {code}: {}", answer.status, without_cause(message))
}

/// Removes the guess at the cause of a timeout, which depends on when a connection between the members broke.
fn without_cause(message: &str) -> String {
    message.split(", possibly due to").next().unwrap_or_default().to_owned()
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(bytes.as_ref()).into_owned()
}
