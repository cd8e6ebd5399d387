//! Samples when entries were applied. The WAL has no timestamps, so entries that are uploaded from it get their times
//! from here.
//!
//! While there is a backlog, the samples are also saved to a file, in case the member is killed before the object
//! storage is available again. The file is `backup-times` in the member directory. Each sample in it is an index and a
//! Unix time in milliseconds, both as big-endian 64-bit integers.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::Moment;
use env::{Disk, OpenMode};
use parking_lot::Mutex;

use crate::Host;
use crate::tap::wall_clock;

/// The interval between two samples.
const INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of samples. When it is exceeded, every other sample is dropped. Times then become less precise,
/// and memory use stays at about 3 MiB.
const MAX_SAMPLES: usize = 200_000;
/// The samples are saved to the file only if there are more than this many, which corresponds to a backlog of ten
/// seconds.
const MAX_UNSAVED_SAMPLES: usize = 40;
const FILE: &str = "backup-times";
const SAMPLE_BYTES: usize = 16;

/// Samples of the applied index and the wall-clock time, in ascending order.
#[derive(Debug, Default)]
pub struct EntryTimes {
    samples: VecDeque<(u64, Moment)>,
}

impl EntryTimes {
    /// Loads the saved samples and starts a task that adds new ones. The task runs until the runtime shuts down,
    /// regardless of the state of the object storage.
    pub fn start_sampling(backend: Backend, host: &dyn Host, member_dir: &Path) -> Arc<Mutex<Self>> {
        let (clock, file) = (host.clock().clone(), File::new(host.disk().clone(), member_dir));
        let mut times = Self { samples: file.read().unwrap_or_default() };
        times.resume(backend.consistent_position().index);
        let times = Arc::new(Mutex::new(times));
        let kept = times.clone();
        tokio::spawn(async move {
            loop {
                for _ in 0..MAX_UNSAVED_SAMPLES {
                    kept.lock().record(backend.consistent_position().index, wall_clock(&*clock));
                    tokio::time::sleep(INTERVAL).await;
                }
                let samples = kept.lock().samples.clone();
                // Errors are ignored. Without the file, times are only less precise after a crash.
                let _ =
                    if samples.len() > MAX_UNSAVED_SAMPLES { file.write(&samples) } else { file.remove() };
            }
        });
        times
    }

    /// Assigns a time to the entries up to `index` that have no sample because the member restarted. The previous
    /// process applied them shortly after it saved its last sample, so they get the time of that sample.
    fn resume(&mut self, index: u64) {
        if let Some((_, last)) = self.samples.back().copied() {
            self.record(index, last);
        }
    }

    /// Records that every entry up to `index` was applied by `now`.
    pub fn record(&mut self, index: u64, now: Moment) {
        if self.samples.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        self.samples.push_back((index, now));
        if self.samples.len() > MAX_SAMPLES {
            let mut keep = false;
            self.samples.retain(|_| {
                keep = !keep;
                keep
            });
        }
    }

    /// Returns the time of the first sample that includes `index`, or `None` if the entry is outside the sampled range.
    pub fn time_of(&self, index: u64) -> Option<Moment> {
        let position = self.samples.partition_point(|(sampled, _)| *sampled < index);
        self.samples.get(position).filter(|_| position > 0).map(|(_, time)| *time)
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
        let file = self.disk.open(&self.path, OpenMode::Read)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).unwrap_or_default()];
        let count = file.read_at(&mut bytes, 0)?;
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let sample = |bytes: &[u8]| (number(&bytes[..8]), Moment(number(&bytes[8..])));
        Ok(bytes[..count].chunks_exact(SAMPLE_BYTES).map(sample).collect())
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

    #[test]
    fn an_entry_gets_the_time_of_the_next_sample() {
        let mut times = EntryTimes::default();
        for (index, second) in [(10, 1), (10, 2), (15, 3), (20, 4)] {
            times.record(index, Moment(second));
        }
        let all = |times: &EntryTimes| {
            [10, 11, 15, 16, 21].map(|index| times.time_of(index).map_or(0, |time| time.0))
        };
        assert_eq!(all(&times), [0, 3, 3, 4, 0], "the first sample only marks the start");
        times.forget(14);
        assert_eq!(all(&times), [0, 3, 3, 4, 0]);
        times.forget(17);
        assert_eq!(all(&times), [0, 0, 0, 4, 0]);
    }

    #[test]
    fn memory_is_bounded() {
        let mut times = EntryTimes::default();
        (0..1_000_000).for_each(|number| times.record(number, Moment(number)));
        assert!(times.samples.len() <= MAX_SAMPLES);
        let time = times.time_of(1000).unwrap().0;
        assert!((1000..1000 + 256).contains(&time), "the oldest times are the least precise: {time}");
    }

    #[test]
    fn samples_survive_a_crash() {
        let file = File::new(Arc::new(SimDisk::new()), Path::new(""));
        assert!(file.read().is_err(), "the file does not exist yet");
        file.write(&VecDeque::from([(10, Moment(1)), (1 << 40, Moment(1_797_751_503_123))])).unwrap();
        let mut times = EntryTimes { samples: file.read().unwrap() };
        times.resume((1 << 40) + 7);
        times.record((1 << 40) + 9, Moment(1_797_751_600_000));
        let found = [11, (1 << 40) + 7, (1 << 40) + 8].map(|index| times.time_of(index).unwrap().0);
        assert_eq!(found, [1_797_751_503_123, 1_797_751_503_123, 1_797_751_600_000]);
        file.remove().unwrap();
        file.remove().unwrap();
    }
}
