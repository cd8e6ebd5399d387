//! Controls: what the disk itself needs to read, write or copy a file.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use aws_lc_rs::digest::{Context, SHA256};
use env::disk_space::DiskSpace;
use rustix::fs::{Advice, fadvise};

use super::workload;

const MIN_FREE_BYTES: u64 = 5_000_000_000;

/// Removes a file from the page cache. No process may have it mapped.
pub(super) fn drop_from_cache(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}

/// Returns the seconds that it takes to read a file that is not cached. It is not cached afterwards either.
pub(super) fn time_cold_read(path: &Path) -> io::Result<f64> {
    drop_from_cache(path)?;
    let begun = Instant::now();
    read(path)?;
    let seconds = begun.elapsed().as_secs_f64();

    drop_from_cache(path)?;
    Ok(seconds)
}

pub(super) fn read(path: &Path) -> io::Result<()> {
    transfer(path, &mut io::sink())
}

/// Creates a file with this much incompressible data.
pub(super) fn write_and_sync(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    let noise = workload::noise();
    for written in (0..bytes).step_by(noise.len()) {
        file.write_all(&noise[..noise.len().min((bytes - written) as usize)])?;
    }
    file.sync_all()
}

pub(super) fn copy_and_sync(from: &Path, to: &Path) -> io::Result<()> {
    let mut target = File::create(to)?;
    transfer(from, &mut target)?;
    target.sync_all()
}

/// Returns the control for a job that checks and stores a whole file: the seconds of one SHA-256 pass, or of one plain
/// copy with its fsync, whichever is slower.
pub(super) fn time_hash_or_copy(path: &Path) -> io::Result<f64> {
    let copy = path.with_extension("control");
    let begun = Instant::now();
    copy_and_sync(path, &copy)?;
    let copying = begun.elapsed();
    std::fs::remove_file(copy)?;
    rustix::fs::sync();

    let begun = Instant::now();
    transfer(path, &mut Hasher(Context::new(&SHA256)))?;
    Ok(copying.max(begun.elapsed()).as_secs_f64())
}

struct Hasher(Context);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads and writes each byte. [`io::copy`] might let the file system share the blocks instead.
fn transfer(from: &Path, to: &mut impl Write) -> io::Result<()> {
    let source = File::open(from)?;
    let mut source = (&source).take(source.metadata()?.len());
    let mut buffer = vec![0; 1 << 20];
    loop {
        match source.read(&mut buffer)? {
            0 => return Ok(()),
            count => to.write_all(&buffer[..count])?,
        }
    }
}

/// Fails when the disk is nearly full.
pub(super) async fn watch_free_space(dir: &Path) -> anyhow::Result<std::convert::Infallible> {
    loop {
        ensure!(
            DiskSpace::of(dir)?.free_bytes >= MIN_FREE_BYTES,
            "less than 5 GB are free; lower --store-gb or --load"
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
