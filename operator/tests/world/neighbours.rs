//! What quotas, policies, GitOps and backup tools do to a cluster.

use operator::plan::{PodFailureKind, PodState, Run};

use super::admission::Policy;
use super::nodes::Shortage;
use super::{Random, Sim};

/// For how many turns the kubelet waits before it restarts a container.
const BACKOFF_TURNS: u64 = 6;

impl Sim {
    /// Does one such thing, and describes it.
    pub(super) fn interfere(&mut self, random: &mut Random, kinds: usize) -> String {
        let name = self.pods.keys().nth(random.below(self.pods.len().max(1))).cloned();

        match (random.below(kinds), name) {
            (0 | 1, _) => {
                self.template += 1;
                self.admission.large.extend((random.below(3) > 0).then_some(self.template));
                self.admission.quota = Some(self.quota_used() + random.below(3));
                format!("change the settings under {:?}", self.admission)
            }
            (2 | 3, _) => {
                self.template += 1;
                let new = self.template;
                let volumes = if new.is_multiple_of(2) { Policy::Volumes } else { Policy::VolumeDeletions };
                let policies =
                    [Policy::Settings(new), Policy::SettingsUnlessDryRun(new), Policy::Pods, volumes];
                self.admission.policy = Some(policies[random.below(policies.len())]);
                format!("change the settings under {:?}", self.admission)
            }
            (4 | 5 | 13..=17, Some(name)) => {
                self.crash(&name);
                format!("kill the process of {name}")
            }
            (6, Some(name)) if self.volumes.get(&name).is_some_and(|disk| !disk.leaving) => {
                self.lose_pod(&name);
                format!("delete the pod {name}")
            }
            (7, Some(name)) => {
                self.edited_urls.extend(self.live(&name).map(|data| data.id));
                format!("give {name} another peer URL")
            }
            (8, Some(name)) => {
                self.pods.get_mut(&name).expect("it exists").voter = false;
                format!("remove the role label of {name}")
            }
            (9, _) => {
                self.move_volumes();
                "move the volumes to another namespace".to_owned()
            }
            (10, _)
                if self.volumes.len() == 1
                    && self.clusters.iter().all(|cluster| cluster.peers.len() == 1) =>
            {
                self.move_volumes();
                self.forget_namespaces();
                "move a volume of an earlier release to another namespace".to_owned()
            }
            (18..=22, _) => {
                self.template += 1;
                self.shortage = Some(Shortage { settings: self.template, room: random.below(2) });
                format!("change the settings under {:?}", self.shortage)
            }
            (23 | 24, _) => {
                self.copy_volumes();
                let is_old = random.below(2) == 0;
                if is_old {
                    self.forget_namespaces();
                }
                format!("copy the volumes to another namespace, from an earlier release: {is_old}")
            }
            _ => {
                self.make_again();
                "prune the cluster, and apply it again".to_owned()
            }
        }
    }

    /// Kills a member that the kubelet is going to restart.
    pub fn crash(&mut self, name: &str) {
        self.crash_for(name, BACKOFF_TURNS);
    }

    pub fn crash_for(&mut self, name: &str, turns: u64) {
        let Some(pod) = self.pods.get(name) else { return };
        if pod.run == Run::Member && !pod.is_dead && matches!(pod.state, PodState::Running { .. }) {
            self.backoffs.push((pod.uid, self.turns + turns));
            self.fail(name, PodFailureKind::Crash);
            self.pods.get_mut(name).expect("it exists").ready_turns = 0;
        }
    }

    /// Keeps a new pod from starting for some turns.
    pub fn start_slowly(&mut self, name: &str, turns: u64) {
        self.backoffs.push((self.pods[name].uid, self.turns + turns));
        self.fail(name, PodFailureKind::Image);
    }

    pub(super) fn end_backoffs(&mut self) {
        for pod in self.pods.values_mut() {
            if self.backoffs.contains(&(pod.uid, self.turns)) && matches!(pod.state, PodState::Down(_)) {
                pod.state = PodState::Down(None);
            }
        }
    }

    /// Continues in a new namespace, with the volumes or with copies whose originals the operator does not see.
    pub fn move_volumes(&mut self) {
        self.make_again();
        self.namespace += 1;
    }

    /// Continues in a new namespace, with copies of the volumes. The operator also sees the originals.
    pub fn copy_volumes(&mut self) {
        for disk in self.volumes.values_mut().filter(|disk| disk.memo.volume.is_some()) {
            disk.original.get_or_insert(self.namespace);
        }
        self.move_volumes();
    }

    /// Makes the PVCs look like those of release 0.6.0.
    pub fn forget_namespaces(&mut self) {
        self.volumes.values_mut().for_each(|disk| disk.namespace = None);
    }
}
