//! Reports that a member stays out of elections because it has lost entries, until it has caught up.

use std::path::PathBuf;
use std::time::Duration;

use datadir::admission::LostEntries;
use tokio::time::{Instant, sleep};

use crate::log;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Returns once the record of the loss is deleted.
pub(crate) async fn watch(node: Node, lost: LostEntries, member_dir: PathBuf) {
    let mut next_warning = Instant::now();
    // The database commits only entries that are durable in the WAL.
    while node.backend().stored_consistent_position().term <= lost.term {
        if Instant::now() >= next_warning {
            next_warning += WARNING_INTERVAL;
            lost.log();
        }
        sleep(POLL_INTERVAL).await;
    }

    log::info!("this member has caught up on the entries that it had lost, and votes again");
    let disk = node.parts().common.disk.clone();
    // This fails only if the member is stopping.
    let _ = tokio::task::spawn_blocking(move || LostEntries::forget(&*disk, &member_dir)).await;
}
