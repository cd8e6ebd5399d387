//! Tells the time for the archive, so that no single wrong clock dates an entry wrongly.
//!
//! The other clocks are those of the peers and of the storage. Each is kept as its offset from this member's monotonic
//! clock, so a step of this member's wall clock is noticed at once, without a new reading.
//!
//! | Evidence | The time is |
//! |---|---|
//! | Another clock agrees with this member's | This member's, confirmed |
//! | Two other clocks agree with each other | Theirs, confirmed |
//! | No two clocks agree | The range of all |
//! | There is no other clock | This member's. For [`STEP_DOUBT`] after a step, the range includes the time before it |
//!
//! Until another clock has been read, this member's clock is trusted. If it then turns out to have been wrong, the times
//! recorded so far are discarded, and nothing is uploaded before that: see [`Start`].

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backup::Moment;
use backup::store::{ClockReading, Store};
use env::Clock;
use parking_lot::Mutex;

/// Clocks agree if they differ by at most this many milliseconds. etcd warns of larger differences between peers.
const TOLERANCE_MS: i64 = 1000;
/// A smaller difference is not reported, because the readings are too coarse to show it reliably.
const REPORTED_DIFFERENCE_MS: i64 = 3000;
/// How long a step of the only clock leaves the time in doubt, unless it is reversed.
const STEP_DOUBT: Duration = Duration::from_secs(600);
/// A reading is ignored if another clock was read this much later. Its peer is probably down.
const READING_LIFETIME: Duration = Duration::from_secs(120);
/// If reading both of this member's clocks takes longer, the thread was interrupted, which would look like a step.
const LONGEST_READING: Duration = Duration::from_millis(100);

/// The bounds of the current time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dated {
    pub earliest: Moment,
    pub latest: Moment,
    /// Whether two independent clocks agree.
    pub is_confirmed: bool,
}

/// This member's wall clock, and what is known about other clocks.
pub struct Clocks {
    clock: Arc<dyn Clock>,
    storage: OnceLock<Store>,
    state: Mutex<State>,
}

/// The bounds of a clock's offset from this member's monotonic clock, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Offset {
    low: i64,
    high: i64,
}

struct Other {
    name: String,
    offset: Offset,
    read_at: Duration,
}

/// The steps of this member's clock, since it last kept one offset for [`STEP_DOUBT`].
#[derive(Clone, Copy)]
struct Steps {
    first: Offset,
    all: Offset,
}

/// Whether the times that were recorded before the first reading of another clock can be trusted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    Unchecked {
        has_stepped: bool,
    },
    /// They must be discarded.
    False,
    Checked,
}

struct State {
    own: Offset,
    last_step: Duration,
    steps: Option<Steps>,
    /// The time to which the only clock was set back, until the uploader has taken note.
    set_back_to: Option<Moment>,
    others: Vec<Other>,
    start: Start,
}

impl Offset {
    fn exact(millis: i64) -> Self {
        Self { low: millis, high: millis }
    }

    /// Returns by how much this clock is at least ahead of `other`. It is negative if this clock is behind.
    fn lead(self, other: Self) -> i64 {
        (self.low - other.high).max(0) + (self.high - other.low).min(0)
    }

    fn agrees_with(self, other: Self) -> bool {
        self.lead(other).abs() <= TOLERANCE_MS
    }

    fn hull(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.max(other.high) }
    }
}

impl State {
    fn note_own(&mut self, now: Duration, own: Offset) {
        let previous = std::mem::replace(&mut self.own, own);
        if now >= self.last_step + STEP_DOUBT {
            self.steps = None;
        }
        if own.agrees_with(previous) {
            return;
        }

        let Steps { first, all } = self.steps.unwrap_or(Steps { first: previous, all: previous });
        self.steps = (!own.agrees_with(first)).then_some(Steps { first, all: all.hull(own) });
        self.last_step = now;
        if self.others.is_empty() && own.low < previous.low {
            let time = Moment(u64::try_from(millis(now) + own.low).unwrap_or_default());
            self.set_back_to = Some(self.set_back_to.map_or(time, |earlier| earlier.min(time)));
        }

        if let Start::Unchecked { has_stepped } = &mut self.start {
            *has_stepped = true;
        }
    }

    /// A reading from before this clock's last step can show an error that the other clock no longer has. It counts only
    /// if no reading contradicts it.
    fn is_own_confirmed(&self) -> bool {
        let agrees = |other: &Other| other.offset.agrees_with(self.own);
        let is_unanimous = self.others.iter().all(agrees);
        self.others.iter().any(|other| agrees(other) && (is_unanimous || other.read_at >= self.last_step))
    }

    /// Returns the offset of the true time, and whether it is confirmed.
    fn true_offset(&self) -> (Offset, bool) {
        if self.is_own_confirmed() {
            return (self.own, true);
        }
        if self.others.is_empty() {
            return (self.steps.map_or(self.own, |steps| steps.all.hull(self.own)), false);
        }

        // The monotonic clock stands still while a machine is suspended. That looks like a step, and outdates every reading.
        let confirms = |one: &Other, other: &Other| {
            !std::ptr::eq(one, other)
                && one.offset.agrees_with(other.offset)
                && one.read_at.max(other.read_at) >= self.last_step
        };
        let confirmed = self.others.iter().filter(|one| self.others.iter().any(|other| confirms(one, other)));
        match confirmed.map(|one| one.offset).min_by_key(|offset| offset.high - offset.low) {
            Some(offset) => (offset, true),
            None => (self.others.iter().map(|other| other.offset).fold(self.own, Offset::hull), false),
        }
    }
}

/// Returns the monotonic time, and the offset of the wall clock.
fn read(clock: &dyn Clock) -> (Duration, Offset) {
    loop {
        let now = clock.now();
        let wall = clock.unix();
        if clock.now().saturating_sub(now) <= LONGEST_READING {
            return (now, Offset::exact(millis(wall) - millis(now)));
        }
    }
}

fn millis(time: Duration) -> i64 {
    time.as_millis() as i64
}

fn seconds(millis: i64) -> i64 {
    (millis.abs() + 500) / 1000
}

impl Clocks {
    /// Begins with this member's clock alone.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (_, own) = read(&*clock);
        let start = Start::Unchecked { has_stepped: false };
        let state = State {
            own,
            last_step: Duration::ZERO,
            steps: None,
            set_back_to: None,
            others: Vec::new(),
            start,
        };
        Self { clock, storage: OnceLock::new(), state: Mutex::new(state) }
    }

    /// Returns the bounds of the current time. The apply thread calls this for each batch.
    pub(crate) fn now(&self) -> Dated {
        let mut state = self.state.lock();
        let (now, own) = read(&*self.clock);
        state.note_own(now, own);

        let (offset, is_confirmed) = state.true_offset();
        let at = |offset: i64| Moment(u64::try_from(millis(now) + offset).unwrap_or_default());
        Dated { earliest: at(offset.low), latest: at(offset.high), is_confirmed }
    }

    /// Includes the storage's clock in each [`update`](Self::update).
    pub(crate) fn watch(&self, store: &Store) {
        self.storage.get_or_init(|| store.clone());
    }

    /// Takes over the last readings of the storage's clock and of the named peers' clocks.
    pub(crate) fn update(&self, peers: Vec<(String, ClockReading)>) {
        let peers = peers.into_iter().map(|(name, reading)| (format!("member {name}"), reading));
        let storage =
            self.storage.get().and_then(Store::clock).map(|reading| ("the storage".to_owned(), reading));

        let others = peers.chain(storage).map(|(name, ClockReading { at, earliest, latest })| {
            let read_at = self.clock.now().saturating_sub(at.elapsed());
            let offset = |time: Moment| time.0 as i64 - millis(read_at);
            Other { name, offset: Offset { low: offset(earliest), high: offset(latest) }, read_at }
        });
        self.set_others(others.collect());
    }

    fn set_others(&self, mut others: Vec<Other>) {
        let newest = others.iter().map(|other| other.read_at).max().unwrap_or_default();
        others.retain(|other| other.read_at + READING_LIFETIME >= newest);

        let mut state = self.state.lock();
        let (now, own) = read(&*self.clock);
        state.note_own(now, own);
        state.others = others;

        if let Start::Unchecked { has_stepped } = state.start
            && !state.others.is_empty()
        {
            state.start =
                if has_stepped || !state.is_own_confirmed() { Start::False } else { Start::Checked };
        }
    }

    /// Returns the time to which the only clock was set back since the last call. Ranges cannot express that the times
    /// before the step are in doubt too, so the claim record must.
    pub(crate) fn take_step_back(&self) -> Option<Moment> {
        self.state.lock().set_back_to.take()
    }

    /// Returns whether no other clock has been read yet.
    pub(crate) fn is_unchecked(&self) -> bool {
        matches!(self.state.lock().start, Start::Unchecked { .. })
    }

    /// Returns whether the times that were recorded so far come from a wrong clock, and are not discarded yet.
    pub(crate) fn had_false_start(&self) -> bool {
        self.state.lock().start == Start::False
    }

    /// Records that those times were discarded.
    pub(crate) fn end_false_start(&self) {
        self.state.lock().start = Start::Checked;
    }

    /// Returns the error for the backup status if nothing confirms this member's clock, and something contradicts it.
    pub(crate) fn disagreement(&self) -> Option<String> {
        let state = self.state.lock();
        if let Some(Steps { all, .. }) = state.steps.filter(|_| state.others.is_empty()) {
            let (seconds, minutes) = (seconds(all.high - all.low), STEP_DOUBT.as_secs() / 60);
            return (all.high - all.low > REPORTED_DIFFERENCE_MS).then(|| format!(
                "this member's clock has jumped by {seconds} seconds, and there is no other clock to compare it with. Restores to a \
                 time are refused for the {minutes} minutes after the jump: restore those by revision"
            ));
        }

        let leads = state.others.iter().map(|other| (state.own.lead(other.offset), &other.name));
        if state.others.is_empty() || leads.clone().any(|(lead, _)| lead.abs() <= REPORTED_DIFFERENCE_MS) {
            return None;
        }

        let describe = |(lead, name): (i64, &String)| {
            format!(
                "{} seconds {} that of {name}",
                seconds(lead),
                if lead > 0 { "ahead of" } else { "behind" }
            )
        };
        Some(format!(
            "this member's clock is {}. Restores to a time may be refused: synchronise the clocks",
            leads.map(describe).collect::<Vec<_>>().join(", and ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_OFFSET: i64 = 1_800_000_000_000;

    /// A monotonic time in seconds, and the error of the wall clock in seconds.
    #[derive(Default)]
    struct Machine(Mutex<(u64, i64)>);

    impl Clock for Machine {
        fn now(&self) -> Duration {
            Duration::from_secs(self.0.lock().0)
        }

        fn unix(&self) -> Duration {
            let (second, error) = *self.0.lock();
            Duration::from_millis((TRUE_OFFSET + (second as i64 + error) * 1000) as u64)
        }
    }

    struct Member(Arc<Machine>, Clocks);

    impl Member {
        fn start(error: i64) -> Self {
            let machine = Arc::new(Machine(Mutex::new((1, error))));
            Self(machine.clone(), Clocks::new(machine))
        }

        /// Lets seconds pass, and sets the error of the wall clock. Returns the errors of the bounds, in seconds.
        fn after(&self, seconds: u64, error: i64) -> (i64, i64, bool) {
            let second = self.0.now().as_secs() + seconds;
            *self.0.0.lock() = (second, error);

            let Dated { earliest, latest, is_confirmed } = self.1.now();
            let error = |time: Moment| (time.0 as i64 - TRUE_OFFSET) / 1000 - second as i64;
            (error(earliest), error(latest), is_confirmed)
        }

        /// Reads other clocks that have these errors.
        fn hears(&self, errors: &[i64]) {
            let other = |(number, error): (usize, &i64)| Other {
                name: format!("member m{number}"),
                offset: Offset::exact(TRUE_OFFSET + error * 1000),
                read_at: self.0.now(),
            };
            self.1.set_others(errors.iter().enumerate().map(other).collect());
        }
    }

    #[test]
    fn the_true_time_is_within_the_bounds_whichever_single_clock_is_wrong() {
        for count in 2..=4 {
            for (wrong, error) in
                (0..count).flat_map(|wrong| [-7200, -5, 5, 7200].map(|error| (wrong, error)))
            {
                let errors = Vec::from_iter((0..count).map(|clock| if clock == wrong { error } else { 0 }));
                let member = Member::start(errors[0]);
                member.hears(&errors[1..]);

                let expected = if count == 2 { (error.min(0), error.max(0), false) } else { (0, 0, true) };
                assert_eq!(member.after(1, errors[0]), expected, "{errors:?}");

                let is_alone = wrong == 0 || count == 2;
                assert_eq!(member.1.disagreement().is_some(), is_alone, "{errors:?}");
                assert_eq!(member.1.had_false_start(), is_alone, "{errors:?}");
            }
        }
    }

    #[test]
    fn readings_from_before_a_step_only_widen_the_bounds() {
        let member = Member::start(0);
        member.hears(&[0, 0]);
        assert_eq!(member.after(1, 600), (0, 600, false));
        assert_eq!(
            member.1.disagreement().unwrap(),
            "this member's clock is 600 seconds ahead of that of member m0, and 600 seconds ahead of that of member m1. \
             Restores to a time may be refused: synchronise the clocks"
        );

        member.hears(&[0, 0]);
        assert_eq!([member.after(1, 600), member.after(1, 0)], [(0, 0, true); 2]);
        assert!(member.1.disagreement().is_none() && !member.1.had_false_start());
    }

    #[test]
    fn an_old_reading_of_a_wrong_clock_does_not_confirm_the_same_step() {
        let member = Member::start(0);
        member.hears(&[600, 0, 0]);
        assert_eq!(member.after(1, 600), (0, 600, false));

        member.hears(&[0, 0, 0]);
        assert_eq!(member.after(1, 600), (0, 0, true));
    }

    #[test]
    fn a_step_of_the_only_clock_is_doubted_until_it_is_reversed_or_has_lasted() {
        let member = Member::start(0);
        assert_eq!(member.after(1, 0), (0, 0, false));
        assert_eq!([member.after(1, 60), member.after(1, -60)], [(0, 60, false), (-60, 60, false)]);
        assert!(member.1.disagreement().unwrap().contains("jumped by 120 seconds"));
        let set_back_to = Moment((TRUE_OFFSET + (4 - 60) * 1000) as u64);
        assert_eq!([member.1.take_step_back(), member.1.take_step_back()], [Some(set_back_to), None]);
        assert_eq!(member.after(1, 0), (0, 0, false));

        assert_eq!([member.after(1, 60), member.after(599, 60)], [(0, 60, false); 2]);
        assert_eq!((member.after(1, 60), member.1.disagreement()), ((60, 60, false), None));
    }

    #[test]
    fn a_clock_that_was_corrected_before_the_first_comparison_had_a_false_start() {
        let member = Member::start(7200);
        member.after(1, 0);
        member.hears(&[0]);
        assert!(member.1.had_false_start());
    }
}
