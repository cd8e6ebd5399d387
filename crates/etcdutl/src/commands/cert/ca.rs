//! The two CAs of a cluster, and the validity period of what they issue.

use std::path::Path;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cli::Flags;
use tls::CertificateInfo;
use tls::issuing::{self, Pem, Serials, Signer, Subject};

use super::folders::{CA, Folder};
use super::word;
use crate::failure::Failure;
use crate::files::refused;

/// The file names of the CAs, without their extensions.
pub const CLIENT_CA: &str = "ca";
pub const PEER_CA: &str = "peer-ca";

const MAX_DAYS: u64 = 36_500;

pub struct Ca {
    stem: &'static str,
    signer: Signer,
}

impl Ca {
    /// Generates a CA, and adds its files to `folder`.
    pub fn generate(
        stem: &'static str,
        cluster: &str,
        period: Period,
        folder: &mut Folder,
    ) -> Result<Self, Failure> {
        let ca =
            issuing::ca(&format!("{cluster}-{stem}"), period.start, period.length).map_err(Failure::error)?;
        let signer = Signer::new(
            Pem { name: stem, bytes: ca.cert.as_bytes() },
            Pem { name: stem, bytes: ca.key.as_bytes() },
        );

        let generated = Self { stem, signer: signer.map_err(Failure::error)? };
        folder.add_pair(stem, ca);
        Ok(generated)
    }

    pub fn open(dir: &Path, stem: &'static str) -> Result<Self, Failure> {
        if matches!(dir.join(CA).try_exists(), Ok(false)) {
            return Err(Failure::error(format!(
                "{} does not exist: name the directory that `etcdutl cert create` has written",
                word(&dir.join(CA))
            )));
        }

        let key = dir.join(CA).join(format!("{stem}.key"));
        if matches!(key.try_exists(), Ok(false)) {
            return Err(Failure::error(format!(
                "the CA's key {} is missing: restore it from your backup. If it is lost, rotate the CA, beginning with \
                 `etcdutl cert create` in a new directory",
                word(&key)
            )));
        }

        Ok(Self { stem, signer: with_pair(&dir.join(CA).join(format!("{stem}.crt")), Signer::new)? })
    }

    /// Adds a new certificate, its key and the CA's certificate to `folder`.
    pub fn issue(
        &self,
        stem: &str,
        subject: &Subject,
        period: Period,
        folder: &mut Folder,
    ) -> Result<(), Failure> {
        folder
            .add_pair(stem, self.signer.issue(subject, period.start, period.length).map_err(Failure::error)?);
        folder.add(&format!("{}.crt", self.stem), pem(self.signer.der()));
        Ok(())
    }

    /// Returns the successor of the certificate at `path`. A member's certificate also gets `hosts`.
    pub fn renew(&self, path: &Path, hosts: &[String], period: Period) -> Result<String, Failure> {
        with_pair(path, |certificate, key| {
            self.signer.renew_with_hosts(certificate, key, hosts, period.start, period.length)
        })
    }

    /// Returns the serial numbers of the certificate at `path` and of all its renewals.
    pub fn serials(&self, path: &Path) -> Result<Serials, Failure> {
        let bytes = std::fs::read(path).map_err(refused("open", path))?;
        self.signer.serials(Pem { name: &word(path), bytes: &bytes }).map_err(Failure::error)
    }

    pub fn name(&self) -> &str {
        self.signer.common_name()
    }

    pub fn revocation_list(&self, serials: &Serials) -> Result<Vec<u8>, Failure> {
        self.signer.revocation_list(serials, SystemTime::now()).map_err(Failure::error)
    }
}

/// Encodes a certificate again, because the CA's own file may also hold its key, or have an encoding that etcd rejects.
fn pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Reads a certificate and the key beside it.
fn with_pair<T>(
    path: &Path,
    action: impl FnOnce(Pem<'_>, Pem<'_>) -> Result<T, issuing::Error>,
) -> Result<T, Failure> {
    let key_path = path.with_extension("key");
    let certificate = std::fs::read(path).map_err(refused("open", path))?;
    let key = std::fs::read(&key_path).map_err(refused("open", &key_path))?;

    action(Pem { name: &word(path), bytes: &certificate }, Pem { name: &word(&key_path), bytes: &key })
        .map_err(Failure::error)
}

#[derive(Clone, Copy)]
pub struct Period {
    start: SystemTime,
    length: Duration,
}

impl Period {
    /// Begins now, and lasts for the days in the flag `name`.
    pub fn new(flags: &Flags, name: &str) -> Result<Self, Failure> {
        match flags.uint(name) {
            days @ 1..=MAX_DAYS => {
                Ok(Self { start: SystemTime::now(), length: Duration::from_hours(24 * days) })
            }
            _ => Err(Failure::arguments(format!("--{name} must be from 1 to {MAX_DAYS}"))),
        }
    }

    /// Returns a warning if the certificate at `path` lasts more than a day longer than this period.
    pub fn warn_if_shorter(self, path: &Path) -> Option<String> {
        let old =
            jiff::Timestamp::from_second(CertificateInfo::of_file(path.to_str()?).ok()?.not_after).ok()?;
        (SystemTime::from(old) > self.start + self.length + Duration::from_hours(24)).then(|| {
            format!(
                "Warning: {} was valid until {}. To keep that, renew it with more --days.\n",
                word(path),
                old.strftime("%Y-%m-%d")
            )
        })
    }

    /// Says until when the certificates from these CAs are valid.
    pub fn describe(self, cas: &[&Ca]) -> String {
        let wanted = self.start + self.length;
        let end = cas.iter().map(|ca| ca.signer.expiry()).fold(wanted, SystemTime::min);
        let date = jiff::Timestamp::try_from(end).unwrap_or_default().strftime("%Y-%m-%d");

        if end < wanted {
            format!(
                "Warning: the certificates are valid only until {date}, because their CA expires first. Replace the CA before then.\n"
            )
        } else {
            format!("The certificates are valid until {date}.\n")
        }
    }
}
