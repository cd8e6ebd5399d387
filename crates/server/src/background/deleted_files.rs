//! Detects that the database or the WAL was deleted while the member has it open.
//!
//! Like etcd, the member keeps running, because open files can still be read and written. The data are lost when the
//! process exits, so the server log reports the deletion while they can still be saved.

use std::path::PathBuf;
use std::time::Duration;

use crate::{log, polling};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// While a file is missing, the error is logged once per this many checks, which is every ten minutes.
const CHECKS_PER_RECORD: u32 = 200;

/// Checks periodically that `paths` still exist, for as long as the member runs.
pub async fn watch(paths: Vec<PathBuf>) {
    let mut checks_missing = vec![0; paths.len()];
    let mut tick = polling::ticks(CHECK_INTERVAL);
    loop {
        tick.tick().await;
        for (path, checks) in paths.iter().zip(&mut checks_missing) {
            match tokio::fs::try_exists(path).await {
                Ok(true) => *checks = 0,
                Ok(false) => {
                    if *checks % CHECKS_PER_RECORD == 0 {
                        log::error!(
                            "a file of this member was deleted while it is running; the data in it will be lost when the member stops. \
                             Save the data first with etcdctl snapshot save FILE. Then replace the member, or restore the snapshot",
                            "path" => path.display().to_string()
                        );
                    }
                    *checks += 1;
                }
                // The check itself failed, so it is unknown whether the file exists.
                Err(_) => {}
            }
        }
    }
}
