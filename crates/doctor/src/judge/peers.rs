//! Checks peer ports to find out why a member cannot take part in the cluster. The resulting causes belong to the
//! sections `certificates` and `network`.
//!
//! A port that looks wrong from this machine may work for the members: a firewall may block only this machine, and
//! members may not verify certificates. Most faults are therefore reported only for a member that is actually
//! disconnected.

use cli::text::shell_word;
use gotext::quote;

use super::certificates::{is_name_mismatch, validity};
use super::network;
use crate::finding::Finding;
use crate::metrics::Samples;
use crate::observed::{Observed, PeerCertificate, PeerPort, without_scheme};

/// Reports faults of peer certificates.
pub fn certificates(observed: &Observed) -> Vec<Finding> {
    let judge = |port: &PeerPort| Some(certificate(observed, port)?.of(name(observed, port)));
    observed.peer_ports.iter().filter_map(judge).collect()
}

/// Reports members that run but cannot be reached at their peer URLs.
pub fn unreachable(observed: &Observed) -> Vec<Finding> {
    let is_usable = |port: &PeerPort| port.connection.known().is_some() && !port.wrong_scheme;
    let judge = |port: &PeerPort| {
        let member = observed.roster().iter().find(|member| member.id == port.member_id)?;
        let runs = observed.endpoints.iter().any(|endpoint| member.is_at(endpoint) && endpoint.is_open());
        let (own, others): (Vec<_>, Vec<_>) =
            observed.peer_ports.iter().partition(|other| other.member_id == member.id);
        if !runs || own.into_iter().any(is_usable) || !is_disconnected(observed, port) {
            return None;
        }
        let (name, url) = (observed.name(member.id), &port.url);
        let text = match port.connection.unseen() {
            // The doctor cannot reach the other members' peer ports either. A firewall probably blocks only this
            // machine, so report nothing.
            Some(_) if !others.into_iter().any(is_usable) => return None,
            Some(reason) => format!("runs, but cannot be reached at its peer URL {url}: {reason}"),
            None if url.starts_with("https:") => {
                format!("advertises {url}, but its peer port does not use TLS")
            }
            None => format!("advertises {url}, but its peer port requires TLS"),
        };
        let next = format!(
            "{}\netcdctl member update {:x} --peer-urls URL # only if the advertised URL is wrong; \
             otherwise correct --listen-peer-urls of {name}",
            network::reach(observed, member.id, "another member"),
            member.id
        );
        Some(Finding::error("member-unreached", text, next).of(name))
    };
    observed.peer_ports.iter().filter_map(judge).collect()
}

fn certificate(observed: &Observed, port: &PeerPort) -> Option<Finding> {
    let shown = port.certificate.known();
    let is_disconnected = is_disconnected(observed, port);
    // Skip a connected member with a self-signed certificate. Such certificates come from `--peer-auto-tls`, with which
    // members do not verify each other's certificates.
    if !is_disconnected && shown.is_some_and(|shown| shown.is_self_signed) {
        return None;
    }
    let inspect = format!(
        "openssl s_client -connect {} </dev/null | openssl x509 -noout -text",
        shell_word(without_scheme(&port.url))
    );
    let next =
        format!("{inspect} # then replace --peer-cert-file; restarting with the same file does not help");
    let dates = shown.and_then(|shown| validity(&shown.certificate, "its peer certificate", observed.now));
    // Report an expired certificate even if the member is connected. Its connections keep working, but it cannot
    // reconnect after the next restart.
    if dates.as_ref().is_some_and(|finding| finding.cause.code == "certificate-expired") {
        return dates.map(|finding| Finding { next, ..finding });
    }
    let fault = match port.invalid.as_deref() {
        Some(reason) if reason.contains("has expired or is not yet valid") => {
            Some(("certificate-expired", format!("its peer certificate is not valid now: {reason}")))
        }
        _ if !is_disconnected || port.member_id == 0 => None,
        Some(reason) if is_name_mismatch(reason) => {
            Some(("certificate-name", format!("its peer certificate does not match {}: {reason}", port.url)))
        }
        Some(reason) => Some(("handshake-failed", format!("its peer certificate is unusable: {reason}"))),
        None => shown.and_then(|shown| unacceptable(observed, port, shown)),
    };
    fault.map(|(code, text)| Finding::error(code, text, next)).or(dates)
}

/// Checks a peer certificate for faults other than its dates and names: a different CA than the connected members have,
/// or a missing clientAuth usage. Returns the problem code and a description.
fn unacceptable(
    observed: &Observed,
    port: &PeerPort,
    shown: &PeerCertificate,
) -> Option<(&'static str, String)> {
    let others = observed.peer_ports.iter().filter(|other| other.member_id != port.member_id);
    let connected = others.filter(|other| !is_disconnected(observed, other));
    let accepted: Vec<_> = connected.filter_map(|other| other.certificate.known()).collect();
    let usual = accepted.iter().find(|other| !other.is_self_signed)?;
    let same_issuer = |other: &&PeerCertificate| {
        let ids = [&other.issuer_key_id, &shown.issuer_key_id];
        other.issuer == shown.issuer && (ids[0] == ids[1] || ids.iter().any(|id| id.is_empty()))
    };
    if !accepted.iter().any(same_issuer) {
        let issuer = |certificate: &PeerCertificate| match shown.issuer == usual.issuer {
            true => format!("{} with key ID {}", quote(&certificate.issuer), certificate.issuer_key_id),
            false => quote(&certificate.issuer),
        };
        let text = format!(
            "its peer certificate was issued by a different CA ({}) than those of the connected members ({})",
            issuer(shown),
            issuer(usual)
        );
        return Some(("certificate-authority", text));
    }
    let text = "its peer certificate lacks the extended key usage clientAuth, which it needs to connect to other members";
    (!shown.allows_client_auth && usual.allows_client_auth).then(|| ("handshake-failed", text.to_owned()))
}

/// Returns whether the member that owns this port is cut off from the cluster. It counts as connected if at least one
/// other member has a connection to it in both metrics samples.
fn is_disconnected(observed: &Observed, port: &PeerPort) -> bool {
    let id = port.member_id;
    let mut others = observed.samples().filter(|(_, server, _)| server.id != id).peekable();
    if others.peek().is_none() {
        return observed.server(id).is_none_or(|server| server.status.leader == 0);
    }
    let own = observed.server(id).and_then(|server| server.endpoint.metrics.known());
    let stays = |samples: &Samples, peer: u64, state: bool| {
        [&samples.first, &samples.last].iter().all(|metrics| metrics.is_connected(peer) == Some(state))
    };
    // A connection that the other member reports does not count if this member reports it as down in both samples,
    // because then it works in one direction only.
    !others.any(|(_, other, samples)| {
        stays(samples, id, true) && !own.is_some_and(|own| stays(own, other.id, false))
    })
}

fn name(observed: &Observed, port: &PeerPort) -> String {
    if port.member_id == 0 { port.client_url.clone() } else { observed.name(port.member_id) }
}
