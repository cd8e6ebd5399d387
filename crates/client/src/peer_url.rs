//! Finds a member's client URL from its peer URL.
//!
//! etcd 3.5 serves gRPC on its peer port too, and container scripts rely on that: they take their endpoints from
//! `--initial-cluster`. Since etcd 3.6 the peer port no longer serves gRPC, but it still lists all members at
//! `/members`.
//!
//! The client requests this list only after a connection attempt has failed with an error that is typical of a peer
//! port. The request uses the client's TLS settings and no credentials. An encrypted endpoint is never replaced with a
//! plain-text URL. If the member cannot be identified, the result is an error, because commands such as `defrag` act on
//! one specific member.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::connection::{Dial, dial_through};
use crate::endpoint::{Address, Encryption, Endpoint, without_port};
use crate::internal::http1;

const MAX_LIST_BYTES: usize = 1 << 20;
/// The timeout for resolving the host name in a member's peer URL.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Member {
    peer_urls: Vec<Endpoint>,
    client_urls: Vec<Endpoint>,
}

/// Returns whether this connection error suggests that the endpoint is a peer port. A peer port accepts the connection
/// but speaks only HTTP/1.1, so starting HTTP/2 fails.
pub(crate) fn may_explain(failure: &str) -> bool {
    let is_about_tls = ["TLS", "HTTPS", "tls: "].iter().any(|sign| failure.contains(sign));
    failure.ends_with("no application protocol")
        || (failure.starts_with("error reading server preface") && !is_about_tls)
}

/// Returns the client URL of the member whose peer port is `endpoint`. Returns `None` if the endpoint is not a peer
/// port, and an error if it is a peer port but no usable client URL is found.
pub(crate) async fn find_client_url(endpoint: &Endpoint, dial: &Dial) -> Result<Option<Endpoint>, String> {
    let Some(members) = fetch_members(endpoint, dial).await.and_then(|body| parse_members(&body)) else {
        return Ok(None);
    };
    let url = client_url_of(&members, endpoint, endpoint.is_encrypted(dial.tls.is_some())).await?;

    let must_stay = dial.keeps_plaintext_on_host && url.encryption != Encryption::Always;
    Ok(Some(if must_stay { on_host_of(endpoint, &url) } else { url }))
}

async fn client_url_of(
    members: &[Member],
    endpoint: &Endpoint,
    is_encrypted: bool,
) -> Result<Endpoint, String> {
    if let Some(member) = identify(members, endpoint).await {
        return choose(member, endpoint, is_encrypted);
    }
    // No member advertises this address, but the cluster has a single member whose peer port number matches. It may be
    // a copy of a production member that still advertises the production URLs. Use its client port on the host that the
    // user named, so that the client cannot reach production by accident.
    if let [only] = members
        && only.peer_urls.iter().any(|url| port(url) == port(endpoint))
    {
        return choose(only, endpoint, is_encrypted).map(|url| on_host_of(endpoint, &url));
    }
    let urls = members.iter().flat_map(|member| &member.client_urls);
    let urls = urls.map(|url| &url.text[..]).collect::<Vec<_>>().join(",");
    Err(format!(
        "this is a peer port, but no member advertises this address; the advertised client URLs are {urls}"
    ))
}

async fn fetch_members(endpoint: &Endpoint, dial: &Dial) -> Option<Bytes> {
    let Address::Tcp(address) = &endpoint.address else { return None };
    let stream = dial_through(address, &dial.proxies).await.ok()?;
    match dial.connector_for(endpoint).ok()? {
        None => get_members(stream, &endpoint.authority).await,
        Some(connector) => {
            let stream =
                connector.connect_offering(stream, &endpoint.server_name, vec![b"http/1.1".to_vec()]);
            get_members(stream.await.ok()?, &endpoint.authority).await
        }
    }
}

async fn get_members(stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> Option<Bytes> {
    let response = http1::get(stream, host, "/members", MAX_LIST_BYTES).await.ok()?;
    response.headers().contains_key("x-etcd-cluster-id").then(|| response.into_body())
}

fn parse_members(body: &[u8]) -> Option<Vec<Member>> {
    let urls = |list: &Value| -> Vec<Endpoint> {
        let urls = list.as_array().into_iter().flatten().filter_map(Value::as_str).map(Endpoint::parse);
        urls.filter(|url| matches!(url.address, Address::Tcp(_))).collect()
    };
    let member =
        |json: &Value| Member { peer_urls: urls(&json["peerURLs"]), client_urls: urls(&json["clientURLs"]) };
    Some(serde_json::from_slice::<Value>(body).ok()?.as_array()?.iter().map(member).collect())
}

/// Finds the member that listens at `endpoint`.
async fn identify<'m>(members: &'m [Member], endpoint: &Endpoint) -> Option<&'m Member> {
    let is_named = |url: &Endpoint| url.authority.eq_ignore_ascii_case(&endpoint.authority);
    if let Some(member) = members.iter().find(|member| member.peer_urls.iter().any(is_named)) {
        return Some(member);
    }
    let addresses = resolve(endpoint).await;
    for member in members {
        for url in &member.peer_urls {
            if resolve(url).await.iter().any(|address| addresses.contains(address)) {
                return Some(member);
            }
        }
    }
    None
}

async fn resolve(endpoint: &Endpoint) -> Vec<SocketAddr> {
    let lookup = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(endpoint.address.to_string()));
    lookup.await.into_iter().flatten().flatten().collect()
}

/// Chooses one of the member's client URLs. A URL on the same host as `endpoint` is preferred, and then a URL that is
/// not a loopback address.
fn choose(member: &Member, endpoint: &Endpoint, is_encrypted: bool) -> Result<Endpoint, String> {
    let Some(first) = member.client_urls.first() else {
        return Err("this is the peer port of a member that has not published a client URL yet".to_owned());
    };
    let safe = member.client_urls.iter().filter(|url| !is_encrypted || url.encryption == Encryption::Always);
    let Some(url) = safe.min_by_key(|url| (host(url) != host(endpoint), is_local(url))) else {
        return Err(format!(
            "this is a peer port, and the member's client URL {} does not use TLS; to connect without TLS, give that \
             URL as the endpoint",
            first.text
        ));
    };
    if !is_local(url) || is_local(endpoint) {
        return Ok(url.clone());
    }
    // The member advertises a loopback URL, but runs on another machine. Connecting to loopback here could reach a
    // different cluster, so replace the URL's host with the endpoint's host.
    Ok(on_host_of(endpoint, url))
}

/// Returns `url` with the host of `endpoint`.
fn on_host_of(endpoint: &Endpoint, url: &Endpoint) -> Endpoint {
    let scheme = if url.encryption == Encryption::Always { "https" } else { "http" };
    let host = endpoint.authority.rsplit_once(':').map_or(&endpoint.authority[..], |(host, _)| host);
    Endpoint::parse(&format!("{scheme}://{host}:{}", port(url)))
}

fn port(endpoint: &Endpoint) -> &str {
    endpoint.authority.rsplit(':').next().unwrap_or_default()
}

fn host(endpoint: &Endpoint) -> String {
    without_port(&endpoint.authority).to_ascii_lowercase()
}

pub(crate) fn is_local(endpoint: &Endpoint) -> bool {
    let host = host(endpoint);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(endpoint: &str, client_urls: &[&str]) -> Result<String, String> {
        let client_urls = client_urls.iter().map(|url| Endpoint::parse(url)).collect();
        let endpoint = Endpoint::parse(endpoint);
        let url =
            choose(&Member { peer_urls: Vec::new(), client_urls }, &endpoint, endpoint.is_encrypted(false));
        url.map(|url| url.text)
    }

    #[test]
    fn the_client_url_is_on_the_same_machine_and_no_less_secure() {
        for (endpoint, client_urls, expected) in [
            ("http://a:2380", &["http://service:2379", "http://A:2379"][..], "http://A:2379"),
            ("http://a:2380", &["http://localhost:2379", "https://b:2379"], "https://b:2379"),
            ("https://a:2380", &["http://a:2379", "https://b:2379"], "https://b:2379"),
            ("http://[fd00::1]:2380", &["http://0.0.0.0:2379"], "http://[fd00::1]:2379"),
            ("127.0.0.1:2380", &["https://localhost:2379"], "https://localhost:2379"),
        ] {
            assert_eq!(chosen(endpoint, client_urls).as_deref(), Ok(expected));
        }
        assert!(chosen("https://a:2380", &["http://a:2379"]).unwrap_err().contains("does not use TLS"));
        assert!(chosen("http://a:2380", &[]).unwrap_err().contains("has not published"));
    }

    #[tokio::test]
    async fn a_copy_does_not_lead_to_the_member_that_it_was_copied_from() {
        let list = br#"[{"peerURLs":["http://127.0.0.2:2380"],"clientURLs":["http://production:2379"]}]"#;
        let members = parse_members(list).unwrap();
        let url = client_url_of(&members, &Endpoint::parse("127.0.0.3:2380"), false).await;
        assert_eq!(url.unwrap().text, "http://127.0.0.3:2379");
        let other_port = client_url_of(&members, &Endpoint::parse("127.0.0.2:12380"), false).await;
        assert!(other_port.unwrap_err().contains("no member advertises this address"));
    }

    #[tokio::test]
    async fn the_member_is_identified_or_not_guessed() {
        let list = br#"[{"peerURLs":["http://127.0.0.1:1"],"clientURLs":["http://one:1","unix://socket:1"]},
            {"peerURLs":["http://127.0.0.1:2"],"clientURLs":["http://two:1"]}, 7, {"peerURLs":[null]}]"#;
        let members = parse_members(list).unwrap();
        for (endpoint, expected) in
            [("127.0.0.1:1", &["http://one:1"][..]), (":2", &["http://two:1"]), (":3", &[])]
        {
            let member = identify(&members, &Endpoint::parse(endpoint)).await;
            let urls: Vec<_> =
                member.iter().flat_map(|member| &member.client_urls).map(|url| &url.text[..]).collect();
            assert_eq!(urls, expected, "{endpoint}");
        }
        assert!(parse_members(b"{}").is_none() && parse_members(b"<html>").is_none());
    }
}
