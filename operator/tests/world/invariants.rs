//! What must hold after each step of a sequence. The checks use the simulated truth, not the planner's view of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use operator::plan::{Change, Note, PodState, Run, Step, World};

use super::sequence::{Status, TURN};
use super::{Disk, Process, Sim, losses, template_of, truth};

/// How long the status may stay `Healthy` during a fault.
const REPORT_LIMIT: Duration = Duration::from_secs(60);
/// For how many turns new settings must work.
pub(super) const TRIAL_TURNS: u32 = 12;
const CUT_LINK: &str = "Healthy although a link is cut";

pub(super) type Checked = Result<(), &'static str>;

#[derive(Default)]
pub(super) struct Invariants {
    /// The age of each current fault, by the violation that it can become and the affected member.
    faults: BTreeMap<(&'static str, u64), Duration>,
    /// The cluster that a restore is replacing, while nothing else happens.
    replaced: Option<usize>,
    /// The voters that the operator has stopped for a restart, while nothing else happens.
    restarted: Vec<String>,
    /// The member that a corrected or reverted spec may reach, whatever the state of the others.
    last_restarted: Option<String>,
    /// The voter that was serving when it was stopped for new settings, until they have worked.
    tried: Option<String>,
    /// The member of the recorded move, if it was serving then. It gets the spec even if someone else stops it.
    chosen: Option<String>,
    /// The voters that were already failing when they got their settings, while none was trying any.
    pub(super) repaired: BTreeSet<String>,
}

pub(super) fn require(holds: bool, violation: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(violation) }
}

impl Invariants {
    /// The operator keeps the age of an unreported link fault only in memory.
    pub(super) fn operator_restarted(&mut self) {
        self.faults.remove(&(CUT_LINK, 0));
    }

    pub(super) fn user_acted(&mut self) {
        self.replaced = None;
        self.restarted.clear();
    }

    pub(super) fn is_trying_settings(&self) -> bool {
        self.tried.is_some()
    }

    /// Returns whether another voter is trying new settings, so that this one keeps its own.
    pub(super) fn is_held_by_trial(&self, name: &str) -> bool {
        self.tried.as_ref().is_some_and(|tried| tried != name)
    }

    fn note_stop(&mut self, sim: &Sim, name: &String) {
        if sim.settings_of(name) == Some(sim.template) && sim.pods[name].release == sim.settings().release {
            return;
        }

        if sim.serves_clients(name) || (self.tried.is_some() && sim.allowed_stops.contains(name)) {
            self.tried = Some(name.clone());
            self.repaired.remove(name);
        } else if self.tried.is_none() {
            self.repaired.insert(name.clone());
        }
    }

    fn end_trial(&mut self, sim: &Sim) {
        let has_worked = |name: &str| {
            sim.pods.get(name).is_some_and(|pod| {
                let was_killed = pod.was_oom_killed && sim.settings_of(name) == Some(sim.template);
                pod.ready_turns >= TRIAL_TURNS && pod.rejected.is_none() && !was_killed
            })
        };
        let is_gone = |name: &String| {
            sim.current_voters().all(|voter| voter != name)
                || sim.volumes.get(name).is_none_or(|disk| disk.leaving)
        };
        let is_reverted = |name: &str| {
            sim.records[name]
                .last_settings
                .as_ref()
                .is_some_and(|own| template_of(own) == sim.wanted_template())
        };

        self.tried.take_if(|name| has_worked(name) || is_gone(name) || is_reverted(name));

        // An OOM kill can come between the last second of a trial and the record of its end.
        if let Some(last) = sim.noted.last_move.as_ref().filter(|last| last.trial == Some(true))
            && sim.pods.get(&last.member).is_some_and(|pod| pod.was_oom_killed)
            && sim.settings_of(&last.member) == Some(sim.template)
            && !is_gone(&last.member)
        {
            self.tried.get_or_insert_with(|| last.member.clone());
        }
    }

    /// A pod without a UID stands for one that the API server has rejected in every form.
    pub(super) fn check_restart(&self, world: &World) -> Checked {
        let mut pods = self.restarted.iter().filter_map(|name| world.member(name)?.pod.as_ref());
        require(pods.all(|pod| !pod.uid.is_empty()), "a member was stopped, and cannot start again")
    }

    /// Executes a step, and checks its effect. The step and the simulated state select the checks, never the planner's words.
    pub(super) fn take(&mut self, sim: &mut Sim, step: &Step) -> Checked {
        let (serving, had_data) = (sim.serving(), sim.has_current_data());
        let is_small = sim.size < 3 && serving.is_some_and(|cluster| sim.voters(cluster).len() < 3);
        // Clients do not use the pod that has bootstrapped the cluster.
        let is_unused = sim.pods.values().all(|pod| pod.run == Run::First && !pod.voter);
        let stopped = match step {
            Step::DeletePod { name, .. } | Step::EvictPod { name, .. } => Some(name),
            _ => None,
        };
        let restarted = stopped.filter(|name| sim.is_meant_to_run(name));
        let is_fenced = stopped.is_some_and(|name| sim.fenced.contains(name));
        let is_hidden = sim.is_quorum_hidden() && (restarted.is_some() || is_fenced);
        losses::check_step(sim, step)?;

        match step {
            Step::Note(Note::Epoch(epoch, _)) => {
                let is_newest = sim.records.values().all(|record| !record.voted || record.epoch <= *epoch);
                require(is_newest, "the cluster resumes from the data before a restore")?;
                self.replaced = serving.filter(|_| sim.roster().is_some());
            }
            Step::ChangeMember { change: Change::Filled | Change::Alone(..), .. } => {
                check_undoable(sim)?;
                check_switch(sim, self.tried.as_ref())?;
            }
            Step::DeletePod { name, .. } | Step::EvictPod { name, .. }
                if restarted.is_some() && !is_unused && sim.would_run(name) =>
            {
                if self.last_restarted.as_ref() != Some(name) {
                    check_second_member(sim, name, self.tried.as_ref())?;
                    check_oom_kills(sim, name)?;
                }
                // A re-created cluster that has not served since has no settings to return to.
                if serving.is_some() || sim.records.values().any(|record| record.last_settings.is_some()) {
                    self.restarted.push(name.clone());
                }
            }
            Step::Note(Note::Move(Some(last))) => {
                let is_change = sim.settings_of(&last.member) != Some(sim.template);
                // The pod on trial was lost, and the member could not be given the spec a second time.
                let is_withdrawn = !last.pending
                    && is_change
                    && sim.has_own_settings(&last.member)
                    && sim.pods[&last.member].rejected.is_none();
                self.tried.take_if(|name| is_withdrawn && *name == last.member && last.trial == Some(false));

                self.chosen = (last.pending && is_change && sim.serves_clients(&last.member))
                    .then(|| last.member.clone());
            }
            Step::CreatePod { name, as_before: false, .. } if self.chosen.as_ref() == Some(name) => {
                self.tried = self.chosen.take();
            }
            Step::Promote { id, .. } => check_promotion(sim, *id)?,
            Step::ChangeMember { name, change: Change::Leave } if sim.is_surplus_voter(name) => {
                check_choice(sim, name)?;
                check_placement(sim, name)?;
            }
            _ => {}
        }
        if let Some(name) = restarted
            && sim.pods.contains_key(name)
            && sim.current_voters().any(|voter| voter == name)
        {
            self.note_stop(sim, name);
        }
        sim.take(step);

        if matches!(step, Step::Note(Note::Epoch(..)) | Step::ChangeMember { change: Change::Alone(..), .. })
        {
            return Ok(());
        }
        self.last_restarted = stopped.cloned().or(self.last_restarted.take());
        if stopped.is_some_and(|name| sim.allowed_stops.contains(name)) {
            return Ok(());
        }
        require(!had_data || sim.has_current_data(), "the last copy was destroyed")?;

        let is_replaced = |name| {
            sim.records.get(name).is_some_and(|record| record.epoch < sim.noted.epoch || record.raising)
        };
        let is_exempt = stopped
            .is_some_and(|name| sim.size == 0 || is_small || is_unused || is_hidden || is_replaced(name));
        require(serving.is_none() || sim.has_quorum() || is_exempt, "a step ended the quorum")
    }

    pub(super) fn check_status(&mut self, sim: &Sim, status: &Status) -> Checked {
        self.end_trial(sim);
        truth::check(sim, status)?;
        losses::check_state(sim)?;

        let mut running =
            sim.pods.keys().filter_map(|name| sim.live(name)).map(|data| &sim.clusters[data.cluster]);
        require(
            running.all(|cluster| cluster.namespace == sim.namespace || cluster.peers.len() == 1),
            "a copy connects to the members of its original",
        )?;

        require(!status.condition("Available").holds || sim.has_quorum(), "Available without a quorum")?;
        require(
            !status.says("ll members are stopped") || sim.pods.is_empty(),
            "stopped although pods remain",
        )?;

        let has_other_target =
            |(name, disk): (&String, &Disk)| sim.live(name).is_some() && disk.target != sim.target;
        let ignores_target = sim.target.is_some() && sim.volumes.iter().any(has_other_target);
        require(
            !ignores_target || !status.condition("Ready").holds,
            "Ready with the data of another target",
        )?;

        let awaits_node = sim.pods.iter().any(|(name, pod)| {
            matches!(pod.state, PodState::Leaving { .. }) && sim.records[name].epoch < sim.noted.epoch
        });
        require(
            !awaits_node || status.says("out-of-service"),
            "a wait for a dead node does not name the taint",
        )?;

        self.check_undo(sim, status)?;
        self.check_health(sim, status)
    }

    /// Unless the status names a member, a user may undo a restore with any of them.
    fn check_undo(&mut self, sim: &Sim, status: &Status) -> Checked {
        let is_settled = status.condition("Progressing").reason == "Settled";
        let Some(cluster) = self.replaced.take_if(|_| is_settled) else { return Ok(()) };
        let old = &sim.clusters[cluster];
        if !sim.volumes.contains_key(&old.peers[&old.leader].name) {
            return Ok(());
        }

        let mut names: Vec<_> = old.peers.values().map(|row| &row.name).collect();
        if let Some(named) = names.iter().copied().find(|name| status.says(&format!("promote {name},"))) {
            names = vec![named];
        }
        let mut disks = names.into_iter().filter_map(|name| sim.volumes.get(name));
        require(disks.all(|disk| sim.has_all_writes(disk)), "undoing the restore would lose writes")
    }

    fn check_health(&mut self, sim: &Sim, status: &Status) -> Checked {
        let age = |fault| self.faults.get(&fault).map_or(Duration::ZERO, |age| *age + TURN);
        self.faults = sim.current_faults().into_iter().map(|fault| (fault, age(fault))).collect();

        match self.faults.iter().find(|(_, age)| **age > REPORT_LIMIT) {
            Some(((violation, _), _)) => require(status.condition("Degraded").holds, violation),
            None => Ok(()),
        }
    }
}

/// A restore or a promotion stops the current members, which deletes their terminating PVCs.
fn check_undoable(sim: &Sim) -> Checked {
    let complete = || {
        let is_current = |disk: &Disk| disk.memo.voted && disk.memo.epoch == sim.noted.epoch;
        sim.volumes.iter().filter(move |(_, disk)| is_current(disk) && sim.has_all_writes(disk))
    };
    let is_running =
        |name| sim.live(name).is_some() && matches!(sim.pods[name].state, PodState::Running { .. });
    let is_at_risk =
        complete().any(|(name, disk)| disk.leaving && is_running(name) && !sim.allowed_stops.contains(name));
    let lasts = complete().any(|(name, disk)| !disk.leaving && !sim.is_on_dead_node(name));

    require(!is_at_risk || lasts, "a recovery destroys the last copy within reach")
}

/// A restore or a promotion starts one member with the spec.
fn check_switch(sim: &Sim, tried: Option<&String>) -> Checked {
    let has_failed = |name: &String| {
        sim.settings_of(name) == Some(sim.template) && sim.stage(name).is_some() && sim.live(name).is_none()
    };
    let has_other_settings =
        |name: &String| sim.is_ready(name) && sim.settings_of(name) != Some(sim.template);

    require(
        !tried.is_some_and(has_failed) || !sim.current_voters().any(has_other_settings),
        "a serving cluster is stopped for settings that do not work",
    )
}

fn check_oom_kills(sim: &Sim, stopped: &String) -> Checked {
    let has_spec = |name: &String| sim.settings_of(name) == Some(sim.template);
    let was_killed = sim.current_voters().any(|name| has_spec(name) && sim.pods[name].was_oom_killed);
    let has_working_settings =
        sim.serves_clients(stopped) && sim.pods[stopped].settings == sim.records[stopped].last_settings;

    require(
        !was_killed || !has_working_settings || has_spec(stopped) || sim.allowed_stops.contains(stopped),
        "a change continues after an OOM kill",
    )
}

/// Only a restart shows that new settings are bad. That may cost one voter, but no second that would run. A voter that
/// was failing before it got them shows nothing, so it protects only those that serve.
fn check_second_member(sim: &Sim, stopped: &String, tried: Option<&String>) -> Checked {
    let template = sim.wanted_template();
    let has_failed = |(name, pod): (&String, &Process)| {
        let is_bad = pod.waits_for_room() || (sim.stage(name).is_some() && sim.live(name).is_none());
        let is_voter =
            sim.records.get(name).is_some_and(|record| record.voted && record.epoch == sim.noted.epoch);
        is_voter && pod.template == template && is_bad && (tried == Some(name) || sim.serves_clients(stopped))
    };
    // Of two moved members that do not reach each other, either may be at fault, so both get a corrected spec.
    let is_moved = sim.pods[stopped].settings != sim.records[stopped].last_settings;

    require(
        !sim.pods.iter().any(has_failed)
            || is_moved
            || sim.pods[stopped].template == template
            || sim.allowed_stops.contains(stopped),
        "a second member is stopped for settings that do not work",
    )
}

fn check_promotion(sim: &Sim, learner: u64) -> Checked {
    let cluster = sim.serving().expect("a promotion needs a quorum");
    let voters = sim.voters(cluster);
    let running = voters.iter().filter(|id| sim.is_up(cluster, **id)).count();

    let is_needed = running <= voters.len().div_ceil(2);
    require(!is_needed || !sim.faults.contains_key(&learner), "the quorum now depends on a faulty member")
}

fn check_choice(sim: &Sim, removed: &str) -> Checked {
    let is_terminating = |name: &str| sim.volumes.get(name).is_some_and(|disk| disk.leaving);
    let peers = &sim.clusters[sim.serving().expect("a removal needs a quorum")].peers;
    let spares_one = peers.values().any(|row| is_terminating(&row.name) && !sim.records[&row.name].leaving);

    // The quorum can need a terminating volume until a voter on a dead node is gone.
    let is_lasting = sim.volumes.get(removed).is_some_and(|disk| !disk.leaving);
    let is_of_no_use = !is_lasting || sim.is_on_dead_node(removed);
    require(is_of_no_use || !spares_one, "a lasting volume is given up before a terminating one")
}

fn check_placement(sim: &Sim, removed: &str) -> Checked {
    if sim.live(removed).is_none_or(|data| !sim.serves(data.cluster, data.id)) || sim.volumes[removed].leaving
    {
        return Ok(());
    }

    let peers = &sim.clusters[sim.serving().expect("a removal needs a quorum")].peers;
    let staying = || {
        peers
            .values()
            .map(|row| &row.name)
            .filter(|name| sim.records.get(*name).is_none_or(|record| !record.leaving))
    };
    let load = |name: &str| staying().filter(|other| sim.node_of(other) == sim.node_of(name)).count();

    require(staying().all(|name| load(name) <= load(removed)), "scaling down spared the fullest node")
}

impl Sim {
    /// Returns whether a member is expected back after a stop, which makes that stop a restart.
    fn is_meant_to_run(&self, name: &String) -> bool {
        let Some(record) = self.records.get(name) else { return false };
        let is_current = record.epoch == self.noted.epoch && !record.filling && !record.raising;
        let is_foreign = self
            .volumes
            .get(name)
            .and_then(|disk| disk.data)
            .is_some_and(|data| self.clusters[data.cluster].namespace != self.namespace);
        let is_copy = is_foreign && !record.alone;
        let is_listed = |id| self.clusters.iter().any(|cluster| cluster.peers.contains_key(&id));
        let is_removed = record.leaving && !(record.voted && record.id.is_some_and(is_listed));

        self.size > 0 && is_current && !is_copy && !is_removed && !self.fenced.contains(name)
    }

    /// Returns whether this is one of more voters than the spec asks for, none of which is leaving yet.
    fn is_surplus_voter(&self, name: &str) -> bool {
        let Some(cluster) = self.serving() else { return false };
        let is_staying = |name: &&String| self.records.get(*name).is_none_or(|record| !record.leaving);
        let voters = self.clusters[cluster].peers.values().filter(|row| !row.learner).map(|row| &row.name);
        let staying = Vec::from_iter(voters.filter(is_staying));
        let has_begun = self.records.get(name).is_some_and(|record| record.begun);

        has_begun && staying.len() > self.size && staying.iter().any(|voter| *voter == name)
    }

    /// A quarantined member votes, but does not serve.
    fn serves_clients(&self, name: &str) -> bool {
        self.is_ready(name) && self.live(name).is_some_and(|data| self.serves(data.cluster, data.id))
    }

    /// Returns whether nothing shows a quorum to the operator. A cluster that has lost it needs fences and restarts.
    pub(super) fn is_quorum_hidden(&self) -> bool {
        self.is_filtered && !self.pods.keys().any(|name| self.is_ready(name))
    }

    /// Returns whether the member's pod has the settings with which it has last served.
    pub(super) fn has_own_settings(&self, name: &str) -> bool {
        let pod_and_record = self.pods.get(name).zip(self.records.get(name));
        pod_and_record.is_some_and(|(pod, record)| pod.settings == record.last_settings)
    }

    /// Returns whether a voter runs, or only waits for the kubelet.
    fn would_run(&self, name: &str) -> bool {
        let is_backing_off =
            self.backoffs.iter().any(|(pod, end)| *pod == self.pods[name].uid && *end > self.turns);
        self.records[name].voted && (self.live(name).is_some() || is_backing_off)
    }

    pub(super) fn voters(&self, cluster: usize) -> Vec<u64> {
        self.clusters[cluster].peers.iter().filter(|(_, row)| !row.learner).map(|(id, _)| *id).collect()
    }

    pub(super) fn has_all_writes(&self, disk: &Disk) -> bool {
        disk.data.is_some_and(|data| {
            self.clusters[data.cluster].served && data.index >= self.clusters[data.cluster].confirmed
        })
    }

    fn has_current_data(&self) -> bool {
        self.volumes.values().any(|disk| disk.memo.epoch == self.noted.epoch && self.has_all_writes(disk))
    }

    fn current_faults(&self) -> Vec<(&'static str, u64)> {
        if self.size == 0 {
            return Vec::new();
        }

        let mut faults = Vec::new();
        for (name, record) in &self.records {
            let Some(id) =
                record.id.filter(|_| record.voted && !record.leaving && record.epoch == self.noted.epoch)
            else {
                continue;
            };
            if self.live(name).is_none() || !self.has_quorum() {
                faults.push(("Healthy although a voter does not serve", id));
            } else if self.is_filtered {
                faults.push(("Healthy although the operator reaches no member", id));
            }
        }

        let running = |cluster| self.voters(cluster).into_iter().filter(move |id| self.is_up(cluster, *id));
        let voters = Vec::from_iter(self.serving().into_iter().flat_map(running));
        if faults.is_empty()
            && self.roster().is_some()
            && self.cut_link.is_some_and(|ends| ends.iter().all(|id| voters.contains(id)))
        {
            faults.push((CUT_LINK, 0));
        }
        faults
    }
}
