//! Reloads the quota when the configuration file changes, so that an administrator who runs out of space need not
//! restart the members. Changes to all other settings in the file need a restart. A lowered quota is ignored if the
//! data already exceed it. So is a value that is missing or 0. The member then logs a warning, and keeps the old quota
//! until it restarts.

use std::time::{Duration, SystemTime};

use apply::Quota;

use super::space;
use crate::config::quota_in_file;
use crate::log;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(2);

/// Polls the configuration file at `path` for changes.
pub async fn watch(node: Node, path: String) {
    // Only regular files are polled. If the path is a pipe, startup has already consumed its content.
    let modified = || std::fs::metadata(&path).ok().filter(std::fs::Metadata::is_file)?.modified().ok();
    // Start without a known modification time, so that the file is read once even if it does not change from now on.
    // It may have changed between reading the configuration and the end of startup.
    let mut changes = Changes::since(None);
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !changes.are_complete(modified()) {
            continue;
        }
        match quota_in_file(&path) {
            // A failed `render > etcd.yml` leaves a file without the setting.
            Ok(0) if node.quota() != Quota::from_flag(0) => {
                node.metrics().quota_changes_refused.inc();
                log::warn!("keeping the quota, because the configuration file no longer sets one; \
                            set quota-backend-bytes, or the default applies after the next restart",
                    "path" => &path, "quota-size-bytes" => node.quota().reported_bytes());
            }
            Ok(bytes) => change(&node, Quota::from_flag(bytes)),
            Err(error) => log::warn!("failed to read the quota from the changed configuration file",
                "path" => &path, "error" => error.to_string()),
        }
    }
}

/// Detects that a file has changed and then stayed unchanged for one poll. The wait avoids reading a half-written file.
/// Such a file may end in the middle of the quota.
struct Changes {
    seen: Option<SystemTime>,
    are_new: bool,
}

impl Changes {
    fn since(seen: Option<SystemTime>) -> Self {
        Self { seen, are_new: false }
    }

    /// Returns whether to read the file now. `modified` is its current modification time, or `None` if it is missing.
    fn are_complete(&mut self, modified: Option<SystemTime>) -> bool {
        let was_new = std::mem::replace(&mut self.are_new, modified != self.seen);
        self.seen = modified;
        was_new && !self.are_new && modified.is_some()
    }
}

fn change(node: &Node, quota: Quota) {
    let before = node.quota();
    let in_use = node.backend().size_of_data_bytes();
    if space::share(in_use, quota) >= 1.0 && space::share(in_use, quota) > space::share(in_use, before) {
        node.metrics().quota_changes_refused.inc();
        log::warn!("ignoring a lower quota in the configuration file, because the data in use exceed it; \
                    correct quota-backend-bytes before the next restart, or the member will refuse writes",
            "quota-size-bytes" => before.reported_bytes(), "ignored-quota-size-bytes" => quota.reported_bytes(),
            "size-in-use-bytes" => in_use);
    } else if quota != before {
        node.shared().set_quota(quota);
        node.metrics().quota_backend_bytes.set(quota.reported_bytes());
        log::info!("changed backend quota", "quota-size-bytes" => quota.reported_bytes(),
            "previous-quota-size-bytes" => before.reported_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_file_is_not_read() {
        let at = |second| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(second));
        let mut changes = Changes::since(at(1));
        let polls = [at(1), at(2), at(3), at(3), at(3), None, None, at(4), at(4)];
        let read = polls.map(|modified| changes.are_complete(modified));
        assert_eq!(read, [false, false, false, true, false, false, false, false, true]);
    }
}
