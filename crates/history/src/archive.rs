//! One timeline of an archive.

use std::io;
use std::path::Path;

use backup::catalog::Stored;
use backup::layout::{FullName, Name};
use backup::observer::{AppliedRevision, Observer, UNVERIFIED};
use backup::records::{self, Line, Manifest};
use backup::restore::{Event, RestoreError, Restored};
use backup::store::Store;
use backup::timeline::Timelines;
use backup::{Catalog, Moment, Plan, Target};
use types::ClusterId;

use crate::database::restore;
use crate::segment::{Reader, Recording, Segment, Source};
use crate::{Error, Keys, Purpose, Query, Revisions, Scope, Selection, Snapshot, Sources, When};

#[derive(Clone)]
pub struct Archive {
    store: Store,
    catalog: Catalog,
    /// When the catalog was read.
    listed: Moment,
    pub timeline: u64,
    /// An imported archive has no times.
    pub is_imported: bool,
}

/// The selected keys before and after a range of revisions.
pub struct States {
    pub before: Keys,
    pub after: Keys,
    /// Whether the sources lack changes within the range.
    pub spans_gap: bool,
}

impl Archive {
    /// Lists the archive. The default timeline is the newest, unless that is not accepted.
    pub async fn open(store: Store, timeline: Option<u64>) -> Result<Self, Error> {
        let listed = Moment(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
        let catalog = store.survey().await?;
        let timelines: Vec<u64> = catalog.restorable_lines().collect();
        let timeline = match (timeline, &timelines[..]) {
            (_, []) => {
                return Err(Error::Refused(format!(
                    "{}: there is no full backup: check the URL",
                    store.url()
                )));
            }
            (None, [earlier @ .., newest])
                if catalog.lines.last() <= Some(newest)
                    && (earlier.is_empty()
                        || Timelines::read(&store, &catalog).await?.unaccepted().is_none()) =>
            {
                *newest
            }
            (Some(named), _) if timelines.contains(&named) => named,
            _ => {
                return Err(Error::Refused(format!(
                    "choose one of the timelines {timelines:?} with --timeline; `etcdutl backup list` describes them"
                )));
            }
        };

        let is_imported = records::is_imported(&store, &catalog).await?;
        Ok(Self { store, catalog, listed, timeline, is_imported })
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
        let query = Query::of(selection.clone(), Some(revisions));
        let sources = Sources { archive: Some(self), ..Sources::default() };
        let scope = Scope::new(selection.clone());
        let findings =
            sources.search(&query, scope, Purpose::Reverse(revisions), dir, &mut |_, _| {}).await?;

        findings.journal.require_usable(revisions, allows_unverified)?;
        let mut states = findings.states(revisions)?;
        for key in findings.journal.last_keys().filter(|key| findings.deletions.scope.selects(key)) {
            if let Some(unchanged) =
                findings.journal.last_value(key)?.filter(|kv| kv.mod_revision < revisions.first)
            {
                states.before.insert(key.clone(), unchanged.clone());
                states.after.insert(key.clone(), unchanged);
            }
        }
        Ok(states)
    }

    /// Replays from the full backup with this number to the next, or to the end of the timeline.
    pub(crate) async fn replay(
        &self,
        number: usize,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Segment>, Error> {
        let next = self.fulls().get(number + 1).map(|next| next.name);
        let target = match (reader.purpose, next) {
            (Purpose::Reverse(wanted), _) if self.interval(number).0.contains(wanted.last) => {
                Target::Revision(wanted.last)
            }
            (_, Some(next)) => Target::Index(next.index),
            (_, None) => Target::Newest,
        };
        let Some((mut segment, reached)) = self.restore(number, Some(target), reader).await? else {
            return Ok(None);
        };

        if let Some(next) = next
            && reached.revision != next.revision
            && (reached.index >= next.index || reached.revision > next.revision)
        {
            segment.doubt =
                Some(format!("their replay ends at revision {}, unlike {next}", reached.revision));
        }

        if target == Target::Newest {
            let Self { catalog, timeline, .. } = self;
            segment.is_cut_short = catalog.logs(*timeline).iter().any(|log| log.name.last > reached.index)
                || catalog.missing_tail(*timeline).is_some();
            if !segment.is_cut_short {
                // An idle cluster confirms regularly that there is nothing to upload.
                let confirmed = catalog.complete_until(*timeline);
                segment.end.time = segment.end.time.max(confirmed.map(|time| time.min(self.listed)));
            }
        }
        Ok(Some(segment))
    }

    /// Starts from the full backup with this number. Without a target, it reads the revisions that the backup has not
    /// compacted. Returns `None` if the archive is too damaged.
    pub(crate) async fn restore(
        &self,
        number: usize,
        target: Option<Target>,
        reader: &mut Reader<'_>,
    ) -> Result<Option<(Segment, Restored)>, Error> {
        let full = &self.fulls()[number];
        let (catalog, plan) = self.plan(full, target.unwrap_or(Target::Index(full.name.index)));
        let total_bytes = full.bytes + plan.logs.iter().map(|log| log.bytes).sum::<u64>();
        (reader.progress)(0, total_bytes);

        let file = reader.space.dir().join("db");
        let mut follower =
            Follower { reader, recording: None, target, copied_bytes: 0, applied_bytes: 0, total_bytes };
        let replayed = match restore(&self.store, catalog, plan, &file, &mut follower).await {
            Err(Error::Restore(error)) if is_damage(&error) => {
                reader
                    .problems
                    .push(format!("revisions after {} may be missing: {error}", full.name.revision));
                return Ok(None);
            }
            replayed => replayed?,
        };

        let recording = follower.recording.expect("a restore reports its download");
        let mut segment = recording.finish(Source::Archive, Snapshot::take(&file, "the archive")?);
        segment.doubt = replayed.is_unverified.then(|| UNVERIFIED.to_owned());
        if !self.is_imported {
            segment.start.time = (segment.start.revision == full.name.revision).then_some(full.name.time);
            segment.end.time = Some(replayed.restored.time);
        }
        Ok(Some((segment, replayed.restored)))
    }

    /// Returns what lies between the full backup with this number and the next.
    pub(crate) fn interval(&self, number: usize) -> (Revisions, When) {
        let full = self.fulls()[number].name;
        let next = self.fulls().get(number + 1).map(|next| next.name);
        (
            Revisions { first: full.revision + 1, last: next.map_or(i64::MAX, |next| next.revision) },
            When { earliest: full.time, latest: next.map_or(Moment(u64::MAX), |next| next.time) },
        )
    }

    /// Returns the full backups, of which there is at least one.
    pub(crate) fn fulls(&self) -> &[Stored<FullName>] {
        self.catalog.fulls(self.timeline)
    }

    /// Plans a replay from `full` that goes as far towards `target` as the log objects reach. If `full` is damaged, the
    /// returned catalog lets the restore fall back only to an earlier one.
    fn plan(&self, full: &Stored<FullName>, target: Target) -> (Catalog, Plan) {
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

fn is_damage(error: &RestoreError) -> bool {
    match error {
        RestoreError::Replay(error) => matches!(error, backup::ReplayError::RevisionMismatch { .. }),
        error => matches!(error, RestoreError::Damaged { .. }),
    }
}

/// Records a restore.
struct Follower<'a, 'r> {
    reader: &'a mut Reader<'r>,
    recording: Option<Recording>,
    target: Option<Target>,
    copied_bytes: u64,
    applied_bytes: u64,
    total_bytes: u64,
}

impl Observer for Follower<'_, '_> {
    fn notify(&mut self, event: Event<'_>) {
        match event {
            Event::Copied { bytes, .. } => self.copied_bytes = bytes,
            Event::Applied { bytes } => self.applied_bytes += bytes,
            Event::Damaged { object, error } => self.reader.problems.push(format!("{object}: {error}")),
            Event::Unverified { .. } => {}
        }
        (self.reader.progress)(self.copied_bytes + self.applied_bytes, self.total_bytes);
    }

    fn downloaded(&mut self, file: &Path) -> io::Result<()> {
        let full = Snapshot::open(file, "the full backup").map_err(io::Error::other)?;
        let start = if self.target.is_none() { full.compacted } else { full.revision };
        self.recording = Some(self.reader.begin(&full, start).map_err(io::Error::other)?);
        Ok(())
    }

    fn applied(&mut self, applied: &AppliedRevision<'_>) -> io::Result<()> {
        let AppliedRevision { timed, provenance, events, store } = *applied;
        let when = When { earliest: provenance.earliest(timed.time), latest: timed.time };
        let recording = self.recording.as_mut().expect("a restore reports its download first");
        self.reader.add_applied(recording, &timed.entry, when, events, store).map_err(io::Error::other)
    }
}
