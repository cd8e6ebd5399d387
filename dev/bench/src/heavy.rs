//! Clients that send very large requests or fetch very large responses, over gRPC or the JSON gateway.
//!
//! Each client has its own connection and discards the responses, so that the load generator stays small. The JSON clients
//! speak HTTP/1.1 without TLS. All functions need a single-threaded runtime; see [`crate::wire`].

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::wire::{Channel, Method, frame};

/// The size of a large value. It is a multiple of three, so that its base64 form needs no padding.
const VALUE_BYTES: usize = 999_999;
const LIST_KEYS: usize = 2000;
const LIST_VALUE_BYTES: usize = 10_000;
/// The number of listed keys that are written concurrently.
const FILL_CALLS: usize = 20;
/// A request for the keys from `list/` to `list0`.
const JSON_LIST: &str = r#"{"key":"bGlzdC8=","range_end":"bGlzdDA="}"#;

/// A kind of heavy request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heavy {
    /// A put of 1 MB over gRPC.
    Put,
    /// A put of 1 MB through the JSON gateway.
    JsonPut,
    /// A list of 20 MB over gRPC. It needs [`fill_list`].
    List,
    /// A list of 20 MB through the JSON gateway. It needs [`fill_list`].
    JsonList,
}

impl Heavy {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Put, Self::JsonPut, Self::List, Self::JsonList];

    /// Returns whether the request goes to the JSON gateway.
    pub fn is_json(self) -> bool {
        matches!(self, Self::JsonPut | Self::JsonList)
    }

    /// Returns whether the request is a list.
    pub fn is_list(self) -> bool {
        matches!(self, Self::List | Self::JsonList)
    }

    /// Runs `clients` clients. Each sends one request at a time, as long as `more` returns true for the number of
    /// requests that it has completed. Returns the total number of requests, or the first error.
    pub async fn run(
        self,
        address: &str,
        clients: usize,
        more: impl Fn(usize) -> bool,
    ) -> anyhow::Result<usize> {
        let request = self.request(address);
        let client = async || {
            let mut done = 0;
            while more(done) {
                let received = match self.is_json() {
                    true => post(address, &request).await?,
                    false => self.call(address, request.clone()).await?,
                };
                let least = match self {
                    Self::Put | Self::JsonPut => 0,
                    Self::List => LIST_KEYS * LIST_VALUE_BYTES,
                    Self::JsonList => LIST_KEYS * LIST_VALUE_BYTES / 3 * 4,
                };
                ensure!(received > least, "a response has only {received} bytes");
                done += 1;
            }
            Ok(done)
        };
        Ok(try_join_all((0..clients).map(|_| client())).await?.into_iter().sum())
    }

    /// Returns the framed gRPC message, or the whole HTTP request.
    fn request(self, address: &str) -> Bytes {
        let http = |method: &str, body: &str| {
            let head = format!("POST /v3/kv/{method} HTTP/1.1\r\nHost: {address}\r\nConnection: close");
            format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into()
        };
        match self {
            Self::Put => frame(&put("large".to_owned(), VALUE_BYTES)),
            Self::JsonPut => {
                http("put", &format!(r#"{{"key":"bGFyZ2U=","value":"{}"}}"#, "dnZ2".repeat(VALUE_BYTES / 3)))
            }
            Self::List => {
                frame(&RangeRequest { key: "list/".into(), range_end: "list0".into(), ..Default::default() })
            }
            Self::JsonList => http("range", JSON_LIST),
        }
    }

    /// Makes one gRPC call, and returns the size of the response.
    async fn call(self, address: &str, request: Bytes) -> anyhow::Result<usize> {
        let path = if self.is_list() { "/etcdserverpb.KV/Range" } else { "/etcdserverpb.KV/Put" };
        // Keep the channel until the end. Dropping it sends GOAWAY, and the server may then close the connection early.
        let channel = Channel::connect(address).await?;
        let mut call = channel.open(&Method::new(address, path)?).await?;
        call.send_frame(request)?;
        call.half_close()?;
        let mut received = 0;
        while let Some(chunk) = call.chunk().await? {
            received += chunk.len();
        }
        Ok(received)
    }
}

/// Returns a put of `value_bytes` bytes.
pub fn put(key: String, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

/// Writes the keys that the lists read.
pub(crate) async fn fill_list(address: &str) -> anyhow::Result<()> {
    let (channel, method) = (Channel::connect(address).await?, Method::new(address, "/etcdserverpb.KV/Put")?);
    let write = async |first: usize| {
        for number in (first..LIST_KEYS).step_by(FILL_CALLS) {
            channel.call_unread(&method, &put(format!("list/{number:04}"), LIST_VALUE_BYTES)).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..FILL_CALLS).map(write)).await.map(drop)
}

/// Sends one HTTP request, and returns the size of the response.
async fn post(address: &str, request: &[u8]) -> anyhow::Result<usize> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(request).await?;
    let mut status = [0; 12];
    socket.read_exact(&mut status).await.context("no response")?;
    ensure!(status.ends_with(b" 200"), "the response starts with {}", String::from_utf8_lossy(&status));
    let (mut buffer, mut received) = (vec![0; 64 << 10], 0);
    loop {
        match socket.read(&mut buffer).await? {
            0 => return Ok(received),
            count => received += count,
        }
    }
}
