//! Selects the etcd release whose output etcdctl and etcdutl reproduce. Commands that etcd 3.5 lacks have only one output.

mod ascii_table;

use types::CompatVersion;

pub use ascii_table::ascii_table;

use crate::failure::Failure;

/// The name starts with neither `ETCD_` nor `ETCDCTL_`, because etcd's binaries warn about unknown names of that form.
const VARIABLE: &str = "RETCD_OUTPUT_VERSION";

/// The etcd release whose output is reproduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputVersion {
    V3_5,
    V3_7,
}

impl OutputVersion {
    /// Returns the version that `RETCD_OUTPUT_VERSION` names, or else the default of this binary's variant.
    pub fn selected() -> Result<Self, Failure> {
        let value = std::env::var_os(VARIABLE).unwrap_or_default();

        match value.to_string_lossy().trim() {
            "" if stamp::default_compat() == CompatVersion::V3_5 => Ok(Self::V3_5),
            "3.5" => Ok(Self::V3_5),
            "" | "3.7" => Ok(Self::V3_7),
            other => Err(Failure::arguments(format!(
                "invalid value {other:?} for {VARIABLE}: set it to 3.5 or 3.7, or unset it"
            ))),
        }
    }
}
