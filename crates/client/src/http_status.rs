//! Recognizes a response that is not gRPC, such as the error page of a load balancer.
//!
//! **Source**: gRPC's `doc/http-grpc-status-mapping.md`, and the messages of gRPC-Go.

use http::{Response, StatusCode, header};
use tonic::{Code, Status};

/// Fails unless the response may be decoded as gRPC. The request may have reached a member in either case.
pub(crate) fn check<B>(response: &Response<B>) -> Result<(), Status> {
    let status = response.status();
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let foreign_type = content_type.filter(|value| !value.as_bytes().starts_with(b"application/grpc"));
    if (status == StatusCode::OK && foreign_type.is_none()) || response.headers().contains_key("grpc-status")
    {
        return Ok(());
    }

    let code = match status.as_u16() {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    let reason = status.canonical_reason().unwrap_or_default();
    let mut message =
        format!("unexpected HTTP status code received from server: {} ({reason})", status.as_u16());
    if let Some(value) = foreign_type {
        message += &format!("; transport: received unexpected content-type {value:?}");
    }
    Err(Status::new(code, message))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::HeaderMap;
    use http_body_util::BodyExt as _;
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;
    use crate::connection::Pool;
    use crate::{Client, Options};

    /// Returns a client whose server always sends this response, and the number of requests.
    async fn answered_with(
        status: u16,
        content_type: &'static str,
        body: &'static str,
    ) -> (Client, Arc<AtomicUsize>) {
        let requests = Arc::<AtomicUsize>::default();
        let counter = requests.clone();
        let service = hyper::service::service_fn(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            let response = Response::builder().status(status).header("content-type", content_type);
            std::future::ready(Ok::<_, Infallible>(response.body(body.to_owned()).unwrap()))
        });

        let (near, far) = tokio::io::duplex(1 << 16);
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(far), service));
        (client_over(near).await, requests)
    }

    async fn client_over(stream: tokio::io::DuplexStream) -> Client {
        let options = Options { max_send_bytes: 1024, max_receive_bytes: 1024, ..Options::new(["m"]) };
        Client::new(options, Pool::over(vec![stream]).await)
    }

    #[tokio::test(start_paused = true)]
    async fn malformed_details_of_a_status_are_ignored() {
        for is_in_trailers in [false, true] {
            let service = hyper::service::service_fn(move |_| {
                let mut status = Status::not_found("gone").into_http::<()>().into_parts().0.headers;
                status.insert(Status::GRPC_STATUS_DETAILS, "not base64!".parse().unwrap());
                let (headers, trailers) =
                    if is_in_trailers { (HeaderMap::new(), Some(Ok(status))) } else { (status, None) };

                let mut response = Response::new(String::new().with_trailers(std::future::ready(trailers)));
                *response.headers_mut() = headers;
                std::future::ready(Ok::<_, Infallible>(response))
            });
            let (near, far) = tokio::io::duplex(1 << 16);
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(far), service));

            let error = client_over(near).await.kv().put("k", "v").await.unwrap_err();
            assert_eq!(error.code(), Some(Code::NotFound), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_load_balancer_error_is_mapped_and_never_repeats_a_write() {
        for (status, content_type, body, code) in [
            (502, "text/html", "<html>", Code::Unavailable),
            (503, "text/plain", "no healthy upstream", Code::Unavailable),
            (504, "application/grpc", "timeout", Code::Unavailable),
            (429, "application/json", "{}", Code::Unavailable),
            (400, "text/html", "<html>", Code::Internal),
            (401, "text/html", "<html>", Code::Unauthenticated),
            (403, "text/html", "<html>", Code::PermissionDenied),
            (404, "text/html", "", Code::Unimplemented),
            (500, "text/html", "<html>", Code::Unknown),
            (200, "text/html", "<html>", Code::Unknown),
            // The member died before its message, or in the middle of it.
            (200, "application/grpc", "", Code::Unavailable),
            (200, "application/grpc", "\0\0\0\0\x09ab", Code::Unavailable),
        ] {
            let (client, requests) = answered_with(status, content_type, body).await;

            let error = client.kv().put("k", "v").await.unwrap_err();
            assert_eq!(error.code(), Some(code), "{status}: {error}");
            assert_eq!(requests.swap(0, Ordering::Relaxed), 1);

            assert_eq!(client.kv().get("k").await, Err(error));
            assert_eq!(requests.load(Ordering::Relaxed) > 1, code == Code::Unavailable, "{status}");
        }
    }
}
