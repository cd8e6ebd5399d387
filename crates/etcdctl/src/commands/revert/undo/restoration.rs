//! An undo of the deletions in a range of revisions: collects them, and reads what [`super::outcome`] needs to plan.

use std::collections::BTreeSet;

use history::{
    Deletion, Deletions, Findings, Keys, Overwrites, Purpose, Revisions, Scope, Selection, Selector, folder,
};

use super::Undo;
use super::baseline::{Baseline, further_deletions};
use super::cluster::Cluster;
use super::later::LaterHistory;
use super::outcome::Choice;
use crate::commands::revert::plan::Plan;
use crate::commands::revert::{kubernetes, live};
use crate::failure::Failure;

/// The selected keys are checked for deletions after the search, unless that would load the member with more than this.
const MAX_FOLLOWED_KEYS: usize = 10_000;
const MAX_FOLLOWED_BYTES: usize = 32 << 20;

pub(crate) struct Restoration {
    /// They include WAL entries if an unverified incident is chosen.
    revisions: Revisions,
    deletions: Deletions,
    /// The keys that may yet be deleted, because the accident can still be going on.
    endangered: Baseline,
    later: LaterHistory,
    /// The revision after which only the effects of the chosen deletions are looked for.
    unchecked_after: Option<i64>,
    /// The sources may lack the changes before this revision.
    exact_from: i64,
    /// Why deletions in the range may be unknown.
    pub doubts: Vec<String>,
    overwrites: Vec<Overwrites>,
}

impl Restoration {
    pub async fn read(undo: &mut Undo, revisions: Revisions) -> Result<Self, Failure> {
        if let Some(before) = undo.read_live_history(revisions.first - 1).await? {
            undo.note_unknown_namespace(before.len());
            return Self::from_live_history(undo, before, revisions).await;
        }

        let findings = undo.search(Purpose::Restore).await?;
        findings.coverage.problems.iter().for_each(|problem| eprintln!("INCOMPLETE: {problem}"));
        Self::from_findings(undo, findings, revisions).await
    }

    async fn from_live_history(undo: &Undo, mut keys: Keys, revisions: Revisions) -> Result<Self, Failure> {
        let Undo { cluster, scope, .. } = undo;
        let (client, revision) = (cluster.client(), revisions.first - 1);

        let containers = Vec::from_iter(keys.keys().filter(|key| scope.is_container(key)).cloned());
        let now = live::get_all(&client, &containers, 0).await?;
        for key in containers {
            let is_intact =
                now.get(&key).is_some_and(|kv| kv.create_revision <= revision && !scope.is_terminating(kv));
            let is_read = |selector: &Selector| scope.selection.0.contains(selector);
            if let Some(contents) = scope
                .contents(&key)
                .filter(|contents| !is_intact && !contents.selection.0.iter().all(is_read))
            {
                keys.extend(
                    live::at_revision(&client, &contents, revision)
                        .await?
                        .ok_or_else(live::compacted_meanwhile)?,
                );
            }
        }

        let leased = keys.values().filter(|kv| kv.lease != 0 && scope.may_be_rival(&kv.key));
        let folders = BTreeSet::from_iter(leased.map(|kv| kv.key.slice_ref(folder(&kv.key))));
        let folders = Scope::new(Selection(folders.into_iter().map(Selector::Prefix).collect()));
        let neighbours = live::readable_at_revision(&client, &folders, revision).await?;
        keys.extend(neighbours.into_iter().filter(|(key, kv)| kv.lease != 0 && scope.may_be_rival(key)));

        let (terminating, keys): (Keys, Keys) =
            keys.into_iter().partition(|(_, kv)| scope.is_terminating(kv));
        let mut endangered = Baseline { revision, keys };
        let mut all = endangered.advance(cluster, scope).await?;
        if all.iter().any(|deletion| deletion.is_in_gap) {
            return Err(live::compacted_meanwhile());
        }

        let explained = BTreeSet::from_iter(all.iter().map(|deletion| deletion.began.number()));
        let may_have_puts = (revisions.first..revisions.last).any(|revision| !explained.contains(&revision));
        let doubts = Vec::from_iter(may_have_puts.then(|| {
            format!(
                "Only the keys that existed at revision {revision} were found. If keys were created after it, let --revisions \
                 begin later, or leave that flag out."
            )
        }));

        all.extend(terminating.into_values().map(|kv| Deletion::new(scope, kv, revision, None)));
        Ok(Self {
            revisions,
            deletions: Deletions::new(scope.clone(), all),
            endangered,
            later: LaterHistory::after(revision),
            unchecked_after: None,
            exact_from: if cluster.is_compacted().await? { revisions.first } else { 1 },
            doubts,
            overwrites: Vec::new(),
        })
    }

    pub async fn from_findings(
        undo: &Undo,
        findings: Findings,
        revisions: Revisions,
    ) -> Result<Self, Failure> {
        let known = findings.journal.revisions();
        let choice = Choice::new(undo, &findings.deletions, revisions)?;
        let incidents = findings.incidents.iter().filter(|incident| incident.revisions.overlaps(revisions));
        let overwrites = incidents.clone().flat_map(|incident| incident.overwrites.clone()).collect();

        let ranges = incidents.map(|incident| incident.revisions).filter(|range| range.first > 0);
        let exact = if revisions.first > 0 { Some(revisions) } else { ranges.reduce(Revisions::spanning) };
        let mut doubts = match exact {
            Some(exact) => check_revisions(&findings, &choice, exact).await?,
            None => Vec::new(),
        };
        if choice.keys.iter().any(|chosen| chosen.deletion.is_unverified()) {
            doubts.extend(findings.wal_problems.iter().flatten().cloned());
        }

        let (keys, unchecked_after) = match remaining_keys(&findings)? {
            Some(keys) => (keys, None),
            None => (dependents(&findings, &choice)?, Some(known.last)),
        };
        let endangered = Baseline { revision: known.last, keys };
        let exact_from = findings.journal.exact_from();
        let later = LaterHistory::after_journal(&findings.journal);
        let deletions = findings.deletions;
        Ok(Self { revisions, deletions, endangered, later, unchecked_after, exact_from, doubts, overwrites })
    }

    pub async fn plan(&mut self, undo: &Undo) -> Result<Plan, Failure> {
        self.catch_up(&undo.cluster).await?;

        let choice = Choice::new(undo, &self.deletions, self.revisions)?;
        let client = undo.cluster.client();
        let mut now = live::get_all(&client, &choice.required_keys(), 0).await?;
        now.extend(live::unless_denied(live::get_all(&client, &choice.related_keys(), 0).await)?);
        let leases = live::leases(&client, choice.keys.iter().map(|chosen| &chosen.value)).await?;

        let mut plan = choice.plan(&now, &leases, &self.later);
        if choice.keys.is_empty() {
            plan.doubts.add("nothing", self.why_nothing_is_chosen());
        }
        kubernetes::prepare(&mut plan, &self.deletions.scope, &now)?;
        self.doubts.iter().for_each(|doubt| plan.doubts.add("sources", doubt));
        if let Some(revision) = self.unchecked_after {
            plan.unchecked
                .add("later", format!("To find further deletions after revision {revision}, search again."));
        }
        self.name_what_stays(&mut plan);
        Ok(plan)
    }

    /// Adds the deletions up to the present revision: those of the endangered keys, and any further ones of the chosen keys.
    async fn catch_up(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let effects = self.endangered.advance(cluster, &self.deletions.scope).await?;
        self.deletions.extend(effects);

        let Deletions { scope, all } = &self.deletions;
        let chosen =
            all.iter().filter(|one| !one.grouping.is_churn && self.deletions.is_chosen(one, self.revisions));
        let keys = BTreeSet::from_iter(chosen.map(|deletion| deletion.key.clone()));
        let removals = self.later.advance(cluster, scope, &keys, self.endangered.revision).await?;

        let further = further_deletions(&cluster.client(), scope, all, removals).await?;
        self.deletions.extend(further);
        Ok(())
    }

    fn why_nothing_is_chosen(&self) -> String {
        let is_effect = |deletion: &&Deletion| {
            !deletion.grouping.is_churn && self.revisions.contains(deletion.began.number())
        };
        match self.deletions.all.iter().find(is_effect).map(|effect| self.deletions.origin(effect)) {
            Some(origin) if !origin.lacks_beginning() => {
                format!(
                    "These deletions were caused by revision {}. Include it in --revisions.",
                    origin.began.number()
                )
            }
            _ => {
                "Nothing to bring back was found in these revisions. To search, leave out --revisions.".into()
            }
        }
    }

    /// Names the changes that may belong to the accident, but that the plan does not reverse.
    fn name_what_stays(&self, plan: &mut Plan) {
        let Deletions { scope, all } = &self.deletions;
        for kind in scope.describe(self.overwrites.iter().flat_map(|overwrites| &overwrites.keys)) {
            plan.unchecked.add(
                "overwritten",
                format!("Overwritten just before or during these deletions, and not reversed: {kind}"),
            );
        }

        let account = plan.account.get_or_insert_default();
        account.overwrites = self.overwrites.clone();
        let mut marked = Vec::new();
        for one in account.alternatives.iter_mut().filter(|one| one.is_marked) {
            one.is_reversible &= one.revisions.is_some_and(|revisions| revisions.first >= self.exact_from);
            marked.push(&one.key);
        }
        for kind in scope.describe(marked) {
            let text =
                "Changed shortly before the deletion, so the restored value may be part of the accident";
            plan.unchecked.add("marked", format!("{text}: {kind}"));
        }

        let locks = all.iter().filter(|deletion| {
            deletion.may_be_lock()
                && deletion.grouping.is_churn
                && self.deletions.is_chosen(deletion, self.revisions)
        });
        for kind in scope.describe(BTreeSet::from_iter(locks.map(|lock| &lock.key))) {
            plan.warnings
                .add("locks", format!("Taken for locks or candidates of an election, which only --exact-key restores. Restart any client that still believes it holds one: {kind}"));
        }
    }
}

/// Fails unless the sources' values from `revisions` may be written. Returns why deletions in them may be unknown.
async fn check_revisions(
    findings: &Findings,
    choice: &Choice<'_>,
    revisions: Revisions,
) -> Result<Vec<String>, Failure> {
    let journal = &findings.journal;
    let known = journal.revisions();
    if known.last < revisions.last {
        return Err(findings.lacks(revisions.last).into());
    }
    if revisions.first < known.first && choice.keys.is_empty() {
        return Err(findings.lacks(revisions.first).into());
    }

    let exact = choice.keys.iter().filter(|chosen| !chosen.deletion.is_unverified());
    let last = exact.clone().map(|chosen| chosen.deletion.began.number()).fold(revisions.last, i64::max);
    let allows_unverified = choice.undo.sources.replay.allows_unverified;
    journal.require_usable(revisions, allows_unverified)?;
    journal.require_verified(Revisions { last, ..revisions }, allows_unverified)?;

    let old =
        exact.filter(|chosen| !Deletion::is_beginning_hidden(choice.scope, &chosen.value)).map(|chosen| {
            let began = chosen.deletion.grouping.uninstall_began.unwrap_or(chosen.deletion.began.number());
            (&chosen.value, chosen.value.mod_revision.max(began - 1))
        });
    choice.undo.cluster.require_same_history(findings, &Vec::from_iter(old)).await?;

    let mut doubts = Vec::new();
    let incidents = findings.incidents.iter().filter(|incident| incident.revisions.overlaps(revisions));
    let cuts = incidents.filter_map(|incident| Some(incident.may_begin_by? + 1));
    for first in cuts.chain((revisions.first < known.first).then_some(known.first)) {
        doubts.push(format!("The accident may have begun before revision {first}. Keys that were gone by then may stay missing."));
    }
    if journal.has_gap_in(Revisions { last: known.last, ..revisions }) {
        doubts.push(
            "Keys that were both created and deleted in the gap stay missing, or return with an older value."
                .to_owned(),
        );
    }
    Ok(doubts)
}

/// Returns the lasting keys at the end of the search, unless there are too many.
fn remaining_keys(findings: &Findings) -> Result<Option<Keys>, Failure> {
    let Findings { journal, deletions: Deletions { scope, .. }, .. } = findings;
    let (mut keys, mut bytes) = (Keys::new(), 0);
    for key in journal.last_keys().filter(|key| scope.selects(key) || !scope.may_be_rival(key)) {
        let Some(kv) = journal.last_value(key)?.filter(|kv| kv.lease == 0 && !scope.is_terminating(kv))
        else {
            continue;
        };
        bytes += kv.value.len();
        keys.insert(key.clone(), kv);
        if keys.len() > MAX_FOLLOWED_KEYS || bytes > MAX_FOLLOWED_BYTES {
            return Ok(None);
        }
    }
    Ok(Some(keys))
}

/// Returns the objects at the end of the search that are contained in a chosen one, or owned by one at any depth.
fn dependents(findings: &Findings, choice: &Choice<'_>) -> Result<Keys, Failure> {
    let Findings { journal, deletions: Deletions { scope, .. }, .. } = findings;
    let mut dependents = Keys::new();

    let mut candidates = Vec::new();
    for key in journal.last_keys() {
        if let Some(location) = scope.roots.locate(key).filter(|location| !location.is_event())
            && let Some(object) = journal.last_value(key)?.and_then(|kv| scope.object(&kv))
            && !object.is_terminating
        {
            candidates.push((key, location, object));
        }
    }

    let chosen_keys = BTreeSet::from_iter(choice.keys.iter().map(|chosen| &chosen.value.key[..]));
    let mut uids =
        BTreeSet::from_iter(choice.keys.iter().filter_map(|chosen| chosen.deletion.uid().map(str::to_owned)));
    loop {
        let found = Vec::from_iter(candidates.extract_if(.., |(_, location, object)| {
            location.container_keys().any(|key| chosen_keys.contains(key.as_bytes()))
                || object.owners.iter().any(|owner| uids.contains(&owner.uid))
        }));
        if found.is_empty() {
            return Ok(dependents);
        }

        for (key, _, object) in found {
            uids.extend(object.uid);
            dependents.extend(journal.last_value(key)?.map(|kv| (key.clone(), kv)));
        }
    }
}
