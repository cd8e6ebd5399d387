//! One timeline of an archive.

use std::path::Path;

use backup::catalog::Stored;
use backup::layout::{FullName, Name};
use backup::records::{self, Line, Manifest};
use backup::store::Store;
use backup::{Catalog, Plan, PlanError, Target};
use types::ClusterId;

use crate::{Database, Error, Keys, Revisions, Selection};

pub struct Archive {
    pub(crate) store: Store,
    pub(crate) catalog: Catalog,
    pub timeline: u64,
    /// An imported archive has no times.
    pub is_imported: bool,
}

/// The selected keys before and after a range of revisions.
pub struct States {
    pub before: Keys,
    pub after: Keys,
    /// Whether the archive lacks changes within the range.
    pub spans_gap: bool,
}

impl Archive {
    /// Lists the archive. Revisions repeat across timelines, so one must be named if there are several.
    pub async fn open(store: Store, timeline: Option<u64>) -> Result<Self, Error> {
        let catalog = store.survey().await?;
        let timelines: Vec<u64> = catalog.restorable_lines().collect();
        let timeline = match (timeline, &timelines[..]) {
            (_, []) => {
                return Err(Error::Refused(format!(
                    "{}: there is no full backup: check the URL",
                    store.url()
                )));
            }
            (None, [only]) if catalog.lines.last() <= Some(only) => *only,
            (Some(named), _) if timelines.contains(&named) => named,
            _ => {
                return Err(Error::Refused(format!(
                    "choose one of the timelines {timelines:?} with --timeline; `etcdutl backup list` describes them"
                )));
            }
        };

        let is_imported = records::is_imported(&store, &catalog).await?;
        Ok(Self { store, catalog, timeline, is_imported })
    }

    /// Returns the cluster that has written the timeline.
    pub async fn cluster(&self) -> Result<ClusterId, Error> {
        let name = Name::Line(self.timeline);
        let cluster = match self.store.find_object(&name).await? {
            // A lifecycle rule may have deleted the record.
            None if self.timeline == 1 => records::read(&self.store.get(&Name::Manifest).await?)
                .map(|manifest: Manifest| manifest.cluster),
            record => records::read(&record.unwrap_or_default()).map(|line: Line| line.cluster),
        };
        cluster.map_err(|error| {
            Error::Refused(format!("cannot tell which cluster the archive belongs to: {name}: {error}"))
        })
    }

    /// Reads the keys on both sides of `revisions`, with a temporary database in `dir`.
    pub async fn states(
        &self,
        selection: &Selection,
        revisions: Revisions,
        dir: &Path,
        allows_unverified: bool,
    ) -> Result<States, Error> {
        let previous = revisions.first - 1;
        let mut database = self.restore(revisions.last, dir, allows_unverified).await?;
        let after = database.keys(selection, revisions.last)?;

        if !database.has(previous) {
            drop(database);
            database = self.restore(previous, dir, allows_unverified).await?;
        }

        let runs = self.catalog.runs(self.timeline);
        let spans_gap = runs[1..]
            .iter()
            .filter_map(|run| run.from.revision)
            .any(|resumed| (revisions.first..=revisions.last).contains(&resumed));
        Ok(States { before: database.keys(selection, previous)?, after, spans_gap })
    }

    async fn restore(&self, revision: i64, dir: &Path, allows_unverified: bool) -> Result<Database, Error> {
        let Some(full) = self.fulls().iter().rfind(|full| full.name.revision <= revision) else {
            let oldest = self.fulls()[0].name.revision;
            return Err(Error::Refused(format!(
                "revision {revision} is needed, but the archive begins at revision {oldest}"
            )));
        };

        if let Err(error @ PlanError::TooNew { .. }) =
            self.catalog.plan(Target::Revision(revision), Some(self.timeline))
            && self.catalog.logs(self.timeline).last().is_none_or(|log| log.name.revision.is_some())
        {
            return Err(Error::Refused(format!("{error}: check --revisions, or wait for the next upload")));
        }

        let target = if full.name.revision == revision {
            Target::Index(full.name.index)
        } else {
            Target::Revision(revision)
        };
        let (catalog, plan) = self.plan(full, target);
        Database::restore(&self.store, catalog, plan, &dir.join("db"), allows_unverified).await
    }

    /// Returns the full backups, of which there is at least one.
    pub(crate) fn fulls(&self) -> &[Stored<FullName>] {
        self.catalog.fulls(self.timeline)
    }

    /// Plans a replay from `full` that goes as far towards `target` as the log objects reach. If `full` is damaged, the
    /// returned catalog lets the restore fall back only to an earlier one.
    pub(crate) fn plan(&self, full: &Stored<FullName>, target: Target) -> (Catalog, Plan) {
        let later = self.fulls().iter().filter(|other| other.name.index > full.name.index);
        let mut catalog = self.catalog.clone();
        catalog.forget_all(&later.map(|other| Name::Full(other.name)).collect::<Vec<_>>());

        let last = if let Target::Index(last) = target { last } else { u64::MAX };
        let logs = catalog
            .follow(self.timeline, full.name.index)
            .take_while(|log| log.name.first <= last)
            .copied()
            .collect();
        (catalog, Plan { line: self.timeline, target, full: *full, logs })
    }
}
