//! `/healthz`, `/readyz` and `/metrics`.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::sync::Arc;

use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;

use super::metrics::Metrics;

/// Binds the address, and returns a future that serves requests forever.
pub async fn serve(address: &str, metrics: Arc<Metrics>) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let listener = listen(address).await.map_err(|error| anyhow::anyhow!("--listen {address}: {error}"))?;
    Ok(async move {
        loop {
            // Accept errors, such as too many open files, are transient.
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                continue;
            };
            let metrics = metrics.clone();
            let service = service_fn(move |request| {
                let answer = answer(&request, &metrics);
                async move { Ok::<_, Infallible>(answer) }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(connection);
        }
    })
}

/// Binds the address. `0.0.0.0` includes IPv6, because a Kubernetes cluster may be IPv6-only.
async fn listen(address: &str) -> io::Result<TcpListener> {
    if let Some(port) = address.strip_prefix("0.0.0.0:") {
        match TcpListener::bind(format!("[::]:{port}")).await {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            listening => return listening,
        }
    }
    TcpListener::bind(address).await
}

fn answer(request: &Request<Incoming>, metrics: &Metrics) -> Response<Full<Bytes>> {
    let (status, body) = match request.uri().path() {
        "/healthz" | "/readyz" => (StatusCode::OK, "ok\n".to_owned()),
        "/metrics" => (StatusCode::OK, metrics.page()),
        _ => (StatusCode::NOT_FOUND, "see /healthz, /readyz, /metrics\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn the_wildcard_address_covers_ipv4_and_ipv6() {
        let listener = listen("0.0.0.0:0").await.expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        assert!(TcpStream::connect(("127.0.0.1", port)).await.is_ok());
        // Only if the machine has IPv6.
        if TcpListener::bind("[::1]:0").await.is_ok() {
            assert!(TcpStream::connect(("::1", port)).await.is_ok());
        }
    }
}
