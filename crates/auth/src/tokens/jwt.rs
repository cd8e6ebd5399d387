//! JSON Web Tokens, signed and verified with AWS-LC.
//!
//! The claims are `username` (a string), `revision` (the auth revision) and `exp` (Unix time in seconds). A member that
//! has only a public key can verify tokens but not sign them.
//!
//! RSA keys shorter than 2048 bits are not supported, because AWS-LC does not sign with them.
//!
//! The `jsonwebtoken` crate is not used, because it lacks ES512, which etcd accepts.
//!
//! **Source**: etcd `server/auth/{jwt,options}.go`.

use std::time::Duration;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyfile::{Block, Kind, PrivateKey, PublicKey, Text};
use serde_json::{Value, json};
use thiserror::Error;

use crate::check::Identity;
use crate::error::AuthError;

/// The signing algorithm (`sign-method` in `--auth-token`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignMethod {
    HS256,
    HS384,
    HS512,
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    ES512,
    EdDSA,
}

/// The settings for signing and verifying JWTs.
#[derive(Clone)]
pub struct JwtOptions {
    pub method: SignMethod,
    /// The contents of the public key file.
    pub public_key: Option<Vec<u8>>,
    /// The contents of the private key file. For the HS methods, this is the shared secret.
    pub private_key: Option<Vec<u8>>,
    /// The lifetime of a token.
    pub ttl: Duration,
}

impl std::fmt::Debug for JwtOptions {
    /// Leaves the keys out of the debug output, because they are secret.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("JwtOptions")
            .field("method", &self.method)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

/// The reason why the configured keys cannot be used.
#[derive(Debug, Error)]
pub enum KeyError {
    /// A required key was not given.
    #[error("auth: missing key data")]
    Missing,
    /// The public key does not belong to the private key.
    #[error("auth: public and private keys don't match")]
    Mismatch,
    /// The file contains no key of the expected kind.
    #[error("{which}: no key in the file: {reason}")]
    Pem { which: &'static str, reason: String },
    /// The key is malformed, encrypted, or of the wrong type for the signing method.
    #[error("{which}: not a key for {method}: {reason}")]
    Unusable { which: &'static str, method: &'static str, reason: String },
}

const PRIVATE: &str = "private key (priv-key in --auth-token)";
const PUBLIC: &str = "public key (pub-key in --auth-token)";

enum Signer {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

enum Keys {
    Hmac(hmac::Key),
    Pair { signer: Option<Signer>, verifier: UnparsedPublicKey<Vec<u8>> },
}

/// Signs and verifies tokens.
pub struct Jwt {
    method: SignMethod,
    keys: Keys,
    ttl: Duration,
    random: SystemRandom,
}

impl SignMethod {
    const ALL: [Self; 13] = [
        Self::HS256,
        Self::HS384,
        Self::HS512,
        Self::RS256,
        Self::RS384,
        Self::RS512,
        Self::PS256,
        Self::PS384,
        Self::PS512,
        Self::ES256,
        Self::ES384,
        Self::ES512,
        Self::EdDSA,
    ];

    /// Returns the signing method with this name, such as `RS256`.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|method| method.name() == name)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::HS256 => "HS256",
            Self::HS384 => "HS384",
            Self::HS512 => "HS512",
            Self::RS256 => "RS256",
            Self::RS384 => "RS384",
            Self::RS512 => "RS512",
            Self::PS256 => "PS256",
            Self::PS384 => "PS384",
            Self::PS512 => "PS512",
            Self::ES256 => "ES256",
            Self::ES384 => "ES384",
            Self::ES512 => "ES512",
            Self::EdDSA => "EdDSA",
        }
    }

    const fn hmac(self) -> Option<hmac::Algorithm> {
        match self {
            Self::HS256 => Some(hmac::HMAC_SHA256),
            Self::HS384 => Some(hmac::HMAC_SHA384),
            Self::HS512 => Some(hmac::HMAC_SHA512),
            _ => None,
        }
    }

    fn rsa(self) -> Option<&'static dyn RsaEncoding> {
        match self {
            Self::RS256 => Some(&signature::RSA_PKCS1_SHA256),
            Self::RS384 => Some(&signature::RSA_PKCS1_SHA384),
            Self::RS512 => Some(&signature::RSA_PKCS1_SHA512),
            Self::PS256 => Some(&signature::RSA_PSS_SHA256),
            Self::PS384 => Some(&signature::RSA_PSS_SHA384),
            Self::PS512 => Some(&signature::RSA_PSS_SHA512),
            _ => None,
        }
    }

    fn ecdsa(self) -> Option<&'static EcdsaSigningAlgorithm> {
        match self {
            Self::ES256 => Some(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            Self::ES384 => Some(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            Self::ES512 => Some(&signature::ECDSA_P521_SHA512_FIXED_SIGNING),
            _ => None,
        }
    }

    fn verification(self) -> &'static dyn VerificationAlgorithm {
        match self {
            Self::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
            Self::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
            Self::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
            Self::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
            Self::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
            Self::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
            Self::ES256 => &signature::ECDSA_P256_SHA256_FIXED,
            Self::ES384 => &signature::ECDSA_P384_SHA384_FIXED,
            Self::ES512 => &signature::ECDSA_P521_SHA512_FIXED,
            Self::EdDSA | Self::HS256 | Self::HS384 | Self::HS512 => &signature::ED25519,
        }
    }
}

impl Jwt {
    /// Parses and validates the keys.
    ///
    /// # Errors
    /// Fails if a key is missing or unusable, or if the two keys do not match.
    pub fn new(options: &JwtOptions) -> Result<Self, KeyError> {
        let method = options.method;
        let given = |key: &Option<Vec<u8>>| key.clone().filter(|key| !key.is_empty());
        let (private, public) = (given(&options.private_key), given(&options.public_key));
        let keys = match method.hmac() {
            Some(algorithm) => Keys::Hmac(hmac::Key::new(algorithm, &private.ok_or(KeyError::Missing)?)),
            None => {
                let signer = private.map(|pem| read_private(method, &pem)).transpose()?;
                let public = public.map(|pem| read_public(method, &pem)).transpose()?;
                let own = signer.as_ref().map(Signer::public_key);
                if let (Some(own), Some(public)) = (&own, &public)
                    && own != public
                {
                    return Err(KeyError::Mismatch);
                }
                let key = own.or(public).ok_or(KeyError::Missing)?;
                Keys::Pair { signer, verifier: UnparsedPublicKey::new(method.verification(), key) }
            }
        };
        Ok(Self { method, keys, ttl: options.ttl, random: SystemRandom::new() })
    }

    /// Returns a signed token for a user. `unix` is the current Unix time.
    pub(super) fn sign(&self, who: &Identity, unix: Duration) -> Result<String, AuthError> {
        let header = json!({ "alg": self.method.name(), "typ": "JWT" });
        let expires = unix.saturating_add(self.ttl).as_secs();
        let claims = json!({ "exp": expires, "revision": who.revision, "username": who.username });
        let encode = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let signed = format!("{}.{}", encode(header), encode(claims));
        let signature = self.signature(signed.as_bytes())?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, AuthError> {
        // With a validated key, signing fails only if the system cannot provide random numbers.
        let failed = |_| AuthError::AuthFailed;
        match &self.keys {
            Keys::Hmac(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Keys::Pair { signer: None, .. } => Err(AuthError::VerifyOnly),
            Keys::Pair { signer: Some(Signer::Rsa(pair, encoding)), .. } => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &self.random, message, &mut signature).map_err(failed)?;
                Ok(signature)
            }
            Keys::Pair { signer: Some(Signer::Ecdsa(pair)), .. } => {
                Ok(pair.sign(&self.random, message).map_err(failed)?.as_ref().to_vec())
            }
            Keys::Pair { signer: Some(Signer::Ed25519(pair)), .. } => {
                Ok(pair.sign(message).as_ref().to_vec())
            }
        }
    }

    /// Returns the identity in a token, if its signature is valid and it is valid at Unix time `unix`.
    pub(super) fn verify(&self, token: &str, unix: Duration) -> Option<Identity> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
        // Accept only the configured algorithm. The token must not be able to choose another one.
        if header.get("alg")?.as_str()? != self.method.name() {
            return None;
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        match &self.keys {
            Keys::Hmac(key) => hmac::verify(key, signed.as_bytes(), &signature).ok()?,
            Keys::Pair { verifier, .. } => verifier.verify(signed.as_bytes(), &signature).ok()?,
        }
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
        let now = unix.as_secs() as f64;
        if time(&claims, "exp")?.is_some_and(|expires| now >= expires)
            || time(&claims, "nbf")?.is_some_and(|begins| now < begins)
        {
            return None;
        }
        let username = claims.get("username")?.as_str()?.to_owned();
        // The cast saturates if the number is out of range.
        let revision = claims.get("revision")?.as_f64()? as u64;
        Some(Identity { username, revision })
    }
}

/// Reads a time claim. Returns `Some(None)` if the claim is absent or 0, and `None` if it is not a number.
fn time(claims: &Value, name: &str) -> Option<Option<f64>> {
    let Some(value) = claims.get(name) else { return Some(None) };
    Some(Some(value.as_f64()?.trunc()).filter(|seconds| *seconds != 0.0))
}

impl Signer {
    fn public_key(&self) -> Vec<u8> {
        match self {
            Self::Rsa(pair, _) => pair.public_key().as_ref().to_vec(),
            Self::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            Self::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }
}

/// Returns the first PEM block that `is_key` accepts. The file may also contain a certificate or curve parameters.
fn find(which: &'static str, file: &[u8], is_key: fn(&Block) -> bool) -> Result<Block, KeyError> {
    let text = Text::read(file);
    let found = text.blocks.iter().find(|block| is_key(block)).cloned();
    found.ok_or_else(|| KeyError::Pem { which, reason: text.lacks() })
}

fn read_private(method: SignMethod, file: &[u8]) -> Result<Signer, KeyError> {
    let block = find(PRIVATE, file, Block::is_private_key)?;
    let refuse = |reason: String| KeyError::Unusable { which: PRIVATE, method: method.name(), reason };
    if block.is_locked {
        return Err(refuse(
            "it is encrypted with a passphrase; remove the passphrase with: openssl pkey -in FILE -out NEW"
                .to_owned(),
        ));
    }
    let Some(key) = PrivateKey::read(&block.der) else {
        return Err(refuse(format!("the PEM block {:?} does not contain a valid private key", block.label)));
    };
    let kind = key.kind;
    check(method, &kind).map_err(refuse)?;
    let rejected = |_| refuse(format!("it is {kind}, but its data is damaged"));
    if let Some(encoding) = method.rsa() {
        let pair = RsaKeyPair::from_pkcs8(key.der).or_else(|_| RsaKeyPair::from_der(key.der));
        return Ok(Signer::Rsa(pair.map_err(rejected)?, encoding));
    }
    if let Some(algorithm) = method.ecdsa() {
        let pair = EcdsaKeyPair::from_private_key_der(algorithm, key.der);
        return Ok(Signer::Ecdsa(pair.map_err(rejected)?));
    }
    Ok(Signer::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.der).map_err(rejected)?))
}

/// Returns the public key in the encoding that AWS-LC expects.
fn read_public(method: SignMethod, file: &[u8]) -> Result<Vec<u8>, KeyError> {
    let block = find(PUBLIC, file, |block| block.is_certificate() || block.label.ends_with("PUBLIC KEY"))?;
    let refuse = |reason: String| KeyError::Unusable { which: PUBLIC, method: method.name(), reason };
    let key = match block.is_certificate() {
        true => PublicKey::of_certificate(&block.der),
        false => PublicKey::read(&block.der),
    };
    let key = key.ok_or_else(|| refuse("it is malformed".to_owned()))?;
    check(method, &key.kind).map_err(refuse)?;
    Ok(key.key.to_vec())
}

/// Checks that a key of this kind can be used with the signing method.
fn check(method: SignMethod, kind: &Kind) -> Result<(), String> {
    let wanted = match method {
        SignMethod::ES256 => Kind::Ec("P-256"),
        SignMethod::ES384 => Kind::Ec("P-384"),
        SignMethod::ES512 => Kind::Ec("P-521"),
        SignMethod::EdDSA => Kind::Ed25519,
        _ if matches!(kind, Kind::Rsa { bits: 2_048..=8_192 }) => return Ok(()),
        _ => {
            return Err(format!(
                "it is {kind}, but {} requires an RSA key of 2,048 to 8,192 bits",
                method.name()
            ));
        }
    };
    if *kind == wanted {
        Ok(())
    } else {
        Err(format!("it is {kind}, but {} requires {wanted}", method.name()))
    }
}
