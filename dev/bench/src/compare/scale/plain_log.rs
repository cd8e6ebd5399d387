//! A control for write latency: records are appended to a file and fsynced as in a WAL, but without a server.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::traffic::Latencies;
use super::workload;

/// The log is a ring in a file that was written before, so that an fsync has no metadata to write.
const RING_BYTES: usize = 32 << 20;
const RECORDS_PER_SECOND: u32 = 1000;
const INTERVAL: Duration = Duration::from_secs(1).checked_div(RECORDS_PER_SECOND).unwrap();

pub(super) struct PlainLog {
    file: File,
    record_bytes: usize,
}

impl PlainLog {
    pub fn create(dir: &Path, bytes_per_second: f64) -> io::Result<Self> {
        let file = File::create(dir.join("plain-log"))?;
        // Small writes keep the page cache's units small. An fsync would otherwise write far more than a record.
        for (number, block) in workload::noise()[..RING_BYTES].chunks(4096).enumerate() {
            file.write_all_at(block, number as u64 * 4096)?;
        }
        file.sync_all()?;

        let record_bytes = (bytes_per_second / f64::from(RECORDS_PER_SECOND)) as usize;
        Ok(Self { file, record_bytes: record_bytes.clamp(1, RING_BYTES) })
    }

    /// Appends records while `work` runs. Returns their p99 in milliseconds, from the scheduled time to the end of the
    /// fsync. All records that are due share one fsync.
    pub fn p99_ms_during(&self, work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<f64> {
        thread::scope(|scope| {
            let latencies = Latencies::default();
            let mut due = Instant::now();
            let mut offset = 0;
            let worker = scope.spawn(work);

            loop {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                // One more batch follows the work, for the records that the work has held up.
                let is_last = worker.is_finished();
                let records = 1 + due.elapsed().div_duration_f64(INTERVAL) as u32;
                for _ in 0..records {
                    offset = if offset + self.record_bytes > RING_BYTES { 0 } else { offset };
                    self.file
                        .write_all_at(&workload::noise()[offset..][..self.record_bytes], offset as u64)?;
                    offset += self.record_bytes;
                }
                self.file.sync_data()?;

                for _ in 0..records {
                    latencies.record(due.into());
                    due += INTERVAL;
                }
                if is_last {
                    worker.join().expect("the work does not panic")?;
                    return Ok(latencies.p99_ms(0));
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_reported_unless_the_work_fails() {
        let dir = tempfile::tempdir().unwrap();
        let log = PlainLog::create(dir.path(), 1e6).unwrap();

        assert!(log.p99_ms_during(|| Ok(())).unwrap().is_finite());
        let error = log.p99_ms_during(|| Err(io::ErrorKind::NotFound.into())).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
