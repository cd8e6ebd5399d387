//! Checks certificates, and the clocks on which their validity depends.

use std::collections::{BTreeMap, BTreeSet};

use cli::text::shell_word;
use gotext::quote;

use super::{list, peers, tls_files};
use crate::cause::{Cause, Depth};
use crate::finding::{Finding, Level};
use crate::observed::{Certificate, Endpoint, Observed};
use crate::text::sentence;

const DAY: i64 = 86_400;
/// A certificate that expires within this time gets a warning.
const SOON: i64 = 30 * DAY;
/// A certificate that expires within this many seconds is reported as an error. A week leaves time to renew it even
/// over a weekend and a holiday.
const URGENT: i64 = 7 * DAY;
/// A short-lived certificate gets the warning only in the last fifth of its validity period, and the error in the last
/// tenth. Automatic renewal comes before that. The alert rules in `contrib/` have the same thresholds.
const SOON_DIVISOR: i64 = 5;
const URGENT_DIVISOR: i64 = 10;
/// The clock difference, in seconds, from which a finding is reported. etcd itself warns from one second, but the
/// doctor reads the member's time from the HTTP Date header, which has only whole seconds.
const CLOCK_SECONDS: f64 = 2.0;

const RENEW: &str =
    "etcdutl cert renew DIR # or use the tool that issued the certificate; then install the new file";

/// The codes of the problems that a bad server or peer certificate can cause.
const BREAKS_MEMBER: &[&str] = &["member-down", "no-answer", "member-unreached", "never-started"];

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "clocks-differ",
        title: "the machines' clocks are out of sync (clock skew)",
        depth: Depth::Port,
        about: "Each member's clock was compared with the clock of the machine that runs the doctor. Clock skew \
                affects the validity of certificates and tokens, and makes the logs of different members hard to \
                compare.",
        remedy: "Run an NTP service, such as chrony or systemd-timesyncd, on all machines, including this one.",
        brings: &["certificate-expired", "certificate-expires"],
    },
    Cause {
        code: "certificate-expired",
        title: "a certificate has expired or is not yet valid",
        depth: Depth::Port,
        about: "New TLS connections fail. Established connections keep working, so the cluster may look healthy until \
                the next restart. The certificates of all members were often issued together and expire on the same \
                day.",
        remedy: "Renew the certificate that the finding names, for example with `etcdutl cert renew`, and check the \
                 other members too. retcd and etcd members load the new files automatically for the next connection.",
        brings: &[
            "member-down",
            "no-leader",
            "no-answer",
            "member-unreached",
            "never-started",
            "certificate-wanted",
            "tls-unusable",
        ],
    },
    Cause {
        code: "certificate-expires",
        title: "a certificate expires soon",
        depth: Depth::Port,
        about: "The doctor reports a warning if a certificate or CA expires within 30 days and is in the last fifth of \
                its validity period, and an error within 7 days and the last tenth. It checks `--cert`, `--cacert` and \
                the ports that this machine can reach. With the root role, it also checks all TLS files of retcd \
                members. A CRL that is due for an update gets a warning.",
        remedy: "Renew the certificate that the finding names, for example with `etcdutl cert renew`, and check the \
                 other members too. Members load the new files automatically for the next connection. Replace an \
                 expiring CA, and then remove it from the CA files.",
        brings: &[],
    },
    Cause {
        code: "certificate-name",
        title: "a certificate does not match the member's host name or IP address",
        depth: Depth::Port,
        about: "The host in the URL is not among the certificate's subject alternative names (SANs). The certificate \
                may have been issued for another member, or the URL may use an IP address while the certificate lists \
                only host names.",
        remedy: "Use one of the certificate's names in the endpoint, or issue a certificate that has the host as a \
                 SAN. The common name (CN) is ignored. A peer certificate must contain the host of the member's peer \
                 URL.",
        brings: BREAKS_MEMBER,
    },
    Cause {
        code: "certificate-authority",
        title: "a certificate was signed by an untrusted CA",
        depth: Depth::Port,
        about: "A server certificate is reported if it does not chain to a CA in `--cacert` (without that flag, to a \
                system CA). A peer certificate is reported if its member is disconnected from the cluster and the \
                connected members have certificates from a different CA.",
        remedy: "For a server certificate, pass the CA that signed it with `--cacert`. For a peer certificate, reissue \
                 it from the CA in the other members' `--peer-trusted-ca-file`. With kubeadm, etcd's CA is \
                 `/etc/kubernetes/pki/etcd/ca.crt`, which is not the API server's CA.",
        brings: BREAKS_MEMBER,
    },
    Cause {
        code: "certificate-wanted",
        title: "a member requires a client certificate, or rejects the given one",
        depth: Depth::Port,
        about: "The member runs with `--client-cert-auth` or `--trusted-ca-file` (mutual TLS), and the client \
                presented no certificate that it accepts.",
        remedy: "Pass a client certificate and its key with `--cert` and `--key`. The certificate must be signed by a \
                 CA in the member's `--trusted-ca-file` and allow the extended key usage clientAuth.",
        brings: &["member-down"],
    },
    Cause {
        code: "handshake-failed",
        title: "the TLS handshake failed",
        depth: Depth::Port,
        about: "The handshake failed for a reason that the other certificate checks do not cover. For example, the \
                two sides may have no TLS version or cipher suite in common, or a peer certificate may lack the \
                extended key usage clientAuth.",
        remedy: "Look for `rejected connection` in the member's log, which gives the server's reason. Check the \
                 member's `--tls-min-version` and `--cipher-suites`.",
        brings: BREAKS_MEMBER,
    },
    Cause {
        code: "tls-unusable",
        title: "a member's TLS files would not work after a restart",
        depth: Depth::Port,
        about: "A retcd member has loaded its TLS files again and tried them on its peers, and this failed. The cluster \
                may still work, because established connections, the last valid key pair and removed CAs last until \
                a restart. With authentication enabled, this check needs the root role.",
        remedy: "Do not restart any member yet. Correct the file that the first finding names, which needs no restart, \
                 and run the doctor again. A peer certificate must come from a CA in the other members' \
                 `--peer-trusted-ca-file`. A running member cannot see changed flags or environment variables: if they \
                 now name correct files, check with `etcdctl member safe-to-stop NAME --then=nothing`, and restart it.",
        brings: &[],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(clocks(observed));
    found.extend(observed.endpoints.iter().filter_map(|endpoint| refused(observed, endpoint)));
    let shown = observed.endpoints.iter().filter(|endpoint| endpoint.handshake.known().is_some());
    found.extend(shown.filter_map(|endpoint| {
        validity(endpoint.certificate.known()?, "its certificate", observed.now)
            .map(|finding| finding.of(observed.who(endpoint)))
    }));
    found.extend(peers::certificates(observed));
    found.extend(own(observed));
    found.extend(tls_files::judge(observed));
    combine_renewals(found)
}

/// Reports the certificates that expire on the same day as one finding, because one renewal corrects them all.
fn combine_renewals(mut found: Vec<Finding>) -> Vec<Finding> {
    let mut by_time_left: BTreeMap<_, Vec<Finding>> = BTreeMap::new();
    for finding in found.extract_if(.., |finding| finding.next == RENEW) {
        by_time_left.entry((finding.measured.clone(), finding.level)).or_default().push(finding);
    }

    for mut group in by_time_left.into_values() {
        if group.len() > 1 {
            let each: Vec<_> = group.iter().map(sentence).collect();
            let members: BTreeSet<_> = group.iter().flat_map(|finding| finding.members.clone()).collect();
            group[0].text = format!("{} certificates need renewal ({})", group.len(), each.join("; "));
            group[0].members = members.into_iter().collect();
        }
        found.push(group.swap_remove(0));
    }
    found
}

fn refused(observed: &Observed, endpoint: &Endpoint) -> Option<Finding> {
    let reason = endpoint.refusal()?;
    let (url, shown) = (&endpoint.url, endpoint.certificate.known());
    let names = |shown: &Certificate| list(&shown.names.iter().map(quote).collect::<Vec<_>>());
    let names = shown.map(names).unwrap_or_default();
    let has = |text: &str| reason.contains(text);
    let address = shell_word(crate::observed::without_scheme(url));
    let inspect = format!("openssl s_client -connect {address} </dev/null | openssl x509 -noout -text");
    let finding = match () {
        // The order of these arms matters. "remote error" marks a TLS alert from the server, which complains about the
        // client. Match such alerts first, because they can contain the same words (such as "expired") as errors about
        // the server's certificate.
        () if has("remote error: tls: handshake failure") || has("protocol version") || has("cipher") => {
            Finding::error("handshake-failed", format!("the TLS handshake failed: {reason}"), inspect)
        }
        () if has("remote error") && observed.own_certificate.known().is_some() => {
            let text = format!("rejects the client certificate given with --cert: {reason}");
            let next = "openssl verify -purpose sslclient -CAfile CA.crt CLIENT.crt # CA.crt is the member's --trusted-ca-file";
            Finding::error("certificate-wanted", text, next)
        }
        () if has("remote error") => {
            let text = format!("requires a client certificate: {reason}");
            Finding::error(
                "certificate-wanted",
                text,
                "etcdctl --cacert CA.crt --cert CLIENT.crt --key CLIENT.key doctor",
            )
        }
        () if has("expired") => {
            let text = format!("its certificate is not valid now: {reason}");
            Finding::error("certificate-expired", text, inspect)
        }
        () if has("unknown authority") => {
            let text =
                format!("its certificate was signed by a CA that this client does not trust: {reason}");
            Finding::error("certificate-authority", text, "etcdctl --cacert CA.crt doctor")
        }
        () if is_name_mismatch(reason) => {
            let text = format!("its certificate is valid only for {names}: {reason}");
            Finding::error("certificate-name", text, inspect)
        }
        () => Finding::error("handshake-failed", format!("the TLS handshake failed: {reason}"), inspect),
    };
    Some(finding.of(observed.who(endpoint)))
}

pub(super) fn is_name_mismatch(reason: &str) -> bool {
    ["is valid for", "SAN", "valid for any names"].iter().any(|text| reason.contains(text))
}

/// Reports a certificate that is outside its validity period or near the end of it.
pub(super) fn validity(certificate: &Certificate, what: &str, now: i64) -> Option<Finding> {
    let date = |seconds: i64| {
        jiff::Timestamp::from_second(seconds).map_or_else(|_| seconds.to_string(), |time| time.to_string())
    };
    let text = |state: &str| format!("{what}, {}, {state}", quote(&certificate.title));
    let invalid = |state: String| {
        Some(Finding::error(
            "certificate-expired",
            text(&state),
            "etcdctl doctor --explain certificate-expired",
        ))
    };
    let left = certificate.not_after - now;
    let lifetime = certificate.not_after - certificate.not_before;
    let soon = SOON.min(lifetime / SOON_DIVISOR);
    let (level, state) = match left {
        _ if now < certificate.not_before => {
            return invalid(format!(
                "is not yet valid: its validity starts at {}",
                date(certificate.not_before)
            ));
        }
        ..0 => return invalid(format!("has expired: it was valid until {}", date(certificate.not_after))),
        _ if left < URGENT.min(lifetime / URGENT_DIVISOR) => (Level::Error, "expires within days"),
        _ if left < soon => (Level::Warning, "expires soon"),
        _ => return None,
    };
    let period = |seconds: i64| {
        if seconds < 2 * DAY {
            super::leader::span(seconds as f64)
        } else {
            format!("{} days", seconds / DAY)
        }
    };
    Some(
        Finding::new("certificate-expires", level, text(state), RENEW)
            .measured(format!("{} left", period(left)), period(soon)),
    )
}

/// Checks the certificate given with `--cert`.
fn own(observed: &Observed) -> Option<Finding> {
    let finding = validity(
        observed.own_certificate.known()?,
        "the client certificate given with --cert",
        observed.now,
    )?;
    if finding.next == RENEW {
        return Some(finding);
    }

    let next =
        "etcdctl --cert NEW.crt --key NEW.key doctor # after issuing a new client certificate".to_owned();
    Some(Finding { next, ..finding })
}

fn clocks(observed: &Observed) -> Vec<Finding> {
    let ahead = |server: &crate::observed::Server<'_>| server.endpoint.clock_ahead_seconds.known().copied();
    let servers = observed.servers();
    let off: Vec<_> = servers
        .iter()
        .filter_map(|server| Some((observed.name(server.id), ahead(server)?)))
        .filter(|(_, seconds)| seconds.abs() >= CLOCK_SECONDS)
        .collect();
    let words =
        |seconds: f64| format!("{:.0} s {}", seconds.abs(), if seconds < 0.0 { "behind" } else { "ahead" });
    let limit = format!("{CLOCK_SECONDS:.0} s");
    // If all members are off by the same amount, the local clock is wrong.
    let together = off.windows(2).all(|pair| (pair[0].1 - pair[1].1).abs() < CLOCK_SECONDS);
    if off.len() > 1 && off.len() == servers.len() && together {
        let text = "the clock of this machine differs from the clocks of all members";
        return vec![
            Finding::warning("clocks-differ", text, "timedatectl").measured(words(-off[0].1), limit),
        ];
    }
    let report = |(name, seconds): (String, f64)| {
        let text = "its clock differs from the clock of this machine";
        let next = format!("timedatectl # on the machine of {name}");
        Finding::warning("clocks-differ", text, next).of(name).measured(words(seconds), limit.clone())
    };
    off.into_iter().map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_that_expire_together_are_one_finding() {
        let expiring = |member: &str, days: i64| {
            let certificate =
                Certificate { not_before: -300 * DAY, not_after: days * DAY, ..Certificate::default() };
            validity(&certificate, "its certificate", 0).unwrap().of(member)
        };

        let found = combine_renewals(vec![
            expiring("m1", 20),
            expiring("m3", 3),
            expiring("m2", 20),
            expiring("m1", 20),
        ]);

        let members: Vec<_> = found.iter().map(|finding| finding.members.join(",")).collect();
        assert_eq!(members, ["m1,m2", "m3"]);
        assert!(found[0].text.starts_with("3 certificates need renewal (m1: its certificate"));
        assert!(found.iter().all(|finding| finding.next.starts_with("etcdutl cert renew")));
    }
}
