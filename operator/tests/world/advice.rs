//! A user who reads the status, and does what it says.

use operator::plan::Source;

use super::Sim;
use super::sequence::Status;

impl Sim {
    pub(super) fn follow(&mut self, status: &Status) {
        if self.follow_harmless_advice(status) {
            return;
        }

        let refusal = self.ended.pop().and_then(Result::err).unwrap_or_default();
        for name in self.volumes.keys().cloned().collect::<Vec<_>>() {
            let allow = format!("annotate pod {name} retcd.io/allow-stop");
            if status.says(&allow) || refusal.contains(&allow) {
                self.allowed_stops.push(name.clone());
            }

            if status.says(&format!("`kubectl etcd promote {name}`")) && self.orders.is_empty() {
                return self.order_member(&name);
            }

            if status.says(&format!("no longer needed, delete the PVC {name}")) {
                return self.delete_claim(&name);
            }

            let problem = status.condition("Degraded").message.split(&format!("{name}: ")).nth(1);
            if problem
                .and_then(|text| text.split("demo-").next())
                .is_some_and(|text| text.contains("delete the PVC"))
            {
                return self.delete_claim(&name);
            }
        }

        let is_named = |id: &u64| status.says(&format!("`etcdctl member remove {id:x}`"));
        let named = self
            .serving()
            .and_then(|cluster| self.clusters[cluster].peers.iter().find(|(id, _)| is_named(id)));
        if let Some(name) = named.map(|(_, row)| row.name.clone()) {
            return self.remove_by_hand(&name);
        }

        if status.says("delete the EtcdCluster and create it again") {
            return self.make_again();
        }

        if status.says("create the EtcdCluster again under another name") {
            // The existing PVCs keep the earlier name.
            self.volumes.clear();
            return self.make_again();
        }

        let world = self.world();
        let survivors = world.current().filter(|member| member.has_data() && member.answer.is_some());
        match survivors.max_by_key(|member| member.answer.as_ref().map(|answer| answer.raft_index)) {
            Some(member) if status.says("promote MEMBER") => self.order_member(&member.name),
            _ if status.says("an EtcdRestore") => self.order(Source::Archive),
            _ => {}
        }
    }

    /// Follows the advice that discards no data. Returns whether there was any.
    fn follow_harmless_advice(&mut self, status: &Status) -> bool {
        let is_named = |node: &&String| status.says(&format!("kubectl taint nodes {node} "));

        if status.says("remove spec.restore") {
            (self.restore, self.target) = (false, None);
        } else if status.says("revert the change")
            && self.pools.contains_key(&self.template)
            && !self.has_quorum()
        {
            self.edit();
            self.pools.remove(&self.template);
        } else if status.says("raise the quota") && self.admission.quota.is_some() {
            self.admission.quota = None;
        } else if status.says("correct the cause, or") && self.admission.policy.is_some() {
            self.admission.policy = None;
        } else if status.says("free resources on the nodes") {
            self.end_shortage();
        } else if status.says("`kubectl etcd restart demo`") {
            self.template += 1;
        } else if status.says("NetworkPolicy") && self.is_filtered {
            self.is_filtered = false;
        } else if status.says("check the network") && self.cut_link.is_some() {
            self.cut_link = None;
        } else if status.says("check its volume") && !self.faults.is_empty() {
            self.faults.clear();
        } else if status.says("set spec.size") {
            self.size = 3;
        } else if status.says("annotation retcd.io/fenced") {
            self.fenced.clear();
        } else if let Some(node) = self.dead_nodes.iter().find(is_named).cloned() {
            self.taint(&node);
        } else if status.says("delete this EtcdRestore") {
            self.orders.remove(0);
        } else {
            return false;
        }
        true
    }
}
