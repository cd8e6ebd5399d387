//! Checks that a client connects from an address that its certificate covers.
//!
//! A certificate without DNS names and IP addresses is valid for every address. Otherwise the client's address must be
//! one of the certificate's IP addresses, or belong to one of its DNS names. DNS names are checked by reverse lookup,
//! where a wildcard covers subdomains of any depth, and then by forward lookup.

use std::net::IpAddr;

use gotext::{quote, quote_list};

use crate::certificate::Certificate;

pub(crate) async fn check(certificate: &Certificate, remote: IpAddr) -> Result<(), String> {
    let remote = remote.to_canonical();
    let (names, addresses) = (&certificate.dns_names, &certificate.ip_addresses);
    if names.is_empty() && addresses.is_empty() {
        return Ok(());
    }
    let by_address = certificate.check_host(&remote.to_string());
    match by_address {
        Ok(()) => return Ok(()),
        Err(error) if names.is_empty() => return Err(error.to_string()),
        Err(_) => {}
    }
    let mut failure = None;
    match dns::reverse(remote).await {
        Ok(found) => {
            if found.iter().any(|found| names.iter().any(|name| covers(name, found))) {
                return Ok(());
            }
        }
        Err(error) => failure = Some(error.to_string()),
    }
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        match dns::dial::resolve(&format!("{name}:0")).await {
            Ok(found) => {
                if found.iter().any(|found| found.ip().to_canonical() == remote) {
                    return Ok(());
                }
            }
            Err(error) => failure = Some(format!("lookup {name}: {}", crate::text::reason(&error))),
        }
    }
    let failure = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
    let (remote, names) = (quote(remote.to_string()), quote_list(names));
    Err(format!("tls: {remote} does not match any of DNSNames {names}{failure}"))
}

fn covers(name: &str, found: &str) -> bool {
    match name.strip_prefix('*') {
        Some(suffix) if suffix.starts_with('.') => found.ends_with(suffix),
        _ => name == found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_cover_subdomains() {
        assert!(covers("*.b", "a.b") && covers("a.b", "a.b") && !covers("*.b", "b") && !covers("a", "b"));
    }
}
