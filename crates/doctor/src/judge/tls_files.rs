//! Checks what members report about their TLS files, and the client's CAs. The causes belong to `certificates`.

use std::cmp::Reverse;

use client::proto::retcdpb::member_report::Validity;
use client::tls::expiry;

use super::certificates::validity;
use crate::finding::Finding;
use crate::observed::{Certificate, Observed};

const EXPLAIN_EXPIRY: &str = "etcdctl doctor --explain certificate-expires";

pub(super) fn judge(observed: &Observed) -> Vec<Finding> {
    let mut reports: Vec<_> =
        observed.reports().filter_map(|(name, report)| Some((name, report.tls?))).collect();
    // The member with a wrong file fails with all its peers, and each of them only with that member.
    reports.sort_by_key(|(_, tls)| Reverse(tls.problems.len()));

    let mut found = Vec::new();
    for (name, tls) in reports {
        found.extend(tls.problems.first().map(|problem| {
            let next =
                "etcdctl doctor --explain tls-unusable # correct the file before you restart any member";
            Finding::error("tls-unusable", format!("might not work after a restart, because {problem}"), next)
                .of(&name)
        }));
        found.extend(tls.in_use.iter().filter_map(|period| Some(reported(observed, period)?.of(&name))));
    }
    found
}

fn reported(observed: &Observed, period: &Validity) -> Option<Finding> {
    let file = &period.file;
    let dates = dates(&period.subject, period.not_before, period.not_after);

    match period.kind.as_str() {
        "ca" => ca(&dates, &format!("a CA in {file}"), observed.now),
        // Members keep using an outdated list, so nothing fails.
        "crl" => validity(&dates, "", observed.now.max(dates.not_before)).map(|_| {
            Finding::warning(
                "certificate-expires",
                format!("its CRL {file} is due for an update"),
                EXPLAIN_EXPIRY,
            )
        }),
        _ if is_seen_on_a_port(observed, period) => None,
        _ => validity(&dates, &format!("its certificate {file}"), observed.now),
    }
}

/// Checks the CAs that the client trusts.
pub(crate) fn own_cas(cas: &[expiry::Validity], now: i64) -> impl Iterator<Item = Finding> {
    cas.iter().filter_map(move |own| {
        ca(&dates(&own.subject, own.not_before, own.not_after), "a CA given with --cacert", now)
    })
}

/// A CA may be distributed before it becomes valid.
fn ca(dates: &Certificate, what: &str, now: i64) -> Option<Finding> {
    validity(dates, what, now.max(dates.not_before))
        .map(|finding| Finding { next: EXPLAIN_EXPIRY.to_owned(), ..finding })
}

fn dates(subject: &str, not_before: i64, not_after: i64) -> Certificate {
    Certificate { title: subject.to_owned(), not_before, not_after, names: Vec::new() }
}

/// Other checks report the certificates that the doctor has received itself.
fn is_seen_on_a_port(observed: &Observed, period: &Validity) -> bool {
    let clients = observed.endpoints.iter().filter_map(|endpoint| endpoint.certificate.known());
    let peers = observed.peer_ports.iter().filter_map(|port| Some(&port.certificate.known()?.certificate));
    clients.chain(peers).any(|shown| shown.is(period))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Level;

    #[test]
    fn the_thresholds_shrink_with_the_validity_period() {
        for (kind, lifetime_hours, left_hours, expected) in [
            ("certificate", 24, 8, None),
            ("certificate", 24, 4, Some(Level::Warning)),
            ("certificate", 24, 2, Some(Level::Error)),
            ("certificate", 90 * 24, 29 * 24, None),
            ("ca", 3650 * 24, 31 * 24, None),
            ("ca", 3650 * 24, 29 * 24, Some(Level::Warning)),
            ("ca", 3650 * 24, -1, Some(Level::Error)),
            ("ca", 24, 48, None),
            ("crl", 7 * 24, 3 * 24, None),
            ("crl", 7 * 24, -1, Some(Level::Warning)),
        ] {
            let period = Validity {
                kind: kind.to_owned(),
                not_before: (left_hours - lifetime_hours) * 3600,
                not_after: left_hours * 3600,
                ..Validity::default()
            };

            assert_eq!(
                reported(&Observed::default(), &period).map(|finding| finding.level),
                expected,
                "{period:?}"
            );
        }
    }
}
