//! Authenticates requests and protects against CSRF and DNS rebinding. All checks use only the request line and
//! headers.
//!
//! The command prints a URL that contains an access token. The token stays valid while the process runs, because users
//! reopen that URL. The page's scripts never send the token: when the URL is opened, the server exchanges the token for
//! a separate secret in an HttpOnly cookie, which scripts cannot read.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use http::request::Parts;
use http::{HeaderName, Method, StatusCode, header};

use crate::Caller;

/// The maximum number of browser sessions. A new session evicts the oldest. Sessions are numbered in order of creation.
pub const MOST_VISITORS: usize = 64;
/// The maximum length of the ID that a tab generates for itself.
const MAX_TAB_ID_LENGTH: usize = 40;

/// The status and text of a response that rejects a request.
pub(crate) type Refused = (StatusCode, &'static str);

const FOREIGN_HOST: Refused = (
    StatusCode::FORBIDDEN,
    "This server does not accept the host name that you used. Open the URL that the command printed.\n",
);
const FOREIGN_PAGE: Refused = (StatusCode::FORBIDDEN, "Cross-origin requests are not allowed.\n");
const NO_COOKIE: Refused =
    (StatusCode::UNAUTHORIZED, "Open the URL that the command printed, including its token.\n");
const WRONG_TOKEN: Refused = (
    StatusCode::FORBIDDEN,
    "The token in this URL is invalid or belongs to an earlier run. Open the URL that was printed most recently.\n",
);

pub(crate) struct Guard {
    /// The accepted host names and addresses, in lowercase.
    pub hosts: Vec<String>,
    pub encrypted: bool,
    token: String,
    /// The name of the session cookie. Browsers send a host's cookies to all its ports, so the name is random to avoid
    /// clashes with other instances on the same host.
    cookie: String,
    visitors: Mutex<Visitors>,
}

#[derive(Default)]
struct Visitors {
    last: u64,
    known: VecDeque<(u64, String)>,
}

impl Guard {
    pub fn new(hosts: Vec<String>, encrypted: bool) -> std::io::Result<Self> {
        let cookie = format!("page-{}", &secret()?[..8]);
        Ok(Self { hosts, encrypted, token: secret()?, cookie, visitors: Mutex::default() })
    }

    /// Returns the token for the printed URL.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Checks that the `Host` header names this server, which prevents DNS rebinding. Applies to every request.
    pub fn check_host(&self, head: &Parts) -> Result<(), Refused> {
        let host = text(head, &header::HOST).unwrap_or_default().to_ascii_lowercase();
        let is_ours = self.hosts.iter().any(|name| covers(name, without_port(&host)));
        if is_ours { Ok(()) } else { Err(FOREIGN_HOST) }
    }

    /// Exchanges the token for a session cookie. A browser that already has a session keeps it, so its other tabs stay
    /// logged in.
    pub fn admit(&self, head: &Parts, token: &str) -> Result<Option<String>, Refused> {
        if !constant_time_eq(token, &self.token) {
            return Err(WRONG_TOKEN);
        }
        if self.visitor(head).is_some() {
            return Ok(None);
        }
        let secret = secret()
            .map_err(|_| (StatusCode::INTERNAL_SERVER_ERROR, "Cannot generate a session secret.\n"))?;
        let mut visitors = self.visitors.lock().unwrap_or_else(PoisonError::into_inner);
        visitors.last += 1;
        let visitor = (visitors.last, secret.clone());
        visitors.known.push_back(visitor);
        if visitors.known.len() > MOST_VISITORS {
            visitors.known.pop_front();
        }
        let secure = if self.encrypted { "; Secure" } else { "" };
        Ok(Some(format!("{}={secret}; Path=/; HttpOnly; SameSite=Strict{secure}", self.cookie)))
    }

    /// Checks that a call or an event stream is same-origin (the CSRF check) and has a valid session cookie.
    pub fn check_caller(&self, head: &Parts, tab: &str) -> Result<Caller, Refused> {
        let site = text(head, &HeaderName::from_static("sec-fetch-site"));
        let origin = text(head, &header::ORIGIN);
        let host = text(head, &header::HOST).unwrap_or_default();
        let own_origin = match origin {
            Some(origin) => origin.split_once("://").is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(host)),
            // Accept a missing `Origin` header only for GET, because browsers omit it on same-origin GET requests.
            None => head.method == Method::GET,
        };
        if !own_origin || site.is_some_and(|site| site != "same-origin") {
            return Err(FOREIGN_PAGE);
        }
        let visitor = self.visitor(head).ok_or(NO_COOKIE)?;
        let tab = tab.chars().filter(char::is_ascii_alphanumeric).take(MAX_TAB_ID_LENGTH).collect();
        Ok(Caller { visitor, tab })
    }

    fn visitor(&self, head: &Parts) -> Option<u64> {
        let cookies = head.headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
        let pairs = cookies.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
        let mut shown = pairs.filter(|(name, _)| *name == self.cookie).map(|(_, secret)| secret);
        let visitors = self.visitors.lock().unwrap_or_else(PoisonError::into_inner);
        shown.find_map(|shown| {
            let known = visitors.known.iter().find(|(_, secret)| constant_time_eq(shown, secret));
            known.map(|(visitor, _)| *visitor)
        })
    }
}

/// Returns the value of a header that must occur only once.
fn text<'a>(head: &'a Parts, name: &HeaderName) -> Option<&'a str> {
    let mut values = head.headers.get_all(name).iter();
    let first = values.next()?;
    // If the header is repeated, return an empty string, so that the caller's check of the host or origin fails.
    if values.next().is_some() { Some("") } else { Some(first.to_str().unwrap_or_default()) }
}

/// Removes the port from a `Host` value. The port is not checked, because a browser that connects through an SSH tunnel
/// may use a different port.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Returns whether a name matches a host. Names from certificates may be wildcards, such as `*.example.com`.
fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(first, rest)| !first.is_empty() && rest == domain),
        None => name == host,
    }
}

/// Compares two secrets in constant time.
fn constant_time_eq(one: &str, other: &str) -> bool {
    let difference = one.bytes().zip(other.bytes()).fold(0, |sum, (one, other)| sum | (one ^ other));
    one.len() == other.len() && difference == 0
}

/// Returns 128 random bits in hexadecimal.
fn secret() -> std::io::Result<String> {
    let mut bytes = [0; 16];
    env::platform::fill_random(&mut bytes)?;
    Ok(gotext::hex(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_no_part_of_names() {
        for (host, name) in [
            ("localhost:1", "localhost"),
            ("[::1]:2400", "[::1]"),
            ("[::1]", "[::1]"),
            ("a.example", "a.example"),
            ("a.example:", "a.example"),
        ] {
            assert_eq!(without_port(host), name);
        }
    }

    #[test]
    fn a_wildcard_matches_one_label() {
        assert!(covers("*.a.example", "x.a.example") && covers("a.example", "a.example"));
        for host in ["a.example", ".a.example", "x.y.a.example", "x.b.example"] {
            assert!(!covers("*.a.example", host), "{host}");
        }
    }

    #[test]
    fn the_oldest_session_is_evicted() {
        let guard = Guard::new(vec!["localhost".to_owned()], false).unwrap();
        let token = guard.token().to_owned();
        let head = |cookie: &str| {
            let request = http::Request::get("/").header(header::COOKIE, cookie.split(';').next().unwrap());
            request.body(()).unwrap().into_parts().0
        };
        let admit = |_| guard.admit(&head(""), &token).unwrap().unwrap();
        let cookies: Vec<String> = (0..=MOST_VISITORS).map(admit).collect();
        assert_eq!(guard.visitor(&head(&cookies[0])), None);
        assert_eq!(guard.visitor(&head(&cookies[1])), Some(2));
        assert_eq!(guard.admit(&head(&cookies[1]), "").unwrap_err(), WRONG_TOKEN);
    }
}
