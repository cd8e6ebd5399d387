//! Keeps the cluster version from skipping a minor version, unless `--compat-version` is set.
//!
//! Members that emulate 3.7 in a 3.5 cluster were probably installed from the wrong archive. Raising the cluster version
//! would end the rollback to etcd 3.5 seconds after the last member has started.

use std::time::Duration;

use parking_lot::Mutex;
use peer::MIN_CLUSTER;
use types::Version;

use crate::log;

/// The interval between two warnings that the cluster version is held.
const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Decides whether the leader withholds a new cluster version.
#[derive(Debug)]
pub(crate) struct VersionHold {
    is_enabled: bool,
    /// The earliest time of the next warning, on the member's monotonic clock.
    next_warning: Mutex<Duration>,
}

impl VersionHold {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, next_warning: Mutex::default() }
    }

    /// Returns whether the cluster must stay at `current` instead of moving to `target`, and warns if so.
    pub(crate) fn holds(&self, current: Version, target: Version, now: Duration) -> bool {
        // A lower version is the placeholder of a new cluster, or one that retcd cannot emulate.
        let skips = current >= MIN_CLUSTER && target.minor.saturating_sub(current.minor) > 1;
        if !skips || !self.is_enabled {
            return false;
        }

        let mut next_warning = self.next_warning.lock();
        if now >= *next_warning {
            *next_warning = now + WARNING_INTERVAL;
            let (current, target) = (minor(current), minor(target));
            let advice = format!(
                "set --compat-version on every member: {current} to keep the rollback to etcd {current} possible, or \
                 {target} to upgrade the cluster"
            );
            log::warn!("not raising the cluster version, because that would skip a minor version",
                "cluster-version" => current, "server-version" => target, "advice" => advice);
        }
        true
    }
}

/// Formats a version without its patch level, for example `3.6`.
pub(crate) fn minor(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(minor: u32) -> Version {
        Version::new(3, minor, 0)
    }

    #[test]
    fn only_a_skipped_minor_version_is_held() {
        let _capture = log::Capture::start();
        assert!(!VersionHold::new(false).holds(version(5), version(7), Duration::ZERO));

        let hold = VersionHold::new(true);
        for (from, to, is_held) in [
            (5, 7, true),
            (6, 8, true),
            (5, 6, false),
            (6, 7, false),
            (7, 6, false),
            (0, 7, false),
            (4, 7, false),
        ] {
            assert_eq!(hold.holds(version(from), version(to), Duration::ZERO), is_held, "3.{from} to 3.{to}");
        }
    }

    #[test]
    fn the_warning_is_repeated_at_an_interval() {
        let capture = log::Capture::start();
        let hold = VersionHold::new(true);
        for now in [Duration::ZERO, WARNING_INTERVAL / 2, WARNING_INTERVAL] {
            assert!(hold.holds(version(5), version(7), now));
        }
        assert_eq!(capture.own_records().len(), 2);
    }
}
