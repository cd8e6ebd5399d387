//! Verifies the signatures of certificates and handshakes with AWS-LC.

use aws_lc_rs::signature::{
    RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY, RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
    UnparsedPublicKey,
};
use keyfile::der;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs as library};
use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm, alg_id};
use rustls::{DigitallySignedStruct, Error, SignatureScheme, client::danger::HandshakeSignatureValid};

use crate::certificate::Certificate;
use crate::der::Reader;

const NULL: u8 = 0x05;

fn algorithms() -> WebPkiSupportedAlgorithms {
    library::default_provider().signature_verification_algorithms
}

/// Accepts only RSA, ECDSA and Ed25519 keys. AWS-LC can also verify ML-DSA signatures, but the Go version that etcd uses
/// cannot.
fn is_known_to_go(key_algorithm: &[u8]) -> bool {
    [alg_id::RSA_ENCRYPTION, alg_id::ECDSA_P256, alg_id::ED25519]
        .iter()
        .any(|known| is_same(known, key_algorithm))
}

/// Returns whether `issuer`'s key signed `child`, or `None` if the algorithm is not supported.
pub(crate) fn is_signed_by(child: &Certificate, issuer: &Certificate) -> Option<bool> {
    if !is_known_to_go(&issuer.key_algorithm) {
        return None;
    }

    let fitting = |algorithm: &&&dyn SignatureVerificationAlgorithm| {
        is_same(&algorithm.signature_alg_id(), &child.signature_algorithm)
            && *algorithm.public_key_alg_id() == *issuer.key_algorithm
    };
    let algorithm = algorithms().all.iter().find(fitting)?;
    Some(
        algorithm.verify_signature(&issuer.key, &child.signed, &child.signature).is_ok()
            || is_signed_by_short_key(child, issuer),
    )
}

/// Compares two algorithm identifiers. Parameters are compared only for RSA-PSS, where they select the hash. For other
/// algorithms they are ignored, because tools differ in whether they write them.
fn is_same(known: &AlgorithmIdentifier, given: &[u8]) -> bool {
    let name = |bytes| der::expect(bytes, der::OID).map(|name| name.content);
    name(known) == name(given)
        && PssParameters::of(known).is_none_or(|known| PssParameters::of(given) == Some(known))
}

/// The meaning of the parameters of RSA-PSS (RFC 4055, section 3.1), which tools encode in different ways.
#[derive(PartialEq)]
struct PssParameters<'b> {
    hash: &'b [u8],
    mask_function: &'b [u8],
    mask_hash: &'b [u8],
    salt_bytes: usize,
    trailer: usize,
}

impl<'b> PssParameters<'b> {
    /// Returns `None` for an identifier without such parameters. The defaults for the hashes and the salt belong to SHA-1,
    /// so those fields are required.
    fn of(identifier: &'b [u8]) -> Option<Self> {
        let mut identifier = Reader::new(identifier);
        identifier.oid()?;
        let mut fields = Reader::only(identifier.rest(), der::SEQUENCE)?;

        let hash = hash_name(fields.take(0xa0)?)?;
        let mut mask = Reader::only(fields.take(0xa1)?, der::SEQUENCE)?;
        let mask_function = mask.oid()?;
        let mask_hash = hash_name(mask.rest())?;
        let number = |bytes| Reader::only(bytes, der::INTEGER)?.into_number();
        let salt_bytes = number(fields.take(0xa2)?)?;
        let trailer = fields.optional(0xa3).map_or(Some(1), number)?;

        fields.end().map(|()| Self { hash, mask_function, mask_hash, salt_bytes, trailer })
    }
}

/// Returns the OID in the identifier of a hash. OpenSSL 3 writes a NULL after it, and OpenSSL 1.1.1 does not.
fn hash_name(identifier: &[u8]) -> Option<&[u8]> {
    let mut fields = Reader::only(identifier, der::SEQUENCE)?;
    let name = fields.oid()?;
    matches!(fields.rest(), [] | [NULL, 0]).then_some(name)
}

/// Verifies signatures by 1,024-bit RSA keys. The CAs of old clusters have such keys, and Go accepts them.
fn is_signed_by_short_key(child: &Certificate, issuer: &Certificate) -> bool {
    let known = [
        (alg_id::RSA_PKCS1_SHA256, &RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY),
        (alg_id::RSA_PKCS1_SHA512, &RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY),
    ];
    known.iter().any(|(name, algorithm)| {
        is_same(name, &child.signature_algorithm)
            && UnparsedPublicKey::new(*algorithm, &issuer.key).verify(&child.signed, &child.signature).is_ok()
    })
}

/// If the certificate's signature algorithm is insecure, returns Go's name for it.
pub(crate) fn insecure(child: &Certificate) -> Option<&'static str> {
    match der::expect(&child.signature_algorithm, der::OID)?.content {
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x04] => Some("MD5-RSA"),
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x05] => Some("SHA1-RSA"),
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x01] => Some("ECDSA-SHA1"),
        _ => None,
    }
}

pub(crate) fn schemes() -> Vec<SignatureScheme> {
    let mut schemes = algorithms().supported_schemes();
    schemes.retain(|scheme| !handshake_algorithms(*scheme, false).is_empty());
    schemes
}

/// Returns the algorithms with which a handshake may be signed under `scheme`. TLS 1.3 forbids PKCS #1 v1.5, and ties an
/// ECDSA scheme to one curve. In TLS 1.2, that scheme can be used with any supported curve.
fn handshake_algorithms(
    scheme: SignatureScheme,
    tls13: bool,
) -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    use SignatureScheme::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512};

    let is_pkcs1 = matches!(scheme, RSA_PKCS1_SHA256 | RSA_PKCS1_SHA384 | RSA_PKCS1_SHA512);
    match algorithms().mapping.iter().find(|(known, _)| *known == scheme) {
        Some((_, all @ [first, ..])) if is_known_to_go(&first.public_key_alg_id()) => match (tls13, is_pkcs1)
        {
            (false, _) => all,
            (true, false) => &all[..1],
            (true, true) => &[],
        },
        _ => &[],
    }
}

/// Verifies the signature of a handshake.
pub(crate) fn verify_handshake(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let bad = |error: rustls::CertificateError| Error::InvalidCertificate(error);
    let certificate =
        Certificate::parse(certificate).map_err(|_| bad(rustls::CertificateError::BadEncoding))?;
    let candidates = handshake_algorithms(signed.scheme, tls13);
    let algorithm =
        candidates.iter().find(|algorithm| *algorithm.public_key_alg_id() == *certificate.key_algorithm);
    match algorithm.map(|algorithm| algorithm.verify_signature(&certificate.key, message, signed.signature()))
    {
        Some(Ok(())) => Ok(HandshakeSignatureValid::assertion()),
        _ => Err(bad(rustls::CertificateError::BadSignature)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::Ca;

    /// This case is missing from the comparison with Go, because Go 1.26 cannot generate such a chain.
    #[test]
    fn ml_dsa_signatures_are_not_verified() {
        let text = keyfile::Text::read(Ca::new("ca").unwrap().pem().as_bytes());
        let mut root = Certificate::of_block(&text.blocks[0]).unwrap();
        assert_eq!(is_signed_by(&root, &root), Some(true));
        (root.key_algorithm, root.signature_algorithm) =
            (alg_id::ML_DSA_44.to_vec(), alg_id::ML_DSA_44.to_vec());
        assert_eq!(is_signed_by(&root, &root), None);
    }

    #[test]
    fn a_handshake_may_use_only_the_schemes_that_go_accepts() {
        use SignatureScheme::*;

        let in_both = [
            ECDSA_NISTP256_SHA256,
            ECDSA_NISTP384_SHA384,
            ECDSA_NISTP521_SHA512,
            ED25519,
            RSA_PSS_SHA256,
            RSA_PSS_SHA384,
            RSA_PSS_SHA512,
        ];
        let only_in_tls12 = [RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512];

        for scheme in (0..0x1000).map(SignatureScheme::from) {
            let in_tls13 = in_both.contains(&scheme);
            assert_eq!(handshake_algorithms(scheme, true).len(), usize::from(in_tls13), "{scheme:?}");

            let in_tls12 = in_tls13 || only_in_tls12.contains(&scheme);
            assert_eq!(!handshake_algorithms(scheme, false).is_empty(), in_tls12, "{scheme:?}");
        }
        assert_eq!(schemes().len(), in_both.len() + only_in_tls12.len());
    }

    #[test]
    fn pss_parameters_are_compared_by_their_meaning() {
        const SHA256: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02\x01";
        const SHA384: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02\x02";
        const MGF1: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x08";
        const PSS: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a";

        let element = |tag: u8, content: &[u8]| [&[tag, content.len() as u8], content].concat();
        let named = |oid, parameters: &[u8]| [&element(der::OID, oid), parameters].concat();
        let identifier = |oid, parameters: &[u8]| element(der::SEQUENCE, &named(oid, parameters));
        let number = |tag, value| element(tag, &element(der::INTEGER, &[value]));
        let matches = |after_hash: &[u8], mask_hash, salt_bytes, trailer: Option<u8>| {
            let fields = [
                element(0xa0, &identifier(SHA256, after_hash)),
                element(0xa1, &identifier(MGF1, &identifier(mask_hash, after_hash))),
                number(0xa2, salt_bytes),
                trailer.map_or(Vec::new(), |trailer| number(0xa3, trailer)),
            ];
            is_same(&alg_id::RSA_PSS_SHA256, &named(PSS, &element(der::SEQUENCE, &fields.concat())))
        };

        assert!(matches(&[NULL, 0], SHA256, 32, None), "as OpenSSL 3 writes them");
        assert!(matches(&[], SHA256, 32, None), "as OpenSSL 1.1.1 writes them");
        assert!(matches(&[], SHA256, 32, Some(1)));

        assert!(!matches(&[], SHA256, 32, Some(2)));
        assert!(!matches(&[], SHA256, 20, None));
        assert!(!matches(&[], SHA384, 32, None));
        assert!(!matches(&[der::INTEGER, 1, 0], SHA256, 32, None));
        assert!(!is_same(&alg_id::RSA_PSS_SHA256, &named(PSS, &[])));
        assert!(!is_same(&alg_id::RSA_PSS_SHA256, &alg_id::RSA_PSS_SHA384));
    }
}
