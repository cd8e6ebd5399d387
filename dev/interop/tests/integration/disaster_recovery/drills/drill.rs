//! Runs one procedure on one product, and tells the ledger which writes each step gives up.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use proto::etcdserverpb as pb;

use super::advice::Recovery;
use super::client::{PASSWORD, has_error};
use super::copy;
use super::node::Node;
use super::observation::{Observation, WATCH_TIMEOUT};
use super::outcome::{Fault, Outcome, Product};
use super::procedure::{Action, Incident, NODES, Others, Procedure, Step, Wanted};
use super::site::Site;

pub const SNAPSHOT: &str = "snapshot.db";
const OLDER_SNAPSHOT: &str = "older.db";
const TEMPORARY_PASSWORD: &str = "temporary";

/// Runs the procedure, with all files in `dir`.
pub fn run(dir: &Path, procedure: &Procedure, product: Product) -> Outcome {
    let mut outcome = Outcome::default();
    let result = Site::start(dir, procedure, product).context("first start").and_then(|mut site| {
        let mut token = None;
        for (round, incident) in procedure.incidents.iter().enumerate() {
            let mut drill = Drill::prepare(&mut site, incident, round).context("preparation")?;
            token = drill.site.nodes[0].client.token.clone();
            drill.run(&mut outcome)?;
        }

        outcome.required_writes = site.ledger.required();
        check_old_token(&mut site, token, &mut outcome);
        Ok(())
    });

    if let Err(error) = result {
        outcome.add(Fault::NotRecovered, format!("{error:#}"));
    }
    outcome
}

/// Checks that retcd accepts or rejects a token from before the incident, instead of letting the request time out.
fn check_old_token(site: &mut Site, token: Option<String>, outcome: &mut Outcome) {
    let Some(number) = site.select(|node| !node.is_upstream).pop() else { return };
    // Further writes would raise the Raft index to the one in the token.
    site.nodes.iter_mut().for_each(|node| node.writer = None);

    let request = pb::RangeRequest { key: "any".into(), ..Default::default() };
    let answered = site.command(|site| {
        let client = &mut site.nodes[number].client;
        client.token.clone_from(&token);
        let result = client.send::<()>("KV/Range", &request).map(drop);
        if has_error(&result, &["timed out"]) { result } else { Ok(()) }
    });
    if let Err(error) = answered {
        outcome.add(Fault::TokenHangs, error);
    }
}

/// One incident in progress.
struct Drill<'a> {
    site: &'a mut Site,
    incident: &'a Incident,
    round: usize,
    /// The snapshot and the disk copies hold all writes that were acknowledged before this time.
    backed_up: Instant,
    /// Keys that are on every member, but neither in the snapshot nor in the disk copies.
    late_keys: Vec<String>,
    changed: Vec<usize>,
}

fn disk_copy(node: &Node) -> PathBuf {
    node.member.dir().join("copy")
}

/// Writes a key through each member, which then holds all earlier writes.
fn write_everywhere(site: &mut Site) -> anyhow::Result<Vec<String>> {
    site.enabled().into_iter().map(|number| site.command(|site| site.nodes[number].write())).collect()
}

impl<'a> Drill<'a> {
    /// Takes the backups, with writes before and after each.
    fn prepare(site: &'a mut Site, incident: &'a Incident, round: usize) -> anyhow::Result<Self> {
        if incident.has_auth {
            site.enable_auth()?;
        }
        if incident.others == Others::RestoredFromOlderSnapshot {
            site.save_snapshot(0, OLDER_SNAPSHOT)?;
        }
        write_everywhere(site)?;

        let backed_up = Instant::now();
        site.save_snapshot(0, SNAPSHOT)?;
        if incident.action == Action::Revert {
            write_everywhere(site)?;
            let nodes = &site.nodes[..incident.size()];
            nodes.iter().try_for_each(|node| node.member.pause())?;
            nodes.iter().try_for_each(|node| copy(&node.member.data_dir(), &disk_copy(node)))?;
            nodes.iter().try_for_each(|node| node.member.resume())?;
        }

        site.move_leader(incident.leader)?;
        let late_keys = write_everywhere(site)?;
        // Two further writes through each member make `discard_unless_on` keep the late keys.
        write_everywhere(site)?;
        write_everywhere(site)?;
        site.command(|site| site.nodes[0].client.log_in())?;

        Ok(Self { site, incident, round, backed_up, late_keys, changed: Vec::new() })
    }

    fn run(&mut self, outcome: &mut Outcome) -> anyhow::Result<()> {
        let incident = self.incident;
        if incident.action == Action::DisableAuth && !self.has_offline_auth() {
            self.site.command(|site| site.nodes[0].client.call::<()>("Auth/AuthDisable", &()))?;
        }

        for step in &incident.steps {
            self.site.note(&format!("{step:?}"));
            self.perform(*step).with_context(|| format!("{step:?}"))?;
        }
        if incident.action == Action::ResetRoot {
            self.set_password()?;
        }

        let is_retcd = self.site.nodes.iter().all(|node| !node.is_upstream);
        let is_mixed = !is_retcd && self.site.nodes.iter().any(|node| !node.is_upstream);
        // An etcd member that this tool has restored looks like one of the old cluster, so retcd must refuse.
        let is_ambiguous =
            is_mixed && matches!(incident.action, Action::Restore(restore) if restore.tool == Some("3.4"));
        if (incident.follows_manual() || is_retcd && incident.ends_without_conflict())
            && !is_ambiguous
            && let Err(error) = self.site.await_serving()
        {
            outcome.add(Fault::NeedlessRefusal, error);
        }
        Recovery { site: self.site, incident, outcome }.run()?;

        for (number, node) in self.site.nodes.iter_mut().enumerate() {
            node.set_flag("--force-new-cluster=false");
            node.is_wanted = true;
            self.site.ledger.set_expendable(number, false);
        }
        let grown = self.site.grow(incident.final_size).context("growing");
        let verified = self.verify(outcome);
        grown.and(verified)
    }

    fn perform(&mut self, step: Step) -> anyhow::Result<()> {
        match step {
            Step::Stop(number) => {
                self.allow_unwitnessed_cluster(number);
                self.site.nodes[number].stop(self.incident.is_graceful)
            }
            Step::Start(number) => {
                self.allow_unwitnessed_cluster(number);
                self.site.nodes[number].is_started_first = self.site.select(Node::has_served).is_empty();
                self.site.nodes[number].start()
            }
            Step::Change(number) => {
                self.changed.push(number);
                self.give_up_writes(number);
                self.change(number)
            }
            Step::FreeDisk(number) => self.site.nodes[number].set_full_disk(false),
            Step::NewAddress(number) => self.site.change_address(number),
            Step::UpdateUrls => self.site.update_urls(),
            Step::AwaitServing => self.site.await_serving(),
            Step::Watch => {
                let since = Instant::now();
                let is_undecided = |node: &Node| node.refusal.is_none() && !node.has_served_since(since);
                self.site.watch(WATCH_TIMEOUT, |site| site.select(is_undecided).is_empty()).map(drop)
            }
        }
    }

    fn change(&mut self, number: usize) -> anyhow::Result<()> {
        let is_target = self.incident.targets.contains(&number);
        let has_offline_auth = self.has_offline_auth();
        let node = &mut self.site.nodes[number];

        match self.incident.action {
            Action::Restore(how) if is_target || self.incident.others != Others::Wiped => {
                let file = if is_target { SNAPSHOT } else { OLDER_SNAPSHOT };
                self.site.restore(
                    number,
                    self.incident.size(),
                    file,
                    how,
                    &format!("incident-{}", self.round),
                )?;
            }
            Action::Restore(_) | Action::Wipe => node.wipe()?,
            Action::Revert => copy(&disk_copy(node), &node.member.data_dir())?,
            Action::Force => node.set_flag("--force-new-cluster"),
            Action::FillDisk => node.set_full_disk(true)?,
            Action::ResetRoot if has_offline_auth => {
                let args = ["auth", "reset-root", "--bcrypt-cost=4", "--new-password", TEMPORARY_PASSWORD];
                self.site.run_tool(number, None, &args)?;
            }
            Action::DisableAuth if has_offline_auth => {
                self.site.run_tool(number, None, &["auth", "disable", "--on-every-member"])?
            }
            Action::ResetRoot | Action::DisableAuth | Action::ChangeAddress => {}
        }
        Ok(())
    }

    /// etcd has no `etcdutl auth`, so its members get the equivalent online command and a restart.
    fn has_offline_auth(&self) -> bool {
        self.incident.targets.iter().all(|number| !self.site.nodes[*number].is_upstream)
    }

    /// Completes `reset-root` by setting the password through the member that was reset.
    fn set_password(&mut self) -> anyhow::Result<()> {
        let number = self.incident.targets[0];
        let request = pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            password: PASSWORD.into(),
            ..Default::default()
        };

        // A request that timed out may have changed the password.
        let mut passwords = [PASSWORD, TEMPORARY_PASSWORD];
        self.site.command(|site| {
            passwords.reverse();
            site.nodes[number].client.password = passwords[0];
            site.nodes[number].client.call::<()>("Auth/UserChangePassword", &request)
        })?;
        self.site.nodes[number].client.password = PASSWORD;
        Ok(())
    }

    /// Records which writes the operator gives up by changing the directory of member `number`.
    fn give_up_writes(&mut self, number: usize) {
        let incident = self.incident;
        let ledger = self.site.ledger.clone();

        match incident.wanted() {
            Wanted::Current if !incident.action.is_destructive() => {}
            Wanted::Current => {
                self.site.nodes[number].is_wanted = false;
                // A write may be only on the two changed members. A reverted member may also elect one that lags.
                if self.changed.len() > 1 || incident.action == Action::Revert {
                    let survivors = (0..NODES).filter(|other| !incident.targets.contains(other));
                    survivors.for_each(|survivor| self.discard_unless_on(survivor));
                }
            }
            wanted @ (Wanted::Snapshot | Wanted::Forced) => {
                for (other, node) in self.site.nodes.iter_mut().enumerate() {
                    node.is_wanted = self.changed.contains(&other) && incident.targets.contains(&other);
                    ledger.set_expendable(other, !node.is_wanted);
                }

                if wanted == Wanted::Forced {
                    self.discard_unless_on(number);
                } else if self.changed.len() == 1 {
                    ledger.discard_since(self.backed_up);
                }
            }
            Wanted::DiskCopy => ledger.discard_since(self.backed_up),
            Wanted::Nothing => ledger.discard_since(self.site.created),
        }
    }

    /// Gives up the writes that a member may lack. It has applied all that were acknowledged before its own last write
    /// was sent. The write before that one is the limit, because the member saves its commit index later.
    fn discard_unless_on(&self, number: usize) {
        self.site.ledger.discard_since(self.site.ledger.successes(number)[1]);
    }

    /// A wiped or restored member cannot know of the old cluster while none of that cluster's members runs. It may then
    /// begin a new cluster, whose writes the operator gives up. `switched` is about to be started or stopped.
    fn allow_unwitnessed_cluster(&self, switched: usize) {
        let witnesses = self.site.select(|node| node.is_wanted && node.has_served());
        let has_witness = witnesses.iter().any(|witness| *witness != switched);
        if has_witness || self.incident.wanted() != Wanted::Current || self.incident.action == Action::Revert
        {
            return;
        }

        for (number, node) in self.site.nodes.iter().enumerate() {
            if !node.is_wanted && (node.is_enabled || number == switched) {
                self.site.ledger.set_expendable(number, true);
            }
        }
    }

    /// Checks that the members are one cluster, and that each serves the wanted data.
    fn verify(&mut self, outcome: &mut Outcome) -> anyhow::Result<()> {
        let is_rollback = match self.incident.wanted() {
            Wanted::Snapshot => true,
            // Otherwise Raft may rightly catch a reverted member up from one that is not reverted yet.
            Wanted::DiskCopy => self.incident.follows_manual(),
            _ => false,
        };

        let seen = self.site.command(|site| {
            let seen = Observation::take(site)?;
            ensure!(seen.is_healthy() || seen.is_divergent(), "at the end: {seen}");
            Ok(seen)
        })?;
        if seen.is_divergent() {
            outcome.add(Fault::Divergent, format!("at the end: {seen}"));
        }

        for number in seen.groups.concat() {
            let read_at = Instant::now();
            let served = self.site.command(|site| site.nodes[number].client.keys())?;

            let lost = self.site.ledger.lost(&served, read_at);
            if let Some(first) = lost.first() {
                outcome.add(Fault::Lost, format!("n{number} lacks {} writes, first {first}", lost.len()));
            }
            if is_rollback && self.late_keys.iter().any(|key| served.contains_key(key)) {
                outcome.add(Fault::Undone, format!("n{number} serves writes from after the backup"));
            }
        }
        Ok(())
    }
}
