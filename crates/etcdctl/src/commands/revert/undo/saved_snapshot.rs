//! The snapshot that a search saves. After the next compaction, it may be the only copy of the deleted values.

use std::path::{Path, PathBuf};
use std::time::Duration;

use backup::snapshot_file::Layout;
use cli::progress::Progress;
use cli::text::shell_word;
use client::proto::etcdserverpb as pb;
use env::real::{OsRandom, RealDisk};
use env::{Disk as _, Random as _};
use history::Snapshot;
use scratch::Space;
use tokio::time::timeout;

use super::cluster::Cluster;
use crate::commands::endpoint::ask_each;
use crate::commands::revert::failed;
use crate::commands::snapshot::{is_corrupt, newest};
use crate::failure::Failure;

const NAME_PREFIX: &str = "etcdctl-undo-";
/// A member may use the same disk, so the database's size stays free, within these bounds.
const MIN_RESERVE_BYTES: u64 = 256 << 20;
const MAX_RESERVE_BYTES: u64 = 2 << 30;
/// The download fails if no data arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Saves a snapshot beside the scratch directory `dir`, which holds it until it is complete.
pub async fn save(cluster: &Cluster, dir: &Path) -> Result<(Snapshot, PathBuf), Failure> {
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

    let path = dir.with_file_name(format!("{NAME_PREFIX}{revision}-{:08x}.db", OsRandom.next_u64() as u32));
    let path = std::path::absolute(path).map_err(failed)?;
    if Snapshot::open(&part, "the new snapshot")?.revision < revision {
        return Err(failed(format!(
            "the snapshot of {endpoint} lacks revision {revision}: name a member directly in --endpoints"
        )));
    }
    RealDisk.rename(&part, &path).map_err(failed)?;

    eprintln!("Saved a snapshot of all data, including Secrets: {}", path.display());
    Ok((Snapshot::open(&path, "the new snapshot")?, path))
}

async fn download(client: &client::Client, path: &Path, dir: &Path) -> Result<(), Failure> {
    let stalled = |_| failed("the member has stopped sending it");
    let mut stream = timeout(STALL_TIMEOUT, client.snapshot()).await.map_err(stalled)??;
    let space = Space::new(dir, stream.size_bytes().clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES));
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

/// Returns whether a search has saved this file.
pub fn is_saved(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(NAME_PREFIX.as_bytes()))
}

pub fn quoted(path: &Path) -> String {
    shell_word(path.as_os_str().as_encoded_bytes())
}

pub fn remind(path: &Path) {
    eprintln!(
        "The snapshot is kept. It holds all data, including Secrets.\n  To use it again: --snapshot {0}\n  When nothing is missing any more: rm {0}",
        quoted(path)
    );
}
