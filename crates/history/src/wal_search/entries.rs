//! Reads every committed request that a WAL still has, also after a gap or a damaged segment.

use std::path::Path;

use env::real::RealDisk;
use proto::etcdserverpb::InternalRaftRequest;
use types::{Entry, EntryKind, LogPosition};
use wal::{CommittedReader, HistoryError, SEGMENT_BYTES, SegmentName};

use crate::{Error, Revisions};

/// Visits the requests up to `end` in ascending order, each with its [position](Revisions::at_wal_index). Returns the
/// last index, and a description of each part that could not be read.
pub async fn read(
    dir: &Path,
    end: LogPosition,
    progress: &mut dyn FnMut(u64, u64),
    mut visit: impl FnMut(i64, &InternalRaftRequest) -> Result<(), Error>,
) -> Result<(u64, Vec<String>), Error> {
    let segments =
        wal::segments(&RealDisk, dir).map_err(|error| Error::Refused(types::error_chain(&error)))?;
    let mut next = segments.first().map(|segment| (segment.first_index.saturating_sub(1), None));
    let mut last = LogPosition::default();
    let mut problems = Vec::new();
    let mut done = 0;

    while let Some((after, snapshot)) = next {
        let mut visit_entry = |entry: Entry| {
            assert!(entry.index > last.index, "an entry is visited once");
            last = LogPosition { index: entry.index, term: entry.term };
            done += entry.data.len() as u64;
            progress(done, done.max(segments.len() as u64 * SEGMENT_BYTES));

            if entry.kind != EntryKind::Normal {
                return Ok(());
            }
            membership::with_request(&entry.data, |decoded| match decoded {
                Ok(Some(request)) => visit(Revisions::at_wal_index(entry.index), &request),
                Ok(None) | Err(_) => Ok(()),
            })
        };
        let result = async {
            let mut reader = match snapshot {
                Some(position) => CommittedReader::open(&RealDisk, dir, position)?,
                None => CommittedReader::open_after(&RealDisk, dir, after)?,
            };
            while reader.read_segment::<Error>(&RealDisk, Some(end), &mut visit_entry)? {
                tokio::task::yield_now().await;
            }
            Ok(())
        };

        match result.await {
            Ok(()) => break,
            // The WAL of a member that has joined later begins with a snapshot from the leader.
            Err(Error::Wal(HistoryError::Gap(_))) if last.index == 0 => {}
            Err(error @ Error::Wal(_)) => {
                problems.push(format!("{error}, so keys may be missing, and values outdated"))
            }
            Err(error) => return Err(error),
        }
        next = next_start(last.index.max(after + 1), dir, &segments);
    }

    if last.term > end.term || (last.index == end.index && last != end) {
        return Err(Error::Refused(
            "the WAL has another history than the cluster, which was probably restored since: check --source-wal-dir"
                .to_owned(),
        ));
    }
    Ok((last.index, problems))
}

/// Returns the first index from `index` on after which entries can be read without the earlier ones: the end of a
/// segment, or a Raft snapshot with its position.
fn next_start(index: u64, dir: &Path, segments: &[SegmentName]) -> Option<(u64, Option<LogPosition>)> {
    // This fails for a damaged WAL, which the caller reports.
    let snapshots = wal::valid_snapshots(&RealDisk, dir).unwrap_or_default();
    let snapshots = snapshots.iter().map(|record| (record.position.index, Some(record.position)));

    let starts =
        segments.iter().map(|segment| (segment.first_index.saturating_sub(1), None)).chain(snapshots);
    starts.filter(|(after, _)| *after >= index).min_by_key(|(after, _)| *after)
}
