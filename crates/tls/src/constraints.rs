//! Checks the names in a chain against the name constraints of its CAs.
//!
//! **Source**: Go's `crypto/x509/constraints.go`. Unlike RFC 5280, it matches the domains of URIs and email addresses
//! by the rules for DNS names.

use std::net::IpAddr;

use crate::certificate::{Certificate, Constraints, Subtree};
use crate::names;
use crate::verify::VerifyError;

pub(crate) fn check_constraints(chain: &[&Certificate]) -> Result<(), VerifyError> {
    for (position, issuer) in chain.iter().enumerate().skip(1) {
        let Some(constraints) = &issuer.constraints else { continue };
        for below in &chain[..position] {
            check_names(below, constraints).map_err(VerifyError::NameConstraint)?;
        }
    }
    Ok(())
}

/// A subject alternative name, reduced to what constraints apply to.
#[derive(Clone, Copy)]
enum Name<'a> {
    Dns(&'a str),
    Ip(&'a [u8]),
    Email { local: &'a str, domain: &'a str },
    UriHost(&'a str),
}

impl Name<'_> {
    /// Returns whether the name is in `subtree`, or `None` if that constrains another kind of name.
    fn matches(self, subtree: &Subtree, domain_rule: fn(&str, &str) -> bool) -> Option<bool> {
        Some(match (self, subtree) {
            (Self::Dns(name), Subtree::Dns(tree)) | (Self::UriHost(name), Subtree::Uri(tree)) => {
                domain_rule(name, tree)
            }
            (Self::Ip(address), Subtree::Ip(tree)) => in_network(address, tree),
            (Self::Email { local, domain }, Subtree::Email(tree)) => match tree.split_once('@') {
                Some((user, host)) => local == user && domain.eq_ignore_ascii_case(host),
                None => domain_rule(domain, tree),
            },
            _ => return None,
        })
    }

    fn check(self, constraints: &Constraints, description: &str) -> Result<(), String> {
        if constraints.excluded.iter().any(|subtree| self.matches(subtree, overlaps_domain) == Some(true)) {
            return Err(format!("{description} is excluded by a constraint"));
        }

        let permitted = constraints.permitted.iter().filter_map(|subtree| self.matches(subtree, in_domain));
        let is_missed_by_go =
            matches!(self, Self::Ip(address) if !is_permitted_by_go(address, &constraints.permitted));
        if permitted.max() == Some(false) || is_missed_by_go {
            return Err(format!("{description} is not permitted by any constraint"));
        }
        Ok(())
    }
}

fn check_names(certificate: &Certificate, constraints: &Constraints) -> Result<(), String> {
    check_name_syntax(certificate)?;

    for name in &certificate.dns_names {
        Name::Dns(name).check(constraints, &format!("DNS name {name:?}"))?;
    }
    for address in &certificate.ip_addresses {
        let bytes = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        Name::Ip(&bytes).check(constraints, &format!("IP address {address}"))?;
    }
    for email in &certificate.emails {
        let (local, domain) = email.split_once('@').unwrap_or_default();
        Name::Email { local, domain }.check(constraints, &format!("email address {email:?}"))?;
    }
    for uri in &certificate.uris {
        Name::UriHost(names::uri_host(uri).unwrap_or_default())
            .check(constraints, &format!("URI {uri:?}"))?;
    }
    Ok(())
}

/// Checks that every name in the certificate is well-formed enough to be matched against name constraints. This check
/// applies if a CA in the chain has constraints of any kind.
fn check_name_syntax(certificate: &Certificate) -> Result<(), String> {
    let has_domain = |uri: &str| {
        names::uri_host(uri).is_some_and(|host| {
            !host.is_empty()
                && names::is_domain(host)
                && !host.starts_with('[')
                && host.parse::<IpAddr>().is_err()
        })
    };
    let invalid = (certificate.dns_names.iter().find(|name| !names::is_domain(name)))
        .or_else(|| certificate.emails.iter().find(|email| !names::is_mailbox(email)))
        .or_else(|| certificate.uris.iter().find(|uri| !has_domain(uri)));
    invalid.map_or(Ok(()), |name| {
        Err(format!("{name:?} is malformed, so it cannot be checked against the CA's name constraints"))
    })
}

/// Returns whether Go would find `address` in the permitted networks of a name constraint. Go sorts the networks, and
/// tests only the last network that starts at or before the address. This shortcut wrongly rejects some addresses if a
/// network has host bits set or is IPv4-mapped. retcd reproduces it, because retcd must reject every certificate that
/// Go rejects.
fn is_permitted_by_go(address: &[u8], permitted: &[Subtree]) -> bool {
    let len = address.len();
    let is_mapped = |bytes: &[u8]| bytes.starts_with(b"\0\0\0\0\0\0\0\0\0\0\xff\xff");
    let contains = |tree: &[u8], address: &[u8]| {
        in_network(address, tree) && is_mapped(&tree[..len]) == is_mapped(address)
    };
    let networks = permitted.iter().filter_map(|subtree| match subtree {
        Subtree::Ip(tree) if tree.len() == 2 * len => Some(&tree[..]),
        _ => None,
    });
    let mut networks: Vec<_> = networks.collect();
    networks.sort_unstable();
    networks.dedup_by(|inner, outer| {
        let (base, mask) = inner.split_at(len);
        let last: Vec<u8> = base.iter().zip(mask).map(|(base, mask)| base | !mask).collect();
        contains(outer, base) && contains(outer, &last)
    });
    let nearest = networks.iter().rfind(|tree| tree[..len] <= *address).or(networks.first());
    nearest.is_none_or(|tree| contains(tree, address))
}

/// Like [`in_domain`], but a wildcard also counts if it could stand for `tree`, as `*.example.org` for `a.example.org`.
fn overlaps_domain(name: &str, tree: &str) -> bool {
    let parent = |name: &str| name.split_once('.').map(|(_, parent)| parent.to_ascii_lowercase());
    in_domain(name, tree) || name.starts_with('*') && parent(name).is_some() && parent(name) == parent(tree)
}

/// Returns whether `name` is in a DNS subtree. `example.org` covers itself and its subdomains; `.example.org` covers
/// only the subdomains.
fn in_domain(name: &str, tree: &str) -> bool {
    let (name, tree) = (name.to_ascii_lowercase(), tree.to_ascii_lowercase());
    let bare = tree.strip_prefix('.').unwrap_or(&tree);
    let below = name.strip_suffix(bare).is_some_and(|rest| rest.ends_with('.'));
    tree.is_empty() || below || name == tree
}

fn in_network(address: &[u8], tree: &[u8]) -> bool {
    if tree.len() != 2 * address.len() {
        return false;
    }
    let (network, mask) = tree.split_at(address.len());
    address.iter().zip(network).zip(mask).all(|((byte, network), mask)| byte & mask == network & mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtrees() {
        for (name, tree, expected) in [
            ("a.example.org", "example.org", true),
            ("example.org", "example.org", true),
            ("badexample.org", "example.org", false),
            ("example.org", ".example.org", false),
            ("a.example.org", ".example.org", true),
            ("anything", "", true),
        ] {
            assert_eq!(in_domain(name, tree), expected, "{name} {tree}");
        }
        assert!(in_network(&[10, 1, 2, 3], &[10, 0, 0, 0, 255, 0, 0, 0]));
        assert!(!in_network(&[11, 1, 2, 3], &[10, 0, 0, 0, 255, 0, 0, 0]));
        assert!(!in_network(&[11, 1, 2, 3], &[0; 32]));
    }

    #[test]
    fn permitted_networks_are_searched_as_in_go() {
        let is_permitted = |address: &[u8], networks: &[&[u8]]| {
            is_permitted_by_go(
                address,
                &networks.iter().map(|tree| Subtree::Ip(tree.to_vec())).collect::<Vec<_>>(),
            )
        };
        let (ten, nested) = ([10, 0, 0, 0, 255, 0, 0, 0], [10, 0, 0, 0, 255, 255, 255, 0]);
        assert!(is_permitted(&[10, 1, 2, 3], &[&nested, &ten]));
        let (host_bits, nine) = ([10, 1, 2, 3, 255, 0, 0, 0], [9, 0, 0, 0, 255, 0, 0, 0]);
        assert!(is_permitted(&[10, 0, 0, 1], &[&host_bits]));
        assert!(!is_permitted(&[10, 0, 0, 1], &[&host_bits, &nine]));
        let mapped = std::net::Ipv4Addr::new(10, 0, 0, 1).to_ipv6_mapped().octets();
        assert!(!is_permitted(&mapped, &[&[0; 32]]));
        assert!(is_permitted(&[0xfd; 16], &[&[0; 32]]));
        assert!(!is_permitted(&[0xfd; 16], &[&[0; 32], &[mapped, [0xff; 16]].concat()]));
    }
}
