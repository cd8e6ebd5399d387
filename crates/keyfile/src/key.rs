//! Determines the algorithm of a key from its DER encoding.

use std::fmt;

use crate::der::{self, Element, INTEGER, OCTET_STRING, OID, SEQUENCE};

/// The algorithm of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Rsa {
        /// The length of the modulus in bits.
        bits: usize,
    },
    /// An elliptic curve key, with the name of its curve, such as `P-256`.
    Ec(&'static str),
    /// Ed25519.
    Ed25519,
    /// A key that neither Go nor retcd supports, with a description for error messages.
    Other(&'static str),
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rsa { bits } => write!(f, "an RSA key of {bits} bits"),
            Self::Ec(curve) => write!(f, "an EC key on the curve {curve}"),
            Self::Ed25519 => f.write_str("an Ed25519 key"),
            Self::Other(name) => f.write_str(name),
        }
    }
}

/// A DER-encoded private key.
pub struct PrivateKey<'k> {
    pub der: &'k [u8],
    /// The key's algorithm.
    pub kind: Kind,
}

impl<'k> PrivateKey<'k> {
    /// Reads PKCS #1, SEC 1 or PKCS #8, regardless of the PEM label. Returns `None` if `der` is not a private key.
    pub fn read(der: &'k [u8]) -> Option<Self> {
        let whole = der::expect(der, SEQUENCE)?;
        let version = der::expect(whole.content, INTEGER)?;
        let second = der::element(version.rest)?;

        let kind = match second.tag {
            // PKCS #1
            INTEGER => rsa(version.rest),
            // SEC 1
            OCTET_STRING => {
                let parameters = der::expect(second.rest, der::EXPLICIT_0);
                curve(parameters.and_then(|parameters| der::element(parameters.content)))
            }
            // PKCS #8
            SEQUENCE => {
                let inner = der::expect(second.rest, OCTET_STRING);
                let key = inner.and_then(|inner| der::expect(inner.content, SEQUENCE));
                let version = key.and_then(|key| der::expect(key.content, INTEGER));
                by_algorithm(second, version.map(|version| rsa(version.rest)))
            }
            _ => return None,
        };
        Some(Self { der: whole.whole, kind })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey<'k> {
    /// The key's algorithm.
    pub kind: Kind,
    /// The curve point, or for RSA the DER sequence of modulus and exponent.
    pub key: &'k [u8],
}

impl<'k> PublicKey<'k> {
    /// Parses the contents of a `PUBLIC KEY` or `RSA PUBLIC KEY` block.
    pub fn read(der: &'k [u8]) -> Option<Self> {
        let whole = der::expect(der, SEQUENCE)?;
        let first = der::element(whole.content)?;
        if first.tag == INTEGER {
            return Some(Self { kind: rsa(whole.content), key: whole.whole });
        }
        let key = der::bits(first.rest)?;
        let kind = by_algorithm(first, der::expect(key, SEQUENCE).map(|key| rsa(key.content)));
        Some(Self { kind, key })
    }

    /// Extracts the public key from a DER-encoded certificate.
    pub fn of_certificate(certificate: &'k [u8]) -> Option<Self> {
        let signed = der::expect(der::expect(certificate, SEQUENCE)?.content, SEQUENCE)?;
        let mut next = der::element(signed.content)?;
        if next.tag == der::EXPLICIT_0 {
            next = der::element(next.rest)?;
        }
        // Skip the serial number, signature algorithm, issuer, validity and subject.
        for _ in 0..5 {
            next = der::element(next.rest)?;
        }
        Self::read(next.whole)
    }
}

/// Determines the size of an RSA key. `fields` starts at the modulus.
fn rsa(fields: &[u8]) -> Kind {
    let modulus = der::expect(fields, INTEGER).map_or(&[][..], |modulus| modulus.content);
    let zeros = modulus.iter().take_while(|byte| **byte == 0).count();
    let first = modulus.get(zeros).map_or(0, |byte| byte.leading_zeros() as usize);
    Kind::Rsa { bits: (modulus.len() - zeros) * 8 - first }
}

fn by_algorithm(algorithm: Element<'_>, rsa: Option<Kind>) -> Kind {
    let Some(name) = der::expect(algorithm.content, OID) else {
        return Kind::Other("a key without an algorithm");
    };
    match name.content {
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01] => rsa.unwrap_or(Kind::Rsa { bits: 0 }),
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0a] => Kind::Other("an RSA-PSS key"),
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01] => curve(der::element(name.rest)),
        [0x2b, 0x65, 0x70] => Kind::Ed25519,
        [0x2b, 0x65, 0x71] => Kind::Other("an Ed448 key"),
        [0x2b, 0x65, 0x6e | 0x6f] => Kind::Other("a key for key exchange (X25519 or X448)"),
        [0x2a, 0x86, 0x48, 0xce, 0x38, 0x04, 0x01] => Kind::Other("a DSA key"),
        _ => Kind::Other("a key with an unknown algorithm"),
    }
}

/// Identifies a curve from its object identifier.
fn curve(name: Option<Element<'_>>) -> Kind {
    match name.map(|name| (name.tag, name.content)) {
        Some((OID, [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07])) => Kind::Ec("P-256"),
        Some((OID, [0x2b, 0x81, 0x04, 0x00, 0x22])) => Kind::Ec("P-384"),
        Some((OID, [0x2b, 0x81, 0x04, 0x00, 0x23])) => Kind::Ec("P-521"),
        Some((OID, [0x2b, 0x81, 0x04, 0x00, 0x21])) => Kind::Ec("P-224"),
        Some((OID, [0x2b, 0x81, 0x04, 0x00, 0x0a])) => Kind::Other("an EC key on the curve secp256k1"),
        Some((OID, _)) => Kind::Other("an EC key on a curve that TLS does not use"),
        Some(_) => Kind::Other("an EC key with explicit curve parameters instead of a named curve"),
        None => Kind::Other("an EC key that does not name its curve"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RSA: [u8; 9] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
    const EC: [u8; 7] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
    const P384: [u8; 5] = [0x2b, 0x81, 0x04, 0x00, 0x22];

    fn wrap(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, content.len() as u8][..], &content].concat()
    }

    #[test]
    fn kinds_of_private_keys() {
        let number = |value: u8| wrap(INTEGER, &[&[0, value]]);
        let pkcs1 = wrap(SEQUENCE, &[&number(0), &number(0x90), &number(3)]);
        let curve = wrap(OID, &[&P384]);
        let sec1 =
            wrap(SEQUENCE, &[&number(1), &wrap(OCTET_STRING, &[&[7]]), &wrap(der::EXPLICIT_0, &[&curve])]);
        let pkcs8 = |name: &[u8], more: &[u8], key: &[u8]| {
            let algorithm = wrap(SEQUENCE, &[&wrap(OID, &[name]), more]);
            wrap(SEQUENCE, &[&number(0), &algorithm, &wrap(OCTET_STRING, &[key])])
        };
        for (key, kind) in [
            (pkcs1.clone(), Kind::Rsa { bits: 8 }),
            (sec1.clone(), Kind::Ec("P-384")),
            (pkcs8(&RSA, &[5, 0], &pkcs1), Kind::Rsa { bits: 8 }),
            (pkcs8(&EC, &curve, &sec1), Kind::Ec("P-384")),
            (pkcs8(&[0x2b, 0x65, 0x70], &[], &[4, 1, 1]), Kind::Ed25519),
            (pkcs8(&[0x2b, 0x65, 0x71], &[], &[4, 1, 1]), Kind::Other("an Ed448 key")),
        ] {
            let read = PrivateKey::read(&key).unwrap();
            assert_eq!(read.kind, kind, "{key:02x?}");
        }
    }

    #[test]
    fn junk_is_no_key() {
        for junk in [
            &b""[..],
            b"\x30",
            b"\x30\x05\x01",
            b"\x30\x84\xff\xff\xff\xff",
            b"\x30\x80",
            b"\x31\x00",
            b"\x30\x03\x02\x01\x00",
        ] {
            assert!(PrivateKey::read(junk).is_none(), "{junk:02x?}");
            assert_eq!(PublicKey::of_certificate(junk), None, "{junk:02x?}");
        }
    }
}
