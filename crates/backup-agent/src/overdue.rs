//! Tracks the changes that the archive should have by now. The claim record publishes them, so that a restore of the
//! latest state notices their absence even if the cluster is lost before they are uploaded.

use std::time::Duration;

use backup::records::Unarchived;

/// How long after the end of its `--backup-interval` an entry may wait for its upload. Losing less is no gap.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Overdue {
    /// The newest state that is due.
    due: Option<Unarchived>,
    /// An applied state that is not due yet, and when it was noted.
    waiting: Option<(Unarchived, Duration)>,
}

impl Overdue {
    /// Makes a state due at once: its upload has failed, or an earlier uploader has published it.
    pub fn add(&mut self, state: Option<Unarchived>) {
        self.due = self.due.max(state);
    }

    /// Notes the last applied state. Call this regularly.
    pub fn note(&mut self, applied: Unarchived, now: Duration, interval: Duration) {
        let has_waited = self.waiting.take_if(|(_, since)| now >= *since + interval + GRACE_PERIOD);
        self.add(has_waited.map(|(state, _)| state));
        self.waiting.get_or_insert((applied, now));
    }

    /// Returns the newest state that is due, unless the archive has it. `stored` is the last archived index.
    pub fn after(&self, stored: u64) -> Option<Unarchived> {
        self.due.filter(|due| due.index > stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_or_a_failure_makes_a_change_overdue() {
        let state = |index: u64| Unarchived { index, revision: index as i64 };
        // One entry is applied each second, and uploaded after `delay` seconds.
        let is_ever_overdue = |delay: u64, interval: u64| {
            let mut overdue = Overdue::default();
            (0..1000).any(|second| {
                overdue.note(state(second), Duration::from_secs(second), Duration::from_secs(interval));
                overdue.after(second.saturating_sub(delay)).is_some()
            })
        };
        assert!(!is_ever_overdue(11, 1) && !is_ever_overdue(300, 300));
        assert!(is_ever_overdue(12, 1) && is_ever_overdue(320, 300));

        let mut overdue = Overdue::default();
        overdue.add(Some(state(9)));
        assert_eq!([overdue.after(8), overdue.after(9)], [Some(state(9)), None]);
    }
}
