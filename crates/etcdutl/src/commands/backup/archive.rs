//! An archive as the commands see it: its objects and its timelines.

use backup::gap::{Gap, survey_after_uploads};
use backup::proof::{Cause, Evidence, Proof, Unproven, prove};
use backup::store::Store;
use backup::timeline::Timelines;
use backup::{Catalog, Target};

use super::output::{Reason, Refusal};
use super::{now, shown};

pub struct Archive {
    pub store: Store,
    /// The objects of the archive. Log objects that have been merged into a larger object are left out.
    pub catalog: Catalog,
    pub timelines: Timelines,
}

impl Archive {
    pub async fn read(store: Store) -> Result<Self, Refusal> {
        let catalog = store.survey().await?;
        Self::with_catalog(store, catalog).await
    }

    /// Like [`read`](Self::read), for a command that reports gaps. Anything wrong must show in two listings.
    pub async fn read_after_uploads(store: Store) -> Result<Self, Refusal> {
        let read = async || {
            let on_wait =
                || eprintln!("Waiting up to a minute for the log to reach the newest full backup or mark.");
            Self::with_catalog(store.clone(), survey_after_uploads(&store, now(), on_wait).await?).await
        };

        let archive = read().await?;
        let is_sound = archive.require_data().is_ok()
            && archive.catalog.has_manifest
            && archive.catalog.unread_marks.is_empty()
            && archive.errors().is_empty()
            && archive.gaps().is_empty();
        if is_sound { Ok(archive) } else { read().await }
    }

    /// Returns the proof of a timeline's latest state, as far as the listing gives one.
    pub fn prove_latest(&self, timeline: u64) -> Result<Proof, Box<Unproven>> {
        let plan = self.catalog.plan(Target::Newest, Some(timeline)).expect("the timeline has a full backup");
        prove(&plan, Evidence::listed(&self.catalog))
    }

    /// Returns the gaps that neither retention nor a later restore explains.
    pub fn gaps(&self) -> Vec<Gap> {
        let mut gaps = self.catalog.unexpected_gaps();
        for timeline in self.catalog.restorable_lines() {
            if let Err(unproven) = self.prove_latest(timeline)
                && let Cause::LaterChanges(gap) = unproven.cause
                && !gap.is_expected
                && !gaps.contains(&gap)
            {
                gaps.push(gap);
            }
        }
        gaps
    }

    pub async fn with_catalog(store: Store, catalog: Catalog) -> Result<Self, Refusal> {
        let timelines = Timelines::read(&store, &catalog).await?;
        Ok(Self { store, catalog, timelines })
    }

    /// Returns the archive errors that every `backup` command reports: an unaccepted timeline, if there is one.
    pub fn errors(&self) -> Vec<String> {
        self.timelines.unaccepted().iter().map(ToString::to_string).collect()
    }

    /// Refuses an archive from which nothing can be restored.
    pub fn require_data(&self) -> Result<(), Refusal> {
        let url = self.store.url();
        match (self.catalog.all_fulls(), self.catalog.all_logs()) {
            ([], []) => Err(Reason::NoData.with(format!("{url}: there is nothing that can be restored: no backup is stored here"))),
            ([], _) => Err(Reason::NoFullBackup.with(format!(
                "{url}: there is nothing that can be restored: the archive has log objects, but its full backup is missing"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns an error with `text`, followed by a list of the timelines so that the user can choose one.
    pub fn refuse(&self, reason: Reason, text: impl ToString) -> Refusal {
        reason.with(text.to_string() + &self.list_timelines())
    }

    /// Returns the lines to append to an error, so that the user can choose a timeline.
    pub fn list_timelines(&self) -> String {
        let mut text = "\nThe archive has these timelines (choose one with --timeline):".to_owned();
        for timeline in self.catalog.restorable_lines() {
            let runs = self.catalog.runs(timeline);
            if let Some((first, last)) = runs.first().zip(runs.last()) {
                let state = if self.timelines.check(timeline).is_some() { " (not accepted)" } else { "" };
                text += &format!(
                    "\n  timeline {timeline}: from {} to {}{state}",
                    shown(&first.from),
                    shown(&last.to)
                );
            }
        }
        text
    }

    /// Refuses a timeline that does not exist.
    pub fn require_timeline(&self, timeline: u64) -> Result<(), Refusal> {
        let catalog = &self.catalog;
        match catalog.lines.contains(&timeline) || !catalog.fulls(timeline).is_empty() {
            true => Ok(()),
            false => Err(self.refuse(Reason::NoSuchTimeline, format!("there is no timeline {timeline}"))),
        }
    }
}
