//! Tests how a new cluster forms: from `--initial-cluster`, a discovery service or DNS.

mod discovery;
mod dns_discovery;
mod initial_cluster;
