//! The tables of the last five minutes. Recent seconds have one set of tables each, and older seconds are merged into
//! steps of ten. Seconds without traffic take no memory.

use std::collections::BTreeMap;

use super::table::Tables;

/// How many seconds are kept.
pub(super) const KEPT_SECONDS: u64 = 300;
/// The length of a step in seconds. The seconds of a step are merged once one more step has passed.
pub(super) const STEP_SECONDS: u64 = 10;

#[derive(Debug)]
pub(super) struct Interval {
    /// The first second after the interval.
    pub end: u64,
    pub tables: Tables,
}

/// The intervals by their first second. They do not overlap.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<u64, Interval>);

impl History {
    /// Returns the tables to which the counts of `second` are added.
    pub(crate) fn tables_of(&mut self, second: u64) -> &mut Tables {
        let containing = self.0.range(..=second).next_back().filter(|(_, interval)| second < interval.end);
        let start = containing.map_or(second, |(start, _)| *start);
        if containing.is_none() {
            self.merge_and_expire(second);
        }
        &mut self
            .0
            .entry(start)
            .or_insert_with(|| Interval { end: start + 1, tables: Tables::default() })
            .tables
    }

    /// Returns the first second of a window that begins at `from`, or earlier if `from` is inside a merged step.
    pub fn window_start(&self, from: u64) -> u64 {
        let containing = self.0.range(..from).next_back().filter(|(_, interval)| from < interval.end);
        containing.map_or(from, |(start, _)| *start)
    }

    /// Returns the intervals that lie within the seconds `from..to`, with the first second of each.
    pub fn between(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, &Tables)> {
        let intervals = self.0.range(from..).take_while(move |(_, interval)| interval.end <= to);
        intervals.map(|(start, interval)| (*start, &interval.tables))
    }

    fn merge_and_expire(&mut self, now: u64) {
        self.0.retain(|_, interval| interval.end + KEPT_SECONDS >= now);
        let recent = (now / STEP_SECONDS).saturating_sub(1) * STEP_SECONDS;
        let single = self.0.range(..recent).filter(|(start, interval)| interval.end == **start + 1);
        for second in single.map(|(start, _)| *start).collect::<Vec<_>>() {
            let Some(mut interval) = self.0.remove(&second) else { continue };
            let start = second - second % STEP_SECONDS;
            match self.0.get_mut(&start) {
                Some(step) => interval.tables.drain_into(&mut step.tables),
                None => drop(self.0.insert(start, Interval { end: start + STEP_SECONDS, ..interval })),
            }
        }
    }
}
