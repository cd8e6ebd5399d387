//! Removes WAL and snapshot files that are no longer needed.

use std::io;
use std::path::Path;
use std::time::Duration;

use backend::Backend;
use crossbeam_channel::Receiver;
use env::Disk;

use super::Common;
use super::threads::Threads;
use crate::log;
use crate::node::progress::Progress;
use crate::start::Options;

/// The interval between two purges.
pub const INTERVAL: Duration = Duration::from_secs(30);

/// Starts the purge thread, which runs until `ending` is closed.
pub fn start(
    common: &Common,
    options: &Options,
    backend: Backend,
    ending: Receiver<()>,
    threads: &mut Threads,
) -> io::Result<()> {
    let disk = common.disk.clone();
    let progress = common.progress.clone();
    let options = options.clone();
    threads.start("purge", move || run(&*disk, &progress, &options, &backend, &ending), || {})
}

fn run(disk: &dyn Disk, progress: &Progress, options: &Options, backend: &Backend, ending: &Receiver<()>) {
    log_purges(options);
    while ending.recv_timeout(INTERVAL).is_err_and(|error| error.is_timeout()) {
        let needed = *progress.wal_needed_from.lock();
        purge(disk, options, needed);

        // Reduce resident memory. Pages of the memory-mapped database would otherwise stay mapped into this process
        // after a single read. Releasing them is cheap: a page that is read again costs only one minor page fault.
        backend.release_resident();
    }
}

fn purge(disk: &dyn Disk, options: &Options, needed: Option<u64>) {
    let setup = &options.bootstrap;
    remove_old(disk, &setup.wal_dir(), ".wal", options.max_wals, needed);
    remove_old(disk, &setup.snap_dir(), ".snap", options.max_snapshots, None);
    remove_old(disk, &setup.snap_dir(), ".snap.db", options.max_snapshots, None);
}

fn log_purges(options: &Options) {
    let (snap, wal) = (options.bootstrap.snap_dir(), options.bootstrap.wal_dir());
    for (dir, suffix, keep) in [
        (&snap, "snap.db", options.max_snapshots),
        (&snap, "snap", options.max_snapshots),
        (&wal, "wal", options.max_wals),
    ] {
        if keep > 0 {
            log::info!(
                "started to purge file",
                "dir" => dir.display().to_string(),
                "suffix" => suffix,
                "max" => keep,
                "interval" => INTERVAL
            );
        }
    }
}

fn remove_old(disk: &dyn Disk, dir: &Path, suffix: &str, keep: usize, needed: Option<u64>) {
    if keep == 0 {
        return;
    }
    match wal::purge_unneeded(disk, dir, suffix, keep, needed) {
        Ok(removed) => {
            for path in removed {
                log::info!("purged", "path" => path.display().to_string());
            }
        }
        Err(error) => log::warn!("failed to purge old files", "error" => error.to_string()),
    }
}
