//! The rules for following a member list:
//! - A client that was told to use TLS does not connect without it.
//! - Without TLS, credentials go only to [`Options::plaintext_endpoints`]. Those may be a tunnel, which an advertised
//!   URL would bypass.

use crate::endpoint::{Address, Endpoint};
use crate::{Client, Credentials, Options};

/// Why a member is not asked.
pub const CREDENTIALS_WITHHELD: &str = "the password or token is not sent without TLS to a URL that is not in --endpoints, unless you pass --cluster";

impl Options {
    /// Returns those of a member's advertised URLs that may be used without asking the user.
    ///
    /// If one of the endpoints uses TLS, a URL without TLS is left out, unless it is an endpoint too or a Unix socket.
    /// So is a URL that must not receive the credentials.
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
        let allowed = self.without_withheld(&safe);
        match advertised.first() {
            Some(url) if safe.is_empty() => Err(format!(
                "the URL {url:?} does not use TLS; to connect without TLS, add it to --endpoints"
            )),
            Some(_) if allowed.is_empty() => Err(CREDENTIALS_WITHHELD.to_owned()),
            _ => Ok(allowed),
        }
    }

    /// Leaves out the URLs that must not receive the credentials.
    pub(crate) fn without_withheld(&self, urls: &[String]) -> Vec<String> {
        let (Some(given), Credentials::Password { .. } | Credentials::Token(_)) =
            (&self.plaintext_endpoints, &self.credentials)
        else {
            return urls.to_vec();
        };

        let has_tls = self.tls.is_some();
        let is_allowed = |url: &&String| {
            let url = Endpoint::parse(url);
            url.is_encrypted(has_tls) || given.iter().any(|text| Endpoint::parse(text).is_same(&url, has_tls))
        };
        urls.iter().filter(is_allowed).cloned().collect()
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

    #[tokio::test]
    async fn credentials_go_without_tls_only_to_the_given_endpoints() {
        let given = Options {
            credentials: Credentials::Token("secret".to_owned()),
            plaintext_endpoints: Some(vec!["127.0.0.1:1".to_owned()]),
            ..Options::new(["127.0.0.1:1"])
        };
        let others = ["http://127.0.0.1:2", "http://localhost:1", "unix://etcd:1"].map(str::to_owned);
        let allowed = ["http://127.0.0.1:1", "https://127.0.0.1:2"].map(str::to_owned);

        assert_eq!(given.safe_urls(&[&others[..], &allowed].concat()).unwrap(), allowed);
        assert_eq!(given.safe_urls(&others).unwrap_err(), CREDENTIALS_WITHHELD);
        let anonymous = Options { credentials: Credentials::None, ..given.clone() };
        assert_eq!(anonymous.safe_urls(&others).unwrap(), others);

        let moved = Client::connect(Options { endpoints: others[..1].to_vec(), ..given }).await;
        assert!(moved.is_err_and(|error| error.to_string().contains("--cluster")));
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
