//! An in-memory CA for tests and benchmarks.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SanType, SerialNumber,
};

use crate::issuing::ca_params;
use crate::new_key::new_key;

const DAY: Duration = Duration::from_secs(86_400);

/// A certificate authority with its private key.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// The parameters of a certificate to issue.
#[derive(Clone, Debug)]
pub struct Leaf {
    /// The common name, or an empty string for none.
    pub common_name: String,
    /// The DNS names and IP addresses to put into the subject alternative names.
    pub hosts: Vec<String>,
    /// The serial number.
    pub serial: u64,
    /// The start of the validity period.
    pub not_before: SystemTime,
    /// The end of the validity period.
    pub not_after: SystemTime,
    /// Whether the extended key usage includes `serverAuth`.
    pub server: bool,
    /// Whether the extended key usage includes `clientAuth`.
    pub client: bool,
    /// Whether the certificate is marked as a CA.
    pub ca: bool,
}

impl Leaf {
    /// Describes a server and client certificate for `hosts` that is valid from one day ago until one day from now.
    pub fn new(common_name: &str, hosts: &[&str]) -> Self {
        let now = SystemTime::now();
        Self {
            common_name: common_name.to_owned(),
            hosts: hosts.iter().map(|&host| host.to_owned()).collect(),
            serial: 1,
            not_before: now - DAY,
            not_after: now + DAY,
            server: true,
            client: true,
            ca: false,
        }
    }
}

/// A certificate and its private key.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate in PEM format.
    pub cert: String,
    /// The private key in PEM format.
    pub key: String,
}

impl Issued {
    /// Writes `<name>.crt` and `<name>.key` and returns their paths. Each file is replaced atomically.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write(&self, dir: &Path, name: &str) -> io::Result<(String, String)> {
        let cert = replace(&dir.join(format!("{name}.crt")), self.cert.as_bytes())?;
        Ok((cert, replace(&dir.join(format!("{name}.key")), self.key.as_bytes())?))
    }
}

fn replace(path: &Path, bytes: &[u8]) -> io::Result<String> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path)?;
    Ok(path.to_string_lossy().into_owned())
}

impl Ca {
    /// Creates a root CA.
    ///
    /// # Errors
    /// Fails only if key generation or signing fails.
    pub fn new(name: &str) -> Result<Self, rcgen::Error> {
        let params = ca_params(name);
        let key = new_key()?;
        let pem = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// Creates an intermediate CA that is signed by this one.
    ///
    /// # Errors
    /// Fails only if key generation or signing fails.
    pub fn intermediate(&self, name: &str) -> Result<Self, rcgen::Error> {
        let params = ca_params(name);
        let key = new_key()?;
        let pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// Returns the CA's certificate in PEM format.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Writes the CA's certificate to `<name>.crt` and returns the path.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, dir: &Path, name: &str) -> io::Result<String> {
        replace(&dir.join(format!("{name}.crt")), self.pem.as_bytes())
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// Fails if a host name is invalid.
    pub fn issue(&self, leaf: &Leaf) -> Result<Issued, rcgen::Error> {
        let key = new_key()?;
        let cert = params(leaf)?.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { cert, key: key.serialize_pem() })
    }

    /// Returns a DER-encoded certificate revocation list with these serial numbers.
    ///
    /// # Errors
    /// Fails only if signing fails.
    pub fn revoke(&self, serials: &[u64]) -> Result<Vec<u8>, rcgen::Error> {
        let now = SystemTime::now();
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.der().to_vec())
    }
}

/// Creates a self-signed certificate.
///
/// # Errors
/// Fails if a host name is invalid.
pub fn self_signed(leaf: &Leaf) -> Result<Issued, rcgen::Error> {
    let key = new_key()?;
    let cert = params(leaf)?.self_signed(&key)?.pem();
    Ok(Issued { cert, key: key.serialize_pem() })
}

fn params(leaf: &Leaf) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    if !leaf.common_name.is_empty() {
        params.distinguished_name.push(DnType::CommonName, leaf.common_name.as_str());
    }
    params.serial_number = Some(SerialNumber::from(leaf.serial));
    params.not_before = leaf.not_before.into();
    params.not_after = leaf.not_after.into();
    params.is_ca = if leaf.ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::ExplicitNoCa };
    if leaf.server {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    if leaf.client {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    }
    for host in &leaf.hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    Ok(params)
}
