//! The static files of a page. They are embedded in the binary, or read from `RETCD_PAGES` during development.

use std::collections::HashMap;
use std::path::PathBuf;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

/// A static file of a page.
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// The file name. All files are served from one flat directory.
    pub name: &'static str,
    pub bytes: &'static [u8],
}

/// Embeds files from the `page/` directory next to the calling crate's `src/`.
#[macro_export]
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$($crate::File { name: $name, bytes: include_bytes!(concat!("../page/", $name)) }),*]
    };
}

/// The files that all pages share.
pub static BASE: &[File] = files![
    "base.css",
    "calls.js",
    "chart.js",
    "dialogs.js",
    "dom.js",
    "frame.js",
    "icon.svg",
    "keyboard.js",
    "rows.js",
];

/// A file with its content type and ETag.
pub(crate) struct StaticFile {
    pub kind: &'static str,
    pub tag: String,
    pub bytes: Bytes,
}

pub(crate) struct Files {
    known: HashMap<&'static str, &'static [u8]>,
    folders: Vec<PathBuf>,
}

impl Files {
    pub fn new(files: impl IntoIterator<Item = File>) -> Self {
        let known = files.into_iter().map(|file| (file.name, file.bytes)).collect();
        let folders = std::env::var_os("RETCD_PAGES");
        let folders = folders.map(|folders| std::env::split_paths(&folders).collect()).unwrap_or_default();
        Self { known, folders }
    }

    /// Returns the file for a URL path. Only names in the embedded list are served, even with `RETCD_PAGES`.
    pub fn get(&self, path: &str) -> Option<StaticFile> {
        let name = match path.strip_prefix('/')? {
            "" => "index.html",
            name => name,
        };
        let (name, built_in) = self.known.get_key_value(name)?;
        let fresh = self.folders.iter().find_map(|folder| std::fs::read(folder.join(name)).ok());
        let bytes = fresh.map_or(Bytes::from_static(built_in), Bytes::from);
        Some(StaticFile { kind: kind(name), tag: tag(&bytes), bytes })
    }
}

fn kind(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

fn tag(bytes: &[u8]) -> String {
    let hash = Sha256::digest(bytes);
    let digits = gotext::hex(&hash[..12]);
    format!("\"{digits}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_files_are_served() {
        let files = Files::new(BASE.iter().copied());
        let sheet = files.get("/base.css").unwrap();
        assert_eq!((sheet.kind, sheet.tag.len()), ("text/css; charset=utf-8", 26));
        for path in ["/", "/../Cargo.toml", "/page/base.css", "base.css", "//base.css"] {
            assert!(files.get(path).is_none(), "{path}");
        }
    }
}
