//! Certificate revocation lists (CRLs). As in etcd, a certificate is revoked if its serial number is listed, regardless
//! of its issuer and of the list's dates.

use std::collections::HashSet;

use keyfile::Text;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::Certificate;
use crate::files::{FileError, content, read};
use crate::reload::Reloading;
use crate::text;
use crate::verify::VerifyError;

pub(crate) struct RevocationList {
    path: String,
    serials: Reloading<HashSet<Vec<u8>>>,
}

impl RevocationList {
    pub(crate) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), serials: Reloading::lazy(&[path]) }
    }

    /// Fails if one of the certificates is revoked, or if the list cannot be read.
    pub(crate) fn check(&self, presented: &[&Certificate]) -> Result<(), VerifyError> {
        let revoked = self.serials.current(|_| load_list(&self.path));
        let revoked = revoked.map_err(|stale| VerifyError::RevocationList(stale.error.to_string()))?;

        match presented.iter().find(|certificate| revoked.contains(&certificate.serial)) {
            None => Ok(()),
            Some(certificate) => Err(VerifyError::Revoked(text::hex(&certificate.serial))),
        }
    }
}

/// Returns the revoked serial numbers.
pub(crate) fn load_list(path: &str) -> Result<HashSet<Vec<u8>>, FileError> {
    with_list(path, |list| {
        list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()).collect()
    })
}

/// Parses a list in DER or PEM. etcd accepts only DER. Version 1 is accepted too, as in etcd 3.5.
pub(crate) fn with_list<T>(
    path: &str,
    extract: impl FnOnce(&CertificateRevocationList<'_>) -> T,
) -> Result<T, FileError> {
    let bytes = read(path)?;
    let text = Text::read(&bytes);
    let block = text.blocks.iter().find(|block| block.label.ends_with("CRL"));

    match CertificateRevocationList::from_der(block.map_or(&bytes, |block| &block.der)) {
        Ok((_, list)) => Ok(extract(&list)),
        Err(_) => content(format!("x509: malformed crl: {path} is not a certificate revocation list")),
    }
}
