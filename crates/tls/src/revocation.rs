//! Certificate revocation lists (CRLs). As in etcd, a certificate is revoked if its serial number is listed, regardless
//! of its issuer and of the list's dates.
//!
//! `etcdutl cert` never takes a revocation back. If a list from one of its CAs shrinks, it was written from an outdated
//! copy of the CA's directory, so the earlier revocations stay in effect.

use std::collections::HashSet;
use std::sync::Arc;

use keyfile::der::SEQUENCE;
use keyfile::{Block, Text};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::certificate::Certificate;
use crate::files::{FileError, content, read};
use crate::issuing::is_generated_name;
use crate::reload::{Reloading, Stale};
use crate::settings::{Report, Warning};
use crate::verify::VerifyError;

type Serials = HashSet<Vec<u8>>;

pub(crate) struct RevocationList {
    path: String,
    report: Report,
    revoked: Reloading<Revoked>,
}

/// What a file revokes.
#[derive(Default)]
pub(crate) struct Revoked {
    serials: Serials,
    /// The common names of the CAs that have issued its lists.
    issuers: Vec<String>,
}

impl RevocationList {
    pub(crate) fn new(path: &str, report: Report) -> Self {
        Self { path: path.to_owned(), report, revoked: Reloading::lazy(&[path]) }
    }

    /// Returns what is revoked now.
    pub(crate) fn current(&self) -> Result<Arc<Revoked>, Stale<Revoked>> {
        self.revoked.current(|before| {
            let mut revoked = Revoked::load(&self.path)?;
            let is_from_etcdutl = matches!(&revoked.issuers[..], [issuer] if is_generated_name(issuer));

            if is_from_etcdutl && revoked.issuers == before.issuers && !revoked.serials.is_superset(&before.serials) {
                revoked.serials.extend(before.serials.iter().cloned());
                self.warn(
                    "the new CRL lacks earlier revocations, which stay in effect only until this member restarts; run \
                     etcdutl cert revoke for those clients again, or rotate the CA",
                    Vec::new(),
                );
            }
            Ok(revoked)
        })
    }

    pub(crate) fn warn(&self, text: &str, mut fields: Vec<(&'static str, String)>) {
        fields.insert(0, ("crl-file", self.path.clone()));
        (self.report)(&Warning { text: text.to_owned(), fields });
    }

    /// Fails if one of the certificates is revoked, or if the list cannot be read.
    pub(crate) fn check(&self, presented: &[&Certificate]) -> Result<(), VerifyError> {
        let revoked = self.current().map_err(|stale| VerifyError::RevocationList(stale.error.to_string()))?;

        match presented.iter().find(|certificate| revoked.contains(&certificate.serial)) {
            None => Ok(()),
            Some(certificate) => Err(VerifyError::Revoked(gotext::hex(&certificate.serial))),
        }
    }
}

impl Revoked {
    fn load(path: &str) -> Result<Self, FileError> {
        let mut revoked = Self::default();
        for_each_list(path, |list| {
            revoked
                .serials
                .extend(list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be()));
            revoked.issuers.extend(issuer_names(list));
        })?;
        Ok(revoked)
    }

    pub(crate) fn contains(&self, serial: &[u8]) -> bool {
        self.serials.contains(serial)
    }
}

/// Returns the serial numbers that any list in the file revokes.
pub(crate) fn load_list(path: &str) -> Result<Serials, FileError> {
    Revoked::load(path).map(|revoked| revoked.serials)
}

pub(crate) fn issuer_names(list: &CertificateRevocationList<'_>) -> Vec<String> {
    let names = list.issuer().iter_common_name().filter_map(|name| name.as_str().ok());
    names.map(str::to_owned).collect()
}

/// Visits all lists in a DER or PEM file. etcd accepts only one, in DER. Version 1 is accepted too, as in etcd 3.5.
///
/// Fails if a list cannot be read, because the certificates that it revokes would be accepted.
pub(crate) fn for_each_list(
    path: &str,
    mut visit: impl FnMut(&CertificateRevocationList<'_>),
) -> Result<(), FileError> {
    let bytes = read(path)?;
    let text = Text::read(&bytes);
    let malformed = |why: &str| content(format!("x509: malformed crl: {path} {why}"));

    if let Some(broken) = text.broken.first() {
        return malformed(&format!("is damaged: {broken}"));
    }

    let mut parts: Vec<&[u8]> =
        text.blocks.iter().filter(|block| is_list(block)).map(|block| &block.der[..]).collect();
    if parts.is_empty() {
        if let Some(fault) = text.fault.filter(|_| bytes.first() != Some(&SEQUENCE)) {
            return malformed(&format!("may be an unreadable list: {fault}"));
        }
        parts.push(&bytes);
    } else if contains_der_list(&bytes) {
        return malformed("has lists in both PEM and DER; convert all of them to PEM");
    } else if let Some(line) = find_unread_list(&text) {
        return malformed(&format!(
            "has something on line {line} that may be an unreadable list; convert it to an \"X509 CRL\" block in the \
             encoding of the others, or begin each line of a comment with #"
        ));
    }

    let mut count = 0;
    for mut rest in parts {
        loop {
            let Ok((after, list)) = CertificateRevocationList::from_der(rest) else {
                return match count {
                    0 => malformed("is not a certificate revocation list"),
                    _ => malformed(&format!("is damaged after list number {count}")),
                };
            };
            visit(&list);
            count += 1;

            rest = after.trim_ascii_start();
            if rest.is_empty() {
                break;
            }
        }
    }
    Ok(())
}

fn is_list(block: &Block) -> bool {
    block.label.ends_with("CRL")
}

/// Returns the first line of a PEM file on which something else may stand in the place of a list.
///
/// Tools print a description before a block, so other text is accepted there. After the last block, only comments are.
fn find_unread_list(text: &Text) -> Option<usize> {
    let is_known = |block: &Block| is_list(block) || block.is_certificate() || block.is_private_key();
    if let Some(block) = text.blocks.iter().find(|block| !is_known(block)) {
        return Some(block.line);
    }

    for (index, gap) in text.gaps.iter().enumerate() {
        let is_last = index + 1 == text.gaps.len();
        let mut lines = (gap.line..).zip(gap.text.split('\n'));
        let unread = lines.find(|(_, line)| !is_blank_or_comment(line) && (is_last || resembles_list(line)));
        if let Some((number, _)) = unread {
            return Some(number);
        }
    }
    None
}

/// Quotes and escaped line ends remain of a block that was copied from JSON.
fn is_blank_or_comment(line: &str) -> bool {
    let line = line.replace("\\r", "").replace("\\n", "").replace(['"', '\'', '\u{feff}'], "");
    let line = line.trim();
    line.is_empty() || ["#", ";", "//"].iter().any(|mark| line.starts_with(mark))
}

/// Recognizes the remains of a block, another encoding, base64 of DER, and the error page of a download.
fn resembles_list(line: &str) -> bool {
    /// NUL is part of UTF-16 that is read as UTF-8. U+2D2D is two dashes in UTF-8 that are read as UTF-16.
    const MARKS: [&str; 7] = ["-----begin ", "-----end ", "\0", "\u{2d2d}", "<html", "<!doctype", "<?xml"];
    const MIN_BASE64_LEN: usize = 64;

    let line = line.trim();
    let is_base64 = line.len() >= MIN_BASE64_LEN
        && line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
        && !line.bytes().all(|byte| byte.is_ascii_hexdigit());
    let lowercase = line.to_ascii_lowercase();
    is_base64 || MARKS.iter().any(|mark| lowercase.contains(mark))
}

fn contains_der_list(bytes: &[u8]) -> bool {
    // A long sequence begins with these two bytes, which never occur together in UTF-8.
    let mut sequences =
        (0..bytes.len()).map(|at| &bytes[at..]).filter(|rest| matches!(rest, [0x30, 0x81..=0x84, ..]));
    sequences.any(|rest| CertificateRevocationList::from_der(rest).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::Ca;
    use crate::expiry::Tracker;
    use crate::settings::Settings;

    /// A list in PEM that revokes the serial number `ABCDEF`.
    const PEM: &[u8] = include_bytes!("../tests/integration/version-1.crl");
    const SECOND_PEM: &[u8] = include_bytes!("../tests/integration/second-ca.crl");

    fn der(serial: u64) -> Vec<u8> {
        Ca::new("ca").unwrap().revoke(&[serial]).unwrap()
    }

    fn file_of(parts: &[&[u8]]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, parts.concat()).unwrap();
        file
    }

    fn revoked(parts: &[&[u8]]) -> Result<Vec<String>, String> {
        let serials =
            load_list(file_of(parts).path().to_str().unwrap()).map_err(|error| error.to_string())?;
        let mut serials: Vec<_> = serials.iter().map(|serial| gotext::hex(serial)).collect();
        serials.sort();
        Ok(serials)
    }

    /// Regression test: only the first list of a PEM file took effect.
    #[test]
    fn every_list_in_a_file_takes_effect() {
        let certificate = include_bytes!("../tests/data/v1-ca.crt");

        assert_eq!(revoked(&[PEM, SECOND_PEM]).unwrap(), ["1234", "abcdef"]);
        assert_eq!(revoked(&[SECOND_PEM, certificate, b"\xef\xbb\xbf", PEM]).unwrap(), ["1234", "abcdef"]);
        assert_eq!(revoked(&[&der(0x15), &der(0x16), b"\r\n"]).unwrap(), ["15", "16"]);
    }

    #[test]
    fn a_file_with_an_unreadable_list_is_refused() {
        let not_a_list = b"-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";
        let der = der(5);

        for (first, second, why) in [
            (PEM, &SECOND_PEM[..100], "has no END line"),
            (PEM, b"-----BEGIN X509 C", "has no END line"),
            (PEM, not_a_list, "is damaged after list number 1"),
            (PEM, &der, "both PEM and DER"),
            (&der, &der[..100], "is damaged after list number 1"),
            (&der, PEM, "x509: malformed crl"),
            (b"", b"", "is not a certificate revocation list"),
        ] {
            let error = revoked(&[first, second]).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    fn utf16(text: &[u8]) -> Vec<u8> {
        text.iter().flat_map(|byte| [*byte, 0]).collect()
    }

    /// Regression test: such a list was skipped, and the certificates that it revokes were accepted.
    #[test]
    fn a_list_in_another_form_is_refused_at_any_position() {
        let second = str::from_utf8(SECOND_PEM).unwrap();
        let lines_without =
            |part| second.split_inclusive('\n').filter(|line| !line.contains(part)).collect::<String>();

        for other in [
            utf16(SECOND_PEM),
            second.replace("X509 CRL", "PKCS7").into_bytes(),
            lines_without("-----").into_bytes(),
            lines_without("-----BEGIN").into_bytes(),
            b"<html><body>502 Bad Gateway</body></html>\n".to_vec(),
        ] {
            let other = &other[..];
            for parts in [&[PEM, other][..], &[other, PEM], &[PEM, other, b"\n", PEM]] {
                let error = revoked(parts).unwrap_err();
                assert!(error.contains("may be an unreadable list"), "{error}");
            }
        }

        let line = PEM.iter().filter(|byte| **byte == b'\n').count() + 1;
        let error = revoked(&[PEM, b"404 page not found\n"]).unwrap_err();
        assert!(error.contains(&format!("on line {line} ")), "{error}");
    }

    #[test]
    fn descriptions_comments_and_line_ends_are_accepted() {
        let description = b"Certificate Revocation List (CRL):\n    Issuer: CN = ca\n        5c:0f:aa:01\n";
        let with_crlf = str::from_utf8(SECOND_PEM).unwrap().replace('\n', "\r\n");

        for file in [
            [&description[..], PEM, description, SECOND_PEM].concat(),
            [PEM, with_crlf.as_bytes(), b"\r\n# renewed in May\r\n"].concat(),
            [&b"\xff\xfe"[..], &utf16(PEM), &utf16(with_crlf.as_bytes())].concat(),
        ] {
            assert_eq!(revoked(&[&file]).unwrap(), ["1234", "abcdef"]);
        }
    }

    #[test]
    fn only_a_list_from_the_same_generated_ca_cannot_take_a_revocation_back() {
        for (first_ca, second_ca, second_serials, is_kept, warnings) in [
            ("etcd-0badcafe-ca", "etcd-0badcafe-ca", &[][..], true, 1),
            ("etcd-0badcafe-ca", "etcd-0badcafe-ca", &[8, 9], true, 1),
            ("etcd-0badcafe-ca", "etcd-0badcafe-ca", &[7, 8], true, 0),
            ("etcd-0badcafe-ca", "etcd-00c0ffee-ca", &[], false, 0),
            ("company", "company", &[], false, 0),
        ] {
            let file = file_of(&[&Ca::new(first_ca).unwrap().revoke(&[7]).unwrap()]);
            let (sender, reported) = std::sync::mpsc::channel();
            let report = Arc::new(move |_: &Warning| sender.send(()).unwrap());
            let list = RevocationList::new(file.path().to_str().unwrap(), report);
            assert!(list.current().is_ok_and(|revoked| revoked.contains(&[7])));

            let second = file_of(&[&Ca::new(second_ca).unwrap().revoke(second_serials).unwrap()]);
            std::fs::rename(&second, &file).unwrap();

            assert_eq!(list.current().ok().map(|revoked| revoked.contains(&[7])), Some(is_kept));
            assert_eq!(reported.try_iter().count(), warnings, "{second_ca} {second_serials:?}");
        }
    }

    #[test]
    fn the_expiry_of_every_list_is_tracked() {
        let file = file_of(&[PEM, SECOND_PEM]);
        let settings = Settings { crl_file: file.path().display().to_string(), ..Settings::default() };

        assert_eq!(Tracker::new([&settings]).current().len(), 2);
    }
}
