//! The checks that a member with a data directory must pass before it writes to that directory.

use datadir::admission::{self, Directory, State};
use datadir::stored::{Releases, Stored};
use peer::Client;
use peer::net::Listener;

use super::{StartError, refuse};
use crate::bootstrap::Options;
use crate::old_peers::{self, Known, OldCluster, Outcome};

/// Asks for admission. Returns `None` if the files must be repaired before they show what the directory is.
pub async fn admit(
    stored: &Stored<'_>,
    setup: &Options,
    settings: Directory,
    client: &Client,
    listeners: &[Listener],
) -> Result<Option<Directory>, StartError> {
    // Replaying the WAL takes time, and only a refusal needs its precision.
    if let Some(estimate) = stored.estimate().filter(|_| !setup.force_new_cluster) {
        let directory = settings.clone().with_history(stored, &estimate);
        if admission::check(&directory, client, listeners).await.is_ok() {
            return Ok(Some(directory));
        }
    }

    let directory = match stored.history() {
        Some(history) => settings.with_history(stored, &history),
        None if setup.force_new_cluster => Directory { state: State::Forced, ..settings },
        None => return Ok(None),
    };
    admission::check(&directory, client, listeners).await.map_err(refuse)?;
    Ok(Some(directory))
}

/// Checks that no other member runs etcd 3.4 or older.
pub async fn check_versions(
    stored: &Stored<'_>,
    setup: &Options,
    client: &Client,
) -> Result<Outcome, OldCluster> {
    if setup.force_new_cluster || stored.cluster_version().is_some_and(|version| version >= peer::MIN_CLUSTER)
    {
        return Ok(Outcome::Safe);
    }

    // The data directory may list no members, for example if this member joined a cluster but received no entries. It
    // then has no peers to ask.
    let Some(history) = stored.history().filter(|history| history.cluster.members().len() > 0) else {
        return Ok(Outcome::Unverified);
    };
    let (known, timeout) = match (history.releases, history.cluster.version()) {
        (Releases::Upgraded, _) => return Ok(Outcome::Safe),
        (_, Some(version)) if version >= peer::MIN_CLUSTER => return Ok(Outcome::Safe),
        (Releases::Upstream, Some(version)) => (Known::Stored(version), setup.request_timeout()),
        _ => (Known::Nothing, setup.election_timeout()),
    };
    old_peers::check(client, &history.others(), known, timeout).await
}
