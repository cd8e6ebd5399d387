//! Reads the entries between two snapshots from a copied WAL, and verifies them as an offline trial does.

use std::path::Path;

use env::real::RealDisk;
use types::{CompatVersion, LogPosition};
use wal::format::{RecordKind, Scan, entry_index};

use crate::offline::{load, require_same_cluster};
use crate::replay::{Database, Replay, Visitor};
use crate::{Error, Settings, wal_owner};

/// The state that a snapshot holds.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    pub position: LogPosition,
    pub revision: i64,
}

/// Scratch copies of an older and a newer snapshot.
pub struct Extraction<'a> {
    pub owner: wal::Metadata,
    pub compat: CompatVersion,
    pub points: [Point; 2],
    settings: &'a Settings,
    databases: [Database; 2],
}

/// A replay that has matched the newer snapshot.
pub struct Verified<'a> {
    replay: Replay<'a>,
    wal_dir: &'a Path,
}

impl<'a> Extraction<'a> {
    pub fn open(settings: &'a Settings, older: &Path, newer: &Path) -> Result<Self, Error> {
        let owner = wal_owner(&settings.wal_dir)?;
        let databases = [load(settings, older, "first.db")?, load(settings, newer, "second.db")?];
        require_same_cluster(databases.each_ref(), [older, newer], owner)?;

        let point = |database: &Database| {
            Ok::<_, Error>(Point {
                position: database.position(),
                revision: database.backend.snapshot()?.revision(),
            })
        };

        let points = [point(&databases[0])?, point(&databases[1])?];
        if points[1].position.index <= points[0].position.index || points[1].revision < points[0].revision {
            return Err(Error::Failed(
                "the first snapshot must be older than the second: check their order. If the cluster was restored \
                 between them, start from the first snapshot after that restore. Without an older snapshot, run \
                 `etcdctl undo`, which needs no import"
                    .to_owned(),
            ));
        }
        Ok(Self { owner, compat: databases[1].compat()?, points, settings, databases })
    }

    /// Visits the entries between the snapshots. They must be discarded if this fails.
    pub fn verify(self, visit: &mut Visitor<'_>) -> Result<Verified<'a>, Error> {
        let [older, newer] = self.databases;
        let mut replay = Replay::start(self.settings, older, self.compat)?;
        while replay.advance_visiting(Some(newer.position()), visit)? {}

        let (expected, found) = (self.points[1].revision, replay.revision());
        match replay.difference(&newer)? {
            Some(difference) => Err(Error::Different(difference)),
            None if found != expected => {
                Err(Error::Different(format!("the revision is {expected} in etcd and {found} in retcd")))
            }
            None => Ok(Verified { replay, wal_dir: &self.settings.wal_dir }),
        }
    }
}

impl Verified<'_> {
    /// Visits the committed entries after the newer snapshot. Returns the number of further entries, of which the WAL
    /// does not show whether they were committed.
    pub fn read_rest(mut self, visit: &mut Visitor<'_>) -> Result<u64, Error> {
        while self.replay.advance_visiting(None, visit)? {}

        let Some(segment) = wal::segments(&RealDisk, self.wal_dir)?.pop() else { return Ok(0) };
        let path = self.wal_dir.join(segment.file_name());
        let file = wal::open_segment(&RealDisk, &path).map_err(scratch::refused("open", &path))?;
        let mut scan = Scan::new(&*file, 0).map_err(scratch::refused("read", &path))?;

        let mut last = segment.first_index.saturating_sub(1);
        let is_torn = loop {
            match scan.next_record() {
                Ok(Some(record)) if matches!(record.kind, RecordKind::Entry) => {
                    last = entry_index(record.data).unwrap_or(last);
                }
                Ok(Some(_)) => {}
                end => break end.is_err(),
            }
        };

        // A zeroed sector looks like the end of the WAL.
        if is_torn || wal::survey(&RealDisk, self.wal_dir)?.has_gap {
            return Err(Error::Gap(format!(
                "it is damaged after entry {last}, or is still being written. Try the WAL of another, stopped member"
            )));
        }
        Ok(last.saturating_sub(self.replay.index()))
    }
}
