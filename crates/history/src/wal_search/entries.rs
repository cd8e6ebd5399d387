//! Reads every committed request that a WAL still has, also after a gap or a damaged segment.

use std::path::Path;

use env::real::RealDisk;
use proto::etcdserverpb::InternalRaftRequest;
use types::{Entry, EntryKind, LogPosition};
use wal::{CommittedReader, HistoryError, SEGMENT_BYTES, SegmentName};

use crate::Error;
use crate::wal_replay::describe;

/// How much of a WAL was read.
pub struct Extent {
    pub last_index: u64,
    /// Describes each part that could not be read.
    pub problems: Vec<String>,
}

/// Visits the requests up to `end` with their indexes, in ascending order.
pub async fn read(
    dir: &Path,
    end: LogPosition,
    progress: &mut dyn FnMut(u64, u64),
    mut visit: impl FnMut(u64, &InternalRaftRequest),
) -> Result<Extent, Error> {
    let segments =
        wal::segments(&RealDisk, dir).map_err(|error| Error::Refused(types::error_chain(&error)))?;
    let mut next = segments.first().map(Start::of_segment);
    let mut last = LogPosition::default();
    let mut problems = Vec::new();
    let mut done = 0;

    while let Some(start) = next {
        let result = start.read(dir, end, |entry| {
            assert!(entry.index > last.index, "an entry is visited once");
            last = LogPosition { index: entry.index, term: entry.term };
            done += entry.data.len() as u64;
            progress(done, done.max(segments.len() as u64 * SEGMENT_BYTES));

            if entry.kind == EntryKind::Normal
                && let Ok(Some(request)) = membership::decode_entry(entry.data)
            {
                visit(entry.index, &request);
            }
        });
        let Err(error) = result.await else { break };

        // The WAL of a member that has joined later begins with a snapshot from the leader.
        if last.index > 0 || !matches!(error, HistoryError::Gap(_)) {
            problems.push(format!("{}, so keys may be missing, and values outdated", describe(error)));
        }
        next = Start::at_or_after(last.index.max(start.index() + 1), dir, &segments);
    }

    if last.term > end.term || (last.index == end.index && last != end) {
        return Err(Error::Refused(
            "the WAL has another history than the cluster, which was probably restored since: check --source-wal-dir"
                .to_owned(),
        ));
    }
    Ok(Extent { last_index: last.index, problems })
}

/// A point after which entries can be read without the earlier ones.
#[derive(Clone, Copy)]
enum Start {
    Segment { after: u64 },
    RaftSnapshot(LogPosition),
}

impl Start {
    fn of_segment(segment: &SegmentName) -> Self {
        Self::Segment { after: segment.first_index.saturating_sub(1) }
    }

    fn at_or_after(index: u64, dir: &Path, segments: &[SegmentName]) -> Option<Self> {
        // This fails for a damaged WAL, which the caller reports.
        let snapshots = wal::valid_snapshots(&RealDisk, dir).unwrap_or_default();
        let snapshots = snapshots.iter().map(|record| Self::RaftSnapshot(record.position));

        let starts = segments.iter().map(Self::of_segment).chain(snapshots);
        starts.filter(|start| start.index() >= index).min_by_key(|start| start.index())
    }

    fn index(self) -> u64 {
        match self {
            Self::Segment { after } => after,
            Self::RaftSnapshot(position) => position.index,
        }
    }

    async fn read(
        self,
        dir: &Path,
        end: LogPosition,
        mut visit: impl FnMut(Entry),
    ) -> Result<(), HistoryError> {
        let mut reader = match self {
            Self::Segment { after } => CommittedReader::open_after(&RealDisk, dir, after)?,
            Self::RaftSnapshot(position) => CommittedReader::open(&RealDisk, dir, position)?,
        };
        let mut visit = |entry| {
            visit(entry);
            Ok::<_, HistoryError>(())
        };

        while reader.read_segment(&RealDisk, Some(end), &mut visit)? {
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
