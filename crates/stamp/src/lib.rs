//! The identity of a binary: retcd's version, the commit, and the etcd release that it emulates by default.
//!
//! The commit and the default release are in a *stamp*: 72 bytes of ASCII that `tools/stamp` rewrites after linking. One
//! compilation therefore yields the release archives for etcd 3.5, 3.6 and 3.7.
//!
//! ```text
//! <retcd-stamp compat=3.5 commit=0123abc.................................>
//! ```
//!
//! The commit is padded with dots to 40 bytes. `tools/stamp` searches the file for this text, so it must occur exactly
//! once: the code here locates the fields by offset, and has no second copy of it.

#![warn(missing_docs)]

use std::ops::Range;
use std::sync::LazyLock;

use types::CompatVersion;

/// The version of retcd.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const LEN: usize = 72;
const COMPAT: Range<usize> = 20..23;
const COMMIT: Range<usize> = 31..71;

#[used]
static STAMP: [u8; LEN] = *b"<retcd-stamp compat=3.7 commit=........................................>";

static FIELDS: LazyLock<Fields> = LazyLock::new(|| {
    // SAFETY: the pointer comes from a static that is never written while the process runs. The read is volatile so that
    // the compiler does not substitute the value that the static had at compile time.
    let stamp = unsafe { std::ptr::read_volatile(&raw const STAMP) };
    // Guessing a release instead could raise a cluster's version.
    Fields::parse(&stamp).expect("the version stamp of this binary is damaged; install the binary again")
});

#[derive(Debug, PartialEq, Eq)]
struct Fields {
    compat: CompatVersion,
    commit: Option<String>,
}

impl Fields {
    fn parse(stamp: &[u8; LEN]) -> Option<Self> {
        let field = |range: Range<usize>| std::str::from_utf8(&stamp[range]).ok();
        let commit = field(COMMIT)?.trim_end_matches('.');
        Some(Self {
            compat: field(COMPAT)?.parse().ok()?,
            commit: (!commit.is_empty()).then(|| commit.to_owned()),
        })
    }
}

/// Returns the default of `--compat-version`. It is the newest release unless the binary has been stamped.
pub fn default_compat() -> CompatVersion {
    FIELDS.compat
}

/// Returns the stamped commit, or else the value of `RETCD_GIT_SHA` at build time, or else the checkout's commit
/// in an optimised build, or else `unknown`.
pub fn commit() -> &'static str {
    FIELDS.commit.as_deref().or(option_env!("RETCD_GIT_SHA")).unwrap_or("unknown")
}

/// Returns the line that ends the output of `--version`. It avoids the word "version", because scripts search the output
/// for it.
pub fn built_from() -> String {
    format!("Built from: retcd {VERSION} (commit {})", commit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(compat: &str, commit: &str) -> Option<Fields> {
        let stamp = format!("<retcd-stamp compat={compat} commit={commit:.<40}>");
        Fields::parse(stamp.as_bytes().try_into().unwrap())
    }

    #[test]
    fn an_unstamped_binary_emulates_the_newest_release() {
        assert_eq!(*FIELDS, Fields { compat: CompatVersion::default(), commit: None });
    }

    #[test]
    fn short_and_full_commits_are_read() {
        for commit in ["0123abc", &"f".repeat(40)] {
            let want = Fields { compat: CompatVersion::V3_5, commit: Some(commit.to_owned()) };
            assert_eq!(parse("3.5", commit), Some(want));
        }
    }

    #[test]
    fn an_unknown_release_is_refused() {
        assert_eq!(parse("3.4", ""), None);
    }
}
