//! Generates and checks the certificates of a cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tls::ca::Issued;
pub(crate) use tls::issuing::is_valid_name;
use tls::issuing::{self, Subject};

use crate::api::names;

/// A certificate and its key, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

impl Pair {
    fn of(issued: Issued) -> Self {
        Self { certificate: issued.cert, key: issued.key }
    }

    /// Returns whether the private key matches the certificate.
    pub fn key_matches(&self) -> bool {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let Ok(key) = PrivateKeyDer::from_pem_slice(self.key.as_bytes()) else { return false };
        let both = CertifiedKey::from_der(certificates(&self.certificate), key, &provider);
        // Only a mismatch between key and certificate counts here. The members report other problems with the key when
        // they load it.
        !matches!(both, Err(rustls::Error::InconsistentKeys(_)))
    }
}

impl std::fmt::Debug for Pair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pair")
    }
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub from: SystemTime,
    pub until: SystemTime,
}

impl Span {
    /// Returns whether the certificate should be renewed. That is the case when two thirds of its validity period have
    /// passed, or when the period has not begun yet because the issuer's clock was ahead.
    pub fn needs_renewal(&self, now: SystemTime) -> bool {
        let whole = self.until.duration_since(self.from).unwrap_or_default();
        now < self.from || now > self.from + whole * 2 / 3
    }

    /// Returns the validity period of the first certificate in `pem`, if there is one.
    pub fn of(pem: &str) -> Option<Self> {
        let facts = facts(pem)?;
        let time = |seconds| Some(UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).ok()?));
        Some(Self { from: time(facts.not_before)?, until: time(facts.not_after)? })
    }
}

fn facts(pem: &str) -> Option<tls::CertificateInfo> {
    tls::CertificateInfo::of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?).ok()
}

/// Generates a CA. `name` should distinguish it from earlier CAs.
pub fn ca(name: &str, now: SystemTime, lifetime: Duration) -> Result<Pair, rcgen::Error> {
    issuing::ca(name, now, lifetime).map(Pair::of)
}

/// The subject of a certificate.
#[derive(Clone, Debug)]
pub enum Holder {
    /// The members of a cluster, both as servers and as peers.
    Members { hosts: Vec<String> },
    /// A client of the cluster. The certificate has no common name, so etcd identifies the user by the password login
    /// instead.
    Clients,
    /// The operator, which members authenticate as root.
    Operator,
}

impl Holder {
    pub fn members(cluster: &str, namespace: &str, domain: &str) -> Self {
        let peers = names::peers(cluster);
        let hosts = [
            format!("*.{peers}.{namespace}.svc"),
            format!("*.{peers}.{namespace}.svc.{domain}"),
            cluster.to_owned(),
            format!("{cluster}.{namespace}"),
            format!("{cluster}.{namespace}.svc"),
            format!("{cluster}.{namespace}.svc.{domain}"),
            "localhost".to_owned(),
        ];
        Self::Members { hosts: hosts.into() }
    }

    /// Returns the text that identifies this subject in a fingerprint. Secrets store that fingerprint, so any change to the
    /// text reissues the certificates of every cluster.
    pub(crate) fn identity(&self) -> String {
        match self {
            Self::Members { hosts } => format!("Members {{ hosts: [\"{}\"] }}", hosts.join("\", \"")),
            Self::Clients => "Clients".to_owned(),
            Self::Operator => "Operator".to_owned(),
        }
    }
}

/// Issues a certificate signed by the given CA.
///
/// # Errors
/// Fails if the CA cannot be parsed or a host name is invalid.
pub fn issue(ca: &Pair, holder: &Holder, now: SystemTime, lifetime: Duration) -> Result<Pair, rcgen::Error> {
    let subject = match holder {
        Holder::Clients => Subject::default(),
        Holder::Operator => Subject { common_name: Some("root".to_owned()), ..Subject::default() },
        Holder::Members { hosts } => Subject { hosts: hosts.clone(), ..Subject::default() },
    };
    let ca = Issued { cert: ca.certificate.clone(), key: ca.key.clone() };

    issuing::issue(&ca, &subject, now, lifetime).map(Pair::of)
}

/// Returns whether `certificate` is valid for `host` and chains to one of the CAs. Intermediate certificates follow the
/// leaf in the PEM text.
pub fn is_issued_by(certificate: &str, cas: &str, host: &str, now: SystemTime) -> bool {
    let (shown, roots) = (certificates(certificate), certificates(cas));
    let now = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    tls::verify::check_server(&bytes(&shown), &bytes(&roots), host, now).is_ok()
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(Result::ok).collect()
}

fn bytes<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<&'a [u8]> {
    certificates.iter().map(AsRef::as_ref).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_if_old_or_not_yet_valid() {
        let day = Duration::from_secs(86_400);
        let now = SystemTime::now();
        let made = |at| Span::of(&ca("one", at, 90 * day).unwrap().certificate).unwrap();
        assert!(!made(now).needs_renewal(now));
        assert!(made(now + 30 * day).needs_renewal(now));
        assert!(made(now - 70 * day).needs_renewal(now));
    }

    #[test]
    fn a_key_of_another_certificate_is_noticed() {
        let make = || ca("one", SystemTime::now(), Duration::from_secs(60)).unwrap();
        let (one, other) = (make(), make());
        assert!(one.key_matches());
        assert!(!Pair { key: other.key, ..one }.key_matches());
    }
}
