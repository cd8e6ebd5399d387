//! Hashes the store for the comparisons between members, and limits the time that they take.

use std::time::Duration;

use mvcc::{HashKv, ReadError, Store};

use super::Node;

/// The minimum interval between two checks.
pub(crate) const INTERVAL: Duration = Duration::from_secs(20);
/// The pause after a check is at least this many times as long as the hashing took.
const PAUSE_FACTOR: u32 = 100;

/// Hashes the store for a comparison, and then releases the pages. Hashing reads every page, and the comparisons repeat.
/// All pages would otherwise count as verified most of the time, and reads would not notice that one has changed.
pub(crate) fn hash_and_release(store: &Store, revision: i64) -> Result<HashKv, ReadError> {
    let hash = store.hash_kv(revision);
    store.backend().release_resident();
    hash
}

/// Postpones this member's own data consistency checks. Call this when another member asks for this member's hash,
/// which shows that the other member is running the checks. `hashing` is the time that computing the hash took; the
/// delay grows with it.
pub(super) fn suspend_checks(node: &Node, hashing: Duration) {
    node.progress().suspend_checks_until(std::time::Instant::now() + 2 * pause_after(hashing));
}

/// Returns the pause after a check whose hashing took this long.
pub(crate) fn pause_after(hashing: Duration) -> Duration {
    INTERVAL.max(hashing * PAUSE_FACTOR)
}
