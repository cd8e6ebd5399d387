//! Tells a member that stands by whether the record of the upload claim shows a recent write to the archive.
//!
//! Reading the record proves nothing, because a storage that is full or refuses writes still serves the last one.

use std::time::Duration;

use backup::Moment;
use backup::claim::LONGEST_INTERVAL;
use backup::records::Shipper;

/// The last reading of the record. It outlasts a failed takeover, after which the member reads the same record again.
#[derive(Default)]
pub struct Renewals {
    last: Option<(Shipper, Duration)>,
}

impl Renewals {
    /// Returns the age of `record`, or `None` if the last reading had it too. `written` is its time by its writer's
    /// clock, and `now` and `time` are this member's monotonic clock and wall clock.
    pub fn age_if_new(
        &mut self,
        record: &Shipper,
        written: Moment,
        now: Duration,
        time: Moment,
    ) -> Option<Duration> {
        match self.last.replace((record.clone(), now)) {
            Some((previous, _)) if previous == *record => None,
            // A change between two close readings is recent even if the wall clocks disagree.
            Some((_, read)) if now.saturating_sub(read) <= LONGEST_INTERVAL => Some(Duration::ZERO),
            Some(_) | None => Some(Duration::from_millis(time.0.abs_diff(written.0))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_record_shows_a_write() {
        let mut renewals = Renewals::default();
        for (case, beat, written, now, expected) in [
            ("first reading", 1, 995, 1000, Some(5)),
            ("the storage refuses writes", 1, 995, 1015, None),
            ("after a failed takeover", 1, 995, 1100, None),
            ("renewed by a member with a wrong clock", 2, 7, 1115, Some(0)),
            ("renewed once while this member could not read", 3, 1120, 1400, Some(280)),
        ] {
            let record = Shipper { beat, ..Shipper::default() };
            let age = renewals.age_if_new(
                &record,
                Moment(written * 1000),
                Duration::from_secs(now),
                Moment(now * 1000),
            );
            assert_eq!(age, expected.map(Duration::from_secs), "{case}");
        }
    }
}
