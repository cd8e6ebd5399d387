//! Tracks the time until which the archive has every committed entry. The backup's status reports it as restorable.
//!
//! That takes two facts, and so is the earlier of two times:
//!
//! 1. The archive has every entry that this member applied before the first time.
//! 2. This member had applied every entry that was committed before the second. Only a leader can confirm that, because a
//!    member that is cut off misses entries without knowing it.

use backup::Moment;

pub struct Completeness {
    until: Moment,
    /// The time of the second fact, once a leader has confirmed any.
    confirmed_until: Option<Moment>,
}

impl Completeness {
    /// Begins with what an earlier uploader has established.
    pub fn new(until: Moment) -> Self {
        Self { until, confirmed_until: None }
    }

    /// Returns the time before which every committed entry is in the archive.
    pub fn until(&self) -> Moment {
        self.until
    }

    /// Records the second fact. The default time means that no leader has confirmed anything.
    pub fn confirm(&mut self, time: Moment) {
        self.confirmed_until = (time > Moment::default()).then_some(time);
    }

    /// Keeps the time where it is until the next call of [`confirm`](Self::confirm).
    pub fn suspend(&mut self) {
        self.confirmed_until = None;
    }

    /// Records the first fact.
    pub fn archived_until(&mut self, time: Moment) {
        if let Some(confirmed_until) = self.confirmed_until {
            self.until = time.min(confirmed_until);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_is_complete_only_as_far_as_a_leader_has_confirmed() {
        let mut completeness = Completeness::new(Moment(10));
        completeness.confirm(Moment::default());
        completeness.archived_until(Moment(50));
        assert_eq!(completeness.until(), Moment(10));

        completeness.confirm(Moment(40));
        completeness.archived_until(Moment(30));
        assert_eq!(completeness.until(), Moment(30));
        completeness.archived_until(Moment(50));
        assert_eq!(completeness.until(), Moment(40));
    }
}
