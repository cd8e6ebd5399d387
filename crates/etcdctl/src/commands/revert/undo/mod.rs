//! `undo`, which is also `backup undo`, and [`history`](self::history).
//!
//! An undo is a [`Restoration`] of deleted keys, or a [`Reversal`] of all changes in explicit revisions. Both get
//! their old values once, and plan against the live state before the preview and again after the confirmation. Each
//! plan follows its keys up to the present revision: see [`later`].

pub mod arguments;
mod baseline;
mod choice;
mod cluster;
mod command_line;
mod evidence;
pub mod history;
mod interruption;
mod later;
mod member_archive;
mod next_steps;
mod object_checks;
mod outcome;
mod restoration;
mod reversal;
mod saved_snapshot;
mod shared_file;
pub mod sources;
mod summary;

use std::collections::BTreeSet;
use std::io::IsTerminal as _;

use ::history::{Findings, Keys, Purpose, Query, Revisions, Scope, Selection, Selector};
use choice::Answer;
use cli::progress::Watched;
use cli::text::printable_json;
use cli::{FlagSpec, Kind};
use cluster::Cluster;
use etcdutl::offline::history_output;
use etcdutl::offline::history_report::choice_flags;
use interruption::{interruption, unless_interrupted};
use restoration::Restoration;
use reversal::Reversal;
use serde_json::{Value, json};
use sources::Sources;

use super::plan::{Controllers, Plan};
use super::write::{Consent, Written};
use super::{failed, kubernetes, live};
use crate::commands::backup::is_json;
use crate::failure::{Failure, INCOMPLETE, INTERRUPTED};
use crate::print::say;
use crate::session::Session;

pub static FLAGS: &[FlagSpec] = &[
    FlagSpec::new(
        "revisions",
        Kind::Text,
        "revisions to reverse, such as 19404 or 19404-19450 (default: search for deletions, and ask)",
    ),
    FlagSpec::new(
        "deletes-only",
        Kind::Bool,
        "with --revisions, only bring back deleted keys, and never overwrite or delete a key",
    ),
    history_output::KEYS,
    super::ALLOW_UNVERIFIED,
    FlagSpec::new(
        "accept-wal-values",
        Kind::Bool,
        "re-create the deleted keys that only --source-wal-dir has, with their unverified last values",
    ),
    FlagSpec::new(
        "force",
        Kind::Bool,
        "also restore keys that were deleted again, and objects that have lost their owner; with --revisions and without --deletes-only, discard later changes",
    ),
    FlagSpec::new("without-leases", Kind::Bool, "restore keys whose lease is gone as keys that never expire"),
    super::CONTROLLERS_STOPPED,
    super::DRY_RUN,
    super::YES,
];

const LATER_GAP_WARNING: &str = "No source shows all later revisions, so these keys may have been written again, and then deleted on purpose.";
const GAP_WARNING: &str = "The sources have a gap here. The old values may be outdated, newer keys may stay missing, \
    and keys that were rightly deleted in the gap return too.";

pub struct Undo {
    cluster: Cluster,
    sources: Sources,
    query: Query,
    scope: Scope,
    /// The keys and revisions of each incident that the user has chosen, the oldest first. An unverified one has none.
    chosen: Vec<(Selection, Option<Revisions>)>,
    consent: Consent,
    is_json: bool,
    is_forced: bool,
    are_controllers_stopped: bool,
    accepts_wal_values: bool,
}

pub async fn undo(session: &mut Session) -> Result<(), Failure> {
    let query = query(session)?;
    let consent = Consent::from_flags(session.flags())?;
    let sources = Sources::from_flags("undo", session.flags())?;
    let (settings, client) = session.open().await?;

    let flags = session.flags();
    let mut undo = Undo {
        is_json: is_json(&settings)?,
        cluster: Cluster::new(settings, client, &query.selection),
        sources,
        scope: Scope {
            includes_expired: flags.bool("without-leases"),
            follows_rivals: query.deletes_only,
            ..Scope::new(query.selection.clone())
        },
        chosen: Vec::from_iter(query.revisions.map(|named| (query.selection.clone(), Some(named)))),
        query,
        consent,
        is_forced: flags.bool("force"),
        are_controllers_stopped: flags.bool("controllers-stopped"),
        accepts_wal_values: flags.bool("accept-wal-values"),
    };

    undo.sources.resume_with(&undo.resume_commands());
    interruption::watch()?;
    undo.run().await
}

fn query(session: &Session) -> Result<Query, Failure> {
    let query = arguments::query(&session.invocation)?;
    let flags = session.flags();
    let accepts_wal_values = flags.bool("accept-wal-values");
    let problem = match query.revisions {
        _ if accepts_wal_values && !flags.is_given("source-wal-dir") => {
            "--accept-wal-values requires --source-wal-dir"
        }
        _ if accepts_wal_values && query.has_period() => {
            "a WAL has neither revisions nor times, so --accept-wal-values takes only a selection of keys"
        }
        None if accepts_wal_values => return Ok(Query { deletes_only: true, ..query }),
        None if flags.bool("yes") && !flags.bool("dry-run") => {
            return Err(failed(
                "--yes requires --revisions: pass --dry-run instead, which prints the command for each incident",
            ));
        }
        None if !flags.bool("dry-run") && !std::io::stdin().is_terminal() => {
            "cannot ask which incident to undo, because stdin is not a terminal: pass --dry-run, which prints the command for each"
        }
        None => return Ok(Query { deletes_only: true, ..query }),
        Some(Revisions { first, last })
            if flags.repeated("revisions").len() > 1 || first < 2 || last == i64::MAX =>
        {
            "--revisions expects one range that has an end, and starts at revision 2 or later"
        }
        Some(_) if query.has_times() => {
            "--since and --until limit a search, so they cannot be combined with --revisions"
        }
        Some(_) => return Ok(query),
    };
    Err(Failure::arguments(problem))
}

impl Undo {
    async fn run(&mut self) -> Result<(), Failure> {
        if let Some(revisions) = self.query.revisions {
            return self.undo_revisions(revisions).await;
        }

        let mut findings = self.search(Purpose::Restore).await?;
        if findings.incidents.is_empty()
            && self.consent == Consent::Ask
            && self.sources.offer_wal(&self.cluster).await?
        {
            findings = self.search(Purpose::Restore).await?;
        }

        let report = self.sources.report(&findings);
        let unverified =
            (1..).zip(&findings.incidents).filter(|(_, incident)| incident.wal_entries.is_some());
        let unverified = BTreeSet::from_iter(unverified.map(|(number, _)| number));
        let answer = match self.consent {
            _ if findings.incidents.is_empty() => return self.report_no_incident(&findings),
            _ if self.accepts_wal_values && !unverified.is_empty() => Answer::Incidents(unverified),
            Consent::Ask => match choice::choose(&report).await? {
                Some(answer) => answer,
                None => {
                    eprintln!("Nothing was written.");
                    return Ok(());
                }
            },
            Consent::DryRun => return Ok(report.print(self.is_json)?),
            Consent::Given => {
                eprintln!("{}", self.other_incidents_note());
                report.print(self.is_json)?;
                return Err(Failure::silent(INCOMPLETE));
            }
        };
        self.undo_answer(answer, findings).await
    }

    fn report_no_incident(&self, findings: &Findings) -> Result<(), Failure> {
        let result = self.sources.report(findings).print(self.is_json);
        let history = self.sources.search_command("history", &self.query.selection);
        eprintln!(
            "This searches for deletions. For values that were overwritten, run `{history} --diff` now."
        );

        if self.accepts_wal_values && findings.present_again == 0 {
            return Err(Failure::silent(INCOMPLETE));
        }
        Ok(result?)
    }

    fn other_incidents_note(&self) -> String {
        let undo = self.sources.search_command("undo", &self.query.selection);
        format!("--accept-wal-values undoes only unverified incidents. `{undo} --dry-run` lists the others.")
    }

    async fn undo_answer(&mut self, answer: Answer, mut findings: Findings) -> Result<(), Failure> {
        let report = self.sources.report(&findings);
        let has_exact = findings.incidents.iter().any(|incident| incident.wal_entries.is_none());
        let leaves_incidents = self.accepts_wal_values && has_exact;
        let others = (leaves_incidents && self.is_json).then(|| report.coverage_json());
        let wal_record = report.wal_record();

        let revisions = self.accept(answer, &mut findings);
        let is_unverified = self.chosen.iter().any(|(_, revisions)| revisions.is_none());

        let mut restoration = Restoration::from_findings(self, findings, revisions).await?;
        if leaves_incidents && is_unverified {
            restoration.doubts.push(self.other_incidents_note());
        }
        let wal_record = if is_unverified { wal_record } else { None };
        let result = self.carry_out(async |undo| restoration.plan(undo).await, revisions, wal_record).await;
        others.into_iter().for_each(say);
        result
    }

    /// Reduces the findings to what the user has chosen, and returns the revisions that include it.
    fn accept(&mut self, answer: Answer, findings: &mut Findings) -> Revisions {
        let numbers = match answer {
            Answer::Incidents(numbers) => numbers,
            Answer::Revisions(revisions) => {
                self.chosen.push((self.query.selection.clone(), Some(revisions)));
                return revisions;
            }
        };

        let all = (1..).zip(std::mem::take(&mut findings.incidents));
        let chosen = all.filter(|(number, _)| numbers.contains(number));
        findings.incidents = chosen.map(|(_, incident)| incident).collect();
        findings.deletions.choose_only(&findings.incidents);

        for incident in findings.incidents.iter().rev() {
            let revisions = incident.wal_entries.is_none().then_some(incident.revisions);
            self.chosen.push((incident.selection.clone(), revisions));
        }
        let ranges = findings.incidents.iter().map(|incident| incident.revisions);
        ranges.reduce(Revisions::spanning).expect("an answer chooses something")
    }

    /// Returns the commands that write whatever this undo has not written yet.
    fn resume_commands(&self) -> Vec<String> {
        let choices = self.chosen.iter().map(|(keys, revisions)| choice_flags(keys, *revisions));
        let choices = choices.collect::<Option<Vec<_>>>().unwrap_or_default();
        if self.accepts_wal_values || choices.is_empty() {
            return vec![self.sources.repeated(&self.query, self.sources.wal())];
        }

        let mut undo = self.sources.undo_command();
        undo.extend(self.query.deletes_only.then_some(" --deletes-only"));
        undo += &self.sources.given(&["force", "controllers-stopped", "dry-run", "yes"]);
        choices.iter().map(|choice| format!("{undo} {choice}")).collect()
    }

    /// Returns whether a plan may include values from before a gap. On a terminal, [`Self::confirm`] asks about them.
    fn may_cross_gaps(&self) -> bool {
        self.sources.replay.allows_unverified || self.consent == Consent::Ask
    }

    async fn undo_revisions(&mut self, revisions: Revisions) -> Result<(), Failure> {
        let newest = self.cluster.header().await?.revision;
        if newest < revisions.last {
            return Err(failed(format!(
                "the cluster is only at revision {newest}: check --revisions and --endpoints"
            )));
        }

        if self.query.deletes_only {
            let mut restoration = Restoration::read(self, revisions).await?;
            self.carry_out(async |undo| restoration.plan(undo).await, revisions, None).await
        } else {
            let mut reversal = Reversal::read(self, revisions).await?;
            self.carry_out(async |undo| reversal.plan(undo).await, revisions, None).await
        }
    }

    async fn search(&mut self, purpose: Purpose) -> Result<Findings, Failure> {
        let findings = self.sources.search(&self.cluster, &self.query, self.scope.clone(), purpose).await?;
        self.scope = findings.deletions.scope.clone();
        Ok(findings)
    }

    /// Returns `None` if the user has named sources, or the cluster has compacted the revision.
    async fn read_live_history(&mut self, revision: i64) -> Result<Option<Keys>, Failure> {
        if self.sources.are_named() {
            return Ok(None);
        }

        let client = self.cluster.client();
        self.cluster.look_for_deletion_under_way(&self.scope).await;
        let _progress = Watched::start("reading", 0, || 0);
        live::find_roots(&client, &mut self.scope).await?;

        let keys = live::at_revision(&client, &self.scope, revision).await?;
        keys.iter().flatten().for_each(|(key, kv)| self.scope.roots.learn(key, &kv.value));
        Ok(keys)
    }

    /// Only a snapshot shows all key roots, so an empty namespace in the live history proves nothing.
    fn note_unknown_namespace(&self, found_keys: usize) {
        if found_keys == 0
            && self.scope.selection.0.iter().any(|selector| matches!(selector, Selector::Namespace(_)))
        {
            let roots = Vec::from_iter(self.scope.roots.iter());
            eprintln!(
                "Warning: the namespace was not found under the key roots {roots:?}. A search without --revisions finds any root."
            );
        }
    }

    /// `wal_record` replaces `revisions` in the JSON result.
    async fn carry_out(
        &mut self,
        mut make_plan: impl AsyncFnMut(&Self) -> Result<Plan, Failure>,
        revisions: Revisions,
        wal_record: Option<Value>,
    ) -> Result<(), Failure> {
        self.sources.resume_with(&self.resume_commands());
        let mut compare = async || {
            let _progress = Watched::start("comparing with the cluster", 0, || 0);
            make_plan(self).await
        };
        let mut plan = compare().await?;
        let is_confirmed = loop {
            let is_confirmed = self.confirm(&plan).await?;
            if !is_confirmed || self.consent != Consent::Ask {
                break is_confirmed;
            }

            // The user may have taken long to answer, and has stopped the controllers only now.
            let shown = std::mem::replace(&mut plan, compare().await?);
            if plan.is_same_as(&shown) {
                break true;
            }
            eprintln!("\nThe cluster has changed since that preview. This is the new one:");
        };

        let mut written = Written::default();
        let mut result = Ok(());
        if is_confirmed && !plan.changes.is_empty() {
            if !plan.schedule.is_atomic() {
                let commands = self.resume_commands().join("; ");
                eprintln!("Writing in several transactions. If this is interrupted, run: {commands}");
            }

            let client = self.cluster.client();
            let writing = written.write(&self.cluster.settings, &client, &plan);
            result = unless_interrupted(writing).await;
            cli::progress::clear();
        }
        if self.is_json {
            let start = wal_record.unwrap_or(json!({"revisions": revisions.to_string()}));
            say(printable_json(summary::json(start, &plan, self.consent == Consent::DryRun, &written)));
        } else {
            say(summary::text(&plan, &self.scope, is_confirmed.then_some(&written)));
        }
        if result.as_ref().is_err_and(|failure| failure.code == INTERRUPTED) {
            eprintln!("To resume, run:\n  {}", self.resume_commands().join("\n  "));
        }
        result?;

        interruption().text = self.sources.evidence.remaining();
        interruption().is_left_to_command = false;
        if let Some(account) = &plan.account {
            self.print_next_steps(account);
        }
        let were_stopped = self.are_controllers_stopped || self.consent == Consent::Ask;
        if written.keys > 0 && were_stopped && plan.controllers != Controllers::Unaffected {
            eprintln!(
                "Start the controllers again when you have checked the warnings, and everything is back."
            );
        }
        if !plan.is_complete() {
            return Err(Failure::silent(INCOMPLETE));
        }
        // The snapshot may have the only copy of any deleted value that was not written back.
        if written.keys > 0
            && plan.unverified.is_empty()
            && plan.unchecked.is_empty()
            && plan.account.is_some_and(|account| account.deletions == written.keys)
            && let Err(error) = self.sources.evidence.release_snapshot(&self.scope, revisions.first)
        {
            eprintln!("Warning: {error}");
        }
        Ok(())
    }

    /// Shows the plan, and returns whether to write it.
    async fn confirm(&self, plan: &Plan) -> Result<bool, Failure> {
        plan.show(&self.scope, self.is_json, self.consent, self.sources.lists_keys);
        if plan.changes.is_empty() {
            return Ok(self.consent != Consent::DryRun);
        }

        let is_accepted = |key| match plan.unverified.contains(key) {
            true => self.accepts_wal_values,
            false => self.sources.replay.allows_unverified,
        };
        if !plan.unverified.iter().chain(plan.outdated.keys()).all(is_accepted) {
            assert!(self.consent == Consent::Ask, "--yes does not accept unverified values");
            if !self.consent.obtain("Do you accept the unverified values?").await? {
                return Ok(false);
            }
        }

        let question =
            kubernetes::require_stopped_controllers(plan, self.consent, self.are_controllers_stopped)?;
        self.consent.obtain(&format!("{}. {question}", summary::intention(plan))).await
    }
}
