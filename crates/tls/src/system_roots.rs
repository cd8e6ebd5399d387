//! The root CAs of the operating system: those of the first readable bundle, and those in the certificate directories.
//!
//! `rustls-native-certs` is not used, because it trusts other CAs than etcd. If only one of `SSL_CERT_FILE` and
//! `SSL_CERT_DIR` is set, it drops the defaults of both. If neither is set, it adds places that are not read here, such
//! as `/etc/security/certificates`. Its PEM reader also loses CAs: see [`keyfile`].
//!
//! **Source**: Go's `crypto/x509/root_unix.go`.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use keyfile::Text;

use crate::certificate::Certificate;
use crate::platform::{SYSTEM_DIRS, SYSTEM_FILES};
use crate::trust::is_distrusted;

/// `SSL_CERT_FILE` replaces only the bundles, and `SSL_CERT_DIR` only the directories.
pub(crate) fn load() -> Vec<Certificate> {
    let named = |variable: &str| std::env::var_os(variable).filter(|value| !value.is_empty());
    let bundles = match named("SSL_CERT_FILE") {
        Some(file) => vec![file.into()],
        None => SYSTEM_FILES.map(PathBuf::from).to_vec(),
    };
    let dirs = match named("SSL_CERT_DIR") {
        Some(dirs) => std::env::split_paths(&dirs).collect(),
        None => SYSTEM_DIRS.map(PathBuf::from).to_vec(),
    };

    load_from(&bundles, &dirs)
}

/// Skips what cannot be read, because these files are not part of the member's configuration.
fn load_from(bundles: &[PathBuf], dirs: &[PathBuf]) -> Vec<Certificate> {
    let (bundle, bundled) = bundles.iter().find_map(|path| Some((path, fs::read(path).ok()?))).unzip();
    let entries = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    let others = entries.map(|entry| entry.path()).filter(|path| Some(path) != bundle && !is_alias(path));

    // Go ignores DER files and other PEM labels, so such a file in a directory must not become trusted.
    let is_pem =
        |file: &Vec<u8>| file.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"-----BEGIN "));
    let added = others.filter_map(|path| fs::read(path).ok()).filter(is_pem);
    let added = added.flat_map(|file| Text::read(&file).blocks).filter(|block| block.label == "CERTIFICATE");

    let mut seen = HashSet::new();
    let blocks = bundled.into_iter().flat_map(|file| Text::read(&file).blocks).chain(added);
    blocks
        .filter(|block| !is_distrusted(block) && seen.insert(block.der.clone()))
        .filter_map(|block| Certificate::of_block(&block).ok())
        .collect()
}

/// Returns whether `path` is a symbolic link to a file beside it, as `openssl rehash` makes them.
fn is_alias(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.components().count() == 1)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::ca::Ca;

    #[test]
    fn directories_add_to_the_bundle_without_duplicates() {
        let [first, second, elsewhere] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let write = |dir: &Path, name| PathBuf::from(Ca::new(name).unwrap().write(dir, name).unwrap());
        let bundle = write(first.path(), "bundled");
        fs::copy(&bundle, first.path().join("copy.pem")).unwrap();
        write(first.path(), "mounted");
        symlink("mounted.crt", first.path().join("1234abcd.0")).unwrap();
        symlink(write(elsewhere.path(), "linked"), second.path().join("link")).unwrap();
        let ignored = Text::read(Ca::new("der").unwrap().pem().as_bytes());
        fs::write(second.path().join("ca.der"), &ignored.blocks[0].der).unwrap();

        let titles = |bundle| {
            let roots = load_from(&[bundle], &[first.path().into(), second.path().into()]);
            let mut titles: Vec<_> = roots.into_iter().map(|root| root.title).collect();
            titles.sort();
            titles
        };
        assert_eq!(titles(bundle), ["bundled", "linked", "mounted"]);
        assert_eq!(titles(write(elsewhere.path(), "named")), ["bundled", "linked", "mounted", "named"]);
    }
}
