//! The oracle for edits: etcd in a StatefulSet with the policy `Parallel`, rolling updates and `minReadySeconds: 60`.

use super::flaws::{Flaw, Stage};
use super::invariants::TRIAL_TURNS;

/// For how many turns a pod must be ready before the next is replaced, which includes the steps of the operator.
const PACE_TURNS: u32 = TRIAL_TURNS + 4;

pub(super) struct StatefulSet {
    /// In the order in which they are updated.
    pods: Vec<Pod>,
}

struct Pod {
    name: String,
    settings: u32,
    age: u64,
    ready_turns: u32,
    /// The number of turns until the kubelet restarts its crashed container.
    backoff: u64,
}

impl StatefulSet {
    /// Returns one StatefulSet for each member that an update could begin with. Which of them keeps its quorum can be a
    /// matter of luck, so only what they all achieve is required of the operator.
    pub(super) fn in_each_order(names: &[String], settings: u32) -> Vec<Self> {
        let pod =
            |name: &String| Pod { name: name.clone(), settings, age: 1, ready_turns: PACE_TURNS, backoff: 0 };
        let beginning_with = |first| names.iter().cycle().skip(first).take(names.len()).map(pod).collect();

        (0..names.len()).map(|first| Self { pods: beginning_with(first) }).collect()
    }

    pub(super) fn crash(&mut self, name: &str, turns: u64) {
        self.pods.iter_mut().filter(|pod| pod.name == name).for_each(|pod| pod.backoff = turns);
    }

    pub(super) fn has_quorum(&self, flaws: &[Flaw]) -> bool {
        self.pods.iter().filter(|pod| pod.is_up(flaws)).count() > self.pods.len() / 2
    }

    /// Replaces the first outdated pod, if all pods before it are ready.
    pub(super) fn turn(&mut self, spec: u32, flaws: &[Flaw]) {
        for pod in &mut self.pods {
            pod.age += 1;
            pod.backoff = pod.backoff.saturating_sub(1);
        }

        let has_quorum = self.has_quorum(flaws);
        for pod in &mut self.pods {
            pod.ready_turns = if has_quorum && pod.is_up(flaws) { pod.ready_turns + 1 } else { 0 };
        }

        for pod in &mut self.pods {
            if pod.settings != spec {
                *pod = Pod { name: pod.name.clone(), settings: spec, age: 0, ready_turns: 0, backoff: 0 };
            }
            if pod.ready_turns < PACE_TURNS {
                return;
            }
        }
    }
}

impl Pod {
    fn is_up(&self, flaws: &[Flaw]) -> bool {
        let works = match flaws.iter().find(|flaw| flaw.settings == self.settings && flaw.affects(&self.name))
        {
            None => true,
            Some(Flaw { stage: Stage::ServesFor(turns), .. }) => self.age <= *turns,
            Some(_) => false,
        };
        works && self.age > 0 && self.backoff == 0
    }
}
