//! Checks that a certificate is encoded as strictly as Go's `crypto/x509` requires.
//!
//! `x509-parser` accepts BER and skips parts that it cannot read, such as a damaged name constraint. These checks
//! ensure that `x509-parser` and Go interpret an accepted certificate in the same way. For the same reason they reject
//! trailing data inside a structure, although Go often ignores such data.
//!
//! **Source**: Go's `crypto/x509/parser.go`; RFC 5280, section 4.

use aws_lc_rs::signature::{self, ParsedPublicKey, VerificationAlgorithm};
use keyfile::der::{BIT_STRING, EXPLICIT_0, INTEGER, OCTET_STRING, OID, SEQUENCE};
use rustls::pki_types::alg_id;

use crate::der::{BOOLEAN, Reader, SET, is_oid};
use crate::names;
use crate::policy::Policies;

const EXPLICIT_1: u8 = 0xa1;
const EXPLICIT_3: u8 = 0xa3;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

// The tags of the GeneralName variants.
const EMAIL: u8 = 0x81;
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const IP_ADDRESS: u8 = 0x87;

const AUTHORITY_INFO_ACCESS: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x01\x01";
/// The OID of DSA keys, with its tag and length.
const DSA: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01";
/// Go ends a handshake that presents a longer key, even in a certificate that the chain does not need.
const MAX_RSA_MODULUS_BYTES: usize = 8192 / 8;

/// Returns the policy extensions of a well-formed certificate, or a description of its defect.
pub(crate) fn check(certificate: &[u8]) -> Result<Policies, &'static str> {
    let mut outer = Reader::only(certificate, SEQUENCE).ok_or("invalid DER")?;
    let mut fields = outer.enter(SEQUENCE).ok_or("invalid DER")?;
    let version = match fields.optional(EXPLICIT_0) {
        Some(version) => Reader::only(version, INTEGER).and_then(Reader::into_number),
        None => Some(0),
    };
    let version = version.filter(|version| *version <= 2).ok_or("invalid version")?;
    fields.unsigned().ok_or("negative or invalid serial number")?;
    let algorithm = fields.take(SEQUENCE).filter(|algorithm| algorithm_name(algorithm).is_some());
    let algorithm = algorithm.ok_or("invalid signature algorithm")?;
    if outer.take(SEQUENCE) != Some(algorithm) || outer.bits().is_none() || !outer.is_empty() {
        return Err("invalid signature");
    }
    fields.enter(SEQUENCE).and_then(name).ok_or("invalid issuer")?;
    fields.enter(SEQUENCE).and_then(validity).ok_or("invalid validity")?;
    fields.enter(SEQUENCE).and_then(name).ok_or("invalid subject")?;
    fields.enter(SEQUENCE).and_then(public_key).ok_or("invalid public key")?;
    if version >= 1 {
        // Skip the unique identifiers of the issuer and the subject.
        fields.optional(0x81);
        fields.optional(0x82);
    }
    let mut policies = Policies::default();
    if version == 2
        && let Some(list) = fields.optional(EXPLICIT_3)
    {
        let mut list = Reader::only(list, SEQUENCE).ok_or("invalid extensions")?;
        while !list.is_empty() {
            let (id, is_critical, value) = extension(&mut list).ok_or("invalid extensions")?;
            check_extension(id, is_critical, value, &mut policies)?;
        }
    }
    fields.end().ok_or("the certificate has fields that its X.509 version does not allow")?;
    Ok(policies)
}

/// Returns the OID of an AlgorithmIdentifier. Ed25519 must not have parameters.
fn algorithm_name(algorithm: &[u8]) -> Option<&[u8]> {
    let mut fields = Reader::new(algorithm);
    let name = fields.oid()?;
    if !fields.is_empty() && !algorithm.starts_with(&alg_id::ED25519) {
        fields.any()?;
    }
    fields.end().map(|()| name)
}

fn name(name: Reader<'_>) -> Option<()> {
    name.each(SET, |set| {
        set.each(SEQUENCE, |mut attribute| {
            attribute.oid()?;
            let (tag, text) = attribute.any()?;
            require(is_string(tag, text))?;
            attribute.end()
        })
    })
}

fn is_string(tag: u8, text: &[u8]) -> bool {
    match tag {
        // UTF8String, NumericString, PrintableString, T61String, IA5String, BMPString.
        0x0c => str::from_utf8(text).is_ok(),
        0x12 => text.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        0x13 => text.iter().all(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte)),
        0x14 => true,
        0x16 => text.is_ascii(),
        0x1e => {
            let (units, rest) = text.as_chunks();
            let is_character = |unit: &[u8; 2]| !matches!(u16::from_be_bytes(*unit), 0xd800..=0xdfff | 0xfdd0..=0xfdef | 0xfffe..);
            rest.is_empty() && units.iter().all(is_character)
        }
        _ => false,
    }
}

/// Checks the format of both times. `x509-parser` has checked that the dates exist.
fn validity(mut validity: Reader<'_>) -> Option<()> {
    for _ in 0..2 {
        let (tag, time) = validity.any()?;
        let digits = time.iter().take_while(|byte| byte.is_ascii_digit()).count();
        require(matches!((tag, digits), (UTC_TIME, 10 | 12) | (GENERALIZED_TIME, 14)))?;
        require(match &time[digits..] {
            b"Z" => true,
            [b'+' | b'-', offset @ ..] => {
                let is_number = offset.len() == 4 && offset.iter().all(u8::is_ascii_digit);
                // Check the time zone offset, and reject offsets of less than one hour. Go rejects an offset of zero.
                // For offsets from 1 to 59 minutes, `x509-parser` loses the sign and would compute a different time
                // than Go.
                is_number && offset[..2] != *b"00" && offset[..2] <= b"23"[..] && offset[2] <= b'5'
            }
            _ => false,
        })?;
    }
    validity.end()
}

/// Checks the public key. As in Go, a key of an unknown algorithm is accepted; it is never used to verify a signature.
fn public_key(mut info: Reader<'_>) -> Option<()> {
    let (algorithm, key) = (info.take(SEQUENCE)?, info.bits()?);
    info.end()?;
    let is_like = |known: &[u8]| algorithm_name(known) == algorithm_name(algorithm);
    algorithm_name(algorithm)?;
    if is_like(&alg_id::RSA_ENCRYPTION) {
        let mut numbers = Reader::only(key, SEQUENCE).filter(|_| *algorithm == *alg_id::RSA_ENCRYPTION)?;
        let (modulus, exponent) = (numbers.unsigned()?, numbers.unsigned()?);
        require(modulus.strip_prefix(&[0]).unwrap_or(modulus).len() <= MAX_RSA_MODULUS_BYTES)?;
        require(modulus != [0] && exponent != [0] && exponent.len() <= 4 && numbers.is_empty())
    } else if let Some(parameters) = algorithm.strip_prefix(DSA) {
        let mut parameters = Reader::only(parameters, SEQUENCE)?;
        let mut key = Reader::new(key);
        let numbers =
            [parameters.unsigned()?, parameters.unsigned()?, parameters.unsigned()?, key.unsigned()?];
        require(numbers.iter().all(|number| **number != [0]) && parameters.is_empty() && key.is_empty())
    } else if is_like(&alg_id::ECDSA_P256) {
        let curves: [(_, &'static dyn VerificationAlgorithm); 3] = [
            (alg_id::ECDSA_P256, &signature::ECDSA_P256_SHA256_ASN1),
            (alg_id::ECDSA_P384, &signature::ECDSA_P384_SHA384_ASN1),
            (alg_id::ECDSA_P521, &signature::ECDSA_P521_SHA512_ASN1),
        ];
        let (_, curve) = curves.into_iter().find(|(known, _)| **known == *algorithm)?;
        // The key must be an uncompressed point on the curve.
        require(key.first() == Some(&4) && ParsedPublicKey::new(curve, key).is_ok())
    } else {
        require(!is_like(&alg_id::ED25519) || key.len() == 32)
    }
}

/// Reads the OID, criticality and value of the next extension.
fn extension<'b>(list: &mut Reader<'b>) -> Option<(&'b [u8], bool, &'b [u8])> {
    let mut fields = list.enter(SEQUENCE)?;
    let extension = (fields.oid()?, flag(&mut fields)?, fields.take(OCTET_STRING)?);
    fields.end().map(|()| extension)
}

fn check_extension(
    id: &[u8],
    is_critical: bool,
    value: &[u8],
    policies: &mut Policies,
) -> Result<(), &'static str> {
    let list = Reader::only(value, SEQUENCE);
    let (checked, error) = match id {
        [0x55, 0x1d, 14 | 35] | AUTHORITY_INFO_ACCESS if is_critical => {
            (None, "a key identifier or the authority information access is marked critical")
        }
        [0x55, 0x1d, 14] => (Reader::only(value, OCTET_STRING).map(drop), "invalid subject key identifier"),
        [0x55, 0x1d, 15] => (key_usage(value), "invalid key usage"),
        [0x55, 0x1d, 17] => (list.and_then(alternative_names), "invalid subject alternative name"),
        [0x55, 0x1d, 19] => (list.and_then(basic_constraints), "invalid basic constraints"),
        [0x55, 0x1d, 30] => (list.and_then(name_constraints), "invalid name constraints"),
        [0x55, 0x1d, 31] => (list.and_then(distribution_points), "invalid CRL distribution points"),
        [0x55, 0x1d, 32] => {
            (list.and_then(|list| policies.read_policies(list)), "invalid certificate policies")
        }
        [0x55, 0x1d, 33] => (list.and_then(|list| policies.read_mappings(list)), "invalid policy mappings"),
        [0x55, 0x1d, 35] => (list.and_then(Reader::skip_all), "invalid authority key identifier"),
        [0x55, 0x1d, 36] => {
            (list.and_then(|list| policies.read_constraints(list)), "invalid policy constraints")
        }
        [0x55, 0x1d, 37] => (
            list.and_then(|list| list.each(OID, |usage| require(is_oid(usage.rest())))),
            "invalid extended key usage",
        ),
        [0x55, 0x1d, 54] => (policies.read_inhibit_any(value), "invalid inhibit anyPolicy extension"),
        AUTHORITY_INFO_ACCESS => (list.and_then(access_descriptions), "invalid authority information access"),
        _ => return Ok(()),
    };
    checked.ok_or(error)
}

/// Reads an optional BOOLEAN that defaults to false.
fn flag(fields: &mut Reader<'_>) -> Option<bool> {
    match fields.optional(BOOLEAN) {
        None | Some([0]) => Some(false),
        Some([0xff]) => Some(true),
        Some(_) => None,
    }
}

fn key_usage(value: &[u8]) -> Option<()> {
    require(match *Reader::only(value, BIT_STRING)?.rest() {
        [unused] => unused == 0,
        [unused, .., last] => unused < 8 && last.trailing_zeros() >= unused.into(),
        [] => false,
    })
}

fn basic_constraints(mut fields: Reader<'_>) -> Option<()> {
    flag(&mut fields)?;
    if !fields.is_empty() {
        fields.enter(INTEGER)?.into_number()?;
    }
    fields.end()
}

/// Reads the tag and value of the next GeneralName. A tag whose "constructed" bit is wrong for its name type is
/// rejected, because Go would silently ignore that name.
fn general_name<'b>(list: &mut Reader<'b>) -> Option<(u8, &'b [u8])> {
    let (kind, value) = list.any()?;
    let is_valid = match kind {
        EMAIL | DNS_NAME | URI => value.is_ascii(),
        IP_ADDRESS | 0x88 | 0xa0 | 0xa3..=0xa5 => true,
        _ => false,
    };
    is_valid.then_some((kind, value))
}

fn alternative_names(mut list: Reader<'_>) -> Option<()> {
    while !list.is_empty() {
        if let (URI, uri) = general_name(&mut list)? {
            names::uri_host(str::from_utf8(uri).ok()?)?;
        }
    }
    Some(())
}

fn name_constraints(mut fields: Reader<'_>) -> Option<()> {
    let lists = [EXPLICIT_0, EXPLICIT_1].map(|tag| fields.optional(tag));
    // Reject an empty list of subtrees. `x509-parser` stops parsing at an empty list, and would miss the excluded
    // subtrees that follow it.
    require(fields.is_empty() && lists != [None, None] && !lists.contains(&Some(&[])))?;
    lists.into_iter().flatten().try_for_each(|list| Reader::new(list).each(SEQUENCE, subtree))
}

fn subtree(mut subtree: Reader<'_>) -> Option<()> {
    let (kind, value) = general_name(&mut subtree)?;
    let text = str::from_utf8(value).unwrap_or_default();
    require(match kind {
        EMAIL if text.contains('@') => names::is_mailbox(text),
        URI if text.parse::<std::net::IpAddr>().is_ok() => false,
        EMAIL | DNS_NAME | URI => names::is_domain_constraint(text),
        IP_ADDRESS => names::is_prefix_mask(&value[value.len() / 2..]),
        _ => true,
    })?;
    subtree.skip_all()
}

fn distribution_points(list: Reader<'_>) -> Option<()> {
    list.each(SEQUENCE, |mut point| {
        if let Some(name) = point.optional(EXPLICIT_0) {
            Reader::only(name, EXPLICIT_0)?.skip_all()?;
        }
        point.skip_all()
    })
}

fn access_descriptions(list: Reader<'_>) -> Option<()> {
    list.each(SEQUENCE, |mut description| description.oid().and_then(|_| description.skip_all()))
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        let len = u16::try_from(content.len()).unwrap().to_be_bytes();
        let header = match len {
            [0, short @ 0..0x80] => vec![tag, short],
            [0, low] => vec![tag, 0x81, low],
            [high, low] => vec![tag, 0x82, high, low],
        };
        [&header, content].concat()
    }

    fn numbers(values: &[&[u8]]) -> Vec<u8> {
        element(SEQUENCE, &values.iter().flat_map(|value| element(INTEGER, value)).collect::<Vec<_>>())
    }

    fn is_accepted(algorithm: &[u8], key: &[u8]) -> bool {
        let info = [element(SEQUENCE, algorithm), element(BIT_STRING, &[&[0], key].concat())].concat();
        public_key(Reader::new(&info)).is_some()
    }

    #[test]
    fn an_rsa_key_has_at_most_8192_bits() {
        for (first_byte, expected) in [(0, true), (1, false)] {
            let modulus = [&[first_byte][..], &[0xff; 1024]].concat();
            assert_eq!(is_accepted(&alg_id::RSA_ENCRYPTION, &numbers(&[&modulus, &[3]])), expected);
        }
    }

    #[test]
    fn a_dsa_key_needs_three_positive_parameters() {
        let key = element(INTEGER, &[5]);
        let with = |parameters: &[&[u8]]| [DSA, &numbers(parameters)].concat();

        assert!(is_accepted(&with(&[&[1], &[2], &[3]]), &key));
        assert!(!is_accepted(DSA, &key));
        assert!(!is_accepted(&with(&[&[1], &[2]]), &key));
        assert!(!is_accepted(&with(&[&[1], &[0], &[3]]), &key));
        assert!(!is_accepted(&with(&[&[1], &[2], &[3]]), &element(INTEGER, &[0x80])));
    }
}
