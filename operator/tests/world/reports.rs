//! What the simulated members report about their health and their links.

use client::proto::retcdpb::member_report::Links;
use doctor::Seen;
use doctor::state::{Cluster, Contact, Member, MemberReport, Product};

use super::Sim;

impl Sim {
    pub(super) fn serves(&self, cluster: usize, id: u64) -> bool {
        self.clusters[cluster].peers.contains_key(&id)
            && self.is_up(cluster, id)
            && !self.unready.contains_key(&id)
            && self.health(cluster, id).quarantine == 0
    }

    /// Returns the members that `id` is connected to. Two members cannot connect while both have a new address.
    fn links(&self, cluster: usize, id: u64) -> Vec<u64> {
        let peers = &self.clusters[cluster].peers;
        let resolves = |id: &u64| {
            self.pods.get(&peers[id].name).is_none_or(|pod| pod.created + self.dns_turns <= self.turns)
        };

        let others = peers.keys().filter(|other| **other != id && self.is_up(cluster, **other));
        others
            .filter(|other| (resolves(&id) || resolves(other)) && !self.is_cut(id, **other))
            .copied()
            .collect()
    }

    /// Returns whether some voter reaches enough others to lead.
    pub(super) fn has_connected_quorum(&self, cluster: usize) -> bool {
        let peers = &self.clusters[cluster].peers;
        let voters: Vec<u64> = peers.keys().copied().filter(|id| !peers[id].learner).collect();
        let votes =
            |id: u64| 1 + self.links(cluster, id).iter().filter(|other| voters.contains(other)).count();

        voters.iter().any(|id| self.is_up(cluster, *id) && votes(*id) > voters.len() / 2)
    }

    pub(super) fn reports(&self) -> Cluster {
        let Some(cluster) = self.serving().filter(|_| !self.is_filtered) else { return Cluster::default() };
        let state = &self.clusters[cluster];

        let members = state.peers.iter().map(|(&id, row)| {
            let report = self.is_up(cluster, id).then(|| MemberReport {
                member_id: id,
                product: Product::Retcd.into(),
                leader: state.leader,
                health: Some(self.health(cluster, id)),
                links: Some(Links { connected: self.links(cluster, id) }),
                ..MemberReport::default()
            });
            let contact =
                if report.is_some() { Contact::Confirmed } else { Contact::Silent("no pod".to_owned()) };
            Member { id, name: row.name.clone(), is_learner: row.learner, report, contact }
        });
        Cluster { members: members.collect(), test_entry: Seen::Known(()), ..Cluster::default() }
    }
}
