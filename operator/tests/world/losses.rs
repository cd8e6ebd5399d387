//! What can lose writes or grant access unnoticed: an operator that is down at the wrong moment, manifests that are applied
//! again, and restored accounts. The checks use only the simulated state.

use operator::plan::{Change, Note, Source, Step};

use super::invariants::{Checked, require};
use super::{Random, Sim};

/// The operator reaches the accounts in only one of this many turns.
const ACCOUNT_TURNS: u64 = 3;

impl Sim {
    /// Does one such thing, and describes it.
    pub(super) fn risk_loss(&mut self, random: &mut Random) -> String {
        match random.below(4) {
            0 => {
                self.make_again();
                "prune the cluster, and apply it again".to_owned()
            }
            1 if self.has_inherited_data => {
                self.replay_order(Source::Archive);
                "apply a finished EtcdRestore again".to_owned()
            }
            2 => {
                self.move_volumes();
                "move the volumes to another namespace".to_owned()
            }
            _ => {
                let nodes =
                    Vec::from_iter(self.current_voters().filter_map(|name| self.node_of(name)).cloned());
                let lost = Vec::from_iter(nodes.into_iter().rev().take(2).filter(|node| node != "spare"));
                for node in &lost {
                    if !self.dead_nodes.contains(node) {
                        self.power_off(node);
                    }
                }

                self.order(Source::Archive);
                format!("power off {lost:?}, and restore")
            }
        }
    }

    /// Lets some turns pass without the operator, in which nodes fail and return.
    pub(super) fn miss_turns(&mut self, random: &mut Random) -> String {
        let dead = self.dead_nodes.clone();
        let leader = self.leader().and_then(|name| self.node_of(&name).cloned());

        match (random.below(3), leader) {
            (0, Some(node)) if node != "spare" && !dead.contains(&node) => self.power_off(&node),
            (returns_for_good, _) => {
                dead.iter().for_each(|node| self.power_on(node));
                (0..3).for_each(|_| self.tick());
                if returns_for_good == 0 {
                    dead.iter().for_each(|node| self.power_off(node));
                }
            }
        }
        (0..3).for_each(|_| self.tick());
        format!("the operator is down, and the dead nodes change from {dead:?} to {:?}", self.dead_nodes)
    }

    /// Creates an EtcdRestore with a recovery target that has already run for an earlier EtcdCluster.
    pub fn replay_order(&mut self, source: Source) {
        self.order(source);
        self.replayed_orders.extend(self.orders.last().map(|(id, _)| id.clone()));
    }

    pub(super) fn is_switching(&self) -> bool {
        let stops =
            |name: &String| self.records.get(name).is_some_and(|record| record.epoch != self.noted.epoch);
        self.pods.keys().any(stops)
    }

    pub(super) fn is_retired(&self, name: &str) -> bool {
        let both = self.records.get(name).zip(self.volumes.get(name));
        both.is_some_and(|(record, disk)| record.leaving && disk.retired == Some(record.epoch))
    }

    pub(super) fn has_served_since(&self, order: &str) -> bool {
        let order: u64 = order.parse().expect("it is a number");
        self.pods.iter().any(|(name, pod)| pod.last_ready >= order && !self.is_ready(name))
    }

    /// Stands in for the end of a reconcile.
    pub(super) fn apply_accounts(&mut self) {
        let is_reached = self.roster().is_some() && self.turns.is_multiple_of(ACCOUNT_TURNS);
        if let Some(cluster) = self.serving()
            && is_reached
            && !self.refuses_accounts
        {
            self.clusters[cluster].has_removed_accounts = false;
            self.noted.awaits_accounts = false;
        }
    }

    /// Returns the pods that the client Service sends requests to.
    pub fn selected_pods(&self) -> Vec<&String> {
        self.pods.keys().filter(|name| self.pods[*name].voter && self.is_ready(name)).collect()
    }
}

pub(super) fn check_state(sim: &Sim) -> Checked {
    let mut selected = sim.selected_pods().into_iter().filter_map(|name| sim.live(name));
    require(
        selected.all(|data| !sim.clusters[data.cluster].has_removed_accounts),
        "the Service selects a member that has removed accounts",
    )?;

    let mut running = sim.pods.keys().filter_map(|name| sim.live(name));
    require(
        !sim.has_backup || running.all(|data| sim.clusters[data.cluster].namespace == sim.namespace),
        "a copy uploads to the archive of its original",
    )?;

    let is_decided = |name: &String| !sim.is_switching() && sim.records[name].epoch + 1 == sim.noted.epoch;
    let marked =
        sim.records.iter().filter(|(name, record)| record.last_led == Some(record.epoch) && is_decided(name));
    let mut disks = marked.filter_map(|(name, _)| sim.volumes.get(name));
    require(disks.all(|disk| sim.has_all_writes(disk)), "the member for undoing a restore lacks writes")
}

pub(super) fn check_step(sim: &Sim, step: &Step) -> Checked {
    match step {
        Step::DeleteVolume { name, .. } => {
            let has_voted = sim.records.get(name).is_some_and(|record| record.voted);
            let has_data = sim.volumes.get(name).is_some_and(|disk| disk.data.is_some());
            let voters = sim.serving().map_or(0, |cluster| sim.voters(cluster).len());

            require(
                !has_voted || !has_data || (sim.size >= 3 && voters >= 2) || (sim.size == 0 && voters >= 3),
                "a volume is deleted although too few copies remain",
            )
        }
        Step::ChangeMember { change: Change::Filled | Change::Alone(..), .. } => {
            let is_replayed = sim.orders.first().is_some_and(|(id, _)| sim.replayed_orders.contains(id));
            require(!is_replayed || !sim.has_quorum(), "a finished restore runs again")
        }
        Step::Note(Note::Epoch(epoch, _)) if sim.lacks_restore_target => {
            let Some((order, Source::Archive)) = sim.orders.first() else { return Ok(()) };
            let restored = sim.records.iter().find(|(_, record)| {
                record.epoch == *epoch && record.restore.as_ref() == Some(order) && !record.leaving
            });
            let data = restored.and_then(|(name, _)| sim.volumes.get(name)?.data);

            require(
                sim.replayed_orders.contains(order)
                    || data.is_none_or(|data| sim.clusters[data.cluster].downloaded_writes == sim.written),
                "a restore of the newest state discards writes",
            )
        }
        _ => Ok(()),
    }
}
