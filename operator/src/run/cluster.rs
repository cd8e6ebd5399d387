//! Reconciles one cluster: observes it and executes all steps that are possible now.

use std::time::{Duration, Instant};

use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};

use super::act::{self, Outcome, StepContext};
use super::context::Operator;
use super::observe::{self, Objects, Seen};
use super::secrets::{self, Material, Missing};
use super::{
    Failed, accounts, admission, backup, labels, log, orphans, placement, quotas, restore, services, status,
    volumes,
};
use crate::api::{EtcdCluster, names};
use crate::plan::admission::{QUOTA_EXCEEDED, replacements};
use crate::plan::report::{self, Finding, Problem};
use crate::plan::{Doing, Failures, Next, Step, Why, kstatus, safety};

/// The maximum number of steps in one reconcile, so that other clusters are not starved.
const STEPS: usize = 40;
/// The requeue interval of a settled cluster. No event tells the operator of damage or of a member that hangs.
pub(super) const QUIET: Duration = Duration::from_secs(30);
/// The shortest and the longest requeue interval while a change is in progress.
const SOON: Duration = Duration::from_secs(1);
const LATER: Duration = Duration::from_secs(15);
/// The requeue interval after a failed step.
const RETRY: Duration = Duration::from_secs(5);
/// The delay before a rejected volume expansion is retried.
const REFUSED_FOR: Duration = Duration::from_secs(300);

pub async fn reconcile(operator: &Operator, cluster: &EtcdCluster) -> Result<Action, Failed> {
    operator.caches.wait().await;
    operator.counters.reconciled();
    let (uid, namespace) = (cluster.uid().unwrap_or_default(), cluster.namespace().unwrap_or_default());
    if cluster.metadata.deletion_timestamp.is_some() {
        operator.forget(&uid);
        operator.counters.lose(&namespace, &cluster.name_any());
        return Ok(Action::await_change());
    }
    operator.remember(&uid, |memory| memory.refused.retain(|_, (since, _)| since.elapsed() < REFUSED_FOR));
    orphans::reclaim(operator, cluster).await?;

    let objects = Objects::cached(operator, cluster);
    let mut pass = Box::pin(Reconcile::new(operator, cluster.clone(), objects, Carried::default())).await?;
    let mut has_failed = false;
    if let (Next::Do(..), false) = (&pass.next, cluster.spec.paused) {
        pass = pass.again().await?;
        for _ in 0..STEPS {
            // The spec has just been read again, and may have been paused meanwhile.
            if pass.cluster.spec.paused {
                break;
            }
            let Next::Do(step, doing) = pass.next.clone() else { break };

            // Update the status first, so that users see why the step happens. But only the end of the reconcile shows
            // whether a reported problem is gone, because it may be that a step fails.
            if status::reason(&pass.cluster, "Degraded").is_none_or(|reason| reason == "Healthy") {
                pass.report().await?;
            }

            match pass.take(&step, &doing.text).await? {
                Ok(Outcome::Done) => {}
                Ok(Outcome::NotYet(_)) => break,
                // Plan again without the failed step, because another step may resolve the problem.
                Err(problem) if pass.before.failures.set_aside(&step, &problem) => {}
                Err(problem) => {
                    pass.problems.push(problem);
                    has_failed = true;
                    break;
                }
            }
            pass = pass.again().await?;
        }
    }
    if !pass.cluster.spec.paused && pass.finish().await? {
        return Ok(Action::requeue(Duration::from_millis(100)));
    }
    pass.report().await?;
    pass.report_members().await?;
    Ok(Action::requeue(if has_failed { RETRY } else { pass.pause() }))
}

/// State that is carried from step to step within one reconcile.
#[derive(Default)]
struct Carried {
    failures: Failures,
    last: Option<Step>,
}

fn refused(what: &str, failed: &Failed) -> Problem {
    let (reason, message) = match failed.to_string() {
        text if text.contains("exceeded quota") => (
            QUOTA_EXCEEDED,
            format!("The namespace's ResourceQuota is exceeded: {text}. Next: raise the quota"),
        ),
        text => ("StepFailed", format!("{what} failed: {text}")),
    };
    Problem { reason, message }
}

/// One observation of a cluster, with the planner's decision.
struct Reconcile<'a> {
    operator: &'a Operator,
    cluster: EtcdCluster,
    objects: Objects,
    material: Option<Material>,
    seen: Seen,
    next: Next,
    problems: Vec<Problem>,
    before: Carried,
    /// The condition `QuotasEnforced`, if this pass has applied the quota rules.
    quotas: Option<Finding>,
    /// Whether `BackedUp` or `QuotasEnforced` is false.
    is_behind: bool,
}

impl<'a> Reconcile<'a> {
    async fn new(
        operator: &'a Operator,
        cluster: EtcdCluster,
        mut objects: Objects,
        before: Carried,
    ) -> Result<Self, Failed> {
        labels::find_unlisted(operator, &cluster, &mut objects).await?;

        let mut problems = Vec::new();
        let mut note = |missing: Missing| match missing {
            Missing::Failed(failed) if !failed.is_refusal() => Err(failed),
            Missing::Failed(failed) => {
                problems.push(refused("Creating the cluster's Secrets or Services", &failed));
                Ok(())
            }
            Missing::Problem(problem) => {
                problems.push(problem);
                Ok(())
            }
        };
        let material = match secrets::prepare(operator, &cluster).await {
            Ok(material) => material,
            Err(missing) => {
                note(missing)?;
                None
            }
        };
        let mut seen = observe::observe(operator, &cluster, &objects, material.as_ref()).await?;
        seen.constraints.failures = before.failures.clone();
        seen.constraints.apply(&mut seen.world);
        let mut next = operator.decide(&cluster, &mut seen.world, &seen.constraints);

        if !cluster.spec.paused {
            let context = StepContext {
                operator,
                cluster: &cluster,
                objects: &objects,
                seen: &seen,
                material: material.as_ref(),
            };
            // This precedes the step, because a copy shows its peer URLs only until it is stopped.
            if let Err(failed) = context.record_origins().await {
                note(Missing::Problem(refused("Recording the namespace of the members", &failed)))?;
            }
            context.record_pod_settings().await;

            let pods =
                replacements(&seen.world, &next, status::reason(&cluster, "Degraded").unwrap_or_default());
            seen.constraints = context.check_replacements(&pods).await;
            next = operator.decide(&cluster, &mut seen.world, &seen.constraints);
        }

        // This precedes the step, so that the budget is closed before a restarted pod can become ready.
        if !cluster.spec.paused
            && let Err(missing) = services::keep(operator, &cluster, &seen.world, &next).await
        {
            note(missing)?;
        }
        problems.extend(material.iter().flat_map(|material| material.problem.clone()));
        problems.extend(seen.problems.iter().cloned());

        let uid = cluster.uid().unwrap_or_default();
        if let Next::Do(step, doing) = &mut next
            && let Some(reason) = operator.remember(&uid, |memory| memory.lasting_refusal(act::name(step)))
        {
            let cluster = cluster.name_any();
            doing.text +=
                &format!(". This keeps being refused: {reason}. Next: run `kubectl etcd doctor {cluster}`");
        }

        // The first problem decides whether the cluster is `Stalled`.
        let problems = [seen.constraints.problems(&seen.world), problems].concat();
        Ok(Self {
            operator,
            cluster,
            objects,
            material,
            seen,
            next,
            problems,
            before,
            quotas: None,
            is_behind: false,
        })
    }

    /// Observes the cluster again, reading its spec and objects from the API server.
    async fn again(self) -> Result<Reconcile<'a>, Failed> {
        let namespace = self.cluster.namespace().unwrap_or_default();
        let clusters: Api<EtcdCluster> = Api::namespaced(self.operator.client.clone(), &namespace);
        let cluster = clusters.get(&self.cluster.name_any()).await?;
        if cluster.uid() != self.cluster.uid() || cluster.metadata.deletion_timestamp.is_some() {
            return Err(Failed::Other("the cluster was deleted during the reconcile".to_owned()));
        }
        let objects = Objects::read(self.operator, &cluster).await?;
        Box::pin(Reconcile::new(self.operator, cluster, objects, self.before)).await
    }

    /// Executes a step. The inner error is a problem to report to the user.
    async fn take(&mut self, step: &Step, text: &str) -> Result<Result<Outcome, Problem>, Failed> {
        let (operator, cluster) = (self.operator, &self.cluster);
        let context = StepContext {
            operator,
            cluster,
            objects: &self.objects,
            seen: &self.seen,
            material: self.material.as_ref(),
        };
        let name = act::name(step);
        let outcome = context.act(step).await;
        operator.counters.stepped(name, matches!(outcome, Ok(Outcome::Done)));
        let refusal = if let Ok(Outcome::NotYet(reason)) = &outcome { Some(reason.as_str()) } else { None };
        operator.remember(&cluster.uid().unwrap_or_default(), |memory| memory.record_refusal(name, refusal));
        let problem = match outcome {
            Ok(Outcome::Done) => {
                if matches!(step, Step::EnableDowngrade { .. }) {
                    // Wait briefly before observing the cluster again, because members do not report an enabled
                    // downgrade immediately.
                    tokio::time::sleep(SOON).await;
                }
                // The planner chose the same step again, so the previous attempt had no lasting effect. Wait to avoid a
                // busy loop.
                if self.before.last.as_ref() == Some(step) {
                    tokio::time::sleep(SOON).await;
                    return Ok(Ok(Outcome::Done));
                }
                log::info(&log::name(cluster), &format!("{name}: {text}"));
                if !matches!(step, Step::Note(_) | Step::ChangeMember { .. }) {
                    operator.publish_event(cluster, false, name, text).await;
                }
                self.before.last = Some(step.clone());
                return Ok(Ok(Outcome::Done));
            }
            Ok(Outcome::NotYet(reason)) => {
                let said = format!("{name}: {text}; not yet: {reason}");
                let uid = cluster.uid().unwrap_or_default();
                if operator
                    .remember(&uid, |memory| std::mem::replace(&mut memory.not_yet, said.clone()) != said)
                {
                    log::info(&log::name(cluster), &said);
                }
                return Ok(Ok(Outcome::NotYet(reason)));
            }
            Err(Missing::Problem(problem)) => problem,
            // The write conflicted with a concurrent change. This is not an error: the cluster is observed again and
            // the step is planned again.
            Err(Missing::Failed(failed)) if failed.code() == 409 => return Ok(Ok(Outcome::Done)),
            Err(Missing::Failed(failed)) if failed.is_namespace_leaving() => return Err(failed),
            Err(Missing::Failed(failed)) => match step {
                Step::CreatePod { name, .. } => admission::problem(&format!("the pod {name}"), &failed),
                Step::CreateVolume { name } => admission::problem(&format!("the PVC {name}"), &failed),
                _ => refused(name, &failed),
            },
        };
        log::warn(&log::name(cluster), &problem.message);
        Ok(Err(problem))
    }

    /// Applies metadata, users, roles and quota rules, then advances a CA rotation if the cluster is settled. Returns
    /// whether the cluster must be observed again.
    async fn finish(&mut self) -> Result<bool, Failed> {
        let (operator, cluster) = (self.operator, &self.cluster);
        if let Err(failed) = volumes::update_metadata(operator, cluster, &self.objects).await {
            self.problems.push(refused("Updating the labels and annotations of the PVCs", &failed));
        }
        if let Err(failed) = secrets::retain(operator, cluster, &names::ca_secret(&cluster.name_any())).await
        {
            self.problems.push(refused("Removing the owner of the CA's Secret", &failed));
        }

        let Some(link) = self.seen.link.clone().filter(|_| self.seen.world.roster.is_some()) else {
            return Ok(false);
        };
        match accounts::settle(operator, cluster, &link.client()).await {
            Ok(None) => {}
            Ok(Some(made)) => {
                status::write_accounts(operator, cluster, made.as_ref()).await?;
                operator.publish_event(cluster, false, "Accounts", "users and roles were applied").await;
                return Ok(true);
            }
            Err(Missing::Problem(problem)) => self.problems.push(problem),
            Err(Missing::Failed(failed)) => {
                self.problems.push(Problem { reason: "AccountsFailed", message: failed.to_string() });
            }
        }
        self.quotas = quotas::settle(operator, cluster, &link).await;

        // An expansion that never finishes must not let the CA expire.
        let is_settled = matches!(self.next, Next::Settled | Next::Wait(Doing { why: Why::Expanding, .. }));
        if !is_settled || !self.seen.world.is_complete() {
            return Ok(false);
        }
        let members: Vec<_> = self.seen.world.current().map(|member| member.name.clone()).collect();
        match secrets::advance(operator, cluster, &members, Some(&link)).await {
            Ok(changed) => Ok(changed),
            Err(Missing::Failed(failed)) => Err(failed),
            Err(Missing::Problem(problem)) => {
                self.problems.push(problem);
                Ok(false)
            }
        }
    }

    /// Writes the cluster's status, and publishes events for new problems.
    async fn report(&mut self) -> Result<(), Failed> {
        let operator = self.operator;
        let cluster = self.cluster.clone();
        let cluster = &cluster;
        let mut findings =
            report::conditions(&self.seen.world, &self.next, cluster.spec.paused, &self.problems);
        let answers = backup::query(cluster, &self.seen).await;
        let oldest_restorable_time = backup::oldest_restorable_time(cluster, &answers);
        let backed_up = backup::backed_up(cluster, &self.seen, answers);
        let failure = backed_up.as_ref().filter(|finding| finding.reason == "Failing");
        if let Some(failure) = failure.filter(|_| status::reason(cluster, "BackedUp") != Some("Failing")) {
            operator.publish_event(cluster, true, "BackupFailing", &failure.message).await;
        }
        let enforced = self.quotas.clone().or_else(|| quotas::last(cluster));
        self.is_behind = backed_up.iter().chain(&enforced).any(|finding| !finding.holds);
        findings.extend(backed_up);
        findings.extend(enforced);
        findings.extend(kstatus::of_cluster(&self.seen.world, &findings));
        findings.extend(placement::shared_node(cluster.spec.size, &self.objects.pods));
        operator.counters.cluster(&cluster.namespace().unwrap_or_default(), &cluster.name_any(), &findings);
        if let Some(written) =
            status::write(operator, cluster, &self.seen, &findings, oldest_restorable_time).await?
        {
            self.cluster = written;
        }
        if !matches!(self.next, Next::Do(Step::EndRestore { .. }, _)) {
            restore::report(operator, cluster, &self.objects.restores, &self.seen.world).await?;
        }
        let bad = findings.iter().find(|finding| match finding.kind {
            "Degraded" => finding.holds,
            "Available" => {
                !finding.holds && !report::is_expected_pause(finding) && finding.reason != "Hibernated"
            }
            _ => false,
        });
        let said = bad.map(|finding| finding.message.clone()).unwrap_or_default();
        let uid = cluster.uid().unwrap_or_default();
        let is_new =
            operator.remember(&uid, |memory| std::mem::replace(&mut memory.told, said.clone()) != said);
        if let Some(finding) = bad.filter(|_| is_new) {
            operator.publish_event(cluster, true, finding.reason, &finding.message).await;
        }
        Ok(())
    }

    /// Writes the status of each member. This comes after the steps, because they also update the EtcdMembers.
    async fn report_members(&self) -> Result<(), Failed> {
        status::write_members(self.operator, &self.objects, &self.seen.world).await
    }

    /// Returns the requeue interval, which grows the longer the cluster waits for the same thing.
    fn pause(&self) -> Duration {
        if self.seen.world.current().any(|member| member.absence.is_some() && !member.is_overdue()) {
            return SOON * 2;
        }

        // A drain may be waiting for the budget to open.
        let is_waiting = self.is_behind
            || self.seen.world.fault_age.is_some()
            || safety::drain_obstacle(&self.seen.world).is_some();
        let text = match &self.next {
            Next::Settled if self.problems.is_empty() && !is_waiting => return QUIET,
            Next::Settled => "problems".to_owned(),
            Next::Do(_, doing) | Next::Wait(doing) => doing.text.clone(),
        };
        if self.cluster.spec.paused || self.cluster.spec.size == 0 {
            return QUIET;
        }
        let uid = self.cluster.uid().unwrap_or_default();
        let waited = self.operator.remember(&uid, |memory| {
            let (_, since) = memory
                .waits
                .take()
                .filter(|(known, _)| *known == text)
                .unwrap_or((String::new(), Instant::now()));
            memory.waits = Some((text, since));
            since.elapsed()
        });
        (waited / 20).clamp(SOON, LATER)
    }
}
