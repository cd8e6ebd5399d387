//! Server and cluster versions, and the etcd release that a member emulates.

use std::fmt;
use std::str::FromStr;

/// A release version, `major.minor.patch`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The major version, such as 3 in 3.7.1.
    pub major: u32,
    /// The minor version, such as 7 in 3.7.1.
    pub minor: u32,
    /// The patch version. It is 0 in cluster and storage versions.
    pub patch: u32,
}

impl Version {
    /// Creates a version from its three components.
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Parses a version that a user or another program wrote, such as `3.5`, `v3.5.16` or `3.6.0-rc.1`. Unlike
    /// [`FromStr`], it needs only the major and the minor version. A patch that is missing or no number is 0.
    pub fn parse_lenient(text: &str) -> Option<Self> {
        let core = text.trim_start_matches('v').split(['-', '+']).next()?;
        let mut numbers = core.split('.').map(|number| number.parse().ok());
        Some(Self::new(numbers.next()??, numbers.next()??, numbers.next().flatten().unwrap_or(0)))
    }

    /// Returns the version with the patch set to 0, which is the form of cluster and storage versions.
    pub const fn without_patch(self) -> Self {
        Self { patch: 0, ..self }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The error for text that is not of the form `major.minor.patch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseVersionError {
    /// The text that could not be parsed.
    pub text: String,
}

impl fmt::Display for ParseVersionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not a version of the form X.Y.Z", self.text)
    }
}

impl std::error::Error for ParseVersionError {}

impl FromStr for Version {
    type Err = ParseVersionError;
    /// Parses `X.Y.Z`. A pre-release or build suffix after the patch number is ignored.
    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        let refuse = || ParseVersionError { text: text.to_owned() };
        let core = text.split(['-', '+']).next().unwrap_or_default();
        let mut parts = core.split('.').map(|part| match part.bytes().all(|byte| byte.is_ascii_digit()) {
            true => part.parse::<u32>().map_err(|_| refuse()),
            false => Err(refuse()),
        });
        let mut part = || parts.next().ok_or_else(refuse)?;
        let version = Self::new(part()?, part()?, part()?);
        match parts.next() {
            None => Ok(version),
            Some(_) => Err(refuse()),
        }
    }
}

/// The etcd minor release that this member emulates (`--compat-version`).
///
/// It determines the version that `/version` and the Status RPC report, the highest possible cluster version, and the
/// formats that the member writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CompatVersion {
    /// etcd 3.5, which has no storage version and takes a snapshot every 100,000 entries.
    V3_5,
    /// etcd 3.6.
    V3_6,
    /// etcd 3.7, the default.
    #[default]
    V3_7,
}

impl CompatVersion {
    /// Returns the server version that the member reports.
    pub const fn server_version(self) -> Version {
        match self {
            Self::V3_5 => Version::new(3, 5, 30),
            Self::V3_6 => Version::new(3, 6, 14),
            Self::V3_7 => Version::new(3, 7, 1),
        }
    }

    /// Returns the highest cluster version that the member supports, as `X.Y.0`.
    pub const fn cluster_version(self) -> Version {
        self.server_version().without_patch()
    }

    /// Returns the storage version to which the member upgrades its data directory, or `None` for 3.5.
    pub const fn storage_version(self) -> Option<Version> {
        match self {
            Self::V3_5 => None,
            _ => Some(self.cluster_version()),
        }
    }
}

impl fmt::Display for CompatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.server_version();
        write!(f, "{}.{}", version.major, version.minor)
    }
}

impl FromStr for CompatVersion {
    type Err = ParseVersionError;
    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        match text {
            "3.5" => Ok(Self::V3_5),
            "3.6" => Ok(Self::V3_6),
            "3.7" => Ok(Self::V3_7),
            _ => Err(ParseVersionError { text: text.to_owned() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_and_print() {
        assert_eq!("3.7.1".parse::<Version>().unwrap(), Version::new(3, 7, 1));
        assert_eq!("3.8.0-alpha.0".parse::<Version>().unwrap().to_string(), "3.8.0");
        for junk in ["", "3", "3.7", "3.7.1.2", "3.-1.0", "3.+7.0", "a.b.c"] {
            assert!(junk.parse::<Version>().is_err(), "{junk:?}");
        }
    }

    #[test]
    fn lenient_parsing_needs_only_a_minor_version() {
        for (text, patch) in [("3.5", 0), ("3.5.x", 0), ("v3.5.16", 16), ("3.5.2-rc.1", 2), ("3.5.9+k3s1", 9)]
        {
            assert_eq!(Version::parse_lenient(text), Some(Version::new(3, 5, patch)), "{text}");
        }
        for junk in ["", "3", "3.", "x.5.0", "not_decided"] {
            assert_eq!(Version::parse_lenient(junk), None, "{junk:?}");
        }
    }

    #[test]
    fn the_emulated_release_determines_all_versions() {
        let compat = "3.5".parse::<CompatVersion>().unwrap();
        assert_eq!(compat.server_version().to_string(), "3.5.30");
        assert_eq!(compat.cluster_version().to_string(), "3.5.0");
        assert_eq!(compat.storage_version(), None);
        assert!("3.8".parse::<CompatVersion>().is_err());
    }
}
