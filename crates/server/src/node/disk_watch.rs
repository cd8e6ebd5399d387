//! Measures the free disk space, and detects that the open database or WAL was deleted, moved or replaced.
//!
//! Like etcd, the member keeps running, because open files can still be read and written. Its next start would not find
//! their data, so the server log and the member's report say so while the data can still be saved.
//!
//! A report does not examine the disk itself, because a stalled disk could block it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use env::disk_space::DiskSpace;
use tokio::task::spawn_blocking;

use super::Node;
use crate::{log, polling};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// While a file is out of place, the error is logged once per this many checks, which is every ten minutes.
const CHECKS_PER_RECORD: u32 = 300;

/// The result of the last check.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskState {
    /// The free space for the database or the WAL, whichever is less.
    pub free_bytes: Option<u64>,
    pub lost_files: Vec<LostFile>,
}

/// An open file that is no longer at its path.
#[derive(Clone, Debug)]
pub(super) struct LostFile {
    path: PathBuf,
    /// Whether another file is there.
    is_replaced: bool,
}

/// Examines the database and the WAL for as long as the member runs.
pub(crate) async fn watch(node: Node) {
    let mut checks_with_loss = 0;
    loop {
        let examined = node.clone();
        let Ok(state) = spawn_blocking(move || examine(&examined)).await else { return };

        if state.lost_files.is_empty() {
            checks_with_loss = 0;
        } else {
            if checks_with_loss % CHECKS_PER_RECORD == 0 {
                state.lost_files.iter().for_each(LostFile::log);
            }
            checks_with_loss += 1;
        }
        *node.parts().disk_state.lock() = state;

        polling::pause(CHECK_INTERVAL).await;
    }
}

fn examine(node: &Node) -> DiskState {
    let parts = node.parts();
    let segment = parts.wal_tail.current();
    let files = [
        (parts.db_path.as_path(), parts.backend.is_at_its_path().ok()),
        (segment.path(), segment.is_at_its_path().ok()),
    ];

    // A file whose check has failed may still be in place.
    let lost = files.iter().filter(|(_, is_in_place)| *is_in_place == Some(false));
    DiskState {
        free_bytes: files.iter().filter_map(|(path, _)| free_bytes(path)).min(),
        lost_files: lost
            .map(|(path, _)| LostFile { path: path.to_path_buf(), is_replaced: path.exists() })
            .collect(),
    }
}

fn free_bytes(path: &Path) -> Option<u64> {
    DiskSpace::of(path).ok()?.known_free_bytes()
}

impl LostFile {
    fn log(&self) {
        let path = self.path.display().to_string();

        if self.is_replaced {
            log::error!(
                "a file of this member was replaced while it is running, for example by a restore; the member still uses the \
                 old file, and its next start will use the new one, without the writes since. \
                 Save the data first with etcdctl snapshot save FILE. Then see etcdctl doctor --explain cannot-restart",
                "path" => path
            );
        } else {
            log::error!(
                "a file of this member was deleted while it is running; the data in it will be lost when the member stops. \
                 Save the data first with etcdctl snapshot save FILE. Then replace the member, or restore the snapshot",
                "path" => path
            );
        }
    }
}
