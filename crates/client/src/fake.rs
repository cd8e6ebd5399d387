//! Fake members for tests. They are connected through in-memory streams, so tests with a paused clock do not depend on
//! the machine's speed.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::connection::Pool;
use crate::{Client, Code, Credentials, Options};

/// The streaming methods, whose calls stay open after a response.
const STREAMS: [&str; 2] = ["LeaseKeepAlive", "Watch"];

/// A request message received by a fake member.
pub(crate) struct Call<'a> {
    /// The index of the member that received it.
    pub member: usize,
    /// The number of earlier gRPC calls on its connection. All messages of a stream have the same number.
    pub number: usize,
    pub method: &'a str,
    headers: &'a HeaderMap,
    message: Bytes,
}

impl Call<'_> {
    pub fn request<M: Message + Default>(&self) -> M {
        M::decode(self.message.clone()).unwrap()
    }

    /// Returns a request header, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// A fake member's reaction to a request message.
pub(crate) enum Reply {
    Message(Vec<u8>),
    /// Sends the message after a delay.
    Late(Duration, Vec<u8>),
    Fail(Code, &'static str),
    Silence,
}

pub(crate) fn say(message: &impl Message) -> Reply {
    Reply::Message(message.encode_to_vec())
}

/// Creates a client with password credentials, connected to `members` fake members that reply as `script` decides.
pub(crate) async fn client<F>(members: usize, script: F) -> Client
where
    F: Fn(&Call<'_>) -> Reply + Send + Sync + 'static,
{
    let script = Arc::new(script);
    let mut streams = Vec::new();
    for member in 0..members {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let script = script.clone();
        let calls = AtomicUsize::new(0);
        let service = service_fn(move |request| {
            let number = calls.fetch_add(1, Ordering::Relaxed);
            let (answers, queue) = mpsc::unbounded_channel();
            tokio::spawn(serve(member, number, request, answers, script.clone()));
            let mut response = Response::new(StreamBody::new(UnboundedReceiverStream::new(queue)));
            response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
            async { Ok::<_, Infallible>(response) }
        });
        let mut server = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.timer(TokioTimer::new()).serve_connection(TokioIo::new(theirs), service));
        streams.push(ours);
    }
    let credentials = Credentials::Password { name: "u".to_owned(), password: "p".to_owned() };
    let options =
        Options { credentials, max_send_bytes: 1 << 20, max_receive_bytes: 1 << 20, ..Options::new(["m"]) };
    Client::new(options, Pool::over(streams).await)
}

type Answers = UnboundedSender<Result<Frame<Bytes>, Infallible>>;

async fn serve(
    member: usize,
    number: usize,
    request: Request<Incoming>,
    answers: Answers,
    script: Arc<impl Fn(&Call<'_>) -> Reply>,
) {
    let (head, mut body) = request.into_parts();
    let method = head.uri.path().rsplit('/').next().unwrap();
    // Ignore send errors: the client may have dropped the call.
    let send = |frame| drop(answers.send(Ok(frame)));
    let end = |code: Code, text: &'static str| {
        let status =
            [("grpc-status", (code as i32).into()), ("grpc-message", HeaderValue::from_static(text))];
        let trailers = status.into_iter().map(|(name, value)| (name.parse().unwrap(), value));
        send(Frame::trailers(trailers.collect()));
    };
    let mut received = BytesMut::new();
    while let Some(Ok(frame)) = body.frame().await {
        received.extend(frame.into_data());
        while let Some(length) = received.get(1..5).map(|mut length| length.get_u32() as usize)
            && received.len() >= 5 + length
        {
            let message = received.split_to(5 + length).freeze().slice(5..);
            let call = Call { member, number, method, headers: &head.headers, message };
            let reply = match script(&call) {
                Reply::Late(delay, message) => {
                    tokio::time::sleep(delay).await;
                    Reply::Message(message)
                }
                reply => reply,
            };
            match reply {
                Reply::Message(message) => {
                    let mut data = BytesMut::new();
                    data.put_u8(0);
                    data.put_u32(message.len() as u32);
                    data.put_slice(&message);
                    send(Frame::data(data.freeze()));
                    if !STREAMS.contains(&method) {
                        return end(Code::Ok, "");
                    }
                }
                Reply::Fail(code, text) => return end(code, text),
                Reply::Late(..) | Reply::Silence => {}
            }
        }
    }
    // The client has finished sending but is still waiting, so keep the response open.
    answers.closed().await;
}
