//! Reads the cluster's own archive through a member, so that etcdctl needs no credentials for the object storage.

use std::cell::Cell;
use std::path::Path;

use client::proto::retcdpb::{BackupReadRequest, BackupStatusRequest};
use history::{Archive, Download};

use super::cluster::Cluster;
use crate::commands::revert::failed;
use crate::commands::revert::local_replay::LocalReplay;
use crate::failure::Failure;

pub struct MemberArchive<'a> {
    cluster: &'a Cluster,
    replay: &'a LocalReplay,
    dir: &'a Path,
    timeline: u64,
    last_revision: i64,
    downloads: Cell<usize>,
}

impl<'a> MemberArchive<'a> {
    /// Returns `None` unless the cluster has an archive that this user may read.
    pub async fn find(
        cluster: &'a Cluster,
        replay: &'a LocalReplay,
        dir: &'a Path,
        last_revision: i64,
    ) -> Option<Self> {
        let status = cluster.settings.limited(&cluster.client()).call(BackupStatusRequest {}).await.ok()?;
        Some(Self { cluster, replay, dir, timeline: status.line, last_revision, downloads: Cell::new(0) })
    }

    async fn fetch(&self, revision: i64) -> Result<Option<Archive>, Failure> {
        // The search may still read the previous download, but no earlier one.
        let dir = self.dir.join(format!("archive-{}", self.downloads.get() % 2));
        if dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(failed)?;
        }

        let wanted = BackupReadRequest { revision, ..BackupReadRequest::default() };
        let downloaded = self.replay.download(&self.cluster.client(), &wanted, &dir).await?;
        let (store, timeline, _) = downloaded.ok_or_else(|| failed("the member's release is too old"))?;
        if timeline != self.timeline {
            return Ok(None);
        }

        self.downloads.update(|count| count + 1);
        Ok(Some(Archive::open(store, Some(timeline)).await?))
    }
}

impl history::MemberArchive for MemberArchive<'_> {
    fn last_revision(&self) -> i64 {
        self.last_revision
    }

    fn download(&self, revision: i64) -> Download<'_> {
        Box::pin(async move {
            let mut fetched = self.fetch(revision).await;
            if let Some(earlier) =
                fetched.as_ref().err().and_then(|failure| nearest_earlier(failure.text.as_ref()?, revision))
            {
                fetched = self.fetch(earlier).await;
            }

            match fetched.map_err(|failure| failure.text.unwrap_or_default()) {
                Err(reason) if reason.contains(TOO_OLD) => Ok(None),
                fetched => fetched.map_err(|reason| {
                    format!("the member cannot supply revision {revision} from its archive, which --archive reads directly: {reason}")
                }),
            }
        })
    }
}

/// Members report why they cannot plan a restore only as text.
const TOO_OLD: &str = "is older than the oldest full backup";

/// If `wanted` is in a gap or after the end of the archive, returns the last revision before it that the refusal names.
fn nearest_earlier(refusal: &str, wanted: i64) -> Option<i64> {
    let named = refusal.split("revision ").filter_map(|rest| rest.split_once(" at ")?.0.parse().ok());
    named.filter(|revision| (1..wanted).contains(revision)).max()
}

#[cfg(test)]
mod tests {
    use backup::catalog::Point;
    use backup::{Moment, PlanError, Target};

    use super::*;

    #[test]
    fn the_refusals_of_a_member_are_understood() {
        let [before, behind] =
            [7, 20].map(|revision| Point { revision: Some(revision), index: 8, time: Moment(1) });
        let target = Target::Revision(9);
        for refusal in [
            PlanError::TooNew { target, newest: before },
            PlanError::Hole { target, before, behind },
            PlanError::CutOff { target, before, missing: 8 },
        ] {
            assert_eq!(nearest_earlier(&refusal.to_string(), 9), Some(7), "{refusal}");
        }

        let too_old = PlanError::TooOld { target, oldest: behind }.to_string();
        assert!(too_old.contains(TOO_OLD) && nearest_earlier(&too_old, 9).is_none());
    }
}
