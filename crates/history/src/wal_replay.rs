//! Replays a member's WAL from one snapshot towards a newer one. The journal then compares the result with the newer one.

use std::path::Path;

use apply::replay::{Replayer, Settings};
use backend::schema;
use env::real::RealDisk;
use trial::wal_replay::{Applied, WalReplay, open_temporary};
use wal::{CommittedReader, HistoryError};

use crate::segment::{Reader, Segment, Source};
use crate::{Error, Snapshot, When};

pub(crate) fn describe(error: &HistoryError) -> String {
    match error {
        // The error's own advice is for a member, and this may be only a bad copy.
        HistoryError::Wal(wal::Error::Damaged { path, offset, .. }) => {
            format!("{} is damaged at byte {offset}", path.display())
        }
        error => error.to_string(),
    }
}

/// Without `older`, the replay starts from an empty database. [`Error::Wal`] and [`Error::Replay`] say why
/// the WAL adds no revision.
pub(crate) async fn replay(
    wal_dir: &Path,
    older: Option<&Snapshot>,
    newer: &Snapshot,
    reader: &mut Reader<'_>,
) -> Result<Segment, Error> {
    let from = older.map(|older| older.backend.consistent_position()).unwrap_or_default();
    let to = newer.backend.consistent_position();
    let entries = CommittedReader::open(&RealDisk, wal_dir, from)?;

    let file = reader.space.dir().join("replayed.db");
    match older {
        Some(older) => reader.space.copy(&older.path, &file, u64::MAX)?,
        None => drop(open_temporary(&file)?),
    }
    let mut recording = {
        let first = Snapshot::open(&file, "the copy of a snapshot")?;
        reader.begin(&first, first.revision)?
    };
    let machine = Replayer::open(open_temporary(&file)?, settings(newer)?).map_err(std::io::Error::other)?;
    let mut wal = WalReplay { machine, entries, file: file.clone(), space: reader.space };

    let mut done = 0;
    let mut record = |entry: &types::Entry, applied: Applied, machine: &Replayer| {
        if let Some(events) = applied.map_err(|error| Error::Replay(error.to_string()))? {
            reader.add_applied(&mut recording, entry, When::UNKNOWN, &events, machine.store())?;
        }

        done += entry.data.len() as u64;
        let remaining = to.index.saturating_sub(entry.index) * (done / (entry.index - from.index));
        (reader.progress)(done, done + remaining);
        Ok(())
    };
    let reason = loop {
        match wal.advance(Some(to), &mut record) {
            Ok(true) => tokio::task::yield_now().await,
            Ok(false) => break Error::Replay("it has no later entries".to_owned()),
            // The revisions so far can be used.
            Err(reason @ (Error::Wal(_) | Error::Replay(_))) => break reason,
            Err(error) => return Err(error),
        }
    };

    let has_reached_snapshot = wal.entries.has_reached(to);
    wal.machine.backend().commit()?;
    drop(wal);

    let database = Snapshot::take(&file, "the WAL")?;
    if has_reached_snapshot && database.revision != newer.revision {
        let reason = format!("its replay ends at revision {}, unlike {}", database.revision, newer.name);
        return Err(Error::Replay(reason));
    }

    let segment = recording.finish(Source::Wal { has_reached_snapshot }, database);
    if segment.start.revision < segment.end.revision { Ok(segment) } else { Err(reason) }
}

/// Only the version affects keys.
fn settings(newer: &Snapshot) -> Result<Settings, Error> {
    let version = schema::cluster_version(&newer.backend.view())?;
    let compat = version.and_then(|version| format!("{}.{}", version.major, version.minor).parse().ok());
    compat
        .map(Settings::offline)
        .ok_or_else(|| Error::Refused("--source-wal-dir needs etcd 3.5, 3.6 or 3.7".to_owned()))
}
