//! Decides when certificates and generated CAs are replaced. [`crate::objects::ca`] describes the phases of a rotation.

use std::time::SystemTime;

/// What is known about the certificate in the members' or the clients' Secret.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredCertificate {
    pub key_matches: bool,
    /// Whether it is the one that the source provides now, for the desired names.
    pub is_from_source: bool,
    /// Whether the operator has issued it, and it is near its expiry.
    pub needs_renewal: bool,
    /// Whether every running member trusts the CAs of the source.
    pub is_source_trusted: bool,
    /// Whether the members accept the certificate that they present to each other.
    pub members_accept_theirs: bool,
}

/// Returns whether a certificate stays in its Secret.
pub(crate) fn keeps_certificate(stored: StoredCertificate) -> bool {
    let is_current = stored.is_from_source && !stored.needs_renewal;
    // If the members already reject each other, waiting until they trust the new CA gains nothing.
    let awaits_new_ca = !stored.is_source_trusted && stored.members_accept_theirs;

    stored.key_matches && (is_current || awaits_new_ca)
}

/// Returns whether a CA was generated while a clock ran ahead, so that it may stay invalid for years. If `now` precedes
/// the creation of the cluster, the local clock is the wrong one.
pub(crate) fn is_ca_postdated(
    valid_from: SystemTime,
    cluster_created: Option<SystemTime>,
    now: SystemTime,
) -> bool {
    now < valid_from && cluster_created.is_none_or(|created| created < now)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_certificate_stays_while_it_is_current_or_its_successor_is_not_trusted_yet() {
        // The columns are the fields in their order. `-` stands for both values.
        let table = [
            ("n----", false),
            ("yyn--", true),
            ("y--ny", true),
            ("yn-y-", false),
            ("y-yy-", false),
            ("yn-nn", false),
            ("y-ynn", false),
        ];

        for combination in 0..32 {
            let facts = [0, 1, 2, 3, 4].map(|bit| combination >> bit & 1 == 1);
            let applies =
                |row: &str| row.chars().zip(facts).all(|(cell, fact)| cell == '-' || (cell == 'y') == fact);
            let (_, expected) = table.iter().find(|(row, _)| applies(row)).expect("the table is complete");

            let [key_matches, is_from_source, needs_renewal, is_source_trusted, members_accept_theirs] =
                facts;
            let stored = StoredCertificate {
                key_matches,
                is_from_source,
                needs_renewal,
                is_source_trusted,
                members_accept_theirs,
            };
            assert_eq!(keeps_certificate(stored), *expected, "{stored:?}");
        }
    }

    #[test]
    fn a_ca_from_the_future_is_replaced_unless_the_local_clock_is_behind() {
        let time = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);

        for (valid_from, created, now, expected) in
            [(1, Some(1), 2, false), (3, Some(1), 2, true), (3, None, 2, true), (3, Some(3), 2, false)]
        {
            assert_eq!(is_ca_postdated(time(valid_from), created.map(time), time(now)), expected);
        }
    }
}
