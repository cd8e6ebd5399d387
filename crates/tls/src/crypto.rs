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

fn algorithms() -> WebPkiSupportedAlgorithms {
    library::default_provider().signature_verification_algorithms
}

/// Returns whether `issuer`'s key signed `child`, or `None` if the algorithm is not supported.
pub(crate) fn is_signed_by(child: &Certificate, issuer: &Certificate) -> Option<bool> {
    // Accept only RSA, ECDSA and Ed25519 keys. AWS-LC can also verify ML-DSA signatures, but the Go version that etcd
    // uses cannot.
    let key_types = [alg_id::RSA_ENCRYPTION, alg_id::ECDSA_P256, alg_id::ED25519];
    key_types.iter().find(|known| is_same(known, &issuer.key_algorithm))?;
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
    let is_pss = name(known) == name(&alg_id::RSA_PSS_SHA256);
    **known == *given || !is_pss && name(known) == name(given)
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
    algorithms().supported_schemes()
}

/// Verifies the signature of a handshake. In TLS 1.3, an ECDSA signature scheme allows only one curve. In TLS 1.2, it
/// can be used with any supported curve.
pub(crate) fn verify_handshake(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let bad = |error: rustls::CertificateError| Error::InvalidCertificate(error);
    let certificate =
        Certificate::parse(certificate).map_err(|_| bad(rustls::CertificateError::BadEncoding))?;
    let known = algorithms();
    let of_scheme = known.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let candidates = of_scheme.map_or(&[][..], |(_, candidates)| candidates);
    let candidates = if tls13 { &candidates[..candidates.len().min(1)] } else { candidates };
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
}
