//! Collects *runs*: sequences of records that were direct neighbours in some version of the `key` bucket's tree, such as
//! the records of one leaf page.
//!
//! A run that spans a revision without holding it shows that the tree had no such record at that time. Only a put repeats
//! its revision in its value, so only a put can be trusted to say how far a run reaches.

use types::Revision;

use crate::records::{Gap, Record, START, follows};

/// The revisions of the first and the last put of a run.
#[derive(Clone, Copy)]
struct Run {
    first: Revision,
    last: Revision,
}

/// The runs that have been read so far.
#[derive(Default)]
pub struct Runs {
    finished: Vec<Run>,
    /// The run that is being read, once it has a put.
    open: Option<Run>,
    /// The revision of the last record of that run, which may be a deletion.
    pub previous: Option<Revision>,
    /// The highest revision that any run skips, or 0. Only a compaction leaves revisions out.
    pub highest_skipped: i64,
}

impl Runs {
    /// Lets the next run reach back to the start of the history.
    pub fn begin_at_start(&mut self) {
        self.open = Some(Run { first: START, last: START });
    }

    /// Returns whether `record` can be the next one of the open run.
    pub fn is_in_order(&self, record: &Record) -> bool {
        self.previous.is_none_or(|previous| previous < record.revision)
    }

    /// Appends `record` to the open run, or begins a run with it.
    pub fn extend(&mut self, record: &Record) {
        assert!(self.is_in_order(record), "the revisions of a run must ascend");
        let revision = record.revision;

        if let Some(previous) = self.previous
            && !follows(previous, revision)
        {
            self.highest_skipped = self.highest_skipped.max(Gap::between(previous, revision).last);
        }
        self.previous = Some(revision);

        if record.put.is_some() {
            self.open.get_or_insert(Run { first: revision, last: revision }).last = revision;
        }
    }

    pub fn end_run(&mut self) {
        self.finished.extend(self.open.take());
        self.previous = None;
    }

    /// Returns an index of the finished runs.
    pub fn spans(&self) -> Spans {
        let mut runs = self.finished.clone();
        runs.sort_unstable_by_key(|run| run.first);

        let mut furthest_ends = Vec::with_capacity(runs.len());
        let mut furthest = START;
        for run in &runs {
            furthest = furthest.max(run.last);
            furthest_ends.push(furthest);
        }

        let mut ends: Vec<_> = runs.iter().map(|run| run.last).collect();
        ends.sort_unstable();
        Spans { starts: runs.iter().map(|run| run.first).collect(), furthest_ends, ends }
    }
}

/// Answers in logarithmic time which revisions the runs span.
pub struct Spans {
    /// The start of each run, in ascending order.
    starts: Vec<Revision>,
    /// At position `n`, the highest end among the runs that begin at `starts[..=n]`.
    furthest_ends: Vec<Revision>,
    /// The end of each run, in ascending order.
    ends: Vec<Revision>,
}

impl Spans {
    /// Returns the number of runs that span `revision`.
    pub fn count_at(&self, revision: Revision) -> usize {
        let ended_before = self.ends.partition_point(|end| *end < revision);
        self.started_by(revision).saturating_sub(ended_before)
    }

    /// Returns whether a single run spans both revisions.
    pub fn one_covers(&self, first: Revision, last: Revision) -> bool {
        let furthest_end = self.furthest_ends[..self.started_by(first)].last();
        furthest_end.is_some_and(|end| *end >= last)
    }

    /// Returns the number of runs that start at or before `revision`.
    fn started_by(&self, revision: Revision) -> usize {
        self.starts.partition_point(|start| *start <= revision)
    }
}
