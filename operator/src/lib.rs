//! A Kubernetes operator that creates, heals, scales, upgrades and restores etcd clusters.
//!
//! ```text
//! run::observe ──▶ plan::World ──next──▶ plan::Step ──▶ run::act     (one step, then observe again)
//! ```
//!
//! - [`api`]: the custom resources, and the names and labels of the objects created for them.
//! - [`plan`]: decides the next step, without I/O.
//! - [`objects`]: builds pods, PVCs, Services and certificates.
//! - [`run`]: the reconcile loop, which watches resources, queries members and executes steps.
//! - [`command`] and [`kubectl`]: the two binaries.
//!
//! By design there are no webhooks, StatefulSets or sidecars. Members know nothing about Kubernetes.

#![forbid(unsafe_code)]

pub mod api;
pub mod command;
pub mod kubectl;
mod member_texts;
pub mod objects;
pub mod plan;
mod program;
pub mod run;

/// Installs the process-wide rustls provider, which the Kubernetes client needs. Connections to members configure their
/// own.
fn choose_cryptography() {
    // An error only means that a provider is installed already.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}
