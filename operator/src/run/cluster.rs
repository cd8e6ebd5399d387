//! Reconciles one cluster: observes it and executes all steps that are possible now.

use std::time::{Duration, Instant};

use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};

use super::accounts::AccountsOutcome;
use super::act::{self, Outcome, StepContext};
use super::context::Operator;
use super::observe::{self, Objects, Seen};
use super::secrets::{self, Material, Missing};
use super::{
    Failed, accounts, admission, backup, labels, log, orphans, placement, quotas, repeated_restores, restore,
    services, status, volumes,
};
use crate::api::{Accounts, EtcdCluster, names};
use crate::plan::admission::{QUOTA_EXCEEDED, replacements};
use crate::plan::report::{self, Finding, Problem};
use crate::plan::{Doing, Failures, Next, Step, Why, kstatus, safety};

/// The maximum number of steps in one reconcile, so that other clusters are not starved.
const MAX_STEPS: usize = 40;
/// The requeue interval of a settled cluster. No event tells the operator of damage or of a member that hangs.
pub(super) const QUIET: Duration = Duration::from_secs(30);
/// The shortest and the longest requeue interval while a change is in progress.
const SOON: Duration = Duration::from_secs(1);
const LATER: Duration = Duration::from_secs(15);
/// The requeue interval after a failed step.
const RETRY: Duration = Duration::from_secs(5);
/// The delay before a rejected volume expansion is retried.
const REFUSED_FOR: Duration = Duration::from_secs(300);

/// Reconciles a cluster, given its copy in the watch cache.
pub async fn reconcile(operator: &Operator, cached: &EtcdCluster) -> Result<Action, Failed> {
    operator.caches.wait().await;
    operator.counters.reconciled();
    let uid = cached.uid().unwrap_or_default();
    if cached.metadata.deletion_timestamp.is_some() {
        operator.forget(&uid);
        operator.counters.lose(&cached.namespace().unwrap_or_default(), &cached.name_any());
        return Ok(Action::await_change());
    }
    operator.remember(&uid, |memory| memory.refused.retain(|_, (since, _)| since.elapsed() < REFUSED_FOR));
    orphans::reclaim(operator, cached).await?;

    // The caches only show whether there is work. Each step is planned from objects that were read just before it.
    let objects = Objects::cached(operator, cached);
    let cluster = repeated_restores::record(operator, cached, &objects.restores).await?;
    let mut pass = Box::pin(Reconcile::new(operator, cluster, objects, Carried::default())).await?;
    if pass.next_step().is_some() {
        pass = pass.observe_again().await?;
    }

    let mut has_failed = false;
    for _ in 0..MAX_STEPS {
        let Some((step, doing)) = pass.next_step() else { break };

        // Update the status first, so that users see why the step happens. But only the end of the reconcile shows
        // whether a reported problem is gone, because it may be that a step fails.
        if status::reason(&pass.cluster, "Degraded").is_none_or(|reason| reason == "Healthy") {
            pass.report().await?;
        }

        match pass.execute(&step, &doing.text).await? {
            StepResult::Done => {}
            StepResult::NotYet => break,
            StepResult::Failed(problem) => {
                // If possible, plan again without the failed step, because another step may resolve the problem.
                let is_set_aside = pass.carried.failures.set_aside(&step, &problem);
                if !is_set_aside {
                    pass.problems.push(problem);
                    has_failed = true;
                    break;
                }
            }
        }
        pass = pass.observe_again().await?;
    }

    if !pass.cluster.spec.paused && pass.finish().await? {
        return Ok(Action::requeue(Duration::from_millis(100)));
    }
    pass.report().await?;
    pass.report_members().await?;

    let has_failed = has_failed || pass.carried.failures.has_stopped_planning();
    Ok(Action::requeue(if has_failed { RETRY } else { pass.requeue_interval() }))
}

/// State that is carried from step to step within one reconcile.
#[derive(Default)]
struct Carried {
    failures: Failures,
    last_step: Option<Step>,
}

/// How a step has ended.
enum StepResult {
    Done,
    /// etcd or Kubernetes refuses the step for now.
    NotYet,
    /// The problem is reported to the user.
    Failed(Problem),
}

/// Turns a failure to write the Secrets or Services into a problem for the status, if the user must act. Any other
/// failure ends the reconcile.
pub(super) fn setup_problem(missing: Missing) -> Result<Problem, Failed> {
    match missing {
        Missing::Problem(problem) => Ok(problem),
        Missing::Failed(failed) if failed.is_certainly_not_created() => {
            Ok(failure_problem("Creating the cluster's Secrets or Services", &failed))
        }
        Missing::Failed(failed) => Err(failed),
    }
}

fn failure_problem(what: &str, failed: &Failed) -> Problem {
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
    carried: Carried,
    /// The condition `QuotasEnforced`, if this pass has applied the quota rules.
    quotas: Option<Finding>,
    /// Whether `BackedUp` or `QuotasEnforced` is false.
    is_behind: bool,
}

impl<'a> Reconcile<'a> {
    /// Observes the cluster and plans the next step.
    async fn new(
        operator: &'a Operator,
        cluster: EtcdCluster,
        mut objects: Objects,
        carried: Carried,
    ) -> Result<Self, Failed> {
        labels::find_unlisted(operator, &cluster, &mut objects).await?;

        let mut problems = Vec::new();
        let material = match secrets::prepare(operator, &cluster).await {
            Ok(material) => material,
            Err(missing) => {
                problems.push(setup_problem(missing)?);
                None
            }
        };

        let mut seen = observe::observe(operator, &cluster, &objects, material.as_ref()).await?;
        seen.constraints.failures = carried.failures.clone();
        seen.constraints.apply(&mut seen.world);
        let next = operator.decide(&cluster, &mut seen.world, &seen.constraints);

        let mut pass = Self {
            operator,
            cluster,
            objects,
            material,
            seen,
            next,
            problems,
            carried,
            quotas: None,
            is_behind: false,
        };
        if !pass.cluster.spec.paused {
            pass.prepare_step().await?;
        }
        pass.add_observed_problems();
        pass.add_lasting_refusal();
        Ok(pass)
    }

    /// Makes the writes and checks that must precede a step. They may change the step.
    async fn prepare_step(&mut self) -> Result<(), Failed> {
        // A copy shows its peer URLs only until it is stopped.
        if let Err(failed) = self.step_context().record_origins().await {
            self.problems.push(failure_problem("Recording the namespace of the members", &failed));
        }
        self.step_context().record_pod_settings().await;

        // The first decision shows which pods may have to be replaced. Test their replacements with dry runs and decide
        // again, so that no member is stopped for a pod that the API server would reject.
        let degraded = status::reason(&self.cluster, "Degraded").unwrap_or_default();
        let pods = replacements(&self.seen.world, &self.next, degraded);
        self.seen.constraints = self.step_context().check_replacements(&pods).await;
        self.next = self.operator.decide(&self.cluster, &mut self.seen.world, &self.seen.constraints);

        // The budget must be closed before a restarted pod can become ready.
        if let Err(missing) = services::keep(self.operator, &self.cluster, &self.seen.world, &self.next).await
        {
            self.problems.push(setup_problem(missing)?);
        }
        Ok(())
    }

    fn add_observed_problems(&mut self) {
        // The first problem decides whether the cluster is `Stalled`.
        let mut problems = self.seen.constraints.problems(&self.seen.world);
        problems.append(&mut self.problems);
        problems.extend(self.material.iter().flat_map(|material| material.problem.clone()));
        problems.extend(self.seen.problems.iter().cloned());
        self.problems = problems;
    }

    /// Adds the reason to the description of a step that has been refused for a long time.
    fn add_lasting_refusal(&mut self) {
        let uid = self.cluster.uid().unwrap_or_default();
        if let Next::Do(step, doing) = &mut self.next
            && let Some(reason) =
                self.operator.remember(&uid, |memory| memory.lasting_refusal(act::name(step)))
        {
            let cluster = self.cluster.name_any();
            doing.text +=
                &format!(". This keeps being refused: {reason}. Next: run `kubectl etcd doctor {cluster}`");
        }
    }

    /// Returns the step to execute. A paused cluster is planned only for its status, and has none.
    fn next_step(&self) -> Option<(Step, Doing)> {
        match &self.next {
            Next::Do(step, doing) if !self.cluster.spec.paused => Some((step.clone(), doing.clone())),
            _ => None,
        }
    }

    fn step_context(&self) -> StepContext<'_> {
        StepContext {
            operator: self.operator,
            cluster: &self.cluster,
            objects: &self.objects,
            seen: &self.seen,
            material: self.material.as_ref(),
        }
    }

    /// Observes the cluster again, reading its spec and objects from the API server.
    async fn observe_again(self) -> Result<Reconcile<'a>, Failed> {
        let namespace = self.cluster.namespace().unwrap_or_default();
        let clusters: Api<EtcdCluster> = Api::namespaced(self.operator.client.clone(), &namespace);
        let cluster = clusters.get(&self.cluster.name_any()).await?;
        if cluster.uid() != self.cluster.uid() || cluster.metadata.deletion_timestamp.is_some() {
            return Err(Failed::Other("the cluster was deleted during the reconcile".to_owned()));
        }
        let objects = Objects::read(self.operator, &cluster).await?;
        Box::pin(Reconcile::new(self.operator, cluster, objects, self.carried)).await
    }

    /// Executes a step, and records its result in the metrics, the log and an event.
    async fn execute(&mut self, step: &Step, text: &str) -> Result<StepResult, Failed> {
        let operator = self.operator;
        let uid = self.cluster.uid().unwrap_or_default();
        let name = act::name(step);
        let outcome = self.step_context().act(step).await;

        operator.counters.stepped(name, matches!(outcome, Ok(Outcome::Done)));
        let refusal = if let Ok(Outcome::NotYet(reason)) = &outcome { Some(reason.as_str()) } else { None };
        operator.remember(&uid, |memory| memory.record_refusal(name, refusal));

        let problem = match outcome {
            Ok(Outcome::Done) => {
                self.complete_step(step, text).await;
                return Ok(StepResult::Done);
            }
            Ok(Outcome::NotYet(reason)) => {
                let message = format!("{name}: {text}; not yet: {reason}");
                let is_new = operator.remember(&uid, |memory| memory.record_not_yet(&message));
                if is_new {
                    log::info(&log::name(&self.cluster), &message);
                }
                return Ok(StepResult::NotYet);
            }
            Err(Missing::Problem(problem)) => problem,
            // The write conflicted with a concurrent change. This is not an error: the cluster is observed again and
            // the step is planned again.
            Err(Missing::Failed(failed)) if failed.code() == 409 => return Ok(StepResult::Done),
            Err(Missing::Failed(failed)) if failed.is_namespace_leaving() => return Err(failed),
            Err(Missing::Failed(failed)) => match step {
                Step::CreatePod { name, .. } => admission::problem(&format!("the pod {name}"), &failed),
                Step::CreateVolume { name } => admission::problem(&format!("the PVC {name}"), &failed),
                _ => failure_problem(name, &failed),
            },
        };
        log::warn(&log::name(&self.cluster), &problem.message);
        Ok(StepResult::Failed(problem))
    }

    /// Reports a successful step, and waits if the next observation would come too early.
    async fn complete_step(&mut self, step: &Step, text: &str) {
        // Members do not report an enabled downgrade immediately.
        if matches!(step, Step::EnableDowngrade { .. }) {
            tokio::time::sleep(SOON).await;
        }

        // The planner chose the same step again, so the previous attempt had no lasting effect. Avoid a busy loop.
        if self.carried.last_step.as_ref() == Some(step) {
            tokio::time::sleep(SOON).await;
            return;
        }

        let name = act::name(step);
        log::info(&log::name(&self.cluster), &format!("{name}: {text}"));
        if !matches!(step, Step::Note(_) | Step::ChangeMember { .. }) {
            self.operator.publish_event(&self.cluster, false, name, text).await;
        }
        self.carried.last_step = Some(step.clone());
    }

    /// Applies metadata, users, roles and quota rules, then advances a CA rotation if the cluster is settled. Returns
    /// whether the cluster must be observed again.
    async fn finish(&mut self) -> Result<bool, Failed> {
        let (operator, cluster) = (self.operator, &self.cluster);
        if let Err(failed) = volumes::update_metadata(operator, cluster, &self.objects).await {
            self.problems.push(failure_problem("Updating the labels and annotations of the PVCs", &failed));
        }
        if let Err(failed) = secrets::retain(operator, cluster, &names::ca_secret(&cluster.name_any())).await
        {
            self.problems.push(failure_problem("Removing the owner of the CA's Secret", &failed));
        }

        // Everything else needs a quorum.
        let (Some(link), Some(_)) = (self.seen.link.clone(), &self.seen.world.roster) else {
            return Ok(false);
        };
        let login = match self.material {
            Some(Material { is_root: true, .. }) => accounts::Login::Certificate,
            _ => accounts::Login::Password,
        };
        let outcome = accounts::settle(operator, cluster, &link.client(), login).await;
        if self.seen.world.noted.awaits_accounts
            && outcome.as_ref().is_ok_and(AccountsOutcome::admits_clients)
        {
            status::admit_clients(operator, cluster).await?;
            return Ok(true);
        }

        match outcome {
            Ok(AccountsOutcome::NotYet | AccountsOutcome::Unchanged) => {}
            Ok(AccountsOutcome::Disabled) => {
                self.record_accounts(None).await?;
                return Ok(true);
            }
            Ok(AccountsOutcome::Applied(accounts)) => {
                self.record_accounts(Some(&accounts)).await?;
                return Ok(true);
            }
            Ok(AccountsOutcome::Incomplete(problem)) | Err(Missing::Problem(problem)) => {
                self.problems.push(problem)
            }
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

    async fn record_accounts(&self, accounts: Option<&Accounts>) -> Result<(), Failed> {
        status::write_accounts(self.operator, &self.cluster, accounts).await?;
        self.operator.publish_event(&self.cluster, false, "Accounts", "users and roles were applied").await;
        Ok(())
    }

    /// Writes the cluster's status, and publishes events for new problems.
    async fn report(&mut self) -> Result<(), Failed> {
        let operator = self.operator;
        let cluster = &self.cluster.clone();
        let mut findings =
            report::conditions(&self.seen.world, &self.next, cluster.spec.paused, &self.problems);

        let answers = backup::query(cluster, &self.seen).await;
        let oldest_restorable_time = backup::oldest_restorable_time(cluster, &answers);
        let backed_up = backup::backed_up(cluster, &self.seen, answers);
        let was_failing = status::reason(cluster, "BackedUp") == Some("Failing");
        if !was_failing
            && let Some(failure) = backed_up.as_ref().filter(|finding| finding.reason == "Failing")
        {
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

        self.publish_warning(cluster, &findings).await;
        Ok(())
    }

    /// Publishes an event if the cluster is degraded or unexpectedly unavailable, unless the last one said the same.
    async fn publish_warning(&self, cluster: &EtcdCluster, findings: &[Finding]) {
        let warning = findings.iter().find(|finding| match finding.kind {
            "Degraded" => finding.holds,
            "Available" => {
                !finding.holds && !report::is_expected_pause(finding) && finding.reason != "Hibernated"
            }
            _ => false,
        });

        // Recording an empty message lets the same problem be published again if it returns.
        let message = warning.map_or("", |finding| finding.message.as_str());
        let uid = cluster.uid().unwrap_or_default();
        let is_new = self.operator.remember(&uid, |memory| memory.record_warning(message));
        if is_new && let Some(finding) = warning {
            self.operator.publish_event(cluster, true, finding.reason, &finding.message).await;
        }
    }

    /// Writes the status of each member. This comes after the steps, because they also update the EtcdMembers.
    async fn report_members(&self) -> Result<(), Failed> {
        status::write_members(self.operator, &self.objects, &self.seen.world).await
    }

    /// Returns the requeue interval, which grows the longer the cluster waits for the same thing.
    fn requeue_interval(&self) -> Duration {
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
            let since = match &memory.waits {
                Some((previous, since)) if *previous == text => *since,
                _ => Instant::now(),
            };
            memory.waits = Some((text, since));
            since.elapsed()
        });
        (waited / 20).clamp(SOON, LATER)
    }
}
