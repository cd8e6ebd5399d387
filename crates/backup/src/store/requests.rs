//! Counts requests by the classes that object storage bills.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use http::{Method, Request};

use super::clock::StorageClock;

/// How many requests a [`Store`](super::Store) has made since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// PUT and POST requests, including each step of a multipart upload.
    pub put: u64,
    /// GET and HEAD requests for objects.
    pub get: u64,
    /// Pages of listings.
    pub list: u64,
    /// Deletions and aborted uploads.
    pub delete: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Put,
    Get,
    List,
    Delete,
}

impl RequestKind {
    pub fn of<B>(request: &Request<B>) -> Self {
        let has = |pair: &str| request.uri().query().is_some_and(|query| query.split('&').any(|p| p == pair));
        match *request.method() {
            Method::GET if has("list-type=2") || has("comp=list") => Self::List,
            Method::GET | Method::HEAD => Self::Get,
            Method::DELETE => Self::Delete,
            // On Azure, objects are deleted with a POST to the batch API.
            Method::POST if has("comp=batch") => Self::Delete,
            _ => Self::Put,
        }
    }
}

/// Returns whether a request completes a multipart upload.
pub(super) fn completes_upload<B>(request: &Request<B>) -> bool {
    let mut pairs = request.uri().query().unwrap_or_default().split('&');
    match *request.method() {
        Method::POST => pairs.any(|pair| pair.starts_with("uploadId=")),
        Method::PUT => pairs.any(|pair| pair == "comp=blocklist"),
        _ => false,
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    requests: [AtomicU64; 4],
    /// Every response that is counted also shows the storage's time.
    pub clock: StorageClock,
}

impl Counters {
    pub fn add(&self, kind: RequestKind) {
        self.requests[kind as usize].fetch_add(1, Relaxed);
    }

    pub fn totals(&self) -> Requests {
        let total = |kind: RequestKind| self.requests[kind as usize].load(Relaxed);
        Requests {
            put: total(RequestKind::Put),
            get: total(RequestKind::Get),
            list: total(RequestKind::List),
            delete: total(RequestKind::Delete),
        }
    }
}
