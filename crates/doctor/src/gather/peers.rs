//! Probes peer ports: whether they accept connections, and which certificate they present.
//!
//! A member that cannot join its cluster does not answer clients, but its peer port is open. That port is the only
//! place where the reason can be seen from outside.

use std::sync::Arc;

use client::tls::{CertificateInfo, Settings};
use x509_parser::extensions::ParsedExtension;

use super::{Access, each, endpoint, host, http};
use crate::judge::reach::{self, is_loopback};
use crate::observed::{Endpoint, Observed, PeerCertificate, PeerPort, Seen, same_address};

/// Probes the peer URLs of the member list. If no member returned a list, probes the likely peer ports of the
/// endpoints that do not answer.
pub async fn inspect(access: &Arc<Access>, observed: &Observed) -> Vec<PeerPort> {
    let ports = if observed.roster().is_empty() { inferred(observed) } else { advertised(observed) };
    let urls = ports.iter().map(|port| port.url.clone()).enumerate().collect();
    let now = observed.now;
    let mut probed = each(urls, |url| probe(access.clone(), url, now)).await;
    probed.sort_by_key(|(index, _)| *index);
    let complete = |(port, (_, probed)): (PeerPort, (usize, PeerPort))| PeerPort {
        member_id: port.member_id,
        client_url: port.client_url,
        ..probed
    };
    ports.into_iter().zip(probed).map(complete).collect()
}

fn advertised(observed: &Observed) -> Vec<PeerPort> {
    // A cluster of one member has no peer traffic, so there is nothing to check.
    if observed.roster().len() < 2 {
        return Vec::new();
    }
    // Probe loopback peer URLs only if the cluster runs on this machine. For a remote cluster, they would lead to the
    // wrong machine.
    let is_here = observed.endpoints.iter().any(|endpoint| endpoint.is_here && endpoint.is_open());
    let ports = observed.roster().iter().flat_map(|member| {
        let urls = member.peer_urls.iter().filter(move |url| is_here || !is_loopback(reach::host(url)));
        urls.map(|url| PeerPort { url: url.clone(), member_id: member.id, ..PeerPort::default() })
    });
    ports.collect()
}

fn inferred(observed: &Observed) -> Vec<PeerPort> {
    let mut found = Vec::new();
    for endpoint in observed.endpoints.iter().filter(|endpoint| endpoint.is_silent()) {
        let siblings = match endpoint.is_here {
            true => host::sibling_ports(reach::port(&endpoint.url)),
            false => Vec::new(),
        };
        for url in likely_peer_urls(endpoint, siblings) {
            if !observed.endpoints.iter().any(|other| same_address(&other.url, &url)) {
                found.push(PeerPort { url, client_url: endpoint.url.clone(), ..PeerPort::default() });
            }
        }
    }
    found
}

/// Guesses the peer URLs of a member that does not answer at its client endpoint. `ports` lists the other ports on
/// which the member's process listens, if they are known. If they are not, port 2380 is assumed for a client port of
/// 2379.
fn likely_peer_urls(endpoint: &Endpoint, mut ports: Vec<String>) -> Vec<String> {
    let client::internal::Address::Tcp(address) = client::internal::Endpoint::parse(&endpoint.url).address
    else {
        return Vec::new();
    };
    let Some((host, client_port)) = address.rsplit_once(':') else { return Vec::new() };
    if ports.is_empty() && client_port == "2379" {
        ports.push("2380".to_owned());
    }
    ports.into_iter().map(|port| format!("https://{host}:{port}")).collect()
}

async fn probe(access: Arc<Access>, url: String, now: i64) -> PeerPort {
    let parsed = client::internal::Endpoint::parse(&url);
    let addresses = endpoint::dial(&parsed.address, access.dial_timeout()).await;
    let dialled = Endpoint { addresses, ..Endpoint::default() };
    let mut port = PeerPort { url, ..PeerPort::default() };
    if !dialled.is_open() {
        port.connection = Seen::Unseen(dialled.reason());
        return port;
    }
    port.connection = Seen::Known(());
    if parsed.encryption != client::internal::Encryption::Always {
        let page = http::get(&access, &parsed, false, "/version").await;
        let is_refused = page.map_or_else(|reason| !reason.starts_with(http::TIMED_OUT), |page| !page.is_ok);
        port.wrong_scheme = is_refused && endpoint::speaks_otherwise(&access, &parsed, false).await;
        return port;
    }
    // Fetch the certificate without verifying it. Peer certificates are often signed by a separate CA that the doctor
    // was not given.
    let unverified = Settings { insecure_skip_verify: true, ..access.tls.clone() };
    match http::connect_encrypted(&unverified, &parsed, access.patience).await {
        Ok(stream) => {
            if let Some(der) = stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
                port.certificate = describe(der).into();
                // Verify the certificate with itself as the trusted root. This checks its dates, names and key usages,
                // but not its issuer.
                let checked = client::tls::verify::check_server(&[der], &[der], &parsed.server_name, now);
                port.invalid = checked.err().map(|error| error.to_string());
            }
        }
        Err(reason) if reason.starts_with(http::TIMED_OUT) => port.certificate = Seen::Unseen(reason),
        Err(reason) => {
            port.wrong_scheme = reason.contains("does not look like a TLS handshake");
            port.certificate = Seen::Unseen(reason);
            // The handshake failed, so the server's certificate could not be read. A TLS 1.2 server aborts the
            // handshake like this if it rejects the doctor's client certificate. To learn about the server's
            // certificate anyway, connect again with verification enabled, which fails before the server aborts. Wrong
            // dates and names are reported first, so an "unknown authority" error means that both are correct.
            let verified = Settings { insecure_skip_verify: false, ..access.tls.clone() };
            let refused = http::connect_encrypted(&verified, &parsed, access.patience).await.err();
            port.invalid = refused.filter(|why| why.contains("x509:") && !why.contains("unknown authority"));
        }
    }
    port
}

fn describe(der: &[u8]) -> Result<PeerCertificate, String> {
    let facts = CertificateInfo::of(der).map_err(|error| error.to_string())?;
    let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
    let key_id = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref(),
        _ => None,
    });
    let usages = parsed.extended_key_usage().ok().flatten();
    Ok(PeerCertificate {
        certificate: facts.into(),
        issuer: parsed.issuer().to_string(),
        issuer_key_id: key_id.map(|id| format!("{id:x}")).unwrap_or_default(),
        is_self_signed: parsed.issuer().as_raw() == parsed.subject().as_raw(),
        allows_client_auth: usages.is_none_or(|usages| usages.value.any || usages.value.client_auth),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_port_is_inferred_only_from_the_process_or_the_default_port() {
        let likely = |url: &str, ports: &[&str]| {
            let endpoint = Endpoint { url: url.to_owned(), ..Endpoint::default() };
            likely_peer_urls(&endpoint, ports.iter().map(|port| (*port).to_owned()).collect())
        };
        assert_eq!(likely("http://etcd-0.example:2379", &[]), ["https://etcd-0.example:2380"]);
        assert_eq!(likely("[::1]:2379", &["7001"]), ["https://[::1]:7001"]);
        assert_eq!(likely("http://etcd-0.example:4001", &[]), [""; 0]);
        assert_eq!(likely("unix://localhost:2379", &[]), [""; 0]);
    }
}
