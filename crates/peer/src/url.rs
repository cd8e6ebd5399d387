//! Peer URLs, and the selection of the URL to use when a peer has several.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

/// The scheme of a peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scheme {
    /// TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A Unix socket.
    Unix,
    /// TLS over a Unix socket.
    Unixs,
}

impl Scheme {
    /// Returns whether the scheme uses TLS.
    pub const fn is_secure(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }
}

/// A validated peer URL. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerUrl {
    scheme: Scheme,
    text: Arc<str>,
    /// The offset of the URL's `authority` component (user, host and port) in `text`.
    authority: usize,
}

/// The error for an invalid peer URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct BadUrl(#[from] membership::UrlError);

impl BadUrl {
    /// Creates the error for URLs that are not valid in an HTTP header value.
    pub(crate) fn unprintable(urls: &[&str]) -> Self {
        Self(membership::UrlError::HostPort(format!("{:?}", urls.join(","))))
    }
}

impl PeerUrl {
    /// Parses a peer URL. It must have the scheme `http`, `https`, `unix` or `unixs`, a host and a port, and no path.
    ///
    /// # Errors
    /// Fails with etcd's error message if the URL is invalid.
    pub fn parse(text: &str) -> Result<Self, BadUrl> {
        let checked = membership::parse_urls(&[text])?;
        let text = checked.into_iter().next().unwrap_or_default();
        let (scheme, authority) = match text.split_once("://") {
            Some(("http", _)) => (Scheme::Http, "http://".len()),
            Some(("https", _)) => (Scheme::Https, "https://".len()),
            Some(("unix", _)) => (Scheme::Unix, "unix://".len()),
            Some(("unixs", _)) => (Scheme::Unixs, "unixs://".len()),
            _ => return Err(BadUrl(membership::UrlError::Scheme(text))),
        };
        Ok(Self { scheme, text: text.into(), authority })
    }

    /// Parses a list of peer URLs.
    ///
    /// # Errors
    /// Fails if the list is empty, or at the first invalid URL.
    pub fn parse_all<U: AsRef<str>>(urls: &[U]) -> Result<Vec<Self>, BadUrl> {
        if urls.is_empty() {
            return Err(BadUrl(membership::UrlError::None));
        }
        urls.iter().map(|url| Self::parse(url.as_ref())).collect()
    }

    /// Returns the URL's scheme.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns `host:port`, or the path of a Unix socket.
    pub fn authority(&self) -> &str {
        let rest = &self.text[self.authority..];
        let rest = rest.split_once(['?', '#']).map_or(rest, |(before, _)| before);
        rest.rsplit_once('@').map_or(rest, |(_, host)| host)
    }

    /// Returns the file of a Unix socket.
    pub(crate) fn socket_path(&self) -> PathBuf {
        OsString::from_vec(gotext::url::decode(self.authority())).into()
    }

    /// Returns the host, without the port or IPv6 brackets.
    pub fn host(&self) -> &str {
        let authority = self.authority();
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
    }

    /// Returns the whole URL.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl std::fmt::Display for PeerUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

/// Selects one of a peer's URLs. It keeps the same URL until that fails, and then moves to the next in round-robin
/// order.
#[derive(Debug)]
pub(crate) struct UrlPicker(Mutex<(Vec<PeerUrl>, usize)>);

impl UrlPicker {
    /// # Panics
    /// Panics if `urls` is empty.
    pub(crate) fn new(urls: Vec<PeerUrl>) -> Self {
        assert!(!urls.is_empty(), "a peer must have at least one URL");
        Self(Mutex::new((urls, 0)))
    }

    pub(crate) fn update(&self, urls: Vec<PeerUrl>) {
        assert!(!urls.is_empty(), "a peer must have at least one URL");
        *self.0.lock() = (urls, 0);
    }

    pub(crate) fn pick(&self) -> PeerUrl {
        let state = self.0.lock();
        state.0[state.1].clone()
    }

    pub(crate) fn all(&self) -> Vec<PeerUrl> {
        self.0.lock().0.clone()
    }

    /// Records that `url` failed and moves to the next URL, unless another task has already done so.
    pub(crate) fn unreachable(&self, url: &PeerUrl) {
        let mut state = self.0.lock();
        if state.0[state.1] == *url {
            state.1 = (state.1 + 1) % state.0.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_into_their_parts() {
        let url = PeerUrl::parse("http://[::1]:2380").unwrap();
        assert_eq!((url.authority(), url.host(), url.scheme()), ("[::1]:2380", "::1", Scheme::Http));
        let url = PeerUrl::parse("https://user@peer.example:2380").unwrap();
        assert_eq!((url.authority(), url.host()), ("peer.example:2380", "peer.example"));
        assert!(url.scheme().is_secure());
        assert_eq!(PeerUrl::parse("unix://m1:0").unwrap().authority(), "m1:0");
        for junk in ["", "peer:2380", "ftp://a:1", "http://a", "http://a:1/path", "http://a:b"] {
            assert!(PeerUrl::parse(junk).is_err(), "{junk:?}");
        }
        assert!(PeerUrl::parse_all::<&str>(&[]).is_err());
    }

    #[test]
    fn a_failing_url_is_replaced_by_the_next() {
        let urls = PeerUrl::parse_all(&["http://a:1", "http://b:1"]).unwrap();
        let picker = UrlPicker::new(urls.clone());
        assert_eq!(picker.pick(), urls[0]);
        picker.unreachable(&urls[1]);
        assert_eq!(picker.pick(), urls[0]);
        picker.unreachable(&urls[0]);
        picker.unreachable(&urls[0]);
        assert_eq!(picker.pick(), urls[1]);
        picker.unreachable(&urls[1]);
        assert_eq!(picker.pick(), urls[0]);
    }
}
