//! Validates certificate chains from a leaf to a root, using Go's rules.
//!
//! These rules deliberately follow Go, so that certificates that etcd accepts are accepted here too. The `webpki` crate
//! cannot be used instead: it rejects the first two cases in the following list, and it does not check whether roots
//! have expired.
//! - A leaf that is itself a trusted root needs no chain.
//! - Version 1 leaves and roots are valid, and so are leaves that are marked as a CA.
//! - Roots expire like any other certificate.
//! - Extended key usages are nested: a CA that lists usages restricts all certificates issued under it.
//! - The common name is never treated as a host name.
//!
//! This module must reject every chain that Go rejects. The tests in `dev/interop/tests/certificates/` compare it
//! with Go on generated chains.

use gotext::quote;
use x509_parser::time::ASN1Time;

use crate::certificate::Certificate;
use crate::constraints::check_constraints;
use crate::{crypto, policy};

/// The maximum number of signatures checked in one chain search. It limits the CPU time that malicious certificates can
/// use.
const MAX_SIGNATURES: usize = 100;
/// The maximum number of certificates in a chain.
const MAX_DEPTH: usize = 16;

/// The reason why a certificate was rejected. The messages follow Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The certificate cannot be parsed.
    #[error("x509: malformed certificate: {0}")]
    Malformed(String),
    /// The certificate has an unsupported critical extension.
    #[error("x509: unhandled critical extension")]
    UnhandledCritical,
    /// The current time is outside the validity period.
    #[error("x509: certificate has expired or is not yet valid: {0}")]
    Expired(String),
    /// An intermediate certificate is not a CA.
    #[error("x509: certificate is not authorized to sign other certificates")]
    NotAuthorizedToSign,
    /// The chain exceeds a CA's path length constraint.
    #[error("x509: too many intermediates for path length constraint")]
    TooManyIntermediates,
    /// The extended key usage or the certificate policies do not allow this use.
    #[error("x509: certificate specifies an incompatible key usage: {0}")]
    IncompatibleUsage(String),
    /// A name violates a CA's name constraints.
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name: {0}")]
    NameConstraint(String),
    /// No chain leads to a trusted root.
    #[error("x509: certificate signed by unknown authority{}", hint(.0))]
    UnknownAuthority(Option<(String, String)>),
    /// The chain search reached its limit of signature checks.
    #[error("x509: signature check attempts limit reached while verifying certificate chain")]
    TooManySignatures,
    /// The certificate is not valid for the requested host.
    #[error("{0}")]
    Hostname(String),
    /// The certificate has none of the allowed common names or host names.
    #[error("client certificate authentication failed")]
    NotAllowed,
    /// The certificate is on the revocation list. The value is its serial number in hexadecimal.
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    /// The revocation list cannot be read or parsed.
    #[error("{0}")]
    RevocationList(String),
}

fn hint(hint: &Option<(String, String)>) -> String {
    match hint {
        None => String::new(),
        Some((error, name)) => format!(
            " (possibly because of {} while trying to verify candidate authority certificate {})",
            quote(error),
            quote(name)
        ),
    }
}

impl VerifyError {
    /// Formats the error as Go does in a handshake, where chain errors get a prefix.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::NotAllowed | Self::Revoked(_) | Self::RevocationList(_) => self.to_string(),
            chain => format!("tls: failed to verify certificate: {chain}"),
        }
    }
}

/// The use for which a certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Server,
    Client,
}

/// Verifies that the certificates that a server presents, leaf first, are valid for `host` and chain to one of `roots`.
/// All certificates are DER-encoded, and `now` is in seconds since the Unix epoch.
///
/// # Errors
///
/// Returns the reason for rejecting the server. This includes an empty chain and certificates that cannot be parsed.
pub fn check_server(presented: &[&[u8]], roots: &[&[u8]], host: &str, now: i64) -> Result<(), VerifyError> {
    let (presented, roots) = (parse_all(presented)?, parse_all(roots)?);
    let Some((leaf, others)) = presented.split_first() else {
        return Err(VerifyError::UnknownAuthority(None));
    };
    verify_server(leaf, others, &roots, host, now)
}

/// Verifies the certificates that a client presents, with the same arguments as [`check_server`].
///
/// # Errors
///
/// Returns the reason for rejecting the client.
pub fn check_client(presented: &[&[u8]], roots: &[&[u8]], now: i64) -> Result<(), VerifyError> {
    let (presented, roots) = (parse_all(presented)?, parse_all(roots)?);
    let Some((leaf, others)) = presented.split_first() else {
        return Err(VerifyError::UnknownAuthority(None));
    };
    verify(leaf, others, &roots, Purpose::Client, now)
}

fn parse_all(certificates: &[&[u8]]) -> Result<Vec<Certificate>, VerifyError> {
    certificates.iter().map(|der| Certificate::parse(der)).collect()
}

/// Verifies a server's chain and host name. Errors take precedence in Go's order: validity period, host name, chain.
pub(crate) fn verify_server(
    leaf: &Certificate,
    others: &[Certificate],
    roots: &[Certificate],
    host: &str,
    now: i64,
) -> Result<(), VerifyError> {
    match verify(leaf, others, roots, Purpose::Server, now) {
        Err(
            error @ (VerifyError::Malformed(_) | VerifyError::Expired(_) | VerifyError::UnhandledCritical),
        ) => Err(error),
        chain => leaf.check_host(host).and(chain),
    }
}

/// Finds a chain from `leaf` to one of `roots`.
pub(crate) fn verify(
    leaf: &Certificate,
    intermediates: &[Certificate],
    roots: &[Certificate],
    purpose: Purpose,
    now: i64,
) -> Result<(), VerifyError> {
    intermediates.iter().try_for_each(Certificate::check_encoding)?;
    check_candidate(leaf, &[], Role::Leaf, now)?;
    let mut search =
        Search { intermediates, roots, purpose, now, signatures: 0, refused: None, found: false };
    if roots.iter().any(|root| root.der == leaf.der) {
        search.check_chain(&[leaf]);
    } else {
        search.extend(&mut vec![leaf])?;
    }
    match (search.found, search.refused) {
        (true, _) => Ok(()),
        (false, Some(error)) => Err(error),
        (false, None) => Err(VerifyError::UnknownAuthority(None)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leaf,
    Intermediate,
    Root,
}

struct Search<'c> {
    intermediates: &'c [Certificate],
    roots: &'c [Certificate],
    purpose: Purpose,
    now: i64,
    signatures: usize,
    /// The reason why the most recent chain that reached a trusted root was rejected.
    refused: Option<VerifyError>,
    found: bool,
}

impl<'c> Search<'c> {
    /// Tries to extend `chain` with each certificate that may have signed its last element.
    fn extend(&mut self, chain: &mut Vec<&'c Certificate>) -> Result<(), VerifyError> {
        let Some(&child) = chain.last() else { return Ok(()) };
        let mut reason: Option<(String, String)> = None;
        let mut reached = false;
        let candidates = (self.roots.iter().map(|root| (Role::Root, root)))
            .chain(self.intermediates.iter().map(|other| (Role::Intermediate, other)));
        let mut deeper = None;
        for (role, candidate) in candidates {
            if self.found {
                return Ok(());
            }
            if candidate.subject != child.issuer {
                continue;
            }
            self.signatures += 1;
            if self.signatures > MAX_SIGNATURES {
                return Err(VerifyError::TooManySignatures);
            }
            if chain.iter().any(|member| is_same(member, candidate)) {
                continue;
            }
            let fits = check_signature(child, candidate).and_then(|()| {
                check_candidate(candidate, chain, role, self.now).map_err(|error| error.to_string())
            });
            if let Err(error) = fits {
                reason.get_or_insert((error, candidate.title.clone()));
                continue;
            }
            chain.push(candidate);
            if role == Role::Root {
                reached = true;
                self.check_chain(chain);
            } else if chain.len() < MAX_DEPTH {
                match self.extend(chain) {
                    Ok(()) => reached = true,
                    Err(error) => deeper = Some(error),
                }
            }
            chain.pop();
        }
        match (reached, deeper) {
            (true, _) => Ok(()),
            (false, Some(error)) => Err(error),
            (false, None) => Err(VerifyError::UnknownAuthority(reason)),
        }
    }

    /// Runs the checks that need a complete chain, and records the result.
    fn check_chain(&mut self, chain: &[&Certificate]) {
        let verdict = check_policies(chain)
            .and_then(|()| check_usages(chain, self.purpose))
            .and_then(|()| check_constraints(chain));
        match verdict {
            Ok(()) => self.found = true,
            Err(error) => self.refused = Some(error),
        }
    }
}

/// Returns whether two certificates have the same subject, key and names. This prevents loops through cross-signed CAs.
fn is_same(one: &Certificate, other: &Certificate) -> bool {
    one.subject == other.subject
        && one.key_info == other.key_info
        && one.dns_names == other.dns_names
        && one.ip_addresses == other.ip_addresses
}

fn check_signature(child: &Certificate, issuer: &Certificate) -> Result<(), String> {
    let may_sign = match issuer.ca {
        None => !issuer.is_v3,
        Some(ca) => ca,
    };
    if !may_sign || issuer.may_sign == Some(false) {
        return Err(
            "x509: invalid signature: parent certificate cannot sign this kind of certificate".to_owned()
        );
    }
    if let Some(name) = crypto::insecure(child) {
        return Err(format!("x509: cannot verify signature: insecure algorithm {name}"));
    }
    match crypto::is_signed_by(child, issuer) {
        Some(true) => Ok(()),
        Some(false) => Err("x509: invalid signature".to_owned()),
        None => Err("x509: cannot verify signature: algorithm unimplemented".to_owned()),
    }
}

fn check_candidate(
    candidate: &Certificate,
    chain: &[&Certificate],
    role: Role,
    now: i64,
) -> Result<(), VerifyError> {
    candidate.check_encoding()?;
    if candidate.unhandled_critical {
        return Err(VerifyError::UnhandledCritical);
    }
    check_time(candidate, now)?;
    if role == Role::Intermediate && candidate.ca != Some(true) {
        return Err(VerifyError::NotAuthorizedToSign);
    }
    let below = chain.len().saturating_sub(1);
    if candidate.ca == Some(true) && candidate.path_len.is_some_and(|limit| below > limit as usize) {
        return Err(VerifyError::TooManyIntermediates);
    }
    Ok(())
}

pub(crate) fn check_time(certificate: &Certificate, now: i64) -> Result<(), VerifyError> {
    let (side, bound) = match now {
        _ if now < certificate.not_before => ("before", certificate.not_before),
        _ if now > certificate.not_after => ("after", certificate.not_after),
        _ => return Ok(()),
    };
    Err(VerifyError::Expired(format!("current time {} is {side} {}", date(now), date(bound))))
}

/// Formats a Unix time in RFC 3339 format.
fn date(seconds: i64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return format!("@{seconds}") };
    let time = time.to_datetime();
    let (hour, minute, second) = time.to_hms();
    format!(
        "{:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z",
        time.year(),
        u8::from(time.month()),
        time.day()
    )
}

fn check_policies(chain: &[&Certificate]) -> Result<(), VerifyError> {
    match policy::is_satisfied(chain) {
        true => Ok(()),
        false => Err(VerifyError::IncompatibleUsage(format!(
            "{:?} has no certificate policy that satisfies the policy constraints of its chain",
            chain[0].title
        ))),
    }
}

fn check_usages(chain: &[&Certificate], purpose: Purpose) -> Result<(), VerifyError> {
    let (side, usage) = match purpose {
        Purpose::Server => ("servers", "serverAuth"),
        Purpose::Client => ("clients", "clientAuth"),
    };
    let is_wrong = |certificate: &&&Certificate| {
        let usages = &certificate.usages;
        let named = if purpose == Purpose::Server { usages.server } else { usages.client };
        usages.restricted && !usages.any && !named
    };
    match chain.iter().find(is_wrong) {
        None => Ok(()),
        Some(wrong) => Err(VerifyError::IncompatibleUsage(format!(
            "{:?} is not valid for {side}: its extended key usage must include {usage}",
            wrong.title
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates() {
        assert_eq!(date(0), "1970-01-01T00:00:00Z");
        assert_eq!(date(1_795_249_564), "2026-11-21T08:26:04Z");
    }
}
