//! The layer between `object_store` and the network. It decides which failures the library retries, and repairs the responses
//! that the library handles badly.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use http::StatusCode;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use super::requests::RequestKind;
use super::response::{self, Verdict};
use super::retry::{Retries, is_transient};
use super::transport::http_error;
use super::xml;

/// The number of failed requests after which a command-line tool gives up on a server that has never answered. The
/// address is then probably wrong, and the user is waiting.
const FIRST_CONTACT_FAILURES: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Http {
    next: HttpClient,
    retries: Retries,
    contact: Arc<Contact>,
}

#[derive(Debug, Default)]
struct Contact {
    has_answered: AtomicBool,
    failures: AtomicUsize,
}

impl Http {
    pub fn new(next: HttpClient, retries: Retries) -> Self {
        Self { next, retries, contact: Arc::default() }
    }

    /// Counts a failed request, and returns whether to stop retrying because the server has never answered. This
    /// applies only to command-line tools. A timeout counts as two failures, because it takes so long.
    fn gives_up(&self, is_timeout: bool) -> bool {
        let weight = 1 + usize::from(is_timeout);
        self.retries == Retries::Patient
            && !self.contact.has_answered.load(Relaxed)
            && self.contact.failures.fetch_add(weight, Relaxed) + weight >= FIRST_CONTACT_FAILURES
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let kind = RequestKind::of(&request);
        let uri = request.uri().clone();
        let response = self.next.execute(request).await?;
        let status = response.status();
        // Turn a redirect into an error here. `object_store` would discard the response body, which says where the
        // bucket is.
        let is_redirect = status.is_redirection() && status != StatusCode::NOT_MODIFIED;
        if is_redirect || is_transient(status) && self.gives_up(false) {
            return Err(final_error(response).await);
        }

        let (head, mut body) = response.into_parts();
        let mut text = String::new();
        if response::needs_body(kind, status) {
            text = String::from_utf8_lossy(&body.bytes().await?).into_owned();
            if kind == RequestKind::List {
                text = xml::without_invalid_keys(&text);
            }
            body = text.clone().into();
        }

        match response::judge(kind, &uri, status, &head.headers, &text) {
            Verdict::Answer => self.contact.has_answered.store(true, Relaxed),
            Verdict::Unattributed => {}
            Verdict::Rejected(reason) => return Err(http_error(HttpErrorKind::Request, reason)),
        }
        Ok(HttpResponse::from_parts(head, body))
    }
}

/// Turns a response into an error that is not retried.
async fn final_error(response: HttpResponse) -> HttpError {
    let (head, body) = response.into_parts();
    let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    let region = region.map(|region| format!(", the bucket is in the region {region}")).unwrap_or_default();
    let body = body.bytes().await.unwrap_or_default();
    let text = format!(
        "the object storage responded with {}{region}: {}",
        head.status,
        String::from_utf8_lossy(&body)
    );
    http_error(HttpErrorKind::Unknown, text)
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|error| {
            let kind = match error.kind() {
                HttpErrorKind::Unknown | HttpErrorKind::Decode => return error,
                kind if self.gives_up(kind == HttpErrorKind::Timeout) => HttpErrorKind::Unknown,
                // Report all other errors as `Request`, the kind that `object_store` retries for every HTTP method.
                // Every request to an archive is safe to repeat, including a conditional write: see `Store::create`.
                _ => HttpErrorKind::Request,
            };
            let reason =
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            http_error(kind, reason)
        })
    }
}
