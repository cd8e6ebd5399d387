//! Keeps this member out of a cluster that has members of etcd 3.4 or older.
//!
//! Every member publishes its name and client URLs through the Raft log. retcd does so with a request that etcd has had
//! since 3.5. An older member panics on that entry, and again at each restart. There are four safeguards:
//!
//! 1. Before a member writes to its data directory or asks to be added, it asks the other members for their versions
//!    ([`check`]). It refuses to start if one is too old, or if the cluster is known to be old and one does not answer.
//! 2. If some did not answer and nothing is known about them, as in a new cluster, the member starts with a [`Guard`].
//!    The guard stops it if an old member appears before it has published itself.
//! 3. The transport never exchanges Raft messages with an old member ([`peer::MIN_CLUSTER`]). So a member that already
//!    serves clients keeps serving, and the old member is left out.
//! 4. An etcd 3.5 leader does send the Raft log to an old member. While that is possible, retcd writes its own entries in
//!    the form that old members can apply (`v2_entries`).
//!
//! During a rolling upgrade from 3.4 the cluster version is 3.4 until the last member has been replaced. retcd may
//! replace that last member, or any member afterwards. It may also replace the only member of a cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use peer::{Client, MIN_CLUSTER, Versions};
use tokio::sync::watch;
use types::{MemberId, Version};

use crate::driver::Fatal;

/// The placeholder cluster version that applies until the leader has reached every member once. It does not reveal
/// which releases the members run.
pub(crate) const UNDECIDED: Version = Version::new(3, 0, 0);

const HOW_TO_UPGRADE: &str = "Run this member with etcd for now. Upgrade every member to etcd 3.5 first, one at a time. \
    When /version reports cluster version 3.5.0, start retcd with --compat-version=3.5";

/// The cluster has, or may have, a member of etcd 3.4 or older, which would crash on the Raft entries that retcd
/// writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OldCluster {
    /// A member reported an old version.
    #[error(
        "member {member} runs etcd {version}, which would crash on entries that retcd writes to the Raft log. {HOW_TO_UPGRADE}"
    )]
    Member {
        /// The peer URLs or the ID of the old member.
        member: String,
        /// The etcd version that the old member runs.
        version: Version,
    },
    /// The cluster version is old, and some members did not report their versions.
    #[error(
        "the cluster version is {version}, and the members at {urls} did not report their versions. etcd before 3.5 would \
         crash on entries that retcd writes to the Raft log. {HOW_TO_UPGRADE}. Remove members that are permanently gone"
    )]
    Unreachable {
        /// The cluster version.
        version: Version,
        /// Peer URLs of the members that did not answer.
        urls: String,
    },
}

/// What is known about the cluster version before the other members are asked.
#[derive(Clone, Copy, Debug)]
pub enum Known {
    /// The cluster version is unknown, because the cluster is new or was restored from a backup.
    Nothing,
    /// This member last ran as upstream etcd, and its data directory records this cluster version.
    Stored(Version),
    /// The cluster is running, and its members report its version.
    Running,
}

/// Whether [`check`] has established that no member runs etcd 3.4 or older.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No member runs etcd 3.4 or older.
    Safe,
    /// Some members did not report their versions. This member must start with a [`Guard`], which stops it if one of
    /// them turns out to run etcd 3.4 or older.
    Unverified,
}

/// Asks the other members, given by their peer URLs, for their versions. `timeout` applies to each URL.
///
/// # Errors
/// A member is too old, or may be.
pub async fn check(
    client: &Client,
    others: &[Vec<String>],
    known: Known,
    timeout: Duration,
) -> Result<Outcome, OldCluster> {
    let client = client.quiet();
    // The member ID is not known here, so pass 0. The client uses the ID only in log records, and this client has
    // logging turned off.
    let ask =
        async |urls: &Vec<String>| (urls.join(","), client.versions(MemberId(0), urls, timeout).await.ok());
    judge(&join_all(others.iter().map(ask)).await, known)
}

fn judge(answers: &[(String, Option<Versions>)], known: Known) -> Result<Outcome, OldCluster> {
    let mut silent = Vec::new();
    for (urls, answer) in answers {
        match answer.as_ref().and_then(Versions::server_version) {
            Some(version) if version < MIN_CLUSTER => {
                return Err(OldCluster::Member { member: urls.clone(), version });
            }
            Some(_) => {}
            None => silent.push(urls.as_str()),
        }
    }
    let reported = answers.iter().filter_map(|(_, answer)| answer.as_ref()?.cluster_version()).max();
    // The cluster is safe if every member answered. It is also safe if the cluster version is 3.5 or higher, because
    // the members that did not answer then cannot be running etcd 3.4 or older.
    if silent.is_empty() || reported.is_some_and(|version| version >= MIN_CLUSTER) {
        return Ok(Outcome::Safe);
    }
    let version = match known {
        Known::Nothing => None,
        Known::Stored(version) => Some(version).max(reported),
        Known::Running => reported,
    };
    match version.filter(|version| *version > UNDECIDED) {
        Some(version) => Err(OldCluster::Unreachable { version, urls: silent.join(", ") }),
        None => Ok(Outcome::Unverified),
    }
}

/// Stops this member if it meets a peer of etcd 3.4 or older before it has published its name and client URLs.
pub struct Guard {
    published: watch::Receiver<bool>,
    fatal: Fatal,
    has_refused: AtomicBool,
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard").field("has_refused", &self.has_refused).finish_non_exhaustive()
    }
}

impl Guard {
    pub fn new(published: watch::Receiver<bool>, fatal: Fatal) -> Self {
        Self { published, fatal, has_refused: AtomicBool::new(false) }
    }

    pub fn report(&self, id: MemberId, version: Version) {
        if !*self.published.borrow() {
            self.has_refused.store(true, Ordering::Relaxed);
            self.fatal.stop(OldCluster::Member { member: id.to_string(), version }.to_string());
        }
    }

    /// Whether the guard has found an old peer and is stopping this member. From then on the member must accept no Raft
    /// messages. Otherwise it could find a leader and propose the entry that crashes the old peer.
    pub fn has_refused(&self) -> bool {
        self.has_refused.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Version = Version::new(3, 4, 0);
    const DOWN: Option<(&str, &str)> = None;

    /// Each answer is a server version and a cluster version.
    fn outcome(answers: &[Option<(&str, &str)>], known: Known) -> Result<Outcome, OldCluster> {
        let versions = |(server, cluster): (&str, &str)| Versions {
            server: server.to_owned(),
            cluster: cluster.to_owned(),
            ..Versions::default()
        };
        let answers: Vec<_> = answers.iter().map(|answer| ("url".to_owned(), answer.map(versions))).collect();
        judge(&answers, known)
    }

    #[test]
    fn one_old_member_is_enough_to_refuse() {
        for known in [Known::Nothing, Known::Running, Known::Stored(OLD)] {
            for old in ["3.4.23", "3.3.27"] {
                let refused = outcome(&[Some(("3.5.30", "3.4.0")), Some((old, "not_decided"))], known);
                assert!(matches!(refused, Err(OldCluster::Member { .. })), "{refused:?}");
            }
        }
    }

    #[test]
    fn a_silent_member_is_suspect_only_in_an_old_cluster() {
        let upgraded = Some(("3.5.30", "3.4.0"));
        for (answers, known) in [([DOWN, DOWN], Known::Stored(OLD)), ([upgraded, DOWN], Known::Running)] {
            assert!(matches!(outcome(&answers, known), Err(OldCluster::Unreachable { version: OLD, .. })));
        }
        assert_eq!(outcome(&[upgraded, upgraded], Known::Stored(OLD)), Ok(Outcome::Safe));
        assert_eq!(outcome(&[Some(("3.5.30", "3.5.0")), DOWN], Known::Stored(OLD)), Ok(Outcome::Safe));
        assert_eq!(outcome(&[DOWN, DOWN], Known::Stored(UNDECIDED)), Ok(Outcome::Unverified));
        assert_eq!(outcome(&[upgraded, DOWN], Known::Nothing), Ok(Outcome::Unverified));
    }

    #[test]
    fn a_member_that_serves_is_not_stopped() {
        for is_published in [false, true] {
            let fatal = Fatal::default();
            let guard = Guard::new(watch::channel(is_published).1, fatal.clone());
            guard.report(MemberId(1), OLD);
            assert_eq!((guard.has_refused(), fatal.reason().is_some()), (!is_published, !is_published));
        }
    }
}
