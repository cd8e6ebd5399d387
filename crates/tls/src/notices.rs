//! Warnings about TLS files that can be loaded but are likely to cause problems.

use std::time::{SystemTime, UNIX_EPOCH};

use keyfile::Text;

use crate::certificate::Certificate;
use crate::files::read;
use crate::revocation::load_list;
use crate::settings::{Settings, Warning};
use crate::trust::CaSet;
use crate::verify::{VerifyError, check_time};

impl Settings {
    /// Returns warnings about certificates outside their validity period, skipped PEM blocks, CA files without a usable
    /// CA, an unusable CRL, and unsupported cipher suites. Other files that cannot be loaded at all are reported by
    /// [`crate::Acceptor::new`] instead.
    pub fn notices(&self) -> Vec<Warning> {
        let mut notices = of_certificate(&self.cert_file);
        if self.client_cert_file != self.cert_file {
            notices.extend(of_certificate(&self.client_cert_file));
        }
        notices.extend(of_ca_file(&self.trusted_ca_file));
        if !self.crl_file.is_empty()
            && let Err(error) = load_list(&self.crl_file)
        {
            notices.push(Warning {
                text: "the CRL file is unusable; all certificates are rejected until it is corrected"
                    .to_owned(),
                fields: vec![("error", error.to_string())],
            });
        }
        if !self.suites.left_out().is_empty() {
            notices.push(Warning {
                text: "ignoring unsupported cipher suites; the other suites in the list are used".to_owned(),
                fields: vec![("cipher-suites", self.suites.left_out().join(","))],
            });
        }
        notices
    }
}

fn blocks(path: &str) -> Option<Text> {
    read(path).ok().map(|file| Text::read(&file))
}

/// Returns the current time in seconds since the Unix epoch.
pub(crate) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Fails if the certificate is malformed or is outside its validity period, because it then cannot be part of any valid
/// chain.
fn check_usable(certificate: &Certificate) -> Result<(), VerifyError> {
    certificate.check_encoding().and_then(|()| check_time(certificate, now()))
}

fn damaged(text: &Text, path: &str) -> Vec<Warning> {
    let warn = |broken: &keyfile::Broken| Warning {
        text: "skipped a damaged block in a certificate file".to_owned(),
        fields: vec![("path", path.to_owned()), ("error", broken.to_string())],
    };
    text.broken.iter().map(warn).collect()
}

/// Returns warnings about a certificate file that this process presents to others.
pub(crate) fn of_certificate(path: &str) -> Vec<Warning> {
    let Some(text) = blocks(path) else { return Vec::new() };
    let mut notices = damaged(&text, path);
    for block in text.blocks.iter().filter(|block| block.is_certificate()) {
        if let Err(error) = Certificate::of_block(block) {
            notices.push(Warning {
                text: "skipped a certificate that cannot be read".to_owned(),
                fields: vec![
                    ("path", path.to_owned()),
                    ("line", block.line.to_string()),
                    ("error", error.to_string()),
                ],
            });
        }
    }
    let leaf = text.blocks.iter().find(|block| block.is_certificate()).map(Certificate::of_block);
    if let Some(Err(error)) = leaf.and_then(Result::ok).map(|leaf| check_usable(&leaf)) {
        notices.push(Warning {
            text: "clients and peers will reject this member's certificate; renew it".to_owned(),
            fields: vec![("cert-file", path.to_owned()), ("error", error.to_string())],
        });
    }
    notices
}

fn of_ca_file(path: &str) -> Vec<Warning> {
    let (Some(text), Ok(cas)) = (blocks(path), CaSet::of_file(path)) else { return Vec::new() };
    let mut notices = damaged(&text, path);
    let verdicts = cas.roots.iter().map(check_usable);
    let reason = match cas.problem {
        Some(problem) => Err(problem),
        // Warn only if no CA in the file is usable. A file may keep expired CAs next to their successors.
        None => verdicts.reduce(Result::or).unwrap_or(Ok(())).map_err(|error| error.to_string()),
    };
    if let Err(error) = reason {
        notices.push(Warning {
            text: "the CA file contains no usable CA, so no certificate can be verified".to_owned(),
            fields: vec![("trusted-ca-file", path.to_owned()), ("error", error)],
        });
    }
    notices
}
