//! The simulated nodes. Each volume is tied to one, and the pods of a dead node stay until it returns or is tainted.

use operator::plan::{PodState, Run};

use super::admission::has_settings;
use super::{Process, Sim, crashed};

/// A pod that cannot terminate counts as stuck within this many turns.
const STUCK_TURNS: u64 = 18;

pub(super) const NO_ROOM: &str = "3 Insufficient memory";

/// Settings for which the nodes have too little memory. No dry run shows that.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    pub settings: u32,
    /// How many pods with these settings fit.
    pub room: usize,
}

impl Process {
    pub(super) fn waits_for_room(&self) -> bool {
        matches!(&self.state, PodState::Down(Some(failure)) if failure.text == NO_ROOM)
    }
}

impl Sim {
    pub(super) fn lacks_room(&self, template: &str) -> bool {
        let Some(Shortage { settings, room }) = self.shortage else { return false };
        let is_placed = |pod: &&Process| pod.state != PodState::Down(None) && !pod.waits_for_room();
        let placed = self.pods.values().filter(is_placed).filter(|pod| has_settings(&pod.template, settings));

        has_settings(template, settings) && placed.count() >= room
    }

    pub fn end_shortage(&mut self) {
        self.shortage = None;
        for pod in self.pods.values_mut().filter(|pod| pod.waits_for_room()) {
            pod.state = PodState::Down(None);
        }
    }

    /// Changes the spec so that it selects nodes on which no volume is yet.
    pub fn move_to_new_pool(&mut self) {
        self.edit();
        self.pools.insert(self.template, self.template);
    }

    /// Ties a new volume to the pool that its pod selects. Returns whether the pod can run where its volume is.
    pub(super) fn bind_to_pool(&mut self, name: &str) -> bool {
        let settings = match self.pods[name].run {
            Run::Restore => Some(self.template),
            _ => self.settings_of(name),
        };
        let selected = settings.and_then(|settings| self.pools.get(&settings).copied());
        let Some(disk) = self.volumes.get_mut(name) else { return true };

        let bound = *disk.pool.get_or_insert(selected.unwrap_or(0));
        selected.is_none_or(|selected| selected == bound)
    }

    pub fn node_of(&self, name: &str) -> Option<&String> {
        self.volumes.get(name)?.node.as_ref()
    }

    pub(super) fn next_node(&mut self) -> Option<String> {
        let position = self.nodes.iter().position(|node| !self.dead_nodes.contains(node))?;
        self.nodes.rotate_left(position + 1);
        self.nodes.last().cloned()
    }

    pub(super) fn is_on_dead_node(&self, name: &str) -> bool {
        self.node_of(name).is_some_and(|node| self.dead_nodes.contains(node))
    }

    pub(super) fn is_cut(&self, one: u64, other: u64) -> bool {
        self.cut_link.is_some_and(|ends| ends == [one, other] || ends == [other, one])
    }

    fn pods_on(&self, node: &str) -> Vec<String> {
        self.pods.keys().filter(|name| self.node_of(name).is_some_and(|own| own == node)).cloned().collect()
    }

    pub fn power_off(&mut self, node: &str) {
        self.dead_nodes.push(node.to_owned());
        for name in self.pods_on(node) {
            if matches!(self.pods[&name].state, PodState::Running { .. }) {
                self.hang_node(&name);
            }
        }
    }

    pub fn power_on(&mut self, node: &str) {
        self.dead_nodes.retain(|dead| dead != node);
        for name in self.pods_on(node) {
            let pod = self.pods.get_mut(&name).expect("it exists");
            pod.is_dead = false;

            match pod.state {
                PodState::Leaving { .. } => self.lose_pod(&name),
                PodState::Ended { .. } => {}
                PodState::Running { .. } if pod.run != Run::Member => {
                    pod.state = crashed("the node has restarted")
                }
                _ => pod.state = PodState::Down(None),
            }
        }
    }

    /// Applies the taint `out-of-service`.
    pub fn taint(&mut self, node: &str) {
        for name in self.pods_on(node) {
            if self.pods[&name].is_dead {
                self.lose_pod(&name);
            }
        }
    }

    pub(super) fn mark_stuck_pods(&mut self) {
        for pod in self.pods.values_mut() {
            if let PodState::Leaving { stuck } = &mut pod.state {
                *stuck |= self.turns.is_multiple_of(STUCK_TURNS);
            }
        }
    }
}
