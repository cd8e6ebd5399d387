//! The custom resources: group `retcd.io`, version `v1`.
//!
//! Their fields, conditions, labels and names are a stable API. Validation is done by CEL rules next to the fields. Doc
//! comments on fields become the text of `kubectl explain` and of `docs/reference/crds.md`.

// Several print columns have the same type, which clippy reports as a duplicated attribute.
#![allow(clippy::duplicated_attributes)]

mod backup;
mod cluster;
mod member;
pub mod names;
mod quota;
mod restore;

pub use backup::{BackupKind, EtcdBackup, EtcdBackupSpec, EtcdBackupStatus};
pub use cluster::*;
pub use member::{EtcdMember, EtcdMemberSpec, EtcdMemberStatus, Start};
pub use quota::{Quota, QuotaMode};
pub use restore::{EtcdRestore, EtcdRestoreSpec, EtcdRestoreStatus, NoQuorumPeriod};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt as _;

/// Returns the CRDs.
pub fn definitions() -> [CustomResourceDefinition; 4] {
    [EtcdCluster::crd(), EtcdMember::crd(), EtcdBackup::crd(), EtcdRestore::crd()]
}
