//! Queries the other members before a member's first start, to learn the cluster that it joins or to check that a new
//! cluster does not already know it.
//!
//! **Source**: etcd `server/etcdserver/{bootstrap,cluster_util}.go`.

use std::time::{Duration, Instant};

use datadir::admission::{self, Answer, Directory, Notice, Survey, Verdict};
use membership::{InitialCluster, Member};
use peer::net::Listener;
use peer::{Client, JOIN_TIMEOUT, RemoteCluster};
use types::{MemberId, Version};

use super::{Cancellation, Options, StartError, refuse};
use crate::bootstrap::{self, Existing};
use crate::joining::discovery::registry;
use crate::log;
use crate::old_peers::{self, Known, Outcome};

/// The lowest cluster version that a member can join.
const LOWEST: Version = Version::new(3, 0, 0);
/// How long to wait for a peer to apply the change that added this member.
const LAG_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between two queries to a lagging peer.
const LAG_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Before a first start, asks the other members about the cluster, either to join it or to confirm that this member is
/// new.
///
/// # Errors
/// The cluster did not answer, cannot be joined, or has seen this member run before.
pub fn ask_cluster(
    options: &Options,
    settings: Directory,
    client: &Client,
    listeners: &[Listener],
) -> Result<(Option<Existing>, Outcome), StartError> {
    let setup = &options.bootstrap;
    let initial = InitialCluster::parse(&setup.initial_cluster).map_err(bootstrap::Error::from)?;
    let other_urls = settings.configured_peers.clone();
    let mut urls = other_urls.concat();
    urls.sort_unstable();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if options.join_existing {
        let discovery = options.discovery.is_some();
        let checked = initial.verify_join(&setup.name, discovery);
        checked.map_err(|reason| bootstrap::with_names(reason, &initial))?;
        let (reported, existing) =
            find_cluster(&runtime, client, &urls, |found| bootstrap::check_join(setup, &initial, found))?;
        let others: Vec<&Member> =
            existing.members.iter().filter(|member| member.attributes.name != setup.name).collect();
        let versions = old_peers::check(client, &other_urls, Known::Running, setup.request_timeout());
        let own = setup.compat.server_version();
        let (versions, is_compatible) = runtime.block_on(async {
            tokio::join!(versions, is_compatible(client, &others, own, setup.request_timeout()))
        });
        let outcome = versions?;
        if !is_compatible {
            return Err(StartError::Incompatible);
        }

        admit_joining(settings.with_no_data(existing.clone()), reported, urls)?;
        return Ok((Some(existing), outcome));
    }

    bootstrap::check_initial_cluster(setup)?;
    // Ignore an invalid member list here, because `bootstrap` reports it later.
    let members = initial.members(&setup.initial_cluster_token).unwrap_or_default();
    // With v3 discovery, the other members are not known yet. They are asked once the member has started.
    if members.is_empty() || options.discovery.is_some() {
        return Ok((None, Outcome::Unverified));
    }

    let cluster_id = membership::cluster_id(members.iter().map(|member| member.id));
    let directory = settings.with_no_data(Existing { cluster_id, members });
    let versions = old_peers::check(client, &other_urls, Known::Nothing, setup.election_timeout());
    let checks = async { tokio::join!(versions, admission::check(&directory, client, listeners)) };
    // Members that start at once would wait for each other's silent ports. A sole voter's check listens on them itself.
    let answering = if directory.needs_confirmation() { listeners } else { &[] };
    let (versions, admitted) = runtime.block_on(peer::answer_starting_during(answering, checks));

    match admitted.map_err(refuse) {
        Err(StartError::Emptied(id)) if !other_urls.is_empty() => Err(StartError::AlreadyBootstrapped(id)),
        Err(error) => Err(error),
        Ok(()) => Ok((None, versions?)),
    }
}

/// Decides on a joining member from the one answer that it has.
fn admit_joining(directory: Directory, reported: Existing, urls: Vec<String>) -> Result<(), StartError> {
    let cluster = RemoteCluster { id: reported.cluster_id, members: reported.members };
    // The origin is left out, because this member gets all its data through Raft.
    let answer = Answer { urls, cluster, is_retcd: false, origin: None, steady_for: Duration::ZERO };

    match admission::decide(&directory, &Survey { answers: vec![answer], ..Survey::default() }) {
        Verdict::Refuse(objection) => Err(refuse(Notice::new(&directory, &objection))),
        Verdict::Join | Verdict::Wait(_) => Ok(()),
    }
}

/// Gets the initial members of a new cluster from the discovery registry, if one is configured.
///
/// # Errors
/// Discovery failed or was cancelled.
pub fn discover(
    options: &Options,
    is_restart: bool,
    cancellation: &Cancellation,
) -> Result<Option<InitialCluster>, StartError> {
    let Some(settings) = &options.discovery else { return Ok(None) };
    let setup = &options.bootstrap;
    if is_restart {
        log::warn!("discovery token is ignored since cluster already initialized; valid logs are found",
            "wal-dir" => setup.wal_dir().display().to_string());
        return Ok(None);
    }
    let own = InitialCluster::parse(&setup.initial_cluster).map_err(bootstrap::Error::from)?;
    let members = own.members(&setup.initial_cluster_token).map_err(bootstrap::Error::from)?;
    let Some(member) = members.first() else { return Ok(None) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(Some(runtime.block_on(cancellation.run(registry::join(settings, member.id, &own)))??))
}

/// Fetches the cluster from a peer and passes it to `check`. Returns both the reported cluster and the result of
/// `check`. If `check` finds that the member list does not match `--initial-cluster`, the query is retried for a
/// short time, because the peer may not have applied this member's `member add` yet.
fn find_cluster(
    runtime: &tokio::runtime::Runtime,
    client: &Client,
    urls: &[String],
    check: impl Fn(&Existing) -> Result<Existing, bootstrap::Error>,
) -> Result<(Existing, Existing), StartError> {
    let deadline = Instant::now() + LAG_TIMEOUT;
    loop {
        let cluster = runtime.block_on(client.cluster(urls, JOIN_TIMEOUT))?;
        let found = Existing { cluster_id: cluster.id, members: cluster.members };
        match check(&found) {
            Err(bootstrap::Error::Join { .. }) if Instant::now() < deadline => {
                std::thread::sleep(LAG_RETRY_INTERVAL);
            }
            checked => return Ok((found, checked?)),
        }
    }
}

/// Returns whether a server of version `own` can join the cluster of these members.
async fn is_compatible(client: &Client, others: &[&Member], own: Version, each: Duration) -> bool {
    let ask = others.iter().map(|member| async {
        let reported = client.versions(member.id, &member.peer_urls, each).await;
        if let Err(error) = &reported {
            log::warn!("failed to get version",
                "remote-member-id" => member.id, "error" => error.to_string());
        }
        (member.id, reported.ok().and_then(|versions| versions.cluster_version()))
    });
    let versions = futures_util::future::join_all(ask).await;
    fits(&versions, own)
}

/// Returns whether a server of version `own` is compatible with every cluster version in `versions`. Returns `false`
/// if no member reported a version. The cluster version must be at most `own`. That also holds during a downgrade,
/// which begins by lowering the cluster version.
fn fits(versions: &[(MemberId, Option<Version>)], own: Version) -> bool {
    let highest = own.without_patch();
    let mut known = false;
    for (id, version) in versions {
        let Some(version) = *version else { continue };
        let (direction, limit_name, limit) = if version < LOWEST {
            ("low", "minimum-cluster-version-supported", LOWEST)
        } else if version > highest {
            ("high", "maximum-cluster-version-supported", highest)
        } else {
            known = true;
            continue;
        };
        let text = format!("cluster version of remote member is not compatible; too {direction}");
        log::warn(
            &text,
            &[
                ("remote-member-id", (*id).into()),
                ("remote-member-cluster-version", version.to_string().into()),
                (limit_name, limit.to_string().into()),
            ],
        );
        return false;
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_up_to_the_own_version_can_be_joined() {
        let check = |versions: &[Option<&str>]| {
            let versions: Vec<_> =
                versions.iter().map(|text| (MemberId(1), text.map(|text| text.parse().unwrap()))).collect();
            fits(&versions, Version::new(3, 6, 14))
        };
        assert!(check(&[Some("3.5.0"), None]));
        assert!(check(&[Some("3.6.0")]));
        assert!(!check(&[Some("3.6.0"), Some("3.7.0")]));
        assert!(!check(&[None, None]), "no member knows the cluster version");
        assert!(!check(&[]));
        assert!(!check(&[Some("2.9.0")]));
    }
}
