//! Follows the advice of each refusal until one cluster serves. Without advice, it follows the disaster recovery page.

use std::time::Instant;

use anyhow::{Context, bail};

use super::drill::SNAPSHOT;
use super::node::{ETCD_ERROR, Refusal};
use super::observation::Observation;
use super::outcome::{Fault, Outcome};
use super::procedure::{Identity, Incident, NODES, Restore, Wanted};
use super::site::{Site, TIMEOUT};

/// Two remedies for each member must be enough.
const MAX_REMEDIES: usize = 2 * NODES;
const FRESH_SNAPSHOT: &str = "fresh.db";

pub struct Recovery<'a> {
    pub site: &'a mut Site,
    pub incident: &'a Incident,
    pub outcome: &'a mut Outcome,
}

impl Recovery<'_> {
    /// Returns once the enabled members are one cluster. Members that must be replaced are left stopped, and
    /// [`Site::grow`] completes their replacement.
    pub fn run(&mut self) -> anyhow::Result<()> {
        for _ in 0..=MAX_REMEDIES {
            let seen = Observation::settled(self.site, self.incident.follows_manual())?;
            if seen.is_healthy() {
                return Ok(());
            }
            self.outcome.needed_help = true;

            // A reason code comes with more specific advice than one of etcd's errors.
            let refusal = seen.refusals.iter().min_by_key(|(_, refusal)| refusal.reason == ETCD_ERROR);
            if seen.is_divergent() {
                let fault =
                    if self.is_second_cluster(&seen)? { Fault::SecondCluster } else { Fault::Divergent };
                self.outcome.add(fault, &seen);
                self.keep_wanted_side(&seen)?;
            } else if let Some((number, refusal)) = refusal {
                self.outcome.reasons.push(refusal.reason.clone());
                self.follow(*number, refusal, &seen)
                    .with_context(|| format!("advice for {}", refusal.reason))?;
            } else {
                self.outcome.add(Fault::Silent, &seen);
                self.keep_wanted_side(&seen)?;
            }
        }
        bail!("the cluster is not healthy after {MAX_REMEDIES} remedies")
    }

    fn is_second_cluster(&mut self, seen: &Observation) -> anyhow::Result<bool> {
        let [quorum, rest] = &seen.groups[..] else { return Ok(false) };
        if quorum.len() == 1 || !self.site.nodes[rest[0]].is_started_first {
            return Ok(false);
        }

        self.site.command(|site| {
            Ok(site.nodes[quorum[0]].client.cluster_id()? != site.nodes[rest[0]].client.cluster_id()?)
        })
    }

    fn follow(&mut self, number: usize, refusal: &Refusal, seen: &Observation) -> anyhow::Result<()> {
        self.site.note(&format!("following the advice of n{number}: {}", refusal.record.trim()));
        let keeps_own_data = self.site.nodes[number].is_wanted && self.wanted_group(seen).is_none();

        match refusal.reason.as_str() {
            "not-lost" | "address-in-use" | "unknown-members" if keeps_own_data => {
                self.stop_all_but(&[number])
            }
            "not-lost" => {
                self.restart(number, Some("--force-new-cluster=false"))?;
                self.site.await_members(&[number])
            }
            "left-out" if keeps_own_data => self.force_from(number),
            "cluster-running" | "other-cluster" | "restored-alone"
                if keeps_own_data || self.incident.takes_alternative =>
            {
                self.restore_all(seen)
            }
            "other-data"
                if self.wanted_group(seen).is_some_and(|group| group.len() > 1)
                    && !self.incident.takes_alternative =>
            {
                self.start_empty(number)
            }
            "other-data" => self.restore_all(seen),
            "outvoted" if keeps_own_data => {
                let preserved = self.site.nodes[number].member.data_dir().join("member/outvoted.db");
                std::fs::copy(preserved, self.site.dir.join(FRESH_SNAPSHOT))?;
                self.restore_all_from(FRESH_SNAPSHOT)
            }
            "lost-entries" => self.catch_up(number, seen),
            "emptied" | "restored-alone" | "cluster-running" | "other-cluster" | "address-in-use"
            | "unknown-members" | "left-out" | "outvoted" | "removed" | ETCD_ERROR => {
                self.replace(number, seen)
            }
            _ => {
                self.outcome.add(Fault::UnknownRefusal, format!("n{number}: {}", refusal.record.trim()));
                self.replace(number, seen)
            }
        }
    }

    fn wanted_group<'s>(&self, seen: &'s Observation) -> Option<&'s Vec<usize>> {
        seen.groups.iter().find(|group| group.iter().any(|number| self.site.nodes[*number].is_wanted))
    }

    /// Returns a member that serves the wanted data. Waits for one as long as a quorum can still form.
    fn source(&mut self, seen: &Observation) -> anyhow::Result<Option<usize>> {
        if let Some(group) = self.wanted_group(seen) {
            return Ok(Some(group[0]));
        }

        let since = Instant::now();
        let serving = |site: &Site| site.select(|node| node.is_wanted && node.has_served_since(since)).pop();
        self.site.watch(TIMEOUT, |site| {
            serving(site).is_some()
                || site.select(|node| node.is_wanted && node.refusal.is_none()).len() <= NODES / 2
        })?;
        Ok(serving(self.site))
    }

    fn restart(&mut self, number: usize, flag: Option<&str>) -> anyhow::Result<()> {
        self.site.note(&format!("restarting n{number} {}", flag.unwrap_or_default()));
        let node = &mut self.site.nodes[number];
        node.stop(false)?;
        flag.inspect(|flag| node.set_flag(flag));
        node.start()
    }

    fn stop_all_but(&mut self, kept: &[usize]) -> anyhow::Result<()> {
        self.site.note(&format!("stopping all members but {kept:?}"));
        for number in (0..NODES).filter(|number| !kept.contains(number)) {
            self.site.nodes[number].stop(false)?;
        }
        self.site.await_serving()
    }

    fn replace(&mut self, number: usize, seen: &Observation) -> anyhow::Result<()> {
        match self.source(seen)? {
            // The refusal has ended meanwhile.
            Some(_) if self.site.nodes[number].refusal.is_none() => Ok(()),
            Some(_) => self.site.nodes[number].stop(false),
            None => self.rebuild(),
        }
    }

    fn start_empty(&mut self, number: usize) -> anyhow::Result<()> {
        let initial = self.site.initial_cluster(0..NODES);
        let node = &mut self.site.nodes[number];
        node.stop(false)?;
        node.wipe()?;
        node.set_flag(&initial);

        self.restart(number, Some("--initial-cluster-state=existing"))?;
        self.site.await_members(&[number])
    }

    fn catch_up(&mut self, number: usize, seen: &Observation) -> anyhow::Result<()> {
        let Some(source) = self.source(seen)? else {
            let refusal = self.site.nodes[number].refusal.clone();
            let Some(refusal) = refusal.filter(|refusal| refusal.reason == "lost-entries") else {
                return Ok(());
            };
            return self.restart(number, Some(&refusal.override_flag.context("no override is logged")?));
        };
        if self.incident.takes_alternative {
            return self.replace(number, seen);
        }

        let leader = self.site.command(|site| site.leader(source))?;
        let follower = self.site.enabled().into_iter().find(|other| ![leader, number].contains(other));
        match follower.filter(|_| self.incident.is_graceful) {
            Some(follower) => self.site.move_leader(follower)?,
            None => self.restart(leader, None)?,
        }
        self.site.await_members(&[number])
    }

    fn keep_wanted_side(&mut self, seen: &Observation) -> anyhow::Result<()> {
        match self.wanted_group(seen).map(Vec::as_slice) {
            Some(&[only]) => self.force_from(only),
            Some(quorum) => self.stop_all_but(quorum),
            None => self.rebuild(),
        }
    }

    /// Recovers when no quorum serves the wanted data.
    fn rebuild(&mut self) -> anyhow::Result<()> {
        let survivors = self.site.select(|node| node.is_wanted);
        let newest = survivors.into_iter().max_by_key(|number| self.site.ledger.successes(*number));

        match self.incident.wanted() {
            Wanted::Snapshot | Wanted::Nothing => self.restore_all_from(SNAPSHOT),
            _ => self.force_from(newest.context("no member has the wanted data")?),
        }
    }

    fn force_from(&mut self, number: usize) -> anyhow::Result<()> {
        self.site.nodes[number].stop(true)?;
        self.stop_all_but(&[])?;

        self.restart(number, Some("--force-new-cluster"))?;
        self.site.await_serving()
    }

    /// Restores all members, from a new snapshot if the wanted data are being served.
    fn restore_all(&mut self, seen: &Observation) -> anyhow::Result<()> {
        if self.incident.wanted() == Wanted::Snapshot && self.wanted_group(seen).is_none() {
            return self.restore_all_from(SNAPSHOT);
        }
        let Some(source) = self.source(seen)? else { return self.rebuild() };

        (0..NODES).for_each(|number| self.site.ledger.set_expendable(number, true));
        self.site.save_snapshot(source, FRESH_SNAPSHOT)?;
        self.restore_all_from(FRESH_SNAPSHOT)
    }

    fn restore_all_from(&mut self, file: &str) -> anyhow::Result<()> {
        self.stop_all_but(&[])?;
        self.site.note(&format!("restoring all members from {file}"));

        let size = self.incident.size();
        let how = Restore { tool: None, identity: Identity::Full, has_new_token: true };
        let token = format!("remedy-{}", self.outcome.reasons.len());
        for number in 0..size {
            self.site.restore(number, size, file, how, &token)?;
            self.site.ledger.set_expendable(number, false);
            self.site.nodes[number].is_wanted = true;
            self.restart(number, Some("--force-new-cluster=false"))?;
        }
        self.site.await_serving()
    }
}
