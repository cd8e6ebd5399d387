//! Records when this member applied its recent revisions.
//!
//! The archive has the time of every change, but a member cannot read an encrypted archive. These samples let `etcdctl
//! backup revert --to-time` find the exact revision without the private key.

use std::collections::VecDeque;

use backup::Moment;

/// The limit of samples. They take at most 2 MiB, and cover 20 minutes at 100 writes per second.
const MAX_SAMPLES: usize = 1 << 17;

/// The newest revision at each millisecond in which it changed, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct RevisionTimes(VecDeque<(Moment, i64)>);

impl RevisionTimes {
    pub fn record(&mut self, time: Moment, revision: i64) {
        match self.0.back() {
            Some((_, last)) if *last == revision => return,
            Some((last, _)) if *last == time => drop(self.0.pop_back()),
            // The clock was set back, so the existing samples no longer map a time to a single revision.
            Some((last, _)) if *last > time => self.0.clear(),
            _ if self.0.len() == MAX_SAMPLES => drop(self.0.pop_front()),
            _ => {}
        }
        self.0.push_back((time, revision));
    }

    /// Returns the newest revision at `time`, or `None` if that is before the first sample.
    pub fn at(&self, time: Moment) -> Option<i64> {
        let count = self.0.partition_point(|(sampled, _)| *sampled <= time);
        count.checked_sub(1).map(|index| self.0[index].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_gives_the_revision_that_was_newest() {
        let mut times = RevisionTimes::default();
        [(10, 2), (10, 3), (15, 3), (20, 4)]
            .into_iter()
            .for_each(|(time, revision)| times.record(Moment(time), revision));
        assert_eq!([9, 10, 19, 20].map(|time| times.at(Moment(time))), [None, Some(3), Some(3), Some(4)]);
        times.record(Moment(18), 5);
        assert_eq!(times.at(Moment(17)), None, "the clock was set back");
        (0..MAX_SAMPLES as i64).for_each(|number| times.record(Moment(100 + number as u64), 6 + number));
        assert_eq!((times.at(Moment(99)), times.0.len()), (None, MAX_SAMPLES));
    }
}
