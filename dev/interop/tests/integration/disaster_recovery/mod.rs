//! Tests the recovery of a lost cluster, from a snapshot or with `--force-new-cluster`.

mod drills;
mod force_new_cluster;
mod secure_restore;
mod snapshot_restore;
