//! A single HTTP/1.1 GET request, for the paths that a member serves besides gRPC, such as `/version` and `/metrics`.

use std::error::Error;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Requests `path` on a connected stream, reads the whole response, and closes the connection.
///
/// There is no timeout. Dropping the future cancels the request and closes the connection.
///
/// # Errors
/// If the connection fails, the response is not valid HTTP, or its body is longer than `max_body_bytes`.
pub async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
    max_body_bytes: usize,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::get(path).header(header::HOST, host).body(Empty::<Bytes>::new())?;
    let mut exchange = std::pin::pin!(async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, max_body_bytes).collect().await?.to_bytes();
        Ok(Response::from_parts(head, body))
    });
    tokio::select! {
        response = &mut exchange => response,
        // The connection has closed, so `exchange` now completes with either the rest of the response or an error.
        _ = connection => exchange.await,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    /// Returns the body that `get` reads from a server that sends `response` and closes the connection.
    async fn body_of(response: &'static str, max_body_bytes: usize) -> Option<Bytes> {
        let (near, far) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            let mut lines = BufReader::new(far).lines();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            lines.into_inner().write_all(response.as_bytes()).await.unwrap();
        });
        get(near, "host", "/version", max_body_bytes).await.ok().map(Response::into_body)
    }

    #[tokio::test]
    async fn only_a_complete_response_within_the_limit_is_returned() {
        let complete = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
        assert_eq!(body_of(complete, 5).await.unwrap(), "hello");
        assert_eq!(body_of("HTTP/1.1 200 OK\r\n\r\nuntil closed", 99).await.unwrap(), "until closed");
        assert_eq!(body_of(complete, 4).await, None);
        assert_eq!(body_of("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nhello", 99).await, None);
        assert_eq!(body_of("", 99).await, None);
    }
}
