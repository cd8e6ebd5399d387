//! The plain HTTP endpoints of the client port: health, version, metrics and debug pages, with their access control.
//!
//! Paths under `/v3/` belong to the JSON gateway (`crate::json`), if it is enabled.
//!
//! **Source**: etcd `server/etcdserver/api/etcdhttp`, `server/embed/serve.go`.

mod access;
mod debug;
mod health;
mod repairing;
mod scrape;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use percent_encoding::percent_decode_str;
use types::CompatVersion;

pub use access::{AccessControl, Allowed};
pub use debug::{DebugPages, debug_page};
pub use health::HealthCounters;
pub use repairing::Repairing;
pub use scrape::scrape_response;
pub use telemetry::profile::{DebugPage, DebugRequest};

use crate::grpc::{HttpBody, Peer};
use crate::member::Member;

const NO_SNIFF: HeaderName = HeaderName::from_static("x-content-type-options");
pub const PLAIN_TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// Generates the body of a response on demand.
pub type TextSource = Box<dyn Fn() -> String + Send + Sync>;

/// The settings of the HTTP endpoints, and the sources of the data that does not come from the [`Member`].
pub struct HttpSide {
    pub access: AccessControl,
    /// Generates the body of `/metrics`.
    pub metrics: TextSource,
    /// Generates the body of `/debug/vars`, a JSON object.
    pub debug_vars: TextSource,
    /// Generates the other pages under `/debug/`, if they are enabled.
    pub debug_pages: Option<DebugPages>,
    /// The results of health checks, for the metrics. Several listeners may share them.
    pub health: Arc<HealthCounters>,
    /// Whether to serve the JSON gateway (`--enable-grpc-gateway`).
    pub json_gateway: bool,
    /// Whether to serve only `/metrics` and the health endpoints (`--listen-metrics-urls`). If so, the host whitelist
    /// and CORS settings in [`HttpSide::access`] are ignored, because scrapers and probes reach a member under many
    /// different host names.
    pub metrics_and_health_only: bool,
}

impl HttpSide {
    /// Creates endpoints without access restrictions or debug pages, and with the JSON gateway enabled.
    pub fn new(metrics: TextSource, debug_vars: TextSource) -> Self {
        Self {
            access: AccessControl::default(),
            metrics,
            debug_vars,
            debug_pages: None,
            health: Arc::default(),
            json_gateway: true,
            metrics_and_health_only: false,
        }
    }

    /// If the request is for the JSON gateway, returns its path with the prefix `/v3/`. Returns `None` for a path with
    /// empty, `.` or `..` segments, because such a request is first redirected to the canonical path.
    pub(crate) fn json_path<B>(&self, request: &Request<B>) -> Option<String> {
        use json_api::routes::{OLDER_PREFIX, PREFIX};
        if !self.json_gateway || self.metrics_and_health_only {
            return None;
        }
        let path = request.uri().path();
        let path = match path.strip_prefix(OLDER_PREFIX) {
            Some(rest) => format!("{PREFIX}{rest}"),
            None => path.to_owned(),
        };
        (path.starts_with(PREFIX) && clean_path(&path).is_none()).then_some(path)
    }

    pub async fn answer<M: Member, B>(
        &self,
        member: &M,
        request: Request<B>,
        peer: &Peer,
    ) -> Response<HttpBody> {
        if self.metrics_and_health_only {
            return match access::refuse_missing_host(&request) {
                Some(refusal) => refusal,
                None => self.route(member, &request).await,
            };
        }
        if let Some(refusal) = self.access.refuse(&request, peer.secure) {
            return refusal;
        }
        let mut response = if request.method() == Method::OPTIONS {
            Response::new(body(""))
        } else {
            self.route(member, &request).await
        };
        self.access.add_cors(request.headers(), response.headers_mut());
        response
    }

    async fn route<M: Member, B>(&self, member: &M, request: &Request<B>) -> Response<HttpBody> {
        let (path, compat) = (request.uri().path(), member.config().compat);
        if let Some(clean) = clean_path(path) {
            return redirect(request, &clean, compat);
        }
        if path == "/v3" && self.json_gateway && !self.metrics_and_health_only {
            return redirect(request, json_api::routes::PREFIX, compat);
        }
        match path {
            "/metrics" => scrape_response(request.headers(), (self.metrics)()),
            "/health" => match get_only(request) {
                Some(refusal) => refusal,
                None => self.health(member, request.uri()).await,
            },
            _ if path.starts_with("/livez") || path.starts_with("/readyz") => {
                self.probe(member, request).await
            }
            _ if self.metrics_and_health_only => not_found(),
            "/version" => get_only(request).unwrap_or_else(|| version(member)),
            "/debug/vars" => get_only(request).unwrap_or_else(|| {
                let content_type = HeaderValue::from_static("application/json; charset=utf-8");
                typed(StatusCode::OK, content_type, (self.debug_vars)())
            }),
            _ if path.starts_with("/debug/") => self.debug_page(request).await,
            _ => not_found(),
        }
    }
}

fn version<M: Member>(member: &M) -> Response<HttpBody> {
    let compat = member.config().compat;
    let cluster = member.shared().cluster().version();
    let cluster = cluster.map_or("not_decided".to_owned(), |version| version.to_string());
    let storage = member.storage_version().map_or("unknown".to_owned(), |version| version.to_string());
    let server = compat.server_version();
    // The values need no JSON escaping: each is a version number, `not_decided` or `unknown`.
    let text = match compat {
        CompatVersion::V3_5 => format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}"}}"#),
        _ => format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#),
    };
    typed(StatusCode::OK, HeaderValue::from_static("application/json"), text)
}

/// Removes empty, `.` and `..` segments from a path. Returns `None` if the path is already canonical.
fn clean_path(path: &str) -> Option<String> {
    let mut clean: Vec<&str> = Vec::new();
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        match segment {
            "." => {}
            ".." => drop(clean.pop()),
            segment => clean.push(segment),
        }
    }
    let slash = if path.ends_with('/') && !clean.is_empty() { "/" } else { "" };
    let clean = format!("/{}{slash}", clean.join("/"));
    (path != clean && path != "*").then_some(clean)
}

/// Returns a redirect to `path`, as Go's HTTP router does. etcd 3.5 sends status 301. Later releases are built with a
/// newer Go and send 307, which preserves the method. Only responses to GET and HEAD have a body.
fn redirect<B>(request: &Request<B>, path: &str, compat: CompatVersion) -> Response<HttpBody> {
    let target = match request.uri().query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let (status, text) = match compat {
        CompatVersion::V3_5 => (StatusCode::MOVED_PERMANENTLY, "Moved Permanently"),
        _ => (StatusCode::TEMPORARY_REDIRECT, "Temporary Redirect"),
    };
    let Ok(location) = HeaderValue::from_str(&target) else {
        return error(StatusCode::BAD_REQUEST, "400 Bad Request");
    };
    let mut response = match *request.method() {
        Method::GET | Method::HEAD => {
            let target = target.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            let target = target.replace('"', "&#34;").replace('\'', "&#39;");
            let page = format!("<a href=\"{target}\">{text}</a>.\n\n");
            typed(status, HeaderValue::from_static("text/html; charset=utf-8"), page)
        }
        _ => {
            let mut response = Response::new(body(""));
            *response.status_mut() = status;
            response
        }
    };
    response.headers_mut().insert(LOCATION, location);
    response
}

/// Returns an error response for any method other than GET.
fn get_only<B>(request: &Request<B>) -> Option<Response<HttpBody>> {
    if request.method() == Method::GET {
        return None;
    }
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    Some(response)
}

fn not_found() -> Response<HttpBody> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

pub(crate) fn body(text: impl Into<Bytes>) -> HttpBody {
    Full::new(text.into()).map_err(|never: Infallible| match never {}).boxed_unsync()
}

/// Returns a response with this content type and body.
pub fn typed(status: StatusCode, content_type: HeaderValue, text: impl Into<Bytes>) -> Response<HttpBody> {
    let mut response = Response::new(body(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Returns an error response in the format of Go's `http.Error`: plain text followed by a newline.
pub fn error(status: StatusCode, text: &str) -> Response<HttpBody> {
    let mut response = typed(status, PLAIN_TEXT, format!("{text}\n"));
    response.headers_mut().insert(NO_SNIFF, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the decoded name-value pairs of a query string. Invalid escapes are left unchanged.
fn query_pairs(query: &str) -> impl Iterator<Item = (String, String)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (unescape(name), unescape(value))
    })
}

fn unescape(text: &str) -> String {
    unescape_path(&text.replace('+', " "))
}

/// Decodes percent escapes. Invalid escapes are left unchanged.
pub(crate) fn unescape_path(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned() {
        assert_eq!(clean_path("/health"), None);
        assert_eq!(clean_path("/"), None);
        assert_eq!(clean_path("//health").as_deref(), Some("/health"));
        assert_eq!(clean_path("/a/./b/../health/").as_deref(), Some("/a/health/"));
    }

    #[test]
    fn queries_are_decoded() {
        let pairs: Vec<_> = query_pairs("exclude=NO%53PACE&verbose&x=%zz+1&").collect();
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(pairs, [pair("exclude", "NOSPACE"), pair("verbose", ""), pair("x", "%zz 1")]);
    }
}
