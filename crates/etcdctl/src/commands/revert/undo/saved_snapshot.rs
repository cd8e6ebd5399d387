//! Downloads the snapshot with which a search begins.

use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::snapshot_file::Layout;
use cli::progress::Progress;
use client::proto::etcdserverpb as pb;
use history::Snapshot;
use scratch::Space;
use tokio::time::timeout;

use super::cluster::Cluster;
use crate::commands::endpoint::ask_each;
use crate::commands::revert::failed;
use crate::commands::snapshot::{is_corrupt, newest};
use crate::failure::Failure;

/// What messages call it.
pub const NEW_SNAPSHOT: &str = "the new snapshot";
/// A member may use the same disk, so the database's size stays free, within these bounds.
pub const MIN_RESERVE_BYTES: u64 = 256 << 20;
const MAX_RESERVE_BYTES: u64 = 2 << 30;
/// The download fails if no data arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Saves a snapshot in the scratch directory `dir`.
pub async fn save(cluster: &Cluster, dir: &Path) -> Result<PathBuf, Failure> {
    let settings = &cluster.settings;
    let (mut answers, unanswered) =
        ask_each(settings, settings.options.endpoints.clone(), pb::StatusRequest {}).await?;
    answers.retain(|(_, status)| !status.is_learner && !is_corrupt(status) && status.leader != 0);
    let Some(endpoint) = newest(&answers)? else {
        let reason = unanswered.into_iter().next().map(|(_, error)| error);
        return Err(failed(reason.unwrap_or("no endpoint is a sound voter that has a leader".to_owned())));
    };

    let client = settings.only(endpoint).connect().await?.without_timeout();
    let revision = cluster.header_from(&client).await?.revision;
    let part = dir.join("snapshot.part");
    download(&client, &part, dir).await?;

    if Snapshot::open(&part, NEW_SNAPSHOT)?.revision < revision {
        return Err(failed(format!(
            "the snapshot of {endpoint} lacks revision {revision}: name a member directly in --endpoints"
        )));
    }
    Ok(part)
}

async fn download(client: &client::Client, path: &Path, dir: &Path) -> Result<(), Failure> {
    let stalled = |_| failed("the member has stopped sending it");
    let mut stream = timeout(STALL_TIMEOUT, client.snapshot()).await.map_err(stalled)??;
    let margin = stream.size_bytes().clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES);
    let space = Space::above_eviction(dir, margin).map_err(failed)?;
    space.require(stream.size_bytes()).map_err(failed)?;

    let mut file = space.create(path).map_err(failed)?;
    let mut progress = Progress::start("saving a snapshot", stream.size_bytes());
    let mut len = 0;
    while let Some(piece) = timeout(STALL_TIMEOUT, stream.next()).await.map_err(stalled)?? {
        file.append(&piece).map_err(failed)?;
        len += piece.len() as u64;
        progress.advance(piece.len() as u64);
    }

    if Layout::of_len(len) != Layout::WithChecksum {
        return Err(failed(format!("it ends after {len} bytes, without its checksum")));
    }
    std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(failed)
}
