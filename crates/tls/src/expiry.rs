//! Lists when the certificates, CAs and CRLs in use expire.

use crate::certificate::Certificate;
use crate::files::FileError;
use crate::inspect::Chain;
use crate::notices::now;
use crate::reload::Reloading;
use crate::revocation::for_each_list;
use crate::trust::CaSet;
use crate::{CipherSuites, Settings, crypto, negotiation, pair};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Certificate,
    Ca,
    Crl,
}

impl Kind {
    /// The value of a metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Ca => "ca",
            Self::Crl => "crl",
        }
    }
}

/// A validity period, in seconds since 1970. That of a CRL ends when its next update is due.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Validity {
    pub file: String,
    pub kind: Kind,
    pub subject: String,
    pub not_after: i64,
    pub not_before: i64,
}

impl Validity {
    fn of(certificate: &Certificate, kind: Kind, file: &str) -> Self {
        Self {
            file: file.to_owned(),
            kind,
            subject: certificate.title.clone(),
            not_after: certificate.not_after,
            not_before: certificate.not_before,
        }
    }
}

/// Follows the files of some listeners. Like them, it keeps the last version that could be loaded.
pub struct Tracker(Vec<(Source, Reloading<Vec<Validity>>)>);

enum Source {
    Pair { certificate: String, key: String },
    Cas { file: String, own_certificate: String },
    Crl(String),
}

impl Tracker {
    pub fn new<'a>(listeners: impl IntoIterator<Item = &'a Settings>) -> Self {
        let sources = listeners.into_iter().cloned().flat_map(|files| {
            [
                Source::Cas { file: files.trusted_ca_file, own_certificate: files.cert_file.clone() },
                Source::Pair { certificate: files.cert_file, key: files.key_file },
                Source::Pair { certificate: files.client_cert_file, key: files.client_key_file },
                Source::Crl(files.crl_file),
            ]
        });

        let track = |source: Source| {
            let periods = Reloading::lazy(&source.paths());
            (source, periods)
        };
        Self(sources.filter(|source| !source.paths()[0].is_empty()).map(track).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the files that have changed. Returns the period that ends first for each file, kind and subject.
    pub fn current(&self) -> Vec<Validity> {
        let mut all = Vec::new();
        for (source, periods) in &self.0 {
            all.extend_from_slice(&periods.current(|_| source.load()).unwrap_or_else(|stale| stale.previous));
        }

        all.sort();
        all.dedup_by_key(|period| (period.file.clone(), period.kind, period.subject.clone()));
        all
    }
}

impl Source {
    fn paths(&self) -> Vec<&str> {
        match self {
            Self::Pair { certificate, key } => vec![certificate, key],
            Self::Cas { file, own_certificate } => vec![file, own_certificate],
            Self::Crl(file) => vec![file],
        }
    }

    fn load(&self) -> Result<Vec<Validity>, FileError> {
        match self {
            Self::Pair { certificate, key } => {
                let pair = pair::load(certificate, key, &negotiation::provider(&CipherSuites::default()))?;
                let chain = pair.cert.iter().filter_map(|der| Certificate::parse(der).ok());
                let kinds = std::iter::once(Kind::Certificate).chain(std::iter::repeat(Kind::Ca));
                Ok(chain.zip(kinds).map(|(link, kind)| Validity::of(&link, kind, certificate)).collect())
            }
            Self::Cas { file, own_certificate } => of_cas(file, own_certificate),
            Self::Crl(file) => of_lists(file),
        }
    }
}

fn of_lists(file: &str) -> Result<Vec<Validity>, FileError> {
    let mut periods = Vec::new();
    for_each_list(file, |list| {
        periods.extend(list.next_update().map(|due| Validity {
            file: file.to_owned(),
            kind: Kind::Crl,
            subject: list.issuer().to_string(),
            not_after: due.timestamp(),
            not_before: list.last_update().timestamp(),
        }));
    })?;
    Ok(periods)
}

/// Returns the CAs in `file`, apart from two kinds of leftover: a CA that is also there with the same key and a later
/// expiry, and an expired CA beside a valid one, unless it has issued `own_certificate`.
pub fn of_cas(file: &str, own_certificate: &str) -> Result<Vec<Validity>, FileError> {
    let CaSet { roots, problem, .. } = CaSet::of_file(file)?;
    if let Some(problem) = problem {
        return Err(FileError::Content(problem));
    }
    let own = if own_certificate.is_empty() { Vec::new() } else { Chain::of_file(own_certificate)?.0 };

    let is_expired = |ca: &Certificate| ca.not_after < now();
    let is_extended = |ca: &Certificate| {
        roots.iter().any(|other| {
            other.subject == ca.subject && other.key_info == ca.key_info && other.not_after > ca.not_after
        })
    };
    let is_retired = |ca: &Certificate| {
        is_expired(ca)
            && !roots.iter().all(is_expired)
            && !own.iter().any(|link| crypto::is_signed_by(link, ca) == Some(true))
    };

    let used = roots.iter().filter(|ca| !is_extended(ca) && !is_retired(ca));
    Ok(used.map(|ca| Validity::of(ca, Kind::Ca, file)).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::issuing::{self, Subject};

    #[test]
    fn only_what_is_in_use_is_listed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name).display().to_string();
        let day = Duration::from_hours(24);
        let past = SystemTime::now() - 2 * day;
        let expired = issuing::ca("expired", past, day).unwrap();
        let valid = issuing::ca("valid", past, 9 * day).unwrap();
        let issue = |ca, name: &str| {
            issuing::issue(
                ca,
                &Subject { common_name: Some(name.to_owned()), ..Subject::default() },
                past,
                day,
            )
            .unwrap()
        };

        fs::write(path("cas"), expired.cert.clone() + &valid.cert).unwrap();
        fs::write(path("crl"), crate::ca::Ca::new("list").unwrap().revoke(&[]).unwrap()).unwrap();
        let (cert_file, key_file) = issue(&expired, "first").write(dir.path(), "own").unwrap();
        let settings = Settings {
            cert_file,
            key_file,
            trusted_ca_file: path("cas"),
            crl_file: path("crl"),
            ..Settings::default()
        };
        let tracker = Tracker::new([&settings, &settings]);
        let subjects = || Vec::from_iter(tracker.current().into_iter().map(|period| period.subject));
        assert_eq!(subjects(), ["expired", "valid", "CN=list", "first"]);

        issue(&valid, "second").write(dir.path(), "own").unwrap();
        assert_eq!(subjects(), ["valid", "CN=list", "second"]);

        fs::write(&settings.cert_file, issue(&valid, "without its key").cert).unwrap();
        assert_eq!(subjects(), ["valid", "CN=list", "second"]);
    }
}
