//! Checks TLS files as they are on disk. A running listener hides their faults, because it keeps what it loaded last.

use keyfile::Text;

use crate::certificate::Certificate;
use crate::files::{FileError, content, read};
use crate::notices::now;
use crate::pair::read_chain;
use crate::revocation::load_list;
use crate::trust::CaSet;
use crate::verify::{self, Purpose, VerifyError};
use crate::{Acceptor, Settings, SetupError};

/// Fails if a listener cannot be created with these settings.
pub fn check_loading(settings: &Settings) -> Result<(), SetupError> {
    Acceptor::new(settings, &[], std::sync::Arc::new(|_| {})).map(drop)
}

/// Returns the CAs in the CA file, as DER. Fails if that file or the CRL would make a listener reject every client.
pub fn trusted_cas(settings: &Settings) -> Result<Vec<Vec<u8>>, FileError> {
    if settings.demands_client_certificate() && !settings.crl_file.is_empty() {
        load_list(&settings.crl_file)?;
    }
    if settings.trusted_ca_file.is_empty() {
        return Ok(Vec::new());
    }

    let cas = CaSet::of_file(&settings.trusted_ca_file)?;
    match cas.problem {
        Some(problem) => content(problem),
        None => Ok(cas.roots.iter().map(|root| root.der.to_vec()).collect()),
    }
}

/// A certificate, followed by its intermediate CAs.
pub struct Chain(pub(crate) Vec<Certificate>);

impl Chain {
    pub fn of_file(path: &str) -> Result<Self, FileError> {
        read_chain(path, &Text::read(&read(path)?)).map(Self)
    }

    /// Checks what does not depend on the client's CAs: the dates, usages and names of a server's certificate.
    pub fn check_for_host(&self, host: &str) -> Result<(), VerifyError> {
        verify::verify_server(&self.0[0], &[], &self.0[..1], host, now())
    }

    /// Returns whether the chain leads to none of these DER-encoded CAs.
    pub fn is_unknown_to(&self, cas: &[impl AsRef<[u8]>]) -> bool {
        let roots: Vec<_> = cas.iter().filter_map(|der| Certificate::parse(der.as_ref()).ok()).collect();
        let result = verify::verify(&self.0[0], &self.0[1..], &roots, Purpose::Client, now());
        matches!(result, Err(VerifyError::UnknownAuthority(_)))
    }
}
