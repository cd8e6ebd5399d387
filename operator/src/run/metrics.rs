//! The operator's Prometheus metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::plan::report::Finding;

/// The conditions `Available`, `Degraded` and `BackedUp`. `None` where one does not apply.
type State = [Option<bool>; 3];

#[derive(Default)]
pub struct Metrics {
    leads: AtomicBool,
    reconciles: AtomicU64,
    failures: AtomicU64,
    steps: Mutex<BTreeMap<(&'static str, bool), u64>>,
    /// The conditions of each cluster, keyed by the cluster's namespace and name.
    clusters: Mutex<BTreeMap<(String, String), State>>,
    /// The clusters that cannot be decoded. They are never reconciled, and count as degraded.
    unreadable: Mutex<BTreeSet<(String, String)>>,
}

impl Metrics {
    pub fn lead(&self, leads: bool) {
        self.leads.store(leads, Ordering::Relaxed);
    }

    pub fn reconciled(&self) {
        self.reconciles.fetch_add(1, Ordering::Relaxed);
    }

    pub fn failed(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub fn stepped(&self, step: &'static str, done: bool) {
        *self.steps.lock().unwrap_or_else(PoisonError::into_inner).entry((step, done)).or_default() += 1;
    }

    /// Records the conditions of a cluster.
    pub fn cluster(&self, namespace: &str, name: &str, findings: &[Finding]) {
        // A cluster that is stopped on purpose must not trigger an alert.
        let holds = |kind: &str| {
            let finding = findings.iter().find(|finding| finding.kind == kind)?;
            (finding.reason != "Hibernated").then_some(finding.holds)
        };
        let state = ["Available", "Degraded", "BackedUp"].map(holds);
        let key = (namespace.to_owned(), name.to_owned());
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner).insert(key, state);
    }

    /// Removes the metrics of a deleted cluster.
    pub fn lose(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner).remove(&key);
    }

    pub(crate) fn set_unreadable(&self, namespace: &str, name: &str, is_unreadable: bool) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut unreadable = self.unreadable.lock().unwrap_or_else(PoisonError::into_inner);
        match is_unreadable {
            true => unreadable.insert(key),
            false => unreadable.remove(&key),
        };
    }

    pub(crate) fn clear_unreadable(&self) {
        self.unreadable.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    pub fn page(&self) -> String {
        let mut page = String::new();
        let mut family = |name: &str, kind: &str, help: &str, samples: Vec<(String, u64)>| {
            let _ =
                writeln!(page, "# HELP retcd_operator_{name} {help}\n# TYPE retcd_operator_{name} {kind}");
            for (labels, value) in samples {
                let _ = writeln!(page, "retcd_operator_{name}{labels} {value}");
            }
        };
        let plain = |value: u64| vec![(String::new(), value)];
        let leads = u64::from(self.leads.load(Ordering::Relaxed));
        family("is_leader", "gauge", "Whether this operator holds the leader election Lease.", plain(leads));
        let reconciles = plain(self.reconciles.load(Ordering::Relaxed));
        family("reconciles_total", "counter", "Total number of cluster reconciles.", reconciles);
        let failures = plain(self.failures.load(Ordering::Relaxed));
        family("reconcile_errors_total", "counter", "Total number of reconciles that failed.", failures);
        let steps = self.steps.lock().unwrap_or_else(PoisonError::into_inner);
        let steps = steps.iter().map(|((step, done), count)| {
            let result = if *done { "done" } else { "failed" };
            (format!("{{step=\"{step}\",result=\"{result}\"}}"), *count)
        });
        family(
            "steps_total",
            "counter",
            "Total number of executed steps, by kind and result.",
            steps.collect(),
        );
        let mut clusters = self.clusters.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let unreadable = self.unreadable.lock().unwrap_or_else(PoisonError::into_inner);
        clusters.extend(unreadable.iter().map(|key| (key.clone(), [None, Some(true), None])));
        for (index, name, help) in [
            (0, "cluster_available", "Whether a quorum of the cluster is serving."),
            (1, "cluster_degraded", "Whether the cluster's Degraded condition is true."),
            (
                2,
                "cluster_backed_up",
                "Whether the cluster's archive has a full backup and receives every change.",
            ),
        ] {
            let samples = clusters.iter().filter_map(|((namespace, name), state)| {
                // The label names have the prefix `etcd_`, because Prometheus and multi-cluster setups add their own
                // `namespace` and `cluster` labels.
                let labels = format!("{{etcd_namespace=\"{namespace}\",etcd_cluster=\"{name}\"}}");
                Some((labels, u64::from(state[index]?)))
            });
            family(name, "gauge", help, samples.collect());
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(kind: &'static str, holds: bool, reason: &'static str) -> Finding {
        Finding { kind, holds, reason, message: String::new() }
    }

    #[test]
    fn the_page_has_a_line_for_each_cluster_and_step() {
        let metrics = Metrics::default();
        metrics.stepped("CreatePod", true);
        let findings = [finding("Available", true, "Serving"), finding("BackedUp", false, "Failing")];
        metrics.cluster("shop", "demo", &findings);
        let page = metrics.page();
        assert!(page.contains("retcd_operator_steps_total{step=\"CreatePod\",result=\"done\"} 1\n"));
        let line = |name: &str, value| {
            format!(
                "retcd_operator_cluster_{name}{{etcd_namespace=\"shop\",etcd_cluster=\"demo\"}} {value}\n"
            )
        };
        assert!(page.contains(&line("available", 1)) && page.contains(&line("backed_up", 0)), "{page}");
        metrics.lose("shop", "demo");
        assert!(!metrics.page().contains("demo"));
    }

    #[test]
    fn a_stopped_cluster_has_no_availability_metric() {
        let metrics = Metrics::default();
        metrics.cluster("shop", "demo", &[finding("Available", false, "Hibernated")]);
        assert!(!metrics.page().contains("cluster_available{"));
    }
}
