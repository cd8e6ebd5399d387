//! A read-only S3 server on loopback that has one fault at a time, and remembers which requests a command makes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, LazyLock, Mutex};

use backup::store::{Missing, Retries, Store};
use bytes::Bytes;

/// Small enough that the listing of the log objects has several pages.
const SMALL_PAGE: usize = 5;
/// The page of S3, for an archive that has more objects than that.
pub const LARGE_PAGE: usize = 1000;
/// More than any object of the archive may have.
static PADDING: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; 17 << 20]);

/// Loading the system's CAs would take longer than a case.
const ANY_CA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tls/tests/data/v1-ca.crt");

pub type Objects = BTreeMap<String, Bytes>;

/// A bad reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    ServerError,
    /// Status 200 with an error document, as S3 can send.
    LateError,
    StrangersPage,
    StrangersNotFound,
    /// The connection closes in the middle of the body.
    Interrupted,
    /// The first half of the body, with headers that match it.
    Truncated,
    /// A listing that says that it is truncated, and has no token.
    WithoutToken,
    /// A listing that silently lacks its last object.
    Omitting,
    /// A listing in descending order.
    Unsorted,
    /// The storage's own reply for a missing object.
    NoSuchKey,
    /// The most similar other object.
    Swapped,
    Oversized,
}

#[derive(Clone, Debug)]
pub enum Fault {
    /// The reply to this request after `skipped` right ones. A persistent one also applies to all later requests for the
    /// same object or folder.
    Reply {
        request: String,
        reply: Reply,
        skipped: usize,
        is_persistent: bool,
    },
    Removed(String),
}

impl Fault {
    /// Returns whether a client cannot tell the fault from a missing or damaged object.
    pub fn looks_like_loss(&self) -> bool {
        match self {
            Self::Reply { reply, is_persistent, .. } => {
                *is_persistent && matches!(reply, Reply::Omitting | Reply::NoSuchKey | Reply::Swapped)
            }
            Self::Removed(_) => true,
        }
    }

    /// Returns whether the fault leaves the replies to these requests as they are.
    pub fn spares(&self, requests: &BTreeSet<String>) -> bool {
        matches!(self, Self::Reply { request, .. } if !requests.contains(request))
    }

    pub fn is_always_unsorted(&self) -> bool {
        matches!(self, Self::Reply { reply: Reply::Unsorted, is_persistent: true, .. })
    }

    pub fn kind(&self) -> String {
        match self {
            Self::Reply { reply, .. } => format!("{reply:?}"),
            Self::Removed(_) => "Removed".to_owned(),
        }
    }
}

struct State {
    objects: Objects,
    fault: Option<Fault>,
    /// How often each request was made since the fault was set. A request is an object's name, or `?` and a prefix.
    requests: BTreeMap<String, usize>,
    /// The number of the current case. Requests of an earlier one can still be on their way.
    case: usize,
}

pub struct Server {
    address: String,
    state: Arc<Mutex<State>>,
}

struct Response {
    status: u16,
    header: &'static str,
    body: Vec<u8>,
    /// Follows the body.
    padding: &'static [u8],
    /// The length of the body according to the headers, without the padding.
    declared_len: usize,
}

impl Response {
    fn new(status: u16, header: &'static str, body: impl Into<Vec<u8>>) -> Self {
        let body = body.into();
        Self { status, header, declared_len: body.len(), body, padding: &[] }
    }

    fn object(content: &[u8]) -> Self {
        Self::new(200, "etag: \"e\"", content)
    }

    fn error(status: u16, code: &str) -> Self {
        Self::new(status, "content-type: application/xml", format!("<Error><Code>{code}</Code></Error>"))
    }
}

impl Server {
    /// The server's threads end with the process.
    pub fn start(objects: &Objects) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = State { objects: objects.clone(), fault: None, requests: BTreeMap::new(), case: 0 };
        let server =
            Self { address: listener.local_addr().unwrap().to_string(), state: Arc::new(Mutex::new(state)) };

        let state = server.state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = state.clone();
                std::thread::spawn(move || serve(client, &state));
            }
        });
        server
    }

    /// Begins a new case, and returns a client for it.
    pub fn with_fault(&self, fault: Option<Fault>) -> Store {
        let mut state = self.state.lock().unwrap();
        state.fault = fault;
        state.requests.clear();
        state.case += 1;

        let url = format!("s3://case{}?endpoint=http://{}&ca-file={ANY_CA}", state.case, self.address);
        let key = |name: &str| {
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].contains(&name).then(|| "test".to_owned())
        };
        Store::open_with(&url, Missing::Refused, &key, Retries::Immediate).unwrap()
    }

    /// Returns the requests of the last case.
    pub fn requests(&self) -> BTreeSet<String> {
        self.state.lock().unwrap().requests.keys().cloned().collect()
    }

    /// Returns every fault that concerns the requests of the last case.
    pub fn all_faults(&self) -> Vec<Fault> {
        use Reply::*;
        let state = self.state.lock().unwrap();
        let mut faults = Vec::from_iter(state.objects.keys().cloned().map(Fault::Removed));

        for (request, count) in &state.requests {
            let special = if request.starts_with('?') {
                [WithoutToken, Omitting, Unsorted]
            } else {
                [NoSuchKey, Swapped, Oversized]
            };
            let general = [ServerError, LateError, StrangersPage, StrangersNotFound, Interrupted, Truncated];
            for reply in general.into_iter().chain(special) {
                let fault = |skipped, is_persistent| Fault::Reply {
                    request: request.clone(),
                    reply,
                    skipped,
                    is_persistent,
                };
                faults.extend((0..*count).map(|skipped| fault(skipped, false)));
                faults.push(fault(0, true));
            }
        }
        faults
    }
}

fn serve(mut client: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut lines = BufReader::new(client.try_clone()?).lines();

    while let Some(first) = lines.next().transpose()? {
        while lines.next().transpose()?.is_some_and(|header| !header.is_empty()) {}
        let target = first.split(' ').nth(1).unwrap_or_default();
        let Response { status, header, body, padding, declared_len } = state.lock().unwrap().respond(target);

        let head = format!(
            "HTTP/1.1 {status} X\r\n{header}\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\ncontent-length: {}\r\n\r\n",
            declared_len + padding.len()
        );
        client.write_all(&[head.as_bytes(), &body].concat())?;
        client.write_all(padding)?;
        if body.len() < declared_len {
            break;
        }
    }
    client.shutdown(std::net::Shutdown::Both)
}

impl State {
    fn respond(&mut self, target: &str) -> Response {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (bucket, name) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        if bucket != format!("case{}", self.case) {
            return Response::error(404, "NoSuchBucket");
        }

        let parameter = |wanted: &str| {
            let value = query.split('&').find_map(|pair| pair.strip_prefix(wanted)?.strip_prefix('='));
            value.unwrap_or_default().replace("%2F", "/")
        };
        let request = if name.is_empty() { format!("?{}", parameter("prefix")) } else { name.to_owned() };
        let reply = self.bad_reply(&request);

        let mut response = match reply {
            Some(Reply::ServerError) => Response::error(500, "InternalError"),
            Some(Reply::LateError) => Response::error(200, "InternalError"),
            Some(Reply::StrangersPage) => {
                Response::new(200, "content-type: text/html", "<html><body>Welcome</body></html>")
            }
            Some(Reply::StrangersNotFound) => {
                Response::new(404, "content-type: text/plain", "404 page not found\n")
            }
            Some(Reply::NoSuchKey) => Response::error(404, "NoSuchKey"),
            Some(Reply::Swapped) => Response::object(self.most_similar(name)),
            _ if name.is_empty() => self.list(
                &parameter("prefix"),
                &parameter("start-after"),
                &parameter("continuation-token"),
                reply,
            ),
            _ => match self.objects.get(name).filter(|_| !self.is_removed(name)) {
                Some(content) => Response::object(content),
                None => Response::error(404, "NoSuchKey"),
            },
        };

        match reply {
            Some(Reply::Interrupted | Reply::Truncated) => response.body.truncate(response.declared_len / 2),
            Some(Reply::Oversized) => response.padding = &PADDING[..],
            _ => {}
        }
        if reply != Some(Reply::Interrupted) {
            response.declared_len = response.body.len();
        }
        response
    }

    /// Counts a request, and returns the fault that applies to it.
    fn bad_reply(&mut self, request: &str) -> Option<Reply> {
        let count = self.requests.entry(request.to_owned()).or_default();
        *count += 1;

        let Some(Fault::Reply { request: faulty, reply, skipped, is_persistent }) = &self.fault else {
            return None;
        };
        (faulty == request && (*is_persistent || *count == skipped + 1)).then_some(*reply)
    }

    fn is_removed(&self, name: &str) -> bool {
        matches!(&self.fault, Some(Fault::Removed(removed)) if removed == name)
    }

    /// Prefers an object of the same folder and the same entries, which is then of the other timeline.
    fn most_similar(&self, name: &str) -> &[u8] {
        let folder = |name: &str| name.split('/').next().map(str::to_owned);
        let entries = |name: &str| {
            name.split_once("-r").and_then(|(_, rest)| rest.split("-l").next()).map(str::to_owned)
        };

        let others = self.objects.iter().filter(|(other, _)| *other != name);
        others
            .max_by_key(|(other, _)| (folder(other) == folder(name), entries(other) == entries(name)))
            .unwrap()
            .1
    }

    /// A token is the last name of the previous page.
    fn list(&self, prefix: &str, start_after: &str, token: &str, reply: Option<Reply>) -> Response {
        let names = self.objects.keys().filter(|name| name.starts_with(prefix) && !self.is_removed(name));
        let mut names = Vec::from_iter(names.map(String::as_str));
        let is_unsorted = reply == Some(Reply::Unsorted);
        let is_always_unsorted = is_unsorted && self.fault.as_ref().is_some_and(Fault::is_always_unsorted);

        if reply == Some(Reply::Omitting) {
            names.pop();
        }
        let after = if token.is_empty() { start_after } else { token };
        if is_always_unsorted {
            names.reverse();
            names.retain(|name| after.is_empty() || *name < after);
        } else {
            names.retain(|name| *name > after);
        }

        let page_objects = if self.objects.len() > LARGE_PAGE { LARGE_PAGE } else { SMALL_PAGE };
        let mut page = Vec::from_iter(names.iter().copied().take(page_objects));
        let mut text = format!("<ListBucketResult><Prefix>{prefix}</Prefix>");
        if reply == Some(Reply::WithoutToken) {
            page.truncate(page.len() / 2);
            text += "<IsTruncated>true</IsTruncated>";
        } else if page.len() < names.len() {
            let token = page[page.len() - 1];
            text += &format!(
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>"
            );
        }

        if is_unsorted {
            page.sort_by(|one, other| other.cmp(one));
        }
        for name in page {
            let size = self.objects[name].len();
            text += &format!(
                "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
            );
        }
        Response::new(200, "content-type: application/xml", text + "</ListBucketResult>")
    }
}
