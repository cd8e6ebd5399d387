//! Checks that a client connects from an address that its certificate covers.
//!
//! A certificate without DNS names and IP addresses is valid for every address. Otherwise the client's address must be
//! one of the certificate's IP addresses, or belong to one of its DNS names. DNS names are checked by reverse lookup,
//! where a wildcard covers subdomains of any depth, and then by forward lookup. Any match is enough, so a lookup that
//! gets no answer does not hold up the next.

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

    let Err(failure) = any_match(names, |lookup| lookup.run(names, remote)).await else { return Ok(()) };
    let failure = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
    let (remote, names) = (quote(remote.to_string()), quote_list(names));
    Err(format!("tls: {remote} does not match any of DNSNames {names}{failure}"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup<'a> {
    Reverse,
    Forward(&'a str),
}

impl Lookup<'_> {
    /// Succeeds if the answer links `remote` to the certificate's `names`. An answer that does not gives no error text.
    async fn run(self, names: &[String], remote: IpAddr) -> Result<(), Option<String>> {
        let is_match = match self {
            Self::Reverse => {
                let found = dns::reverse(remote).await.map_err(|error| error.to_string())?;
                found.iter().any(|found| names.iter().any(|name| covers(name, found)))
            }
            Self::Forward(name) => {
                let found = dns::dial::resolve(&format!("{name}:0")).await;
                let found =
                    found.map_err(|error| format!("lookup {name}: {}", crate::text::reason(&error)))?;
                found.iter().any(|found| found.ip().to_canonical() == remote)
            }
        };
        if is_match { Ok(()) } else { Err(None) }
    }
}

/// Runs the lookups for `names` until one matches. Otherwise returns the last error text, if there is one.
async fn any_match<'a, F>(names: &'a [String], run: impl Fn(Lookup<'a>) -> F) -> Result<(), Option<String>>
where
    F: Future<Output = Result<(), Option<String>>>,
{
    let mut attempts = vec![run(Lookup::Reverse)];
    attempts
        .extend(names.iter().filter(|name| !name.starts_with("*.")).map(|name| run(Lookup::Forward(name))));

    dns::dial::first_success(attempts).await.map_err(|errors| errors.into_iter().flatten().next_back())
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

    #[tokio::test(start_paused = true)]
    async fn one_match_is_enough_while_the_other_lookups_get_no_answer() {
        let names = ["a", "*.b", "c"].map(str::to_owned);
        for matching in [Lookup::Reverse, Lookup::Forward("a"), Lookup::Forward("c")] {
            let run = |lookup| async move {
                if lookup == matching { Ok(()) } else { std::future::pending().await }
            };
            let result =
                tokio::time::timeout(std::time::Duration::from_secs(1), any_match(&names, run)).await;
            assert_eq!(result, Ok(Ok(())), "{matching:?}");
        }
    }

    #[tokio::test]
    async fn without_a_match_the_failed_lookup_is_reported() {
        let names = ["a".to_owned()];
        let run = |lookup| async move { Err((lookup == Lookup::Reverse).then(|| "refused".to_owned())) };
        assert_eq!(any_match(&names, run).await, Err(Some("refused".to_owned())));
    }

    #[test]
    fn wildcards_cover_subdomains() {
        assert!(covers("*.b", "a.b") && covers("a.b", "a.b") && !covers("*.b", "b") && !covers("a", "b"));
    }
}
