//! Parses `/etc/resolv.conf`: name servers, search domains, timeout and attempts.
//!
//! The crate `resolv-conf` (0.7.6) is not used, because it drops a link-local server whose interface has punctuation in its
//! name, such as `fe80::1%br-lan` or `fe80::1%eth0.100`. Go accepts those.
//!
//! **Source**: `resolv.conf(5)`, and Go's `net/dnsconfig_unix.go` for cases that the manual page does not specify.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

/// Name servers beyond this number are ignored.
const MAX_SERVERS: usize = 3;
const MAX_NDOTS: u64 = 15;
const PORT: u16 = 53;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) servers: Vec<SocketAddr>,
    /// The search domains, without trailing dots.
    pub(crate) search: Vec<String>,
    /// The `ndots` option. A name with at least this many dots is first looked up as it is, and only then with the
    /// search domains appended.
    pub(crate) ndots: usize,
    /// The timeout for one query to one server.
    pub(crate) query_timeout: Duration,
    pub(crate) attempts: u64,
}

impl Default for Settings {
    fn default() -> Self {
        let servers = vec![(Ipv4Addr::LOCALHOST, PORT).into()];
        Self { servers, search: Vec::new(), ndots: 1, query_timeout: Duration::from_secs(5), attempts: 2 }
    }
}

impl Settings {
    /// Parses the file's text. If it sets no search domain, the domain part of the host name `host` is used.
    pub(crate) fn parse(text: &str, host: &str) -> Self {
        let mut settings = Self::default();
        let mut servers: Vec<SocketAddr> = Vec::new();
        for line in text.lines().filter(|line| !line.starts_with(['#', ';'])) {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => servers.extend(words.next().and_then(name_server)),
                Some("domain") => settings.search = words.take(1).map(without_trailing_dot).collect(),
                Some("search") => {
                    settings.search =
                        words.map(without_trailing_dot).filter(|name| !name.is_empty()).collect()
                }
                Some("options") => words.for_each(|word| settings.set(word)),
                _ => {}
            }
        }
        servers.truncate(MAX_SERVERS);
        if !servers.is_empty() {
            settings.servers = servers;
        }
        if settings.search.is_empty() {
            let domain = host.split_once('.').map(|(_, domain)| without_trailing_dot(domain));
            settings.search = domain.into_iter().filter(|domain| !domain.is_empty()).collect();
        }
        settings
    }

    fn set(&mut self, option: &str) {
        let Some((name, value)) = option.split_once(':') else { return };
        let number = value.parse::<u64>().unwrap_or_default();
        match name {
            "ndots" => self.ndots = number.min(MAX_NDOTS) as usize,
            "timeout" => self.query_timeout = Duration::from_secs(number.max(1)),
            "attempts" => self.attempts = number.max(1),
            _ => {}
        }
    }

    /// Returns the names to query for `name`, in order. A name with a trailing dot is fully qualified and is the only
    /// result.
    pub(crate) fn full_names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let index = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(index, name.to_owned());
        names
    }
}

/// Parses an IP address. An IPv6 address may have a zone, which is the name or number of an interface.
fn name_server(text: &str) -> Option<SocketAddr> {
    let Some((address, _zone)) = text.split_once('%') else {
        return Some((text.parse::<IpAddr>().ok()?, PORT).into());
    };
    let address: Ipv6Addr = address.parse().ok()?;

    // For an address, the system's resolver only looks up the interface. If there is none, the server stays in the list,
    // so that an error names it.
    let with_zone = (text, PORT).to_socket_addrs().ok().and_then(|mut found| found.next());
    Some(with_zone.unwrap_or_else(|| (address, PORT).into()))
}

fn without_trailing_dot(domain: &str) -> String {
    domain.strip_suffix('.').unwrap_or(domain).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read() {
        let text = "# x\nsearch a.b c.d.\nnameserver 10.0.0.1\nnameserver ::1 \nnameserver bad\n\
                    options edns0 timeout:1 attempts:0 ndots:2\n";
        let settings = Settings::parse(text, "host.example.org");
        let expected = Settings {
            servers: vec!["10.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()],
            search: vec!["a.b".to_owned(), "c.d".to_owned()],
            ndots: 2,
            query_timeout: Duration::from_secs(1),
            attempts: 1,
        };
        assert_eq!(settings, expected);
        assert_eq!(Settings::parse("", "host"), Settings::default());
        let search = |text: &str, host: &str| Settings::parse(text, host).search;
        assert_eq!(search("", "host.example.org"), ["example.org"]);
        assert_eq!(search("search .\n", "host."), Vec::<String>::new());
        assert_eq!(search("search a\ndomain b c\n", "host"), ["b"]);
    }

    #[test]
    fn search_domains_are_appended() {
        let check = |text: &str, name: &str, expected: &[&str]| {
            assert_eq!(Settings::parse(text, "host").full_names(name), expected, "{name} with {text:?}");
        };
        check("search a b", "x.y", &["x.y", "x.y.a", "x.y.b"]);
        check("search a b", "x", &["x.a", "x.b", "x"]);
        check("search a b", "x.", &["x."]);
        check("search a\noptions ndots:2", "x.y", &["x.y.a", "x.y"]);
        check("search a\noptions ndots:0", "x", &["x", "x.a"]);
        check("", "x", &["x"]);
    }

    /// Regression test: such a server was dropped, and the query went to localhost.
    #[test]
    fn a_link_local_server_keeps_its_zone() {
        let loopback = if cfg!(target_os = "linux") { "fe80::1%lo" } else { "fe80::1%lo0" };

        for (server, expected) in [
            (loopback, "[fe80::1%1]:53"),
            ("fe80::2%7\r", "[fe80::2%7]:53"),
            ("fe80::3%missing", "[fe80::3]:53"),
            ("fe80::4%no-such.1", "[fe80::4]:53"),
            ("name%lo", "127.0.0.1:53"),
        ] {
            let settings = Settings::parse(&format!("nameserver {server}\n"), "host");
            assert_eq!(settings.servers, [expected.parse().unwrap()], "{server}");
        }
    }
}
