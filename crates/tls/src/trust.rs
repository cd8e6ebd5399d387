//! The trusted CAs, loaded from a file or from the operating system.
//!
//! A CA is rotated by adding its successor to the file, reissuing all certificates, and then removing the old CA. The
//! first step must not need a restart, so added CAs are trusted immediately. As in etcd, a removed CA stays trusted
//! until a restart. Clients with old certificates can therefore still connect if the CA file is replaced before their
//! certificates are.

use std::sync::Arc;

use keyfile::{Block, Text, der};
use rustls::DistinguishedName;

use crate::certificate::Certificate;
use crate::files::{FileError, content, read};
use crate::reload::Reloading;
use crate::settings::{Report, Warning};
use crate::system_roots;
use crate::verify::VerifyError;

/// A set of trusted CAs that is reloaded when its file changes.
pub(crate) struct Trust {
    /// The path of the CA file, and the callback for warnings about it. CAs from elsewhere are loaded only once.
    file: Option<(String, Report)>,
    cas: Reloading<CaSet>,
}

/// The maximum total size of the CA names sent to clients. Java rejects handshake messages larger than 32 KiB.
const MAX_NAME_BYTES: usize = 30_000;

#[derive(Clone, Default)]
pub(crate) struct CaSet {
    pub(crate) roots: Vec<Certificate>,
    /// The subjects of the CAs, which clients use to choose among several certificates. The list is empty in two cases:
    /// the system's CAs are used (as in Go), or the names would exceed [`MAX_NAME_BYTES`]. With an empty list, clients
    /// present whichever certificate they have.
    pub(crate) names: Vec<DistinguishedName>,
    /// If there are no CAs, a description of the problem with the file.
    pub(crate) problem: Option<String>,
}

impl Trust {
    /// Loads the CAs from a file. As in etcd, a file without any CA is accepted here, but every verification then
    /// fails.
    pub(crate) fn of_file(path: &str, report: &Report) -> Result<Self, FileError> {
        let cas = Reloading::open(&[path], || CaSet::of_file(path))?;
        Ok(Self { file: Some((path.to_owned(), report.clone())), cas })
    }

    /// Loads the CAs from PEM text, which must contain at least one.
    pub(crate) fn of_pem(pem: &[u8]) -> Result<Self, FileError> {
        let cas = CaSet::parse("the CA text", pem)?;
        match cas.problem {
            Some(problem) => content(problem),
            None => Ok(Self { file: None, cas: Reloading::open(&[], || Ok(cas))? }),
        }
    }

    /// Loads the CAs of the operating system. If none can be read now, each handshake tries again.
    pub(crate) fn of_system() -> Self {
        let cas = Reloading::open(&[], CaSet::of_system).unwrap_or_else(|_| Reloading::lazy(&[]));
        Self { file: None, cas }
    }

    pub(crate) fn current(&self) -> Arc<CaSet> {
        let current = self.cas.current(|before| match &self.file {
            Some((path, _)) => Ok(CaSet::of_file(path)?.and(before)),
            None => CaSet::of_system(),
        });

        current.unwrap_or_else(|stale| {
            if let Some((path, report)) = self.file.as_ref().filter(|_| stale.is_new) {
                report(&Warning {
                    text: "failed to reload the CA file".to_owned(),
                    fields: vec![
                        ("trusted-ca-file", path.clone()),
                        ("error", stale.error.to_string()),
                        ("in-use", "the previously loaded CAs".to_owned()),
                    ],
                });
            }
            stale.previous
        })
    }
}

impl CaSet {
    fn of_system() -> Result<Self, FileError> {
        let roots = system_roots::load();
        if roots.is_empty() {
            return content("the operating system has no readable CA");
        }
        Ok(Self { roots, ..Self::default() })
    }

    pub(crate) fn of_file(path: &str) -> Result<Self, FileError> {
        Self::parse(path, &read(path)?)
    }

    fn parse(path: &str, bytes: &[u8]) -> Result<Self, FileError> {
        let text = Text::read(bytes);
        let (distrusted, blocks): (Vec<_>, Vec<_>) =
            text.blocks.iter().partition(|block| is_distrusted(block));
        let roots = blocks.into_iter().filter_map(|block| read_root(path, block).transpose());
        let roots = roots.collect::<Result<Vec<_>, _>>()?;
        if let (true, Some(block)) = (roots.is_empty(), distrusted.first()) {
            return content(format!(
                "x509: the certificate at line {} of {path} has OpenSSL trust settings that restrict its use, and the file has no other usable CA; remove \
                 the settings with: openssl x509 -in FILE -out NEW",
                block.line
            ));
        }
        let problem = roots.is_empty().then(|| format!("no certificate in {path}: {}", text.lacks()));
        Ok(Self { names: names(&roots), roots, problem })
    }

    fn and(mut self, before: &Self) -> Self {
        let is_new = |root: &&Certificate| self.roots.iter().all(|known| known.der != root.der);
        let kept: Vec<Certificate> = before.roots.iter().filter(is_new).cloned().collect();
        self.roots.extend(kept);
        self.names = names(&self.roots);
        self.problem = self.problem.filter(|_| self.roots.is_empty());
        self
    }

    /// Formats a verification error. If the CA file contains no CA, the text says so.
    pub(crate) fn reason(&self, error: &VerifyError) -> String {
        match (error, &self.problem) {
            (VerifyError::UnknownAuthority(_), Some(problem)) => format!("{}: {problem}", error.reason()),
            _ => error.reason(),
        }
    }
}

fn names(roots: &[Certificate]) -> Vec<DistinguishedName> {
    if roots.iter().map(|root| root.subject.len() + 2).sum::<usize>() > MAX_NAME_BYTES {
        return Vec::new();
    }
    roots.iter().map(|root| root.subject.clone().into()).collect()
}

/// Parses a PEM block as a certificate, regardless of its label. If parsing fails and the block is labeled as a
/// certificate, returns an error. If parsing fails for any other block, returns `None`.
fn read_root(path: &str, block: &Block) -> Result<Option<Certificate>, FileError> {
    let location = || format!("line {} of {path}", block.line);
    match Certificate::of_block(block) {
        Ok(certificate) => Ok(Some(certificate)),
        Err(_) if !block.is_certificate() => Ok(None),
        Err(error) => content(format!("{error}: {}", location())),
    }
}

/// The OIDs of the purposes that make a CA trusted for TLS: any, serverAuth and clientAuth.
const PURPOSES: [&[u8]; 3] =
    [&[0x55, 0x1d, 0x25, 0], &[0x2b, 6, 1, 5, 5, 7, 3, 1], &[0x2b, 6, 1, 5, 5, 7, 3, 2]];

/// Returns whether a `TRUSTED CERTIFICATE` block must not be used as a CA because of its OpenSSL trust settings. That
/// is the case if the settings reject any purpose, or if they list trusted purposes that do not include TLS.
pub(crate) fn is_distrusted(block: &Block) -> bool {
    if block.label != "TRUSTED CERTIFICATE" {
        return false;
    }
    let settings =
        der::element(&block.der).and_then(|certificate| der::expect(certificate.rest, der::SEQUENCE));
    let Some(settings) = settings else { return false };
    elements(settings.content).any(|field| match field.tag {
        der::EXPLICIT_0 => true,
        der::SEQUENCE => !elements(field.content).any(|purpose| PURPOSES.contains(&purpose.content)),
        _ => false,
    })
}

fn elements(bytes: &[u8]) -> impl Iterator<Item = der::Element<'_>> {
    std::iter::successors(der::element(bytes), |element| der::element(element.rest))
}
