//! A certificate and its private key, reloaded when their files change.
//!
//! The two files are replaced one after the other, so for a moment they do not match, or one is missing. In that case
//! the last valid pair stays in use, and a warning is logged once.

use std::sync::Arc;

use keyfile::{Kind, PrivateKey, Text};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};

use crate::certificate::Certificate;
use crate::files::{FileError, content, read};
use crate::notices;
use crate::reload::Reloading;
use crate::settings::{Report, Warning};

/// A certificate file and its key file.
pub(crate) struct KeyPair {
    certificate: String,
    key: String,
    provider: Arc<CryptoProvider>,
    /// The name used in warnings: `peer` or `client`.
    role: &'static str,
    report: Report,
    loaded: Reloading<CertifiedKey>,
}

impl KeyPair {
    pub(crate) fn open(
        certificate: &str,
        key: &str,
        provider: &Arc<CryptoProvider>,
        role: &'static str,
        report: &Report,
    ) -> Result<Self, FileError> {
        Ok(Self {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            provider: provider.clone(),
            role,
            report: report.clone(),
            loaded: Reloading::open(&[certificate, key], || load(certificate, key, provider))?,
        })
    }

    /// Returns a pair that has no files, and so never changes.
    pub(crate) fn of_pem(
        certificate: &[u8],
        key: &[u8],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, FileError> {
        let certificate = Pem { name: "the certificate text", bytes: certificate };
        let key = Pem { name: "the key text", bytes: key };

        Ok(Self {
            certificate: String::new(),
            key: String::new(),
            provider: provider.clone(),
            role: "client",
            report: Arc::new(|_| {}),
            loaded: Reloading::open(&[], || parse(certificate, key, provider))?,
        })
    }

    /// Returns the current certificate and key, reloading them if a file has changed.
    pub(crate) fn current(&self) -> Arc<CertifiedKey> {
        let current = self.loaded.current(|_| {
            let pair = load(&self.certificate, &self.key, &self.provider)?;
            notices::of_certificate(&self.certificate).iter().for_each(|notice| (self.report)(notice));
            Ok(pair)
        });

        current.unwrap_or_else(|stale| {
            if stale.is_new {
                self.warn(&stale.error);
            }
            stale.previous
        })
    }

    fn warn(&self, error: &FileError) {
        let text = match error {
            FileError::Missing { .. } => format!("failed to find {} cert files", self.role),
            _ => format!("failed to create {} certificate", self.role),
        };
        (self.report)(&Warning {
            text,
            fields: vec![
                ("cert-file", self.certificate.clone()),
                ("key-file", self.key.clone()),
                ("error", error.to_string()),
                ("in-use", "the previously loaded certificate and key".to_owned()),
            ],
        });
    }
}

/// The content of a file, and what errors call it.
#[derive(Clone, Copy)]
pub struct Pem<'a> {
    pub name: &'a str,
    pub bytes: &'a [u8],
}

pub(crate) fn load(
    certificate: &str,
    key: &str,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, FileError> {
    parse(
        Pem { name: certificate, bytes: &read(certificate)? },
        Pem { name: key, bytes: &read(key)? },
        provider,
    )
}

pub(crate) fn parse(
    certificate: Pem<'_>,
    key: Pem<'_>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, FileError> {
    let chain = read_chain(certificate.name, &Text::read(certificate.bytes))?;
    let signer = read_key(key.name, &Text::read(key.bytes), provider)?;

    let fits =
        |certificate: &Certificate| signer.public_key().is_none_or(|info| *info == *certificate.key_info);
    if !fits(&chain[0]) {
        let position = chain.iter().position(fits).map(|position| position + 1);
        return content(mismatch(certificate.name, key.name, position));
    }

    let chain = chain.into_iter().map(|certificate| certificate.der).collect();
    Ok(CertifiedKey::new(chain, signer))
}

fn mismatch(certificate: &str, key: &str, position: Option<usize>) -> String {
    let text = "tls: private key does not match public key";
    match position {
        Some(position) => format!(
            "{text}: the certificate for {key} is number {position} in {certificate}, but it has to be the first certificate in that file, followed by its CA certificates"
        ),
        None => format!("{text}: {key} is not the key for the certificate in {certificate}"),
    }
}

/// Parses the certificates in a file. Fails if there is none.
pub(crate) fn read_chain(path: &str, text: &Text) -> Result<Vec<Certificate>, FileError> {
    let blocks: Vec<_> = text.blocks.iter().filter(|block| block.is_certificate()).collect();
    if blocks.is_empty() {
        let is_key = text.blocks.iter().any(|block| block.is_private_key());
        return content(match is_key {
            true => format!(
                "tls: failed to find certificate PEM data in certificate input, but did find a private key; \
                 PEM inputs may have been switched: {path} contains a key but no certificate"
            ),
            false => format!(
                "tls: failed to find any PEM data in certificate input: no certificate in {path}: {}",
                text.lacks()
            ),
        });
    }
    let mut chain = Vec::new();
    for block in blocks {
        match Certificate::of_block(block) {
            Ok(certificate) => chain.push(certificate),
            Err(error) if chain.is_empty() => {
                return content(format!("{error}: line {} of {path}", block.line));
            }
            // Skip an intermediate certificate that cannot be parsed. The handshake still succeeds if the other side
            // already has that certificate. The `notices` module warns about the skipped block.
            Err(_) => {}
        }
    }
    Ok(chain)
}

fn read_key(path: &str, text: &Text, provider: &CryptoProvider) -> Result<Arc<dyn SigningKey>, FileError> {
    let Some(block) = text.blocks.iter().find(|block| block.is_private_key()) else {
        let is_certificate = text.blocks.first().is_some_and(|block| block.is_certificate());
        return content(match is_certificate {
            true => format!(
                "tls: found a certificate rather than a key in the PEM for the private key: \
                 {path} contains no key; specify the file that contains \"PRIVATE KEY\""
            ),
            false => {
                format!("tls: failed to find any PEM data in key input: no key in {path}: {}", text.lacks())
            }
        });
    };
    let failed = |reason: String| content(format!("tls: failed to parse private key: {path} {reason}"));
    if block.is_locked {
        return failed(
            "is encrypted with a passphrase, which is not supported; \
             decrypt it with: openssl pkey -in FILE -out NEW"
                .to_owned(),
        );
    }
    if block.label == "OPENSSH PRIVATE KEY" {
        return failed(
            "is in OpenSSH format; convert a copy of it with: ssh-keygen -p -N '' -m PKCS8 -f COPY"
                .to_owned(),
        );
    }
    let Some(key) = PrivateKey::read(&block.der) else {
        return failed(format!("contains invalid key data in the block at line {}", block.line));
    };

    let der = PrivateKeyDer::try_from(key.der.to_vec()).ok();
    match der.and_then(|der| provider.key_provider.load_private_key(der).ok()) {
        Some(signer) => Ok(signer),
        None => failed(format!("is {}", unusable(&key.kind))),
    }
}

/// Describes a key that could not be loaded, and which keys are supported.
fn unusable(kind: &Kind) -> String {
    match kind {
        Kind::Rsa { bits } if (2_048..=8_192).contains(bits) => format!("{kind}, but it is damaged"),
        Kind::Rsa { .. } => format!("{kind}; TLS requires 2,048 to 8,192 bits"),
        Kind::Ec("P-256" | "P-384" | "P-521") | Kind::Ed25519 => format!("{kind}, but it is damaged"),
        _ => format!("{kind}; TLS supports RSA, Ed25519 and the named curves P-256, P-384 and P-521"),
    }
}
