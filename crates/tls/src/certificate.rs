//! Parses a certificate into an owned structure with the fields that verification and logging need.

use std::net::IpAddr;

use keyfile::{Block, der};
use rustls::pki_types::CertificateDer;
use x509_parser::der_parser::asn1_rs::{Oid, Tag};
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::oid_registry as oid;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::x509::AttributeTypeAndValue;

use crate::policy::Policies;
use crate::strict;
use crate::verify::VerifyError;

/// The purposes that the extended key usage extension allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usages {
    /// Whether the certificate lists any purpose. Go treats an empty list like a missing extension.
    pub(crate) restricted: bool,
    pub(crate) any: bool,
    pub(crate) server: bool,
    pub(crate) client: bool,
}

/// One subtree of a name constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Subtree {
    Dns(String),
    Ip(Vec<u8>),
    /// A domain, or one complete address.
    Email(String),
    Uri(String),
}

/// The name constraints that a CA imposes on the certificates issued under it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Constraints {
    pub(crate) permitted: Vec<Subtree>,
    pub(crate) excluded: Vec<Subtree>,
}

/// A parsed certificate.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    pub(crate) common_name: String,
    /// The name to use in messages: the common name, the organization or the serial number.
    pub(crate) title: String,
    /// The serial number, big-endian and without leading zeros.
    pub(crate) serial: Vec<u8>,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// Whether this is a version 3 certificate, the only version that has extensions.
    pub(crate) is_v3: bool,
    /// The CA flag of the basic constraints, or `None` without that extension.
    pub(crate) ca: Option<bool>,
    pub(crate) path_len: Option<u32>,
    /// Whether the key usage allows signing certificates, or `None` if no key usage is set.
    pub(crate) may_sign: Option<bool>,
    pub(crate) usages: Usages,
    pub(crate) constraints: Option<Constraints>,
    pub(crate) has_san: bool,
    pub(crate) dns_names: Vec<String>,
    pub(crate) ip_addresses: Vec<IpAddr>,
    pub(crate) emails: Vec<String>,
    pub(crate) uris: Vec<String>,
    pub(crate) policies: Policies,
    pub(crate) unhandled_critical: bool,
    /// The reason why Go would refuse to parse the certificate, if there is one. Such a certificate fails verification,
    /// but a file that contains it can still be loaded.
    pub(crate) defect: Option<&'static str>,
    /// The complete SubjectPublicKeyInfo, used to compare keys.
    pub(crate) key_info: Vec<u8>,
    pub(crate) key_algorithm: Vec<u8>,
    pub(crate) key: Vec<u8>,
    pub(crate) signed: Vec<u8>,
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

/// The extensions whose values this module reads. A certificate cannot be loaded if one of them is malformed.
const PARSED_EXTENSIONS: [Oid<'static>; 5] = [
    oid::OID_X509_EXT_BASIC_CONSTRAINTS,
    oid::OID_X509_EXT_KEY_USAGE,
    oid::OID_X509_EXT_EXTENDED_KEY_USAGE,
    oid::OID_X509_EXT_SUBJECT_ALT_NAME,
    oid::OID_X509_EXT_NAME_CONSTRAINTS,
];

/// Extensions that this module does not read, but that may still be marked critical without causing an "unhandled
/// critical extension" error. The [`strict`] module validates them.
const CHECKED_STRICTLY: [Oid<'static>; 8] = [
    oid::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
    oid::OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
    oid::OID_X509_EXT_CRL_DISTRIBUTION_POINTS,
    oid::OID_X509_EXT_CERTIFICATE_POLICIES,
    oid::OID_X509_EXT_POLICY_MAPPINGS,
    oid::OID_X509_EXT_POLICY_CONSTRAINTS,
    oid::OID_X509_EXT_INHIBIT_ANY_POLICY,
    oid::OID_PKIX_AUTHORITY_INFO_ACCESS,
];

impl Certificate {
    /// Parses the certificate in a PEM block. In a `TRUSTED CERTIFICATE` block, OpenSSL's trust settings may follow the
    /// certificate; they are skipped here.
    pub(crate) fn of_block(block: &Block) -> Result<Self, VerifyError> {
        let first = der::element(&block.der).filter(|_| block.label == "TRUSTED CERTIFICATE");
        Self::parse(first.map_or(&block.der, |first| first.whole))
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, VerifyError> {
        let malformed = |reason: &str| VerifyError::Malformed(reason.to_owned());
        let (rest, parsed) = X509Certificate::from_der(bytes)
            .map_err(|_| malformed("the data is corrupt or is not a certificate"))?;
        if !rest.is_empty() {
            return Err(malformed("trailing data"));
        }
        if parsed.signature_algorithm != parsed.tbs_certificate.signature {
            return Err(malformed("inner and outer signature algorithm identifiers don't match"));
        }
        let raw = Raw::cut(bytes).ok_or_else(|| malformed("invalid certificate structure"))?;
        let key_info = parsed.public_key().raw;
        let key = Raw::cut_key(key_info).ok_or_else(|| malformed("invalid public key structure"))?;
        let subject = parsed.subject();
        // If there are several common names, Go uses the last one.
        let common_name = subject.iter_common_name().last().map(text).unwrap_or_default();
        let serial: Vec<u8> = parsed.raw_serial().iter().copied().skip_while(|byte| *byte == 0).collect();
        let title = match (&*common_name, subject.iter_organization().next().map(text)) {
            ("", Some(organization)) if !organization.is_empty() => organization,
            ("", _) => format!("serial:{}", parsed.serial),
            (name, _) => name.to_owned(),
        };
        let checked = strict::check(bytes);
        let mut certificate = Self {
            der: CertificateDer::from(bytes.to_vec()),
            subject: subject.as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            common_name,
            title,
            serial,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            is_v3: parsed.version() == X509Version::V3,
            ca: None,
            path_len: None,
            may_sign: None,
            usages: Usages::default(),
            constraints: None,
            has_san: false,
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            emails: Vec::new(),
            uris: Vec::new(),
            defect: checked.as_ref().err().copied(),
            policies: checked.unwrap_or_default(),
            unhandled_critical: false,
            key_info: key_info.to_vec(),
            key_algorithm: key.0.to_vec(),
            key: key.1.to_vec(),
            signed: raw.signed.to_vec(),
            signature_algorithm: raw.algorithm.to_vec(),
            signature: raw.signature.to_vec(),
        };
        let mut seen = std::collections::BTreeSet::new();
        for extension in parsed.extensions() {
            if !seen.insert(extension.oid.to_string()) {
                return Err(malformed("duplicate extension"));
            }
            certificate.note(extension)?;
        }
        Ok(certificate)
    }

    fn note(&mut self, extension: &X509Extension<'_>) -> Result<(), VerifyError> {
        let &X509Extension { ref oid, critical, value, .. } = extension;
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => {
                self.ca = Some(basic.ca);
                self.path_len = basic.path_len_constraint;
            }
            ParsedExtension::KeyUsage(usage) => {
                self.may_sign = (usage.flags != 0).then(|| usage.key_cert_sign());
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                self.usages = Usages {
                    restricted: value != [der::SEQUENCE, 0],
                    any: usage.any,
                    server: usage.server_auth,
                    client: usage.client_auth,
                };
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                self.has_san = true;
                for name in &names.general_names {
                    match name {
                        GeneralName::DNSName(name) => self.dns_names.push((*name).to_owned()),
                        GeneralName::IPAddress(bytes) => {
                            self.ip_addresses.push(address(bytes).ok_or_else(|| {
                                VerifyError::Malformed(
                                    "invalid IP address in the subject alternative names".to_owned(),
                                )
                            })?)
                        }
                        GeneralName::RFC822Name(email) => self.emails.push((*email).to_owned()),
                        GeneralName::URI(uri) => self.uris.push((*uri).to_owned()),
                        _ => {}
                    }
                }
                let known =
                    self.dns_names.len() + self.ip_addresses.len() + self.emails.len() + self.uris.len();
                self.unhandled_critical |= critical && known == 0;
            }
            ParsedExtension::NameConstraints(constraints) => {
                let (mut unknown, mut malformed) = (false, None);
                let mut read = |list: &Option<Vec<x509_parser::extensions::GeneralSubtree<'_>>>| {
                    let mut subtrees = Vec::new();
                    for subtree in list.iter().flatten() {
                        subtrees.push(match &subtree.base {
                            GeneralName::DNSName(name) => Subtree::Dns((*name).to_owned()),
                            GeneralName::IPAddress(bytes) if [8, 32].contains(&bytes.len()) => {
                                Subtree::Ip(bytes.to_vec())
                            }
                            // Reject an IP range of the wrong length. Skipping it would let the CA issue certificates
                            // that the constraint was meant to forbid.
                            GeneralName::IPAddress(_) => {
                                malformed = Some("invalid IP range in a name constraint".to_owned());
                                continue;
                            }
                            GeneralName::RFC822Name(name) => Subtree::Email((*name).to_owned()),
                            GeneralName::URI(name) => Subtree::Uri((*name).to_owned()),
                            _ => {
                                unknown = true;
                                continue;
                            }
                        });
                    }
                    subtrees
                };
                let (permitted, excluded) =
                    (read(&constraints.permitted_subtrees), read(&constraints.excluded_subtrees));
                if let Some(reason) = malformed {
                    return Err(VerifyError::Malformed(reason));
                }
                self.constraints = Some(Constraints { permitted, excluded });
                self.unhandled_critical |= unknown && critical;
            }
            ParsedExtension::ParseError { error } if PARSED_EXTENSIONS.contains(oid) => {
                return Err(VerifyError::Malformed(format!("extension {oid}: {error}")));
            }
            _ => self.unhandled_critical |= critical && !CHECKED_STRICTLY.contains(oid),
        }
        Ok(())
    }

    /// Fails if Go would refuse to parse the certificate.
    pub(crate) fn check_encoding(&self) -> Result<(), VerifyError> {
        self.defect.map_or(Ok(()), |defect| {
            Err(VerifyError::Malformed(format!("{defect}; reissue {:?}", self.title)))
        })
    }

    /// Checks that the certificate is valid for a host name or IP address.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), VerifyError> {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = bare.parse::<IpAddr>() {
            if self.ip_addresses.iter().any(|candidate| candidate.to_canonical() == address.to_canonical()) {
                return Ok(());
            }
            return Err(VerifyError::Hostname(self.wrong_address(bare)));
        }
        let wanted = host.to_ascii_lowercase();
        let matches =
            self.dns_names.iter().any(|pattern| match is_host(&wanted, false) && is_host(pattern, true) {
                true => matches_pattern(pattern, &wanted),
                false => !["", "."].contains(&pattern.as_str()) && pattern.eq_ignore_ascii_case(&wanted),
            });
        match matches {
            true => Ok(()),
            false => Err(VerifyError::Hostname(self.wrong_name(host))),
        }
    }

    fn wrong_address(&self, host: &str) -> String {
        if self.ip_addresses.is_empty() {
            return format!(
                "x509: cannot validate certificate for {host} because it doesn't contain any IP SANs"
            );
        }
        let names: Vec<String> = self.ip_addresses.iter().map(IpAddr::to_string).collect();
        format!("x509: certificate is valid for {}, not {host}", names.join(", "))
    }

    fn wrong_name(&self, host: &str) -> String {
        if !self.has_san && matches_pattern(&self.common_name, &host.to_ascii_lowercase()) {
            return "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned();
        }
        match self.dns_names.is_empty() {
            true => format!("x509: certificate is not valid for any names, but wanted to match {host}"),
            false => format!("x509: certificate is valid for {}, not {host}", self.dns_names.join(", ")),
        }
    }
}

/// Decodes an attribute of a distinguished name, including legacy string types. Returns an empty string on failure.
fn text(value: &AttributeTypeAndValue<'_>) -> String {
    let (kind, bytes) = (value.attr_value().tag(), value.attr_value().data);
    match kind {
        // In practice a T61String contains Latin-1, and Go decodes it as Latin-1.
        Tag::T61String => bytes.iter().map(|byte| char::from(*byte)).collect(),
        Tag::BmpString => {
            let units =
                bytes.chunks(2).map(|unit| unit.iter().fold(0, |unit, byte| unit << 8 | u16::from(*byte)));
            String::from_utf16(&units.collect::<Vec<_>>())
                .unwrap_or_default()
                .trim_end_matches('\0')
                .to_owned()
        }
        _ => value.as_str().unwrap_or_default().to_owned(),
    }
}

/// The raw encodings of certificate parts that `x509-parser` does not expose.
struct Raw<'b> {
    signed: &'b [u8],
    algorithm: &'b [u8],
    signature: &'b [u8],
}

impl<'b> Raw<'b> {
    fn cut(certificate: &'b [u8]) -> Option<Self> {
        let whole = der::expect(certificate, der::SEQUENCE)?;
        let signed = der::expect(whole.content, der::SEQUENCE)?;
        let algorithm = der::expect(signed.rest, der::SEQUENCE)?;
        Some(Self {
            signed: signed.whole,
            algorithm: algorithm.content,
            signature: der::bits(algorithm.rest)?,
        })
    }

    /// Splits a SubjectPublicKeyInfo into its algorithm and its key.
    fn cut_key(info: &'b [u8]) -> Option<(&'b [u8], &'b [u8])> {
        let algorithm = der::expect(der::expect(info, der::SEQUENCE)?.content, der::SEQUENCE)?;
        Some((algorithm.content, der::bits(algorithm.rest)?))
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

/// Returns whether `host` is a valid host name by Go's rules. With `pattern`, a leading wildcard label is allowed.
fn is_host(host: &str, pattern: bool) -> bool {
    let host = if pattern { host } else { host.strip_suffix('.').unwrap_or(host) };
    if host.is_empty() || host == "*" {
        return false;
    }
    host.split('.').enumerate().all(|(index, label)| {
        let star = pattern && index == 0 && label == "*";
        let fine = |(position, byte): (usize, u8)| {
            byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-' && position > 0
        };
        star || !label.is_empty() && label.bytes().enumerate().all(fine)
    })
}

/// Matches a lowercase `host` against a pattern whose first label may be `*`, which stands for exactly one label.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let host = host.strip_suffix('.').unwrap_or(host);
    if pattern.is_empty() || host.is_empty() || pattern.split('.').count() != host.split('.').count() {
        return false;
    }
    pattern
        .split('.')
        .zip(host.split('.'))
        .enumerate()
        .all(|(index, (pattern, label))| index == 0 && pattern == "*" || pattern == label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_as_in_go() {
        for (pattern, host, expected) in [
            ("a.example", "a.example", true),
            ("A.example", "a.example", true),
            ("*.example", "a.example", true),
            ("*.example", "a.b.example", false),
            ("*.example", "example", false),
            ("a.*", "a.example", false),
            ("a.example", "a.example.", true),
            ("", "a", false),
        ] {
            assert_eq!(matches_pattern(pattern, host), expected, "{pattern} {host}");
        }
        assert!(is_host("a_b.c-d", false) && !is_host("-a", false) && !is_host("a..b", false));
        assert!(is_host("*.a", true) && !is_host("*.a", false) && !is_host("*", true));
    }
}
