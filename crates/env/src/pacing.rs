//! Keeps background work from starving the WAL's fsync.
//!
//! An fsync waits for whatever is in the disk's queue, and a disk with a throughput limit delays all requests once the
//! limit is reached. Background work therefore follows two rules:
//! - It queues little at a time. A [`PacedWriter`] does not let dirty pages pile up in the page cache, if
//!   [`File::write_out`] works on that file system. [`Pacer::remove_file`] frees a file in pieces.
//! - During and after a slow WAL write, it leaves the disk alone for a while. It calls [`Pacer::pause`] between its steps.
//!
//! A job never pauses for longer than it has worked, so it keeps half of its speed on a disk that is always slow. The
//! state is per process. In a process without a running member, nothing pauses.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::{Disk, File};

/// A WAL write counts as slow above this. Waiting for one step of background work takes less.
const SLOW_WRITE: Duration = Duration::from_millis(25);
/// Background work pauses for this many times the duration of a slow write.
const QUIET_FACTOR: u32 = 2;
/// The longest single pause. It is far below the timeouts of transfers.
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// A [`PacedWriter`] writes out its dirty pages after this many bytes.
const WRITE_STEP_BYTES: u64 = 1 << 20;
/// The most space that [`Pacer::remove_file`] frees at once.
const FREE_STEP_BYTES: u64 = 4 << 20;

/// What background work knows about the WAL.
struct WalState {
    writing_since: Option<Instant>,
    /// The end of the pause after the last slow write.
    quiet_until: Option<Instant>,
}

impl WalState {
    /// A write that is still pending counts too. It consists of several requests, and each could wait for another step.
    fn quiet_until(&self, now: Instant) -> Option<Instant> {
        let slow = self.writing_since.map(|since| now - since).filter(|took| *took > SLOW_WRITE);
        self.quiet_until.max(slow.map(|took| now + MAX_PAUSE.min(took * QUIET_FACTOR)))
    }
}

fn wal_state() -> MutexGuard<'static, WalState> {
    static STATE: Mutex<WalState> = Mutex::new(WalState { writing_since: None, quiet_until: None });
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Marks a write to the WAL and its fsync, until it is dropped.
#[must_use]
#[non_exhaustive]
pub struct WalWrite;

impl WalWrite {
    pub fn begin(now: Instant) -> Self {
        wal_state().writing_since = Some(now);
        Self
    }
}

impl Drop for WalWrite {
    fn drop(&mut self) {
        let mut state = wal_state();
        *state = WalState { writing_since: None, quiet_until: state.quiet_until(Instant::now()) };
    }
}

/// Returns whether work that cannot pause should do as little as possible now.
pub fn is_wal_slow() -> bool {
    quiet_until().is_some_and(|until| until > Instant::now())
}

fn quiet_until() -> Option<Instant> {
    wal_state().quiet_until(Instant::now())
}

/// Paces one background job.
#[derive(Debug)]
pub struct Pacer {
    working_since: Instant,
}

impl Default for Pacer {
    fn default() -> Self {
        Self { working_since: Instant::now() }
    }
}

impl Pacer {
    /// Sleeps if a WAL write has just been slow. The caller must hold no lock that a write needs.
    pub fn pause(&mut self) {
        let pause = self.length_of_pause(Instant::now(), quiet_until());
        if !pause.is_zero() {
            std::thread::sleep(pause);
            self.working_since = Instant::now();
        }
    }

    /// Removes `path`, which `file` has open for writing, and frees its space in steps. With the mount option `discard`,
    /// a disk can block all requests for a time that is proportional to the space that is freed.
    ///
    /// The contents stay intact if the file has another name, or may be open elsewhere. A reader is certain to be noticed
    /// only if `path` still exists after the reader has opened it.
    pub fn remove_file(&mut self, disk: &dyn Disk, path: &Path, file: &dyn File) -> io::Result<()> {
        self.remove_file_until(disk, path, file, &|| false)
    }

    /// Like [`Pacer::remove_file`], but takes no further step once `is_urgent` returns true. Closing the file then frees
    /// the rest.
    pub fn remove_file_until(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        file: &dyn File,
        is_urgent: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        disk.remove_file(path)?;

        let mut len = file.len()?;
        if len <= FREE_STEP_BYTES || is_urgent() {
            return Ok(());
        }

        // After a crash, the file must not reappear truncated.
        disk.sync_dir(&disk.parent_of(path))?;
        if file.has_name() || file.is_open_elsewhere() != Some(false) {
            return Ok(());
        }

        while len > 0 && !is_urgent() {
            self.pause();
            len = len.saturating_sub(FREE_STEP_BYTES);
            // Without the fsync, a file system with a journal would discard several steps in one commit.
            if file.set_len(len).and_then(|()| file.sync_all()).is_err() {
                // Truncation can need space. Closing the file frees the rest.
                break;
            }
        }
        Ok(())
    }

    fn length_of_pause(&self, now: Instant, quiet_until: Option<Instant>) -> Duration {
        quiet_until.unwrap_or(now).saturating_duration_since(now).min(now - self.working_since)
    }
}

/// Writes a large file from its start, and passes the data to the disk in small steps. The caller still has to fsync it.
pub struct PacedWriter {
    file: Arc<dyn File>,
    written: u64,
    written_out: u64,
    pacer: Pacer,
}

impl PacedWriter {
    pub fn new(file: Arc<dyn File>) -> Self {
        Self { file, written: 0, written_out: 0, pacer: Pacer::default() }
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        for step in bytes.chunks(WRITE_STEP_BYTES as usize) {
            self.file.write_at(step, self.written)?;
            self.written += step.len() as u64;

            if self.written - self.written_out >= WRITE_STEP_BYTES {
                self.file.write_out()?;
                self.written_out = self.written;
                self.pacer.pause();
            }
        }
        Ok(())
    }

    pub fn written_bytes(&self) -> u64 {
        self.written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OpenMode;
    use crate::real::RealDisk;
    use crate::sim::{Fault, SimDisk, Survival};

    const LARGE_BYTES: u64 = 2 * FREE_STEP_BYTES + 1;

    fn large_file(disk: &dyn Disk, path: &Path) -> Arc<dyn File> {
        let file = disk.open(path, OpenMode::CreateNew(0o600)).unwrap();
        file.set_len(LARGE_BYTES).unwrap();
        file.sync_all().unwrap();
        disk.sync_dir(&disk.parent_of(path)).unwrap();
        file
    }

    #[test]
    fn a_removed_file_is_emptied_only_if_it_has_no_other_name_or_reader() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("old");
        let remove = |file: Arc<dyn File>| {
            Pacer::default().remove_file(&RealDisk, &path, &*file).unwrap();
            assert!(!path.exists());
            file.len().unwrap()
        };

        let file = large_file(&RealDisk, &path);
        std::fs::hard_link(&path, dir.path().join("copy")).unwrap();
        assert_eq!(remove(file), LARGE_BYTES);

        let file = large_file(&RealDisk, &path);
        let reader = std::fs::File::open(&path).unwrap();
        assert_eq!(remove(file), LARGE_BYTES);
        drop(reader);

        let file = large_file(&RealDisk, &path);
        let can_tell = file.is_open_elsewhere().is_some();
        assert_eq!(remove(file), if can_tell { 0 } else { LARGE_BYTES });
    }

    #[test]
    fn a_fault_and_a_crash_during_a_removal_leave_the_whole_file_or_none() {
        let path = Path::new("old");
        for fault in [Fault::PowerLoss, Fault::OneError] {
            for operation in 1..=9 {
                let disk = SimDisk::new();
                let file = large_file(&disk, path);
                disk.fail_after(disk.operations() + operation, fault);
                let result = Pacer::default().remove_file(&disk, path, &*file);
                assert_eq!(result.is_ok(), operation > 2, "only the removal and its fsync can fail");

                for seed in 0..8 {
                    let left = disk.crash(Survival::Random(seed)).open(path, OpenMode::Read);
                    assert!(left.ok().is_none_or(|file| file.len().unwrap() == LARGE_BYTES));
                }
            }
        }
    }

    #[test]
    fn a_pending_write_pauses_background_work_once_it_is_slow() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let state = WalState { writing_since: Some(start), quiet_until: None };

        for (now, until) in [(20, None), (40, Some(120)), (1000, Some(1250))] {
            assert_eq!(state.quiet_until(at(now)), until.map(at));
        }
    }

    #[test]
    fn a_job_pauses_until_the_quiet_time_ends_but_no_longer_than_it_has_worked() {
        let pacer = Pacer::default();
        let at = |millis| pacer.working_since + Duration::from_millis(millis);

        for (now, quiet_until, pause) in
            [(100, None, 0), (100, Some(90), 0), (100, Some(130), 30), (5, Some(130), 5)]
        {
            assert_eq!(pacer.length_of_pause(at(now), quiet_until.map(at)), Duration::from_millis(pause));
        }
    }
}
