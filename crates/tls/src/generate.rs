//! Generates self-signed certificates for `--auto-tls` and `--peer-auto-tls`.
//!
//! The certificates match etcd's, except that they use the curve P-256, which has the fastest handshakes, instead of
//! P-521. An existing certificate and key are reused, even if etcd generated them. If the certificate has expired or
//! the key type is not supported, both files are renamed and replaced.

use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyUsagePurpose, SanType,
};

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use crate::info::CertificateInfo;
use crate::new_key::new_key;
use crate::{platform, text};

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The paths of a self-signed certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generated {
    pub cert_file: String,
    pub key_file: String,
    /// Whether this call generated the files.
    pub is_new: bool,
    /// The reason why an existing certificate was renamed and replaced, or `None` if no certificate was replaced.
    pub moved_aside: Option<&'static str>,
}

/// The reason why no self-signed certificate is available.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// The requested validity period is zero.
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    NoValidity,
    /// A file or directory could not be created or renamed.
    #[error("{path}: {}", text::reason(.source))]
    File {
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Key generation or signing failed.
    #[error("cannot generate a certificate: {0}")]
    Crypto(#[from] rcgen::Error),
}

/// Returns the self-signed certificate in `dir`. If there is no usable one, generates one for `hosts`, each of the form
/// `host:port`.
///
/// # Errors
/// See [`GenerateError`].
pub fn self_signed(dir: &Path, hosts: &[&str], years: u64) -> Result<Generated, GenerateError> {
    if years == 0 {
        return Err(GenerateError::NoValidity);
    }
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source: io::Error| GenerateError::File { path, source }
    };
    platform::create_private_dir(dir).map_err(failed(dir))?;
    let dir = fs::canonicalize(dir).map_err(failed(dir))?;
    let (cert, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    let exists = cert.exists() && key.exists();
    let moved_aside = if exists { reason_to_replace(&cert, &key) } else { None };
    if moved_aside.is_some() {
        for path in [&cert, &key] {
            fs::rename(path, path.with_extension("pem.unusable")).map_err(failed(path))?;
        }
    }
    let is_new = !exists || moved_aside.is_some();
    if is_new {
        let (cert_text, key_text) = generate(hosts, years)?;
        // Write the key first, so that the key is complete whenever both files exist.
        write(&key, &key_text, 0o600).map_err(failed(&key))?;
        write(&cert, &cert_text, 0o644).map_err(failed(&cert))?;
    }
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    Ok(Generated { cert_file: text(cert), key_file: text(key), is_new, moved_aside })
}

/// Returns the reason why an existing certificate and key must be replaced, if there is one.
fn reason_to_replace(cert: &Path, key: &Path) -> Option<&'static str> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let is_expired = |info: CertificateInfo| u64::try_from(info.not_after).is_ok_and(|end| end < now);
    if CertificateInfo::of_file(&cert.to_string_lossy()).is_ok_and(is_expired) {
        return Some("it has expired");
    }
    (!is_usable(key)).then_some("its key type is not supported")
}

/// Returns `false` if the file holds a PEM key that cannot be used, for example because its type is not supported.
/// Returns `true` if the file cannot be read as a PEM key at all, because that error is reported later, when the key is
/// loaded.
fn is_usable(key: &Path) -> bool {
    match PrivateKeyDer::from_pem_file(key) {
        Ok(key) => aws_lc_rs::default_provider().key_provider.load_private_key(key).is_ok(),
        Err(_) => true,
    }
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = platform::create_file(path, mode)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

fn generate(hosts: &[&str], years: u64) -> Result<(String, String), GenerateError> {
    let key = new_key()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = SystemTime::now();
    params.not_before = now.into();
    let years = u32::try_from(years).unwrap_or(u32::MAX).min(1_000);
    params.not_after = (now + YEAR * years).into();
    params.key_usages =
        vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for host in hosts {
        let name = host.rsplit_once(':').map_or(*host, |(name, _)| name);
        let name = name.trim_start_matches('[').trim_end_matches(']');
        if name.is_empty() {
            continue;
        }

        params.subject_alt_names.push(match name.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.try_into()?),
        });
    }
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate::Certificate;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use std::os::unix::fs::MetadataExt;

    /// Generated with OpenSSL 3: `openssl genpkey -algorithm ed448`.
    const ED448: &str = "-----BEGIN PRIVATE KEY-----
MEcCAQAwBQYDK2VxBDsEOawQrelHhOCWAZyK7dWJ9Ha8flCvjeJWzrNXheEQVKU9
6o/K3d58uuwtmJTghlg4+f9zU+vbssDeeQ==
-----END PRIVATE KEY-----
";

    fn expired() -> (String, String) {
        let key = new_key().unwrap();
        let mut params = CertificateParams::default();
        params.not_before = (SystemTime::now() - 2 * YEAR).into();
        params.not_after = (SystemTime::now() - YEAR).into();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn files_are_made_once() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().join("fixtures/client");
        let made = self_signed(&at, &["127.0.0.1:2379", "[::1]:1", ":3", "a.example:2"], 2).unwrap();
        assert!(made.is_new);
        assert_eq!(fs::metadata(&made.key_file).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(&at).unwrap().mode() & 0o777, 0o700);
        let certificate = CertificateDer::from_pem_file(&made.cert_file).unwrap();
        let info = Certificate::parse(&certificate).unwrap();
        assert_eq!(info.dns_names, ["a.example"]);
        assert_eq!(info.ip_addresses.len(), 2);
        assert!(info.ca == Some(true) && info.usages.server && !info.usages.client);
        assert_eq!(info.not_after - info.not_before, 2 * 365 * 86_400);
        assert_eq!(info.title, "etcd");
        let again = self_signed(&at, &["other:1"], 1).unwrap();
        assert!(!again.is_new);
        assert_eq!(CertificateDer::from_pem_file(&again.cert_file).unwrap(), certificate);
        // Files that etcd generated are reused.
        let data = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/");
        fs::copy(format!("{data}etcd-auto.crt"), &made.cert_file).unwrap();
        fs::copy(format!("{data}etcd-auto.key"), &made.key_file).unwrap();
        assert!(!self_signed(&at, &["127.0.0.1:1"], 1).unwrap().is_new);
        fs::write(&made.key_file, ED448).unwrap();
        let replaced = self_signed(&at, &["127.0.0.1:1"], 1).unwrap();
        assert!(replaced.is_new && replaced.moved_aside.is_some_and(|why| why.contains("key type")));
        // An expired certificate is replaced: verifying clients would reject it, and members run for more than a year.
        let (old, old_key) = expired();
        fs::write(&made.cert_file, old).unwrap();
        fs::write(&made.key_file, old_key).unwrap();
        assert_eq!(self_signed(&at, &["127.0.0.1:1"], 1).unwrap().moved_aside, Some("it has expired"));
        assert_eq!(self_signed(&at, &["127.0.0.1:1"], 1).unwrap().moved_aside, None);
        assert!(at.join("key.pem.unusable").exists() && is_usable(&at.join("key.pem")));
        assert!(matches!(self_signed(&at, &[], 0), Err(GenerateError::NoValidity)));
    }
}
