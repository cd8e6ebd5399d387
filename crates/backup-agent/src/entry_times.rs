//! Samples between which times each entry was committed. The WAL has no timestamps, and the time at which this member
//! applies an entry is only an upper bound: a member that was paused, cut off or slow applies its entries late.
//!
//! | Bound | Evidence |
//! |---|---|
//! | Upper | This member had applied the entry at that time |
//! | Lower | A leader confirmed that this member had every committed entry at that time, and it lacked this one |
//!
//! Bounds that are at most [`PRECISION_MS`] apart are archived as one time, and all others as a range. Both bounds come
//! from [`Clocks`](crate::Clocks), so they also move apart while the time itself is in doubt.
//!
//! While there is a backlog, the samples are also saved to a file, in case the member stops before the object
//! storage is available again. The file is `backup-times` in the member directory. Each record in it is an index and a
//! Unix time in milliseconds, both as big-endian 64-bit integers. The first record of an index is the upper bound of
//! that entry, and the last is the lower bound of the next entry.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::Moment;
use backup::chunk::Provenance;
use env::Disk;
use parking_lot::Mutex;

use crate::leader_contact::LeaderContact;
use crate::status::{Operation, Reporter};
use crate::tap::Tap;
use crate::{Host, local_record};

/// The interval between two samples.
const INTERVAL: Duration = Duration::from_millis(250);

/// A time that is less precise than this many milliseconds is archived as a range.
const PRECISION_MS: u64 = 2000;
/// The maximum number of samples. When it is exceeded, every other sample is dropped. Times then become less precise,
/// and memory use stays at about 3 MiB.
const MAX_SAMPLES: usize = 1 << 17;
/// The number of samples after which the file is updated.
const SAMPLES_PER_SAVE: usize = 40;
/// A running member saves its samples only if an entry has waited this long for its upload, in milliseconds.
const BACKLOG_MS: u64 = 3000;
const FILE: &str = "backup-times";
const RECORD_BYTES: usize = 16;

/// Samples of the applied index, in ascending order.
#[derive(Debug, Default)]
pub struct EntryTimes {
    samples: VecDeque<Sample>,
    /// See [`Host::recovered_index`]. A sample of a lower index would be a false lower bound.
    recovered_index: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    index: u64,
    /// The entries up to `index` were committed before this time.
    applied_by: Moment,
    /// The later entries were committed after this time. It is the default if that is unknown.
    next_after: Moment,
}

/// Returns whether these bounds are close enough to count as one time.
pub fn is_precise(earliest: Moment, latest: Moment) -> bool {
    latest.0.saturating_sub(earliest.0) <= PRECISION_MS
}

/// Returns how to archive the time of an entry that was committed between these times.
pub fn provenance(earliest: Moment, latest: Moment, is_confirmed: bool) -> Provenance {
    match (is_precise(earliest, latest), is_confirmed) {
        (true, true) => Provenance::Confirmed,
        (true, false) => Provenance::Recorded,
        (false, _) => Provenance::Bounded { earliest },
    }
}

/// Takes the samples, and keeps the file up to date.
pub struct Sampler {
    pub times: Mutex<EntryTimes>,
    backend: Backend,
    host: Arc<dyn Host>,
    file: File,
}

impl Sampler {
    /// Loads the saved samples and starts a task that adds new ones. The task runs until the runtime shuts down,
    /// regardless of the state of the object storage.
    pub fn start(
        backend: Backend,
        host: Arc<dyn Host>,
        tap: Tap,
        reporter: Reporter,
        member_dir: &Path,
    ) -> Arc<Self> {
        let file = File::new(host.disk().clone(), member_dir);
        // Without the saved samples, the bounds are only wider.
        let times = Mutex::new(EntryTimes {
            samples: file.read().unwrap_or_default(),
            recovered_index: host.recovered_index(),
        });
        let sampler = Arc::new(Self { times, backend, host, file });

        tokio::spawn(sampler.clone().run(tap, reporter));
        sampler
    }

    async fn run(self: Arc<Self>, tap: Tap, reporter: Reporter) {
        let clocks = self.host.clocks();
        let mut contact = LeaderContact::new(self.host.clone());
        loop {
            for _ in 0..SAMPLES_PER_SAVE {
                self.compare_clocks(&reporter);
                if clocks.had_false_start() {
                    tap.forget_times();
                    self.times.lock().samples.clear();
                    contact = LeaderContact::new(self.host.clone());
                    clocks.end_false_start();
                }

                let is_current = is_precise(contact.applied_until(), clocks.now().latest);
                if !is_current && !self.host.is_only_member() {
                    tap.forget_revision_times();
                }

                contact.poll();
                self.sample(contact.applied_until());
                tokio::time::sleep(INTERVAL).await;
            }
            self.save(BACKLOG_MS);
        }
    }

    fn compare_clocks(&self, reporter: &Reporter) {
        self.host.compare_clocks();
        match self.host.clocks().disagreement() {
            Some(error) if reporter.error(Operation::Clock).is_none() => {
                reporter.report_error(Operation::Clock, &error)
            }
            Some(_) => {}
            None => _ = reporter.clear_error(Operation::Clock),
        }
    }

    /// Saves the times of all entries that are not uploaded.
    pub fn finish(&self) {
        self.sample(Moment::default());
        self.save(0);
    }

    fn sample(&self, confirmed: Moment) {
        let index = self.backend.consistent_position().index;
        let time = self.host.clocks().now().latest;
        self.times.lock().record(index, time, confirmed);
    }

    /// Writes the file if an entry has waited for `backlog_ms`, and deletes it otherwise.
    fn save(&self, backlog_ms: u64) {
        let samples = self.times.lock().samples.clone();
        // The first sample is that of an uploaded entry.
        let now = self.host.clocks().now().latest;
        let has_backlog =
            samples.get(1).is_some_and(|waiting| waiting.applied_by.0.abs_diff(now.0) >= backlog_ms);

        // Errors are ignored. Without the file, the bounds are only wider after a restart.
        let _ = if has_backlog { self.file.write(&samples) } else { self.file.remove() };
    }
}

impl EntryTimes {
    /// Records that `index` was applied by `time`. It must include every entry that was committed before `confirmed`,
    /// which may be the default time.
    pub fn record(&mut self, index: u64, time: Moment, confirmed: Moment) {
        let last = self.samples.back().copied();
        if index < self.recovered_index || last.is_some_and(|last| last.index > index) {
            return;
        }

        let next_after = if confirmed == Moment::default() {
            last.map(|last| last.next_after).unwrap_or_default()
        } else {
            confirmed
        };
        match self.samples.back_mut() {
            Some(last) if last.index == index => last.next_after = next_after,
            Some(_) | None => self.samples.push_back(Sample { index, applied_by: time, next_after }),
        }

        if self.samples.len() > MAX_SAMPLES {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
    }

    /// Returns a time after which the entry was committed, if the samples show one.
    pub fn earliest(&self, index: u64) -> Option<Moment> {
        let previous = self.samples[self.first_including(index).checked_sub(1)?];
        (previous.next_after > Moment::default()).then_some(previous.next_after)
    }

    /// Returns a time before which the entry was committed, if the samples show one.
    pub fn latest(&self, index: u64) -> Option<Moment> {
        self.samples.get(self.first_including(index)).map(|sample| sample.applied_by)
    }

    fn first_including(&self, index: u64) -> usize {
        self.samples.partition_point(|sample| sample.index < index)
    }

    /// Drops the samples that are needed only for entries up to `index`.
    pub fn forget(&mut self, index: u64) {
        while self.samples.get(1).is_some_and(|second| second.index <= index) {
            self.samples.pop_front();
        }
    }
}

struct File {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl File {
    fn new(disk: Arc<dyn Disk>, member_dir: &Path) -> Self {
        Self { disk, path: member_dir.join(FILE) }
    }

    fn read(&self) -> io::Result<VecDeque<Sample>> {
        let bytes = local_record::read_file(&*self.disk, &self.path)?;
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));

        let mut samples = VecDeque::<Sample>::new();
        for record in bytes.as_chunks::<RECORD_BYTES>().0 {
            let index = number(&record[..8]);
            let time = Moment(number(&record[8..]));
            match samples.back_mut() {
                Some(last) if last.index == index => last.next_after = time,
                Some(_) | None => samples.push_back(Sample { index, applied_by: time, next_after: time }),
            }
        }
        Ok(samples)
    }

    fn write(&self, samples: &VecDeque<Sample>) -> io::Result<()> {
        let numbers = samples
            .iter()
            .flat_map(|sample| [sample.index, sample.applied_by.0, sample.index, sample.next_after.0]);
        env::small_file::replace(&*self.disk, &self.path, &Vec::from_iter(numbers.flat_map(u64::to_be_bytes)))
    }

    fn remove(&self) -> io::Result<()> {
        if self.disk.exists(&self.path)? { self.disk.remove_file(&self.path) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use env::sim::SimDisk;

    use super::*;

    /// Records readings of steady clocks. Each is an index, a time, and the time that a leader has confirmed.
    fn record(times: &mut EntryTimes, readings: &[(u64, u64, u64)]) {
        for &(index, time, confirmed) in readings {
            times.record(index, Moment(time), Moment(confirmed));
        }
    }

    fn bounds(times: &EntryTimes, index: u64) -> [u64; 2] {
        [times.earliest(index), times.latest(index)].map(|time| time.unwrap_or_default().0)
    }

    #[test]
    fn an_entry_lies_between_a_confirmation_and_the_first_sample_that_has_it() {
        let mut times = EntryTimes::default();
        record(&mut times, &[(10, 1, 0), (10, 2, 1), (10, 7, 6), (15, 8, 7), (20, 9, 8)]);

        let all = |times: &EntryTimes| [10, 11, 15, 16, 21].map(|index| bounds(times, index));
        assert_eq!(all(&times), [[0, 1], [6, 8], [6, 8], [7, 9], [8, 0]]);
        times.forget(14);
        assert_eq!(all(&times)[2..], [[6, 8], [7, 9], [8, 0]]);
        times.forget(17);
        assert_eq!(times.samples.len(), 2);
    }

    #[test]
    fn entries_that_are_applied_late_have_a_range_of_times() {
        for (case, readings) in [
            ("paused", &[(20, 16_000, 900)][..]),
            ("cut off", &[(10, 8000, 900), (10, 15_750, 900), (20, 16_000, 900)]),
            ("slow", &[(12, 8000, 900), (19, 15_750, 0), (20, 16_000, 900)]),
        ] {
            let mut times = EntryTimes::default();
            record(&mut times, &[(10, 1000, 900)]);
            record(&mut times, readings);
            record(&mut times, &[(20, 16_250, 16_000), (21, 16_500, 16_250)]);

            let archived =
                |index| provenance(times.earliest(index).unwrap(), times.latest(index).unwrap(), false);
            assert_eq!(archived(20), Provenance::Bounded { earliest: Moment(900) }, "{case}");
            assert_eq!(archived(21), Provenance::Recorded, "{case}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut times = EntryTimes::default();
        (0..1_000_000).for_each(|number| record(&mut times, &[(number, number, number)]));
        assert!(times.samples.len() <= MAX_SAMPLES);
        let [_, time] = bounds(&times, 1000);
        assert!((1000..=1000 + (1 << 14)).contains(&time), "the oldest times are the least precise: {time}");
    }

    #[test]
    fn samples_survive_a_crash() {
        let file = File::new(Arc::new(SimDisk::new()), Path::new(""));
        assert!(file.read().is_err(), "the file does not exist yet");
        let mut before = EntryTimes::default();
        record(&mut before, &[(10, 2, 1), (1 << 40, 1_797_751_503_123, 1_797_751_503_000)]);
        file.write(&before.samples).unwrap();

        let samples = file.read().unwrap();
        let mut times = EntryTimes { samples, recovered_index: (1 << 40) + 7 };
        record(&mut times, &[((1 << 40) + 6, 1_797_751_599_900, 1_797_751_599_900)]);
        record(&mut times, &[((1 << 40) + 9, 1_797_751_600_000, 0)]);
        assert_eq!(bounds(&times, 11), [1, 1_797_751_503_123]);
        assert_eq!(
            bounds(&times, (1 << 40) + 7),
            [1_797_751_503_000, 1_797_751_600_000],
            "it was not sampled before the crash"
        );
        file.remove().unwrap();
        file.remove().unwrap();
    }

    #[test]
    fn a_file_with_one_or_two_records_for_an_index_is_read() {
        let file = File::new(Arc::new(SimDisk::new()), Path::new(""));
        let bytes = [10_u64, 1, 10, 7, 15, 8, 20, 9].map(u64::to_be_bytes).concat();
        env::small_file::replace(&*file.disk, &file.path, &bytes).unwrap();

        let times = EntryTimes { samples: file.read().unwrap(), ..EntryTimes::default() };
        assert_eq!([10, 11, 16].map(|index| bounds(&times, index)), [[0, 1], [7, 8], [8, 9]]);
    }
}
