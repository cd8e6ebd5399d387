//! Reports when the failure of one node would cost a cluster its quorum.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use crate::api::names;
use crate::plan::report::Finding;

/// Returns the condition `SharedNode`. It is absent if the voters are spread well enough, and for sizes that tolerate
/// no failure anyway.
pub fn shared_node(size: i32, pods: &[Arc<Pod>]) -> Option<Finding> {
    let is_voter = |pod: &&Arc<Pod>| {
        pod.labels().get(names::ROLE).is_some_and(|role| role == "voter")
            && pod.metadata.deletion_timestamp.is_none()
    };
    let mut voters = BTreeMap::new();
    for node in pods.iter().filter(is_voter).filter_map(|pod| pod.spec.as_ref()?.node_name.as_ref()) {
        *voters.entry(node).or_insert(0) += 1;
    }
    let tolerated = types::quorum::tolerated_failures(usize::try_from(size).unwrap_or(0));
    let (node, count) = voters.into_iter().find(|(_, count)| tolerated > 0 && *count > tolerated)?;
    let message = format!(
        "{count} of {size} members run on the node {node}, so the cluster loses its quorum if that node fails. Next: once a node without \
         a member is available, scale up by one and back down. To prevent this, require podAntiAffinity in pod.affinity"
    );
    Some(Finding { kind: "SharedNode", holds: true, reason: "QuorumOnOneNode", message })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_that_the_quorum_depends_on_is_reported() {
        let check = |nodes: &[&str]| {
            let pod = |node: &&str| {
                let pod = json!({
                    "metadata": {"labels": {names::ROLE: "voter"}},
                    "spec": {"containers": [], "nodeName": node},
                });
                Arc::new(serde_json::from_value(pod).expect("a pod"))
            };
            let size = i32::try_from(nodes.len()).expect("a small number");
            shared_node(size, &nodes.iter().map(pod).collect::<Vec<_>>()).map(|finding| finding.message)
        };
        assert!(check(&["a", "b", "b"]).expect("a finding").starts_with("2 of 3 members run on the node b"));
        assert!(check(&["a", "a", "a", "b", "c"]).is_some());
        for nodes in [&["a"][..], &["a", "a"], &["a", "b", "c"], &["a", "a", "b", "b", "c"]] {
            assert_eq!(check(nodes), None, "{nodes:?}");
        }
    }
}
