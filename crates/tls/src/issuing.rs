//! Issues and renews certificates, for `etcdutl cert` and the Kubernetes operator.
//!
//! Keys use the curve P-256. No certificate outlives its CA. Only CAs from [`ca`] can sign, because a CA's subject and
//! key identifier are rebuilt from its name and key.
//!
//! A serial number is 17 bytes, of which 16 are random. A renewal keeps those, and counts itself in two further bytes.
//! The count cycles through [`RENEWAL_CYCLE`] values. So any copy of a certificate, however old, names all certificates
//! with its key, which must be revoked together.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use keyfile::Text;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
    SerialNumber,
};
use rustls::pki_types::ServerName;

use crate::ca::Issued;
use crate::certificate::Certificate;
use crate::files::FileError;
use crate::new_key::new_key;
use crate::pair::{self, read_chain};
use crate::revocation::{for_each_list, issuer_names, load_list};
use crate::verify::{Purpose, VerifyError, verify};
use crate::{CertificateInfo, CipherSuites, crypto, negotiation};

pub use crate::pair::Pem;

/// Certificates are backdated by this much to tolerate clock skew.
const BACKDATED: Duration = Duration::from_secs(3600);
const FIRST_SERIAL_BYTES: usize = 17;
/// A revocation lists this many serial numbers, of 38 bytes each. Upstream etcd parses the list for each connection.
const RENEWAL_CYCLE: u16 = 256;

/// Serial numbers, big-endian and without leading zeros.
pub type Serials = BTreeSet<Vec<u8>>;

/// Whom a certificate identifies. Every certificate is valid for a client, and one with hosts also for a server.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// On the client port, etcd takes this for a user name.
    pub common_name: Option<String>,
    pub organization: Option<String>,
    /// DNS names and IP addresses.
    pub hosts: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[doc(hidden)]
#[non_exhaustive]
pub enum Error {
    // A `From` implementation would add this type to the API, because `FileError` is part of it.
    #[error(transparent)]
    File(FileError),
    #[error("cannot sign a certificate: {0}")]
    Signing(#[from] rcgen::Error),
    #[error("the CA in {ca} cannot issue a valid certificate: {reason}. Check the clock, or replace the CA")]
    Invalid { ca: String, reason: VerifyError },
    #[error("{certificate} was not issued by the CA in {ca}. Use the tool and the CA that issued it")]
    OtherCa { certificate: String, ca: String },
    #[error(
        "{0} has names, usages or a key format that a renewal cannot keep. Renew it with the tool that issued it"
    )]
    Foreign(String),
    #[error("{0} also holds a key, which a renewal would overwrite. Keep the key in a file of its own")]
    HoldsKey(String),
}

/// Returns whether `name` is a DNS name, a wildcard or an IP address.
pub fn is_valid_name(name: &str) -> bool {
    let is_valid = match name.strip_prefix("*.") {
        Some(domain) => matches!(ServerName::try_from(domain), Ok(ServerName::DnsName(_))),
        None => ServerName::try_from(name).is_ok(),
    };
    is_valid && !name.ends_with('.')
}

/// Generates a CA. `name` should distinguish it from earlier CAs.
pub fn ca(name: &str, now: SystemTime, lifetime: Duration) -> Result<Issued, rcgen::Error> {
    let key = new_key()?;
    let mut params = ca_params(name);
    params.not_before = (now - BACKDATED).into();
    params.not_after = (now + lifetime).into();

    Ok(Issued { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Issues a certificate with a new key. Unlike [`Signer::issue`], it verifies neither the CA nor the result.
pub fn issue(
    ca: &Issued,
    subject: &Subject,
    now: SystemTime,
    lifetime: Duration,
) -> Result<Issued, rcgen::Error> {
    let certificate = first_certificate(Pem { name: "", bytes: ca.cert.as_bytes() });
    let certificate = certificate.map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
    let signer = Signer { name: String::new(), certificate, key: KeyPair::from_pem(&ca.key)? };

    let key = new_key()?;
    Ok(Issued {
        cert: signer.sign(subject, &key, &first_serial()?, now, lifetime)?.pem(),
        key: key.serialize_pem(),
    })
}

/// A CA that verifies what it issues.
pub struct Signer {
    /// What errors call the CA.
    name: String,
    certificate: Certificate,
    key: KeyPair,
}

impl Signer {
    pub fn new(certificate: Pem<'_>, key: Pem<'_>) -> Result<Self, Error> {
        Ok(Self {
            name: certificate.name.to_owned(),
            key: matching_key(certificate, key)?,
            certificate: first_certificate(certificate).map_err(Error::File)?,
        })
    }

    /// Returns the CA's certificate.
    pub fn der(&self) -> &[u8] {
        &self.certificate.der
    }

    /// Returns the name that [`ca`] was given.
    pub fn common_name(&self) -> &str {
        &self.certificate.common_name
    }

    pub fn expiry(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.certificate.not_after.try_into().unwrap_or_default())
    }

    /// Issues a certificate with a new key.
    pub fn issue(&self, subject: &Subject, now: SystemTime, lifetime: Duration) -> Result<Issued, Error> {
        let key = new_key()?;
        let signed = self.sign(subject, &key, &first_serial()?, now, lifetime)?;
        self.verify(&signed, now)?;

        Ok(Issued { cert: signed.pem(), key: key.serialize_pem() })
    }

    /// Returns a certificate with the CA, names, usages and key of `certificate`, which may have expired.
    pub fn renew(
        &self,
        certificate: Pem<'_>,
        key: Pem<'_>,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, Error> {
        self.renew_with_hosts(certificate, key, &[], now, lifetime)
    }

    /// Like [`Self::renew`], but the certificate of a server also gets these DNS names and IP addresses.
    pub fn renew_with_hosts(
        &self,
        certificate: Pem<'_>,
        key: Pem<'_>,
        hosts: &[String],
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let old = self.own_certificate(certificate)?;
        if Text::read(certificate.bytes).blocks.iter().any(|block| block.is_private_key()) {
            return Err(Error::HoldsKey(certificate.name.to_owned()));
        }

        let mut subject = Subject {
            common_name: Some(old.common_name.clone()).filter(|name| !name.is_empty()),
            organization: old.common_name.is_empty().then(|| old.title.clone()),
            hosts: CertificateInfo::from(old.clone()).names,
        };
        let key = matching_key(certificate, key)?;
        let serial = next_serial(&old.serial).ok_or_else(|| Error::Foreign(certificate.name.to_owned()))?;
        let unchanged = self.verify(&self.sign(&subject, &key, &serial, now, lifetime)?, now)?;

        let identity = |of: Certificate| {
            (of.subject, of.key_info, of.usages, of.dns_names, of.ip_addresses, of.emails, of.uris)
        };
        if identity(unchanged) != identity(old) {
            return Err(Error::Foreign(certificate.name.to_owned()));
        }

        let is_server = !subject.hosts.is_empty();
        for host in hosts {
            if is_server && !subject.hosts.contains(host) {
                subject.hosts.push(host.clone());
            }
        }
        let signed = self.sign(&subject, &key, &serial, now, lifetime)?;
        self.verify(&signed, now)?;
        Ok(signed.pem())
    }

    /// Returns the serial numbers of a certificate from this CA, and of all its earlier and later renewals.
    pub fn serials(&self, certificate: Pem<'_>) -> Result<Serials, Error> {
        let serial = self.own_certificate(certificate)?.serial;
        let (first, renewals) = split_serial(&serial);

        let last = renewals.saturating_add(RENEWAL_CYCLE);
        let renewed = (1..=last).map(|count| [first, &count.to_be_bytes()].concat());
        Ok(renewed.chain([first.to_vec(), serial.clone()]).collect())
    }

    /// Returns a revocation list in DER, the only encoding that etcd reads. No update is due before the CA expires.
    pub fn revocation_list(&self, serials: &Serials, now: SystemTime) -> Result<Vec<u8>, Error> {
        let micros = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let revoked = |serial: &Vec<u8>| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: (now - BACKDATED).into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: (now - BACKDATED).into(),
            next_update: self.expiry().max(now).into(),
            crl_number: SerialNumber::from(u64::try_from(micros).unwrap_or(u64::MAX)),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer())?.der().to_vec())
    }

    fn own_certificate(&self, file: Pem<'_>) -> Result<Certificate, Error> {
        let certificate = first_certificate(file).map_err(Error::File)?;
        if crypto::is_signed_by(&certificate, &self.certificate) != Some(true) {
            return Err(Error::OtherCa { certificate: file.name.to_owned(), ca: self.name.clone() });
        }
        Ok(certificate)
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::new(ca_params(&self.certificate.title), &self.key)
    }

    fn sign(
        &self,
        subject: &Subject,
        key: &KeyPair,
        serial: &[u8],
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<rcgen::Certificate, rcgen::Error> {
        let mut params = leaf_params(subject)?;
        params.not_before = (now - BACKDATED).into();
        params.not_after = self.expiry().min(now + lifetime).into();
        params.serial_number = Some(SerialNumber::from_slice(serial));

        params.signed_by(key, &self.issuer())
    }

    fn verify(&self, signed: &rcgen::Certificate, now: SystemTime) -> Result<Certificate, Error> {
        let invalid = |reason| Error::Invalid { ca: self.name.clone(), reason };
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();

        let leaf = Certificate::parse(signed.der()).map_err(invalid)?;
        verify(&leaf, &[], std::slice::from_ref(&self.certificate), Purpose::Client, now).map_err(invalid)?;
        Ok(leaf)
    }
}

/// Reads the serial numbers in a revocation list.
pub fn revoked_serials(path: &str) -> Result<Serials, Error> {
    Ok(load_list(path).map_err(Error::File)?.into_iter().collect())
}

/// Reads the common names of the CAs that have issued the revocation lists in a file.
pub fn list_issuers(path: &str) -> Result<Vec<String>, Error> {
    let mut issuers = Vec::new();
    for_each_list(path, |list| issuers.extend(issuer_names(list))).map_err(Error::File)?;
    Ok(issuers)
}

/// Returns whether `etcdutl cert create` gives such a name to a CA for clients.
pub fn is_generated_name(name: &str) -> bool {
    let random = name.strip_prefix("etcd-").and_then(|rest| rest.strip_suffix("-ca"));
    random.is_some_and(|random| random.len() == 8 && random.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn first_serial() -> Result<[u8; FIRST_SERIAL_BYTES], rcgen::Error> {
    let mut serial = [1; FIRST_SERIAL_BYTES];
    aws_lc_rs::rand::fill(&mut serial[1..]).map_err(|_| rcgen::Error::RingUnspecified)?;
    Ok(serial)
}

/// Returns `None` if the renewals can no longer be counted, or the serial number is not from this module.
fn next_serial(serial: &[u8]) -> Option<Vec<u8>> {
    let (first, renewals) = split_serial(serial);
    let ends_cycle = renewals > 0 && renewals.is_multiple_of(RENEWAL_CYCLE);
    let count = if ends_cycle { renewals - RENEWAL_CYCLE + 1 } else { renewals.checked_add(1)? };
    (first.len() == FIRST_SERIAL_BYTES).then(|| [first, &count.to_be_bytes()].concat())
}

/// Returns the serial number before any renewal, and the count of renewals. Release 0.8.0 counted beyond the cycle.
fn split_serial(serial: &[u8]) -> (&[u8], u16) {
    match serial.split_last_chunk() {
        Some((first, count)) if first.len() == FIRST_SERIAL_BYTES => (first, u16::from_be_bytes(*count)),
        _ => (serial, 0),
    }
}

fn first_certificate(file: Pem<'_>) -> Result<Certificate, FileError> {
    Ok(read_chain(file.name, &Text::read(file.bytes))?.swap_remove(0))
}

/// Loads a key as a member would, which checks that it belongs to the certificate.
fn matching_key(certificate: Pem<'_>, key: Pem<'_>) -> Result<KeyPair, Error> {
    pair::parse(certificate, key, &negotiation::provider(&CipherSuites::default())).map_err(Error::File)?;

    let block = Text::read(key.bytes).blocks.into_iter().find(|block| block.is_private_key());
    block
        .and_then(|block| KeyPair::try_from(block.der).ok())
        .ok_or_else(|| Error::Foreign(certificate.name.to_owned()))
}

pub(crate) fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn leaf_params(subject: &Subject) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;

    params.distinguished_name = DistinguishedName::new();
    if let Some(name) = &subject.organization {
        params.distinguished_name.push(DnType::OrganizationName, name.as_str());
    }
    if let Some(name) = &subject.common_name {
        params.distinguished_name.push(DnType::CommonName, name.as_str());
    }

    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !subject.hosts.is_empty() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    for host in &subject.hosts {
        params.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    Ok(params)
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn pem(text: &str) -> Pem<'_> {
        Pem { name: "file", bytes: text.as_bytes() }
    }

    fn signer() -> Signer {
        let ca = ca("ca", SystemTime::now(), DAY).unwrap();
        Signer::new(pem(&ca.cert), pem(&ca.key)).unwrap()
    }

    #[test]
    fn a_certificate_names_all_its_earlier_and_later_renewals() {
        let signer = signer();
        let key = new_key().unwrap();
        let first = first_serial().unwrap();
        let subject = Subject { common_name: Some("app".to_owned()), ..Subject::default() };

        for count in [&[][..], &1_u16.to_be_bytes(), &256_u16.to_be_bytes(), &700_u16.to_be_bytes()] {
            let mut serial = [&first[..], count].concat();
            let mut issued = Serials::from([first.to_vec(), serial.clone()]);
            let oldest = signer.sign(&subject, &key, &serial, SystemTime::now(), DAY).unwrap();
            for _ in 0..1000 {
                serial = next_serial(&serial).unwrap();
                issued.insert(serial.clone());
            }
            let newest = signer.sign(&subject, &key, &serial, SystemTime::now(), DAY).unwrap();

            for copy in [oldest, newest] {
                assert!(signer.serials(pem(&copy.pem())).unwrap().is_superset(&issued), "{count:?}");
            }
        }
    }

    #[test]
    fn a_list_has_backdated_entries_and_a_higher_number_than_earlier_lists() {
        let signer = signer();
        let now = SystemTime::now();
        let serials = Serials::from([vec![1]]);
        let mut numbers = Vec::new();

        for time in [now, now + Duration::from_millis(1), now + DAY] {
            let der = signer.revocation_list(&serials, time).unwrap();
            let (_, list) = CertificateRevocationList::from_der(&der).unwrap();

            assert_eq!(list.iter_revoked_certificates().next().unwrap().revocation_date, list.last_update());
            numbers.push(list.crl_number().unwrap().clone());
        }
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
    }
}
