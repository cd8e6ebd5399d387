//! Reads a range of keys as it was at a revision, a time or a mark (a named restore point).
//!
//! The cluster's own history is tried first, because that needs no private key even if the backup archive is encrypted.
//! If the revision has been compacted, the keys come from the archive. etcdctl replays it locally. It asks a
//! member to do so only if it has no scratch directory, or the member cannot send objects.

use client::Client;
use client::internal::Streaming;
use client::proto::retcdpb::backup_read_request::Reply;
use client::proto::retcdpb::{BackupReadRequest, BackupReadResponse, BackupStatusRequest};
use history::{Keys, Scope, Selection};

use super::live;
use super::local_replay::LocalReplay;
use crate::commands::scratch_dir::ScratchDir;
use crate::failure::Failure;

/// The keys at a revision.
pub struct Past {
    pub revision: i64,
    pub keys: Keys,
}

pub async fn open_pages(
    client: &Client,
    wanted: &BackupReadRequest,
    reply: Reply,
) -> Result<Streaming<BackupReadResponse>, client::Error> {
    let request = BackupReadRequest { reply: reply.into(), ..wanted.clone() };
    client.server_stream(request, "/retcdpb.Backup/Read").await
}

pub async fn read(
    client: &Client,
    wanted: &BackupReadRequest,
    scope: &Scope,
    replay: &LocalReplay,
) -> Result<Past, Failure> {
    let (earliest, latest) = revisions(client, wanted).await?;
    let mut advice = String::new();
    if earliest > 0
        && let Some(keys) = live::at_revision(client, scope, earliest).await?
    {
        // The wanted revision lies between `earliest` and `latest`. If the keys are the same at both, the exact
        // revision does not matter.
        if earliest == latest
            || live::at_revision(client, scope, latest).await?.is_some_and(|later| later == keys)
        {
            return Ok(Past { revision: earliest, keys });
        }
        advice = format!(
            "\nhint: the archive is encrypted. Without its private key (--identity), the target time can only be \
             narrowed down to one --backup-interval, and the keys to revert changed during that interval. To revert \
             to the beginning of the interval, pass --to-revision={earliest}"
        );
    }

    from_archive(client, wanted, &scope.selection, replay).await.map_err(|mut failure| {
        if let Some(text) = failure.text.as_mut().filter(|text| text.contains("--identity")) {
            text.push_str(&advice);
        }
        failure
    })
}

/// Returns the earliest and the latest revision that the requested point can correspond to. Both are 0 if the member
/// does not report them.
async fn revisions(client: &Client, wanted: &BackupReadRequest) -> Result<(i64, i64), Failure> {
    if wanted.revision > 0 {
        return Ok((wanted.revision, wanted.revision));
    }
    let page =
        open_pages(client, wanted, Reply::Revisions).await?.message().await.map_err(client::Error::from)?;
    // A member of an older release does not support `Reply::Revisions` and sends keys instead. Ignore such a response.
    let page = page.filter(|page| page.latest_revision > 0);
    Ok(page.map_or((0, 0), |page| (page.revision, page.latest_revision)))
}

async fn from_archive(
    client: &Client,
    wanted: &BackupReadRequest,
    selection: &Selection,
    replay: &LocalReplay,
) -> Result<Past, Failure> {
    let scratch = match ScratchDir::new(&replay.scratch_parent) {
        // A container may have no writable directory.
        Err(_) if replay.scratch_parent.is_empty() && replay.identities.is_empty() => {
            return from_member(client, wanted).await;
        }
        scratch => scratch?,
    };

    let read = scratch.run(async |dir| match replay.restore(client, wanted, dir).await? {
        Some((database, timeline)) => {
            if wanted.revision > 0 && client.call(BackupStatusRequest {}).await?.line != timeline {
                eprintln!(
                    "Warning: these values are from timeline {timeline}, before the cluster was restored. The cluster \
                     may have used this revision again for other data."
                );
            }
            Ok(Past { revision: database.revision(), keys: database.keys(selection, database.revision())? })
        }
        None => from_member(client, wanted).await,
    });
    read.await
}

async fn from_member(client: &Client, wanted: &BackupReadRequest) -> Result<Past, Failure> {
    let mut pages = open_pages(client, wanted, Reply::Keys).await?;
    let mut past = Past { revision: 0, keys: Keys::new() };
    while let Some(page) = pages.message().await.map_err(client::Error::from)? {
        past.revision = page.revision;
        past.keys.extend(page.kvs.into_iter().map(|kv| (kv.key.clone(), kv)));
    }
    Ok(past)
}
