//! Samples when entries were applied. The WAL has no timestamps, so entries that are uploaded from it get their times
//! from here. An index has up to two samples: when it was first seen, and when it was last seen. An entry was applied
//! between the last sample before it and the first that includes it, and no time is ever guessed.
//!
//! While there is a backlog, the samples are also saved to a file, in case the member stops before the object
//! storage is available again. The file is `backup-times` in the member directory. Each sample in it is an index and a
//! Unix time in milliseconds, both as big-endian 64-bit integers.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::Moment;
use env::{Clock, Disk};
use parking_lot::Mutex;

use crate::tap::wall_clock;
use crate::{Host, local_record};

/// The interval between two samples.
const INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of samples. When it is exceeded, every other sample is dropped. Times then become less precise,
/// and memory use stays at about 3 MiB.
const MAX_SAMPLES: usize = 200_000;
/// The number of samples after which the file is updated.
const SAMPLES_PER_SAVE: usize = 40;
/// A running member saves its samples only if an entry has waited this long for its upload, in milliseconds.
const BACKLOG_MS: u64 = 3000;
const FILE: &str = "backup-times";
const SAMPLE_BYTES: usize = 16;

/// Samples of the applied index and the wall-clock time, in ascending order.
#[derive(Debug, Default)]
pub struct EntryTimes {
    samples: VecDeque<(u64, Moment)>,
    /// See [`Host::recovered_index`]. A sample of a lower index would be a false lower bound.
    recovered_index: u64,
}

/// Takes the samples, and keeps the file up to date.
pub struct Sampler {
    pub times: Mutex<EntryTimes>,
    backend: Backend,
    clock: Arc<dyn Clock>,
    file: File,
}

impl Sampler {
    /// Loads the saved samples and starts a task that adds new ones. The task runs until the runtime shuts down,
    /// regardless of the state of the object storage.
    pub fn start(backend: Backend, host: &dyn Host, member_dir: &Path) -> Arc<Self> {
        let file = File::new(host.disk().clone(), member_dir);
        // Without the saved samples, the bounds are only wider.
        let times = Mutex::new(EntryTimes {
            samples: file.read().unwrap_or_default(),
            recovered_index: host.recovered_index(),
        });
        let sampler = Arc::new(Self { times, backend, clock: host.clock().clone(), file });

        let running = sampler.clone();
        tokio::spawn(async move {
            loop {
                for _ in 0..SAMPLES_PER_SAVE {
                    running.sample();
                    tokio::time::sleep(INTERVAL).await;
                }
                running.save(BACKLOG_MS);
            }
        });
        sampler
    }

    /// Saves the times of all entries that are not uploaded.
    pub fn finish(&self) {
        self.sample();
        self.save(0);
    }

    fn sample(&self) {
        self.times.lock().record(self.backend.consistent_position().index, wall_clock(&*self.clock));
    }

    /// Writes the file if an entry has waited for `backlog_ms`, and deletes it otherwise.
    fn save(&self, backlog_ms: u64) {
        let samples = self.times.lock().samples.clone();
        // The first index is that of an uploaded entry.
        let oldest_waiting = samples.iter().find(|(index, _)| *index > samples[0].0);
        let has_backlog =
            oldest_waiting.is_some_and(|(_, time)| time.0.abs_diff(wall_clock(&*self.clock).0) >= backlog_ms);

        // Errors are ignored. Without the file, the bounds are only wider after a restart.
        let _ = if has_backlog { self.file.write(&samples) } else { self.file.remove() };
    }
}

impl EntryTimes {
    /// Records that `index` is the last applied entry at `now`.
    pub fn record(&mut self, index: u64, now: Moment) {
        if index < self.recovered_index || self.samples.back().is_some_and(|(last, _)| *last > index) {
            return;
        }
        // If the index has two samples already, the new one replaces the later.
        if self.samples.iter().nth_back(1).is_some_and(|(first_seen, _)| *first_seen == index) {
            self.samples.pop_back();
        }

        self.samples.push_back((index, now));
        if self.samples.len() > MAX_SAMPLES {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
    }

    /// Returns the times between which an entry was applied, as far as the samples show.
    pub fn bounds(&self, index: u64) -> (Option<Moment>, Option<Moment>) {
        let position = self.samples.partition_point(|(sampled, _)| *sampled < index);
        let time = |position: usize| self.samples.get(position).map(|(_, time)| *time);
        (position.checked_sub(1).and_then(time), time(position))
    }

    /// Drops the samples that are needed only for entries up to `index`.
    pub fn forget(&mut self, index: u64) {
        while self.samples.get(1).is_some_and(|(second, _)| *second <= index) {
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

    fn read(&self) -> io::Result<VecDeque<(u64, Moment)>> {
        let bytes = local_record::read_file(&*self.disk, &self.path)?;
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let sample = |bytes: &[u8]| (number(&bytes[..8]), Moment(number(&bytes[8..])));
        Ok(bytes.chunks_exact(SAMPLE_BYTES).map(sample).collect())
    }

    fn write(&self, samples: &VecDeque<(u64, Moment)>) -> io::Result<()> {
        let bytes = samples.iter().flat_map(|(index, time)| [index.to_be_bytes(), time.0.to_be_bytes()]);
        env::small_file::replace(&*self.disk, &self.path, &bytes.flatten().collect::<Vec<_>>())
    }

    fn remove(&self) -> io::Result<()> {
        if self.disk.exists(&self.path)? { self.disk.remove_file(&self.path) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use env::sim::SimDisk;

    use super::*;

    fn bounds(times: &EntryTimes, index: u64) -> [u64; 2] {
        <[_; 2]>::from(times.bounds(index)).map(|time| time.unwrap_or_default().0)
    }

    #[test]
    fn an_entry_lies_between_two_samples() {
        let mut times = EntryTimes::default();
        for (index, second) in [(10, 1), (10, 2), (10, 7), (15, 8), (20, 9)] {
            times.record(index, Moment(second));
        }

        let all = |times: &EntryTimes| [10, 11, 15, 16, 21].map(|index| bounds(times, index));
        assert_eq!(all(&times), [[0, 1], [7, 8], [7, 8], [8, 9], [9, 0]]);
        times.forget(14);
        assert_eq!(all(&times)[2..], [[7, 8], [8, 9], [9, 0]]);
        times.forget(17);
        assert_eq!(times.samples.len(), 2);
    }

    #[test]
    fn memory_is_bounded() {
        let mut times = EntryTimes::default();
        (0..1_000_000).for_each(|number| times.record(number, Moment(number)));
        assert!(times.samples.len() <= MAX_SAMPLES);
        let [_, time] = bounds(&times, 1000);
        assert!((1000..1000 + 256).contains(&time), "the oldest times are the least precise: {time}");
    }

    #[test]
    fn samples_survive_a_crash() {
        let file = File::new(Arc::new(SimDisk::new()), Path::new(""));
        assert!(file.read().is_err(), "the file does not exist yet");
        file.write(&VecDeque::from([(10, Moment(1)), (1 << 40, Moment(1_797_751_503_123))])).unwrap();
        let mut times = EntryTimes { samples: file.read().unwrap(), recovered_index: (1 << 40) + 7 };
        times.record((1 << 40) + 6, Moment(1_797_751_599_900));
        times.record((1 << 40) + 9, Moment(1_797_751_600_000));
        assert_eq!(bounds(&times, 11), [1, 1_797_751_503_123]);
        assert_eq!(
            bounds(&times, (1 << 40) + 7),
            [1_797_751_503_123, 1_797_751_600_000],
            "it was not sampled before the crash"
        );
        file.remove().unwrap();
        file.remove().unwrap();
    }
}
