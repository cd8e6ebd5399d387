//! An in-memory mock of the S3 operations that an archive needs, on loopback, with fault injection.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use md5::{Digest as _, Md5};
use tokio::net::TcpListener;

/// A fault to inject into the next request.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Respond with this status and error code.
    Status(u16, &'static str),
    /// Respond with this status and body, without executing the request.
    Body(u16, &'static [u8]),
    /// Execute the request, then close the connection without a response.
    Lost,
    /// Truncate the response body after at most this many bytes.
    Cut(usize),
    /// Never respond.
    Hang,
    /// Respond normally.
    None,
}

/// How the server handles a conditional write.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Conditions {
    #[default]
    Kept,
    /// It ignores the condition, and overwrites the object.
    Ignored,
    /// It rejects the condition as unsupported.
    Refused,
}

#[derive(Default)]
struct State {
    conditions: Conditions,
    /// If set, listings are ordered by a hash of this number and the key.
    shuffle: Option<u8>,
    objects: BTreeMap<String, Bytes>,
    uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
    inject: VecDeque<Fault>,
    requests: Vec<String>,
    /// The URI and the headers of the last request.
    last: (Uri, HeaderMap),
    /// The bucket's region, and the status for requests that are signed for another one.
    region: Option<(&'static str, u16)>,
}

/// A server with one bucket.
#[derive(Clone)]
pub struct S3 {
    state: Arc<Mutex<State>>,
    url: String,
}

pub const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "secret")];

impl S3 {
    /// Starts the server on the current runtime.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = Self { state: Arc::default(), url: format!("http://{address}") };
        let state = server.state.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = state.clone();
                let service = service_fn(move |request| answer(state.clone(), request));
                let connection = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service);
                tokio::spawn(connection);
            }
        });
        server
    }

    /// Returns the URL of the archive at `path` in the bucket.
    pub fn archive(&self, path: &str) -> String {
        format!("s3://bucket/{path}?endpoint={}", self.url)
    }

    pub fn inject(&self, inject: impl IntoIterator<Item = Fault>) {
        self.state.lock().unwrap().inject.extend(inject);
    }

    pub fn set_conditions(&self, conditions: Conditions) {
        self.state.lock().unwrap().conditions = conditions;
    }

    /// Makes the server list in an order of its own, as Storj does.
    pub fn shuffle(&self, seed: u8) {
        self.state.lock().unwrap().shuffle = Some(seed);
    }

    /// Returns the server's URL, `http://address`.
    pub fn endpoint(&self) -> &str {
        &self.url
    }

    pub fn set_region(&self, region: &'static str, status: u16) {
        self.state.lock().unwrap().region = Some((region, status));
    }

    /// Adds an object with any key.
    pub fn insert(&self, key: &str) {
        self.state.lock().unwrap().objects.insert(key.to_owned(), Bytes::new());
    }

    /// The URI and the headers of the last request.
    pub fn last_request(&self) -> (Uri, HeaderMap) {
        self.state.lock().unwrap().last.clone()
    }

    pub fn objects(&self) -> Vec<String> {
        self.state.lock().unwrap().objects.keys().cloned().collect()
    }

    /// Returns the method and path of each request so far.
    pub fn requests(&self) -> Vec<String> {
        self.state.lock().unwrap().requests.clone()
    }
}

type Answer = Response<Bytes>;

async fn answer(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> Result<Response<BoxBody<Bytes, Lost>>, Lost> {
    let (parts, body) = request.into_parts();
    let body = body.collect().await.map_err(|_| Lost)?.to_bytes();
    let (inject, mut answer) = {
        let mut state = state.lock().unwrap();
        state.requests.push(format!("{} {}", parts.method, parts.uri.path()));
        state.last = (parts.uri.clone(), parts.headers.clone());
        match state.inject.pop_front().unwrap_or(Fault::None) {
            inject @ Fault::Status(status, code) => {
                let text = format!(
                    "<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>no - no</Message></Error>"
                );
                (inject, reply(status, text))
            }
            inject @ Fault::Body(status, body) => (inject, reply(status, body)),
            inject => (inject, state.admit(&parts, body)),
        }
    };
    match inject {
        Fault::Lost => Err(Lost),
        Fault::Hang => std::future::pending().await,
        Fault::Cut(length) if length < answer.body().len() => {
            let whole = answer.body().len();
            answer.headers_mut().insert("content-length", whole.into());
            Ok(answer.map(|body| {
                let frames = stream::iter([Ok(Frame::data(body.slice(..length))), Err(Lost)]);
                // `hyper` flushes its buffer only when the body is not ready.
                let frames = frames.then(async |frame| {
                    tokio::task::yield_now().await;
                    frame
                });
                BoxBody::new(StreamBody::new(frames))
            }))
        }
        _ => Ok(answer.map(|body| Full::new(body).map_err(Lost::from).boxed())),
    }
}

/// An error that makes the server close the connection.
#[derive(Debug)]
pub struct Lost;

impl std::fmt::Display for Lost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("lost")
    }
}

impl std::error::Error for Lost {}

impl From<Infallible> for Lost {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

fn reply(status: u16, body: impl Into<Bytes>) -> Answer {
    let response = Response::builder().status(StatusCode::from_u16(status).unwrap()).header("etag", "\"e\"");
    response.header("last-modified", "Sun, 20 Dec 2026 07:25:03 GMT").body(body.into()).unwrap()
}

fn authorization(parts: &http::request::Parts) -> &str {
    parts.headers.get("authorization").and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn has_signed_checksum(parts: &http::request::Parts, body: &[u8]) -> bool {
    // Hashing large parts without optimisation takes too long.
    let is_right = |checksum| body.len() > 1 << 20 || checksum == BASE64.encode(Md5::digest(body));
    authorization(parts).contains("content-md5;")
        && parts.headers.get("content-md5").cloned().is_some_and(is_right)
}

/// The object, from the offset that the request asks for.
fn range(parts: &http::request::Parts, object: &Bytes) -> Answer {
    let Some(range) = parts.headers.get("range") else { return reply(200, object.clone()) };
    let start: usize =
        range.to_str().unwrap().trim_start_matches("bytes=").split('-').next().unwrap().parse().unwrap();
    let mut answer = reply(206, object.slice(start..));
    let range = format!("bytes {start}-{}/{}", object.len() - 1, object.len());
    answer.headers_mut().insert("content-range", range.parse().unwrap());
    answer
}

impl State {
    /// Answers a request, unless it is refused.
    fn admit(&mut self, parts: &http::request::Parts, body: Bytes) -> Answer {
        if !authorization(parts).contains("Credential=test/") {
            return reply(403, "<Error><Code>InvalidAccessKeyId</Code></Error>");
        }
        match self.region.filter(|(region, _)| !authorization(parts).contains(&format!("/{region}/s3/"))) {
            None => self.serve(parts, body),
            // MinIO's response to a wrong region.
            Some((region, 400)) => reply(
                400,
                format!("<Error><Code>AuthorizationHeaderMalformed</Code><Region>{region}</Region></Error>"),
            ),
            Some((region, status)) => {
                let mut answer = reply(status, "<Error><Code>PermanentRedirect</Code></Error>");
                answer.headers_mut().insert("x-amz-bucket-region", region.parse().unwrap());
                answer
            }
        }
    }

    fn serve(&mut self, parts: &http::request::Parts, body: Bytes) -> Answer {
        let query: BTreeMap<String, String> =
            url::form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes())
                .into_owned()
                .collect();
        let Some(path) = parts.uri.path().strip_prefix("/bucket") else {
            return reply(404, "<Error><Code>NoSuchBucket</Code></Error>");
        };
        let key = path.trim_start_matches('/').to_owned();
        let missing = || reply(404, "<Error><Code>NoSuchKey</Code></Error>");
        let upload = query.get("uploadId");
        match (&parts.method, upload) {
            (&Method::GET, _) if key.is_empty() => self.list(&query),
            (&Method::GET | &Method::HEAD, _) => {
                self.objects.get(&key).map_or_else(missing, |object| range(parts, object))
            }
            // Amazon's rule for buckets with Object Lock.
            (&Method::PUT, _) if !has_signed_checksum(parts, &body) => reply(
                400,
                "<Error><Code>InvalidRequest</Code><Message>Content-MD5 is required</Message></Error>",
            ),
            (&Method::PUT, Some(upload)) => {
                let number = query["partNumber"].parse().unwrap();
                self.uploads.get_mut(upload).unwrap().insert(number, body);
                reply(200, "")
            }
            (&Method::PUT, None) => {
                match self.conditions {
                    _ if !parts.headers.contains_key("if-none-match") => {}
                    Conditions::Refused => return reply(501, "<Error><Code>NotImplemented</Code></Error>"),
                    Conditions::Kept if self.objects.contains_key(&key) => {
                        return reply(412, "<Error><Code>PreconditionFailed</Code></Error>");
                    }
                    Conditions::Kept | Conditions::Ignored => {}
                }
                self.objects.insert(key, body);
                reply(200, "")
            }
            (&Method::POST, None) if query.contains_key("uploads") => {
                let id = self.uploads.len().to_string();
                self.uploads.insert(id.clone(), BTreeMap::new());
                reply(
                    200,
                    format!(
                        "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
                    ),
                )
            }
            (&Method::POST, Some(upload)) => {
                let Some(parts) = self.uploads.remove(upload) else {
                    return reply(404, "<Error><Code>NoSuchUpload</Code></Error>");
                };
                // Cloudflare R2's rule.
                if parts.values().rev().skip(1).any(|part| part.len() != parts[&1].len()) {
                    return reply(400, "<Error><Code>InvalidPart</Code></Error>");
                }
                self.objects.insert(key, parts.into_values().collect::<Vec<_>>().concat().into());
                reply(
                    200,
                    "<CompleteMultipartUploadResult><ETag>\"e\"</ETag></CompleteMultipartUploadResult>",
                )
            }
            (&Method::DELETE, upload) => {
                match upload {
                    Some(upload) => drop(self.uploads.remove(upload)),
                    None => drop(self.objects.remove(&key)),
                }
                reply(204, "")
            }
            _ => reply(501, "<Error><Code>NotImplemented</Code></Error>"),
        }
    }

    /// Lists two objects per page, so that clients must paginate.
    fn list(&self, query: &BTreeMap<String, String>) -> Answer {
        let prefix = query.get("prefix").cloned().unwrap_or_default();
        let after = query.get("continuation-token").or(query.get("start-after")).cloned().unwrap_or_default();
        let rank = |key: &str| match self.shuffle {
            Some(seed) if !key.is_empty() => Md5::digest(format!("{seed}{key}")).to_vec(),
            _ => key.as_bytes().to_vec(),
        };
        let mut found: Vec<_> = self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(&prefix) && rank(key) > rank(&after))
            .collect();
        found.sort_by_cached_key(|(key, _)| rank(key));
        let mut found = found.into_iter();
        let most = query.get("max-keys").map_or(2, |most| most.parse::<usize>().unwrap().min(2));
        let page: Vec<_> = found.by_ref().take(most).collect();
        let mut text = String::from("<ListBucketResult>");
        if found.next().is_some() {
            let _ = write!(text, "<NextContinuationToken>{}</NextContinuationToken>", page[most - 1].0);
        }
        for (key, object) in page {
            let _ = write!(
                text,
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-12-20T07:25:03.000Z</LastModified>\
                 <ETag>\"e\"</ETag></Contents>",
                object.len()
            );
        }
        reply(200, text + "</ListBucketResult>")
    }
}
