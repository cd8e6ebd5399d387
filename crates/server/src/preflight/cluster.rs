//! Checks that the member fits into its cluster, and that etcd can take its place again.

use std::sync::Arc;

use datadir::admission::{Directory, Overrides};
use futures_util::future::join_all;
use membership::Member;
use peer::Client;
use types::{CompatVersion, Version, patch_releases};

use super::{Report, Stop};
use crate::bootstrap::Parts;
use crate::config::{Config, rollback};
use crate::start::{Options, check_admission, compare_data, peer_dialer, warn_of_proxies};

/// etcd blocks its writes while it hashes, so larger databases are not compared.
const MAX_HASHED_BYTES: u64 = 64 << 20;

/// Loading the files has already refused a compatibility version below the cluster version.
pub(super) fn check_version(config: &Config, parts: &Parts, report: &mut Report) {
    let cluster = parts.shared.cluster();
    let own = config.compat_version;
    let minor = cluster
        .version()
        .map_or("undecided".to_owned(), |version| format!("{}.{}", version.major, version.minor));

    let changes = rollback::changes_for(config, minor.parse().unwrap_or(own));
    report.rollback_changes.extend(changes.into_iter().map(|change| change.text));

    match minor.parse::<CompatVersion>() {
        Ok(needed) if needed == own => report.rollback_to = Some(own),
        Ok(needed) => {
            let setting = match config.config_file.as_str() {
                "" => format!("set --compat-version={needed}"),
                file => format!("add `compat-version: \"{needed}\"` to {file}, which overrides all flags"),
            };
            report.block(format!(
                "retcd would emulate etcd {own} in a {needed} cluster, which can end the rollback. Use retcd's archive or image \
                 for etcd v{}, or {setting}",
                needed.server_version()
            ));
        }
        Err(_) => report.block(format!(
            "the cluster version is {minor}. Run etcd 3.5 or later on every member, until /version reports that as the cluster version"
        )),
    }
    if cluster.downgrade().enabled {
        report.block("a downgrade is in progress: complete it, or run `etcdctl downgrade cancel`");
    }
}

/// Connects to every peer with the member's own TLS settings.
pub(super) fn check_peers(
    config: &Config,
    options: &Options,
    parts: &Parts,
    security: Arc<dyn peer::net::Security>,
    report: &mut Report,
) -> Result<(), Stop> {
    if parts.applier.is_removed() {
        return Err(Stop::Blocked(format!("{}: check --data-dir", crate::embed::REMOVED)));
    }

    let dialer = peer_dialer(options, Some(security));
    warn_of_proxies(&dialer, parts);
    let client = Client::new(dialer, peer::Log::silent());
    let setup = &options.bootstrap;
    let directory = Directory::new(setup, Overrides(config.override_refusal.clone())).with_parts(
        &env::real::RealDisk,
        setup,
        parts,
    );
    check_admission(&directory, &client, &[])?;

    let others = parts.members.iter().filter(|member| member.id != parts.member_id);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let results =
        runtime.block_on(join_all(others.clone().map(|peer| check_peer(&client, options, parts, peer))));
    for (peer, result) in others.zip(results) {
        let name = &peer.attributes.name;
        match result {
            Err(fault) => report.block(format!("the peer {name} at {} {fault}", peer.peer_urls.join(","))),
            Ok(Some(release)) => check_patch_release(name, release, parts.shared.auth().is_enabled(), report),
            Ok(None) => {}
        }
    }

    if options.initial_corrupt_check && parts.members.len() > 1 {
        report.skips_corruption_check = parts.backend.size_in_use_bytes() > MAX_HASHED_BYTES;
        if !report.skips_corruption_check {
            compare_data(options, parts, &client)?;
        }
    }
    Ok(())
}

fn check_patch_release(name: &str, release: Version, is_auth_enabled: bool, report: &mut Report) {
    if let Some((fixed, difference)) = patch_releases::required_upgrade(release, is_auth_enabled) {
        report.block(format!(
            "the peer {name} runs etcd {release}, whose data can diverge from retcd's. {} First upgrade every member to etcd {fixed} or later",
            difference.summary
        ));
    } else if let Some(minimum) =
        patch_releases::minimum_recommended(release).filter(|minimum| release < *minimum)
    {
        report.warn(format!(
            "etcd {release} applies some rare requests differently from retcd. If the cluster will stay mixed for long, first upgrade to etcd {minimum} or later"
        ));
    }
}

/// Returns the peer's release, unless it runs retcd.
async fn check_peer(
    client: &Client,
    options: &Options,
    parts: &Parts,
    peer: &Member,
) -> Result<Option<Version>, String> {
    let timeout = options.bootstrap.request_timeout();
    let unreachable = |reason: String| {
        format!("does not answer ({reason}). Start or remove it, or correct the --peer-* TLS flags")
    };

    let versions = client
        .versions(peer.id, &peer.peer_urls, timeout)
        .await
        .map_err(|error| unreachable(error.to_string()))?;
    if versions.server_version().is_none_or(|version| version < peer::MIN_CLUSTER) {
        return Err(format!("runs etcd {}: upgrade it to 3.5 first", versions.server));
    }
    if versions.cluster_version().is_some_and(|version| version > options.bootstrap.compat.server_version()) {
        return Err(format!(
            "reports the cluster version {}: use retcd's variant for that release",
            versions.cluster
        ));
    }

    let cluster =
        client.cluster(&peer.peer_urls, timeout).await.map_err(|error| unreachable(error.to_string()))?;
    if cluster.id != parts.cluster_id {
        return Err(format!(
            "belongs to cluster {}, not to {}: check --data-dir",
            cluster.id, parts.cluster_id
        ));
    }
    match cluster.members.iter().find(|member| member.id == parts.member_id) {
        None => {
            Err("does not list this member, which has probably been removed: check --data-dir".to_owned())
        }
        Some(own) if own.attributes.client_urls.is_empty() => {
            Err("has never seen this member run, and may have been restored without it: run `etcdctl doctor`"
                .to_owned())
        }
        Some(_) => {
            // Only retcd reports its applied index.
            let indexes = join_all(peer.peer_urls.iter().map(|url| client.applied_index(url, timeout))).await;
            Ok(versions
                .server_version()
                .filter(|_| !indexes.iter().any(|index| matches!(index, Ok(Some(_))))))
        }
    }
}
