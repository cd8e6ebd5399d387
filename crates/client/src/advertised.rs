//! The rule for following a member list: a client that was told to use TLS does not connect without it.

use crate::endpoint::{Address, Endpoint};
use crate::{Client, Options};

impl Options {
    /// Returns those of a member's advertised URLs that may be used without asking the user.
    ///
    /// If one of the endpoints uses TLS, a URL without TLS is left out, unless it is an endpoint too or a Unix socket.
    ///
    /// # Errors
    /// Fails if the member has URLs, but all of them are left out.
    #[doc(hidden)]
    pub fn safe_urls(&self, advertised: &[String]) -> Result<Vec<String>, String> {
        let has_tls = self.tls.is_some();
        let given: Vec<_> = self.endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        let needs_tls = given.iter().any(|endpoint| endpoint.is_encrypted(has_tls));
        let is_safe = |url: &&String| {
            let url = Endpoint::parse(url);
            !needs_tls
                || url.is_encrypted(has_tls)
                || matches!(url.address, Address::Unix(_))
                || given.iter().any(|endpoint| endpoint.is_same(&url, has_tls))
        };

        let safe: Vec<_> = advertised.iter().filter(is_safe).cloned().collect();
        match advertised.first() {
            Some(url) if safe.is_empty() => Err(format!(
                "the URL {url:?} does not use TLS; to connect without TLS, add it to --endpoints"
            )),
            _ => Ok(safe),
        }
    }
}

impl Client {
    /// See [`Options::safe_urls`].
    #[doc(hidden)]
    pub fn safe_urls(&self, advertised: &[String]) -> Result<Vec<String>, String> {
        self.shared.options.safe_urls(advertised)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn safe(endpoints: &str, advertised: &str) -> Result<String, String> {
        let advertised: Vec<_> = advertised.split_whitespace().map(str::to_owned).collect();
        Options::new(endpoints.split(' ')).safe_urls(&advertised).map(|urls| urls.join(" "))
    }

    #[test]
    fn a_member_list_never_turns_tls_off() {
        for (endpoints, advertised, expected) in [
            ("https://a:1", "http://b:1 https://b:2", "https://b:2"),
            ("https://a:1 http://c:1", "HTTP://b:1 b:1 unix://b:3", "unix://b:3"),
            ("https://a:1 b:1", "http://b:1", "http://b:1"),
            ("http://a:1", "http://b:1 https://b:2", "http://b:1 https://b:2"),
            ("https://a:1", "", ""),
        ] {
            assert_eq!(safe(endpoints, advertised).as_deref(), Ok(expected));
        }
        assert!(safe("https://a:1", "http://a:1").unwrap_err().contains("add it to --endpoints"));
    }
}
