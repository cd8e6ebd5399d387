//! HTTP proxy support for peer connections. TLS connections are tunneled with `CONNECT`. Plain HTTP requests carry an
//! absolute URL and are forwarded by the proxy.
//!
//! **Source**: Go's `net/http` (`Transport`), as etcd configures it for peers.

use std::io;
use std::sync::Arc;

use http::header::PROXY_AUTHORIZATION;
use http::{HeaderValue, Request, Uri};
use tokio::io::{AsyncRead, AsyncWrite};
use types::{Proxy, ProxyRules};

use crate::url::{PeerUrl, Scheme};

#[derive(Clone, Default)]
pub(crate) struct Proxies(Arc<ProxyRules>);

impl Proxies {
    pub(crate) fn new(rules: ProxyRules) -> Self {
        Self(Arc::new(rules))
    }

    fn of(&self, url: &PeerUrl) -> Option<&Proxy> {
        let has_proxy = matches!(url.scheme(), Scheme::Http | Scheme::Https);
        let proxy = has_proxy.then(|| self.0.proxy_for(url.scheme().is_secure(), url.authority())).flatten();
        // Other kinds of proxy are not supported. Ignore them, because a direct connection may still work.
        proxy.filter(|proxy| proxy.scheme == "http")
    }

    /// Returns a human-readable description of the proxy used for `url`, if any.
    pub(crate) fn describe(&self, url: &PeerUrl) -> Option<String> {
        self.of(url).map(|proxy| format!("{proxy:?}"))
    }

    /// Returns the address to connect to: the proxy's if there is one, otherwise the peer's.
    pub(crate) fn next_hop<'a>(&'a self, url: &'a PeerUrl) -> &'a str {
        self.of(url).map_or(url.authority(), |proxy| &proxy.authority)
    }

    /// Asks the proxy to open a tunnel to the peer. Does nothing unless `url` uses both TLS and a proxy.
    pub(crate) async fn open_tunnel(
        &self,
        url: &PeerUrl,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let Some(proxy) = self.of(url).filter(|_| url.scheme().is_secure()) else { return Ok(()) };
        let opened = dns::tunnel::open(stream, proxy, url.authority()).await?;
        opened.map_err(|refusal| io::Error::other(format!("proxy {proxy:?}: {refusal}")))
    }

    /// Adds the absolute URL and the proxy credentials to a request that a proxy will forward.
    pub(crate) fn address<B>(&self, url: &PeerUrl, mut request: Request<B>) -> Request<B> {
        let Some(proxy) = self.of(url).filter(|_| !url.scheme().is_secure()) else { return request };
        let whole = format!("http://{}{}", url.authority(), request.uri());
        if let Ok(whole) = whole.parse::<Uri>() {
            *request.uri_mut() = whole;
        }
        let authorization = proxy.authorization().and_then(|value| HeaderValue::from_str(&value).ok());
        request.headers_mut().extend(authorization.map(|value| (PROXY_AUTHORIZATION, value)));
        request
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn proxies(value: &'static str) -> Proxies {
        Proxies::new(ProxyRules::from_variables(move |name| {
            ["HTTP_PROXY", "HTTPS_PROXY"].contains(&name).then(|| value.to_owned())
        }))
    }

    fn url(text: &str) -> PeerUrl {
        PeerUrl::parse(text).unwrap()
    }

    #[test]
    fn requests_name_the_whole_url_for_a_proxy() {
        let proxies = proxies("http://u:p@proxy:3128");
        let address = |peer: &str| {
            let request = Request::builder().uri("/raft/probing?a=b").body(()).unwrap();
            let request = proxies.address(&url(peer), request);
            let authorization =
                request.headers().get(PROXY_AUTHORIZATION).map(|value| value.to_str().unwrap());
            (request.uri().to_string(), authorization.map(str::to_owned))
        };
        assert_eq!(
            address("http://m1:2380"),
            ("http://m1:2380/raft/probing?a=b".to_owned(), Some("Basic dTpw".to_owned()))
        );
        for direct in ["https://m1:2380", "http://127.0.0.1:2380", "http://localhost:2380"] {
            assert_eq!(address(direct), ("/raft/probing?a=b".to_owned(), None), "{direct}");
        }
        assert_eq!(proxies.next_hop(&url("http://m1:2380")), "proxy:3128");
        assert_eq!(proxies.next_hop(&url("http://localhost:2380")), "localhost:2380");
    }

    #[tokio::test]
    async fn a_tunnel_is_opened_for_tls() {
        let open = async |answer: &str| {
            let (mut near, mut far) = tokio::io::duplex(1 << 10);
            far.write_all(answer.as_bytes()).await.unwrap();
            let opened = proxies("proxy").open_tunnel(&url("https://m1:2380"), &mut near).await;
            let mut asked = vec![0; 256];
            let count = far.read(&mut asked).await.unwrap();
            assert!(asked[..count].starts_with(b"CONNECT m1:2380 HTTP/1.1\r\n"));
            opened.map_err(|error| error.to_string())?;
            Ok::<_, String>(near.read_u8().await.unwrap())
        };
        assert_eq!(open("HTTP/1.1 200 OK\r\nVia: x\r\n\r\n!").await, Ok(b'!'));
        let refused = Err("proxy http://proxy:80: 403 Forbidden".to_owned());
        assert_eq!(open("HTTP/1.1 403 Forbidden\r\n\r\n").await, refused);
    }

    #[test]
    fn a_proxy_of_another_kind_is_left_out() {
        for value in ["socks5://proxy", "https://proxy"] {
            assert_eq!(proxies(value).next_hop(&url("https://m1:2380")), "m1:2380", "{value}");
        }
    }
}
