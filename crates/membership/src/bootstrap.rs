//! Parses and validates the `--initial-cluster` flag.
//!
//! Comparing URLs may require name resolution, which is left to the caller. The checks take a closure that decides
//! whether two URL lists refer to the same addresses. [`same_text`] compares without resolving.
//!
//! **Source**: etcd `server/config/config.go` (`VerifyBootstrap`, `VerifyJoinExisting`),
//! `client/pkg/types/{urls,urlsmap}.go`, `server/etcdserver/api/membership/cluster.go` (`ValidateClusterAndAssignIDs`),
//! `pkg/netutil/netutil.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use gotext::{quote, quote_list};
use types::MemberId;

use crate::id::member_id;
use crate::member::Member;

/// The parsed value of `--initial-cluster` (`name=url[,name=url…]`): the names of the initial members and their peer
/// URLs, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster {
    members: BTreeMap<String, Vec<String>>,
}

/// A member URL is invalid. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The list of URLs is empty.
    #[error("no valid URLs given")]
    None,
    /// The address is not of the form `host:port`.
    #[error("URL address does not have the form \"host:port\": {0}")]
    HostPort(String),
    /// The port is not a number.
    #[error("parse {}: invalid port {} after host", quote(.url), quote(.port))]
    Port {
        url: String,
        /// The port, including the leading colon.
        port: String,
    },
    /// The URL has a path.
    #[error("URL must not contain a path: {0}")]
    Path(String),
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
}

/// The reason why two URL lists do not refer to the same addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UrlsDiffer(pub String);

/// The initial cluster configuration is invalid. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// This member's name is not in the initial cluster.
    #[error("couldn't find local name {} in the initial cluster configuration", quote(.0))]
    NoLocalName(String),
    /// The initial cluster lists URLs for this member that it does not advertise.
    #[error(
        "--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({reason})"
    )]
    NotAdvertised {
        /// The URLs that are not advertised, as `name=url` pairs.
        missing: String,
        advertised: String,
        /// The reason why the lists differ.
        reason: UrlsDiffer,
    },
    /// This member advertises URLs that the initial cluster does not list.
    #[error("--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={cluster}")]
    NotInCluster {
        missing: String,
        /// This member's URLs, as `name=url` pairs.
        cluster: String,
    },
    /// The advertised peer URLs have the same text as the URLs in `--initial-cluster`, but resolving or comparing their
    /// addresses failed.
    #[error("failed to resolve {advertised} to match --initial-cluster={cluster} ({reason})")]
    Unresolved {
        advertised: String,
        /// This member's URLs, as `name=url` pairs.
        cluster: String,
        /// The reason why the lists differ.
        reason: UrlsDiffer,
    },
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(InitialCluster),
    /// Neither an initial cluster nor discovery is configured.
    #[error("initial cluster unset and no discovery endpoints found")]
    Unset,
    /// Discovery is configured although the member joins an existing cluster.
    #[error("discovery URL should not be set when joining existing initial cluster")]
    DiscoveryWhileJoining,
    /// Two members would get the same ID.
    #[error("member exists with identical ID {0}")]
    SameId(MemberId),
}

/// The reason why the initial cluster does not match the existing cluster that this member joins.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The number of members differs.
    #[error("member count is unequal; the cluster has {existing} member(s), including the new one, but --initial-cluster lists {given}{}",
        duplicate_name_hint(.shared.as_deref()))]
    Count {
        /// The number of members in the existing cluster.
        existing: usize,
        /// The number of distinct names in the initial cluster.
        given: usize,
        /// A name that occurs more than once in the initial cluster, if there is one.
        shared: Option<String>,
    },
    /// A member of the existing cluster is missing from the initial cluster.
    #[error("PeerURLs: no match found for existing member ({id}, {urls}), last resolver error ({reason})")]
    NoMatch {
        id: MemberId,
        /// The member's peer URLs, formatted as Go prints a slice.
        urls: String,
        /// The reason why the last comparison failed.
        reason: UrlsDiffer,
    },
}

/// Returns the hint to append to the error if a name occurs more than once.
fn duplicate_name_hint(name: Option<&str>) -> String {
    name.map_or_else(String::new, |name| {
        format!("; all URLs named {name} count as one member, so give each member a unique name")
    })
}

/// Validates the URLs of a member and returns them sorted.
pub fn parse_urls<U: AsRef<str>>(urls: &[U]) -> Result<Vec<String>, UrlError> {
    if urls.is_empty() {
        return Err(UrlError::None);
    }
    let mut parsed = urls.iter().map(|url| parse_url(url.as_ref().trim())).collect::<Result<Vec<_>, _>>()?;
    parsed.sort_unstable();
    Ok(parsed)
}

fn parse_url(url: &str) -> Result<String, UrlError> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let scheme = scheme.to_ascii_lowercase();
    match scheme.as_str() {
        "unix" | "unixs" => return Ok(format!("{scheme}://{}", format_socket(rest))),
        "http" | "https" => {}
        _ => return Err(UrlError::Scheme(url.to_owned())),
    }
    let host_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (host, tail) = rest.split_at(host_end);
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    let (name, port) = host.rsplit_once(':').ok_or_else(|| UrlError::HostPort(url.to_owned()))?;
    let bracketed = name.starts_with('[') && name.ends_with(']');
    if !bracketed && name.contains([':', '[', ']']) {
        return Err(UrlError::HostPort(url.to_owned()));
    }
    if !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(UrlError::Port { url: url.to_owned(), port: format!(":{port}") });
    }
    if tail.starts_with('/') {
        return Err(UrlError::Path(url.to_owned()));
    }
    Ok(format!("{scheme}://{rest}"))
}

/// Escapes what follows the scheme of a Unix socket's URL, as Go does. An invalid character in the host stays invalid.
fn format_socket(rest: &str) -> String {
    let (socket, suffix) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    let (host, path) = socket.split_at(socket.find('/').unwrap_or(socket.len()));

    let host = gotext::url::escape(host.as_bytes(), |byte| byte.is_ascii());
    format!("{host}{}{suffix}", gotext::url::format_path(path))
}

/// Compares two URL lists as text, ignoring their order.
pub fn same_text(one: &[String], other: &[String]) -> Result<(), UrlsDiffer> {
    if one.len() != other.len() {
        return Err(UrlsDiffer(format!("len({}) != len({})", quote_list(one), quote_list(other))));
    }
    let sorted = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<_>>();
    match sorted(one).iter().zip(&sorted(other)).find(|(a, b)| a != b) {
        None => Ok(()),
        Some((a, b)) => Err(UrlsDiffer(format!("resolved urls: {} != {}", quote(a), quote(b)))),
    }
}

impl InitialCluster {
    /// Parses the value of `--initial-cluster`. Empty items are skipped, and a name may occur more than once.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let mut members = BTreeMap::<_, Vec<_>>::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            members.entry(name.to_owned()).or_default().push(url);
        }
        let checked = members.into_iter().map(|(name, urls)| Ok((name, parse_urls(&urls)?)));
        Ok(Self { members: checked.collect::<Result<_, UrlError>>()? })
    }

    /// Returns whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &[String])> {
        self.members.iter().map(|(name, urls)| (name.as_str(), urls.as_slice()))
    }

    /// Returns the peer URLs of the member with this name.
    pub fn urls(&self, name: &str) -> Option<&[String]> {
        self.members.get(name).map(Vec::as_slice)
    }

    /// Validates the configuration for starting a new cluster. `same(advertised, in_cluster)` compares this member's
    /// two URL lists.
    pub fn verify_bootstrap(
        &self,
        name: &str,
        advertised: &[String],
        discovery: bool,
        same: impl FnOnce(&[String], &[String]) -> Result<(), UrlsDiffer>,
    ) -> Result<(), BootstrapError> {
        self.verify_advertised(name, advertised, same)?;
        self.verify_unique()?;
        if self.is_empty() && !discovery { Err(BootstrapError::Unset) } else { Ok(()) }
    }

    /// Validates the configuration for joining an existing cluster.
    pub fn verify_join(&self, name: &str, discovery: bool) -> Result<(), BootstrapError> {
        self.own_urls(name)?;
        self.verify_unique()?;
        if discovery { Err(BootstrapError::DiscoveryWhileJoining) } else { Ok(()) }
    }

    fn own_urls(&self, name: &str) -> Result<&[String], BootstrapError> {
        self.urls(name).ok_or_else(|| BootstrapError::NoLocalName(name.to_owned()))
    }

    fn verify_advertised(
        &self,
        name: &str,
        advertised: &[String],
        same: impl FnOnce(&[String], &[String]) -> Result<(), UrlsDiffer>,
    ) -> Result<(), BootstrapError> {
        let own = self.own_urls(name)?;
        let mut advertised = advertised.to_vec();
        advertised.sort_unstable();
        let Err(reason) = same(&advertised, own) else { return Ok(()) };

        let lacks = |all: &[String], wanted: &[String]| -> Vec<String> {
            wanted.iter().filter(|url| !all.contains(url)).cloned().collect()
        };
        let pairs = |urls: &[String]| {
            let pairs: Vec<_> = urls.iter().map(|url| format!("{name}={url}")).collect();
            pairs.join(",")
        };
        let missing = lacks(&advertised, own);
        if !missing.is_empty() {
            let (missing, advertised) = (pairs(&missing), advertised.join(","));
            return Err(BootstrapError::NotAdvertised { missing, advertised, reason });
        }
        // The error message prints `cluster` after `--initial-cluster=`. etcd does not print the flag's value there,
        // but the advertised URLs as `name=url` pairs. Do the same, to keep the message identical.
        let cluster = pairs(&advertised);
        let missing = lacks(own, &advertised);
        if !missing.is_empty() {
            return Err(BootstrapError::NotInCluster { missing: missing.join(","), cluster });
        }
        Err(BootstrapError::Unresolved { advertised: advertised.join(","), cluster, reason })
    }

    /// Returns whether any URL occurs more than once.
    pub fn has_duplicate_url(&self) -> bool {
        let mut seen = BTreeSet::new();
        !self.members.values().flatten().all(|url| seen.insert(url))
    }

    fn verify_unique(&self) -> Result<(), BootstrapError> {
        if self.has_duplicate_url() { Err(BootstrapError::DuplicateUrl(self.clone())) } else { Ok(()) }
    }

    /// Returns the members of the new cluster with their names, sorted by ID.
    pub fn members(&self, token: &str) -> Result<Vec<Member>, BootstrapError> {
        let mut members = BTreeMap::new();
        for (name, urls) in &self.members {
            let mut member = Member::new(member_id(urls, token, None), urls.clone());
            member.attributes.name.clone_from(name);
            if let Some(twin) = members.insert(member.id, member) {
                return Err(BootstrapError::SameId(twin.id));
            }
        }
        Ok(members.into_values().collect())
    }

    /// Matches the initial cluster against the members of an existing cluster by peer URLs. The result has the names
    /// from the initial cluster and the IDs from the existing one.
    pub fn match_existing(
        &self,
        existing: &[Member],
        mut same: impl FnMut(&[String], &[String]) -> Result<(), UrlsDiffer>,
    ) -> Result<Vec<Member>, JoinError> {
        if existing.len() != self.members.len() {
            let shared = self.members.iter().find(|(_, urls)| urls.len() > 1).map(|(name, _)| name.clone());
            return Err(JoinError::Count { existing: existing.len(), given: self.members.len(), shared });
        }
        let mut matched = Vec::new();
        for member in existing {
            let mut reason = UrlsDiffer(String::new());
            let found = self.members.iter().find(|(_, urls)| match same(&member.peer_urls, urls) {
                Ok(()) => true,
                Err(differ) => {
                    reason = differ;
                    false
                }
            });
            let Some((name, urls)) = found else {
                let urls = format!("[{}]", member.peer_urls.join(" "));
                return Err(JoinError::NoMatch { id: member.id, urls, reason });
            };
            let mut own = Member { is_learner: member.is_learner, ..Member::new(member.id, urls.clone()) };
            own.attributes.name.clone_from(name);
            matched.push(own);
        }
        matched.sort_by_key(|member| member.id);
        Ok(matched)
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut pairs: Vec<_> = self
            .members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
            .collect();
        pairs.sort_unstable();
        f.write_str(&pairs.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::cluster_id;

    fn cluster(text: &str) -> InitialCluster {
        InitialCluster::parse(text).unwrap()
    }

    fn urls(urls: &[&str]) -> Vec<String> {
        urls.iter().map(|url| (*url).to_owned()).collect()
    }

    #[test]
    fn the_flag_is_parsed_and_printed() {
        let three = cluster("b=http://b:2380,a=http://a:2,,a=http://a:1,c=unix://c:1");
        assert_eq!(three.to_string(), "a=http://a:1,a=http://a:2,b=http://b:2380,c=unix://c:1");
        assert_eq!(three.urls("a"), Some(&urls(&["http://a:1", "http://a:2"])[..]));
        assert_eq!(three.len(), 3);
        assert!(cluster("").is_empty());
        assert_eq!(cluster("a=http://[::1]:2380").to_string(), "a=http://[::1]:2380");
    }

    #[test]
    fn the_url_of_a_socket_is_escaped_once() {
        for (given, expected) in [
            ("unix:///run/é/peer", "unix:///run/%C3%A9/peer"),
            ("unixs:///run/a b(%41)", "unixs:///run/a%20b%28A%29"),
            ("unix://zoë:2380", "unix://zo%C3%AB:2380"),
            ("unix:///run/a(%41)", "unix:///run/a(%41)"),
        ] {
            assert_eq!(parse_urls(&[given, expected]).unwrap(), [expected; 2]);
        }
    }

    #[test]
    fn bad_urls_have_upstreams_texts() {
        for (text, expected) in [
            ("a", "URL scheme must be http, https, unix, or unixs: "),
            ("a=ftp://h:1", "URL scheme must be http, https, unix, or unixs: ftp://h:1"),
            ("a=http://h", "URL address does not have the form \"host:port\": http://h"),
            ("a=http://::1:1", "URL address does not have the form \"host:port\": http://::1:1"),
            ("a=http://h:1/", "URL must not contain a path: http://h:1/"),
            ("a=http://h:x", "parse \"http://h:x\": invalid port \":x\" after host"),
        ] {
            assert_eq!(InitialCluster::parse(text).unwrap_err().to_string(), expected);
        }
        assert_eq!(parse_urls::<&str>(&[]).unwrap_err().to_string(), "no valid URLs given");
    }

    #[test]
    fn bootstrap_checks_have_upstreams_texts() {
        let check = |text: &str, name: &str, advertised: &[&str]| {
            let verdict = cluster(text).verify_bootstrap(name, &urls(advertised), false, same_text);
            verdict.map_err(|error| error.to_string())
        };
        assert_eq!(check("a=http://a:1,b=http://b:1", "a", &["http://a:1"]), Ok(()));
        for (text, name, advertised, expected) in [
            (
                "b=http://b:1",
                "a",
                &["http://a:1"][..],
                "couldn't find local name \"a\" in the initial cluster configuration",
            ),
            (
                "a=http://a:1,a=http://a:2",
                "a",
                &["http://a:1"],
                "--initial-cluster has a=http://a:2 but missing from --initial-advertise-peer-urls=http://a:1 \
                 (len([\"http://a:1\"]) != len([\"http://a:1\" \"http://a:2\"]))",
            ),
            (
                "a=http://a:1",
                "a",
                &["http://a:2", "http://a:1"],
                "--initial-advertise-peer-urls has http://a:2 but missing from \
                 --initial-cluster=a=http://a:1,a=http://a:2",
            ),
            (
                "a=http://a:1,b=http://a:1",
                "a",
                &["http://a:1"],
                "initial cluster a=http://a:1,b=http://a:1 has duplicate url",
            ),
        ] {
            assert_eq!(check(text, name, advertised).unwrap_err(), expected);
        }
        let unresolved =
            cluster("a=http://a:1").verify_bootstrap("a", &urls(&["http://a:1"]), false, |_, _| {
                Err(UrlsDiffer("no such host".to_owned()))
            });
        assert_eq!(
            unresolved.unwrap_err().to_string(),
            "failed to resolve http://a:1 to match --initial-cluster=a=http://a:1 (no such host)"
        );
    }

    #[test]
    fn joining_takes_names_from_here_and_ids_from_there() {
        let existing = [
            Member::new(MemberId(9), urls(&["http://a:1"])),
            Member::new(MemberId(5), urls(&["http://b:1"])),
        ];
        let joined = cluster("a=http://a:1,b=http://b:1").match_existing(&existing, same_text).unwrap();
        let named: Vec<_> =
            joined.iter().map(|member| (member.id.0, member.attributes.name.as_str())).collect();
        assert_eq!(named, [(5, "b"), (9, "a")]);

        let error = cluster("a=http://a:1,c=http://c:1").match_existing(&existing, same_text).unwrap_err();
        assert_eq!(
            error.to_string(),
            "PeerURLs: no match found for existing member (5, [http://b:1]), \
             last resolver error (resolved urls: \"http://b:1\" != \"http://c:1\")"
        );
        let unequal =
            |text: &str| cluster(text).match_existing(&existing, same_text).unwrap_err().to_string();
        let text = "member count is unequal; the cluster has 2 member(s), including the new one, but --initial-cluster lists 1";
        assert_eq!(unequal("a=http://a:1"), text);
        // Members started without `--name` are all called `default`.
        assert_eq!(
            unequal("default=http://a:1,default=http://b:1"),
            format!("{text}; all URLs named default count as one member, so give each member a unique name")
        );
        assert!(cluster("a=http://a:1").verify_join("a", false).is_ok());
        assert_eq!(
            cluster("a=http://a:1").verify_join("a", true),
            Err(BootstrapError::DiscoveryWhileJoining)
        );
    }

    #[test]
    fn ids_follow_from_urls_and_token() {
        let members = cluster("fx1=http://127.0.0.1:22380").members("fixture-token").unwrap();
        assert_eq!(members[0].id.to_string(), "f1805392ad554020");
        assert_eq!(cluster_id(members.iter().map(|member| member.id)).to_string(), "8408e75e887d4f16");
        assert_eq!(
            members[0].to_json(),
            r#"{"id":17402000849597972512,"peerURLs":["http://127.0.0.1:22380"],"name":"fx1"}"#
        );
    }
}
