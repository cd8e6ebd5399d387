//! Restores a temporary database next to the member's own, to verify the archive or to read keys as they were at an
//! earlier point.
//!
//! Replaying entries is slow, so it runs on a blocking thread, in a directory that is deleted afterwards. Only one
//! restore runs at a time. It is cancelled when free space runs low, because a full disk would stop the member.
//! [`MemoryGuard`] does the same for memory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use backup::layout::{MarkName, Name};
use backup::records::{self, Mark};
use backup::restore::{Event, Restored, restore_observed};
use backup::store::Store;
use backup::timeline::{ChoiceError, Timelines};
use backup::verify::verify;
use backup::{Catalog, Moment, Plan, PlanError, Target};
use env::disk_space::DiskSpace;
use env::real::OsRandom;
use env::{Disk, Random as _};
use gotext::size;
use mvcc::{RangeQuery, Store as KeyValues};
use parking_lot::{Mutex, MutexGuard};
use proto::etcdserverpb::RangeRequest;
use proto::retcdpb::backup_read_request::Reply;
use proto::retcdpb::{BackupReadRequest, BackupReadResponse};
use tokio::runtime::Handle;
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;
use types::CompatVersion;

use crate::Host;
use crate::keyless;
use crate::leader_contact::LeaderContact;
use crate::memory_guard::MemoryGuard;
use crate::tap::Tap;

/// How long to wait for recently committed entries to reach the archive, and for another restore to finish.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between two checks of the free space or of the archive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum free disk space that a restore leaves for the member, in bytes.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// The maximum number of keys in one response.
const PAGE_KEYS: i64 = 64;
/// The number of full backups that a verification uses. A verification restores the older backup, replays the archived
/// log on it, and compares the result with the newer backup.
const VERIFIED_FULL_BACKUPS: usize = 2;

/// Runs restores in `backup-scratch` under the member directory.
#[derive(Clone)]
pub struct ScratchRestore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The member's own database file.
    db: PathBuf,
    store: Store,
    host: Arc<dyn Host>,
    backend: Backend,
    in_use: Arc<Mutex<()>>,
}

/// A temporary directory that is deleted on drop.
struct ScratchDir<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    _guard: MutexGuard<'a, ()>,
}

impl Drop for ScratchDir<'_> {
    fn drop(&mut self) {
        // If this fails, the directory is deleted at the next start.
        let _ = self.disk.remove_dir_all(&self.dir);
    }
}

impl ScratchRestore {
    /// Also deletes any files that a killed process left in the scratch directory.
    pub fn new(host: Arc<dyn Host>, backend: Backend, member_dir: &Path, store: Store) -> Self {
        let disk = host.disk().clone();
        let (dir, db) = (member_dir.join("backup-scratch"), member_dir.join("snap").join("db"));
        // Usually the directory does not exist.
        let _ = disk.remove_dir_all(&dir);
        Self { disk, dir, db, store, host, backend, in_use: Arc::default() }
    }

    /// Fails if the disk has less than `needed` bytes free.
    fn check_free(&self, needed: u64) -> Result<(), String> {
        match self.db.parent().map(DiskSpace::of) {
            Some(Ok(space)) if space.free_bytes < needed => {
                let free = size(space.free_bytes);
                let text = format!(
                    "the restore needs {} of free disk space on this member, but only {free} is available",
                    size(needed)
                );
                Err(text + "; run etcdutl backup on another machine instead")
            }
            // If the free space cannot be determined, attempt the restore.
            _ => Ok(()),
        }
    }

    /// Runs `work`, and cancels it if free disk space runs low. The space check before a restore is not enough: it uses
    /// the current database size, and the restored database may be larger.
    async fn while_space_remains<T>(
        &self,
        work: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let full = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if let Err(error) = self.check_free(MIN_FREE_BYTES) {
                    return error;
                }
            }
        };
        tokio::select! {
            done = work => done,
            error = full => Err(error),
        }
    }

    /// Creates a temporary directory, if the disk has space for this number of databases.
    fn scratch_dir(&self, databases: u64) -> Result<ScratchDir<'_>, String> {
        let guard = self.in_use.try_lock_for(WAIT_TIMEOUT);
        let guard = guard.ok_or("this member is busy with another restore from the archive; try again later, or use another member")?;
        let own = std::fs::metadata(&self.db).map_or(0, |file| file.len());
        self.check_free(databases * own + own.max(MIN_FREE_BYTES))?;
        let dir = self.dir.join(format!("{:x}", OsRandom.next_u64()));
        let failed = |error| format!("mkdir {}: {}", dir.display(), types::os_reason(&error));
        self.disk.create_dir_all(&dir, 0o700).map_err(failed)?;
        Ok(ScratchDir { disk: &*self.disk, dir, _guard: guard })
    }

    /// Answers `Backup.Read` for a cluster that writes to `timeline`.
    pub fn read(
        &self,
        timeline: u64,
        tap: &Tap,
        request: &BackupReadRequest,
        pages: &Sender<Result<BackupReadResponse, String>>,
    ) -> Result<(), String> {
        match request.reply() {
            Reply::Keys => self.read_keys(timeline, request, pages),
            Reply::Revisions => {
                let (revision, latest_revision) =
                    Handle::current().block_on(self.revisions(timeline, tap, request))?;
                pages
                    .blocking_send(Ok(BackupReadResponse { revision, latest_revision, ..Default::default() }))
                    .map_err(text)
            }
            Reply::Objects => Handle::current().block_on(async {
                let (target, timeline) = self.target(timeline, request).await?;
                keyless::send_objects(&self.store, &self.plan(target, timeline).await?.1, pages).await
            }),
        }
    }

    /// Returns lower and upper bounds for the revision at the requested point. Returns `(0, 0)` if the point is not on
    /// `timeline`, because revisions of different timelines cannot be compared.
    async fn revisions(
        &self,
        timeline: u64,
        tap: &Tap,
        request: &BackupReadRequest,
    ) -> Result<(i64, i64), String> {
        if request.revision > 0 {
            return Ok((request.revision, request.revision));
        }
        if request.time == 0 {
            let mark = self.mark(&request.mark).await?;
            return Ok(if mark.line == timeline { (mark.revision, mark.revision) } else { (0, 0) });
        }
        let time = Moment(request.time);
        match self.plan(Target::Time(time), timeline).await?.1 {
            plan if plan.line == timeline => {
                keyless::revisions_at(&self.store, &plan, time, tap.revision_at(time)).await
            }
            _ => Ok((0, 0)),
        }
    }

    /// Returns the requested point, and the timeline in which to look for it first.
    async fn target(&self, timeline: u64, request: &BackupReadRequest) -> Result<(Target, u64), String> {
        match request {
            BackupReadRequest { revision, .. } if *revision > 0 => {
                Ok((Target::Revision(*revision), timeline))
            }
            BackupReadRequest { time, .. } if *time > 0 => Ok((Target::Time(Moment(*time)), timeline)),
            BackupReadRequest { mark, .. } => {
                self.mark(mark).await.map(|mark| (Target::Index(mark.index), mark.line))
            }
        }
    }

    async fn mark(&self, name: &str) -> Result<Mark, String> {
        let name = MarkName::new(name).ok_or_else(|| format!("there is no mark {name:?}"))?;
        records::read(&self.store.get(&Name::Mark(name)).await.map_err(text)?).map_err(text)
    }

    /// Sends the requested keys as they were at the requested point, one page at a time. Stops early if the client
    /// disconnects.
    fn read_keys(
        &self,
        timeline: u64,
        request: &BackupReadRequest,
        pages: &Sender<Result<BackupReadResponse, String>>,
    ) -> Result<(), String> {
        let scratch_dir = self.scratch_dir(1)?;
        let file = scratch_dir.dir.join("db");
        let restored = Handle::current().block_on(async {
            tokio::select! {
                restored = self.while_space_remains(self.restore_to(timeline, request, &file)) => restored.map(Some),
                () = pages.closed() => Ok(None),
            }
        })?;
        let Some(restored) = restored else { return Ok(()) };
        let options = backend::Options { no_sync: true, ..backend::Options::default() };
        let backend = Backend::open(self.disk.clone(), &file, options).map_err(text)?;
        let (keys, _) = KeyValues::open(backend).map_err(text)?;
        let (key, range_end) = (request.key.clone(), request.range_end.clone());
        let wanted = RangeRequest { key, range_end, limit: PAGE_KEYS, ..RangeRequest::default() };
        let mut query: RangeQuery = apply::range::query(&wanted, CompatVersion::default());
        loop {
            let found = keys.range(&query).map_err(text)?;
            let page = BackupReadResponse {
                revision: restored.revision,
                time: restored.time.0,
                kvs: found.kvs.decode().map_err(text)?,
                ..Default::default()
            };
            let last = page.kvs.last().map(|last| last.key.clone());
            let (false, Some(last)) = (pages.blocking_send(Ok(page)).is_err() || !found.more, last) else {
                return Ok(());
            };
            let next = [&last[..], b"\0"].concat();
            let rest = RangeRequest { key: next.into(), ..wanted.clone() };
            query = apply::range::query(&rest, CompatVersion::default());
        }
    }

    async fn restore_to(
        &self,
        timeline: u64,
        request: &BackupReadRequest,
        file: &Path,
    ) -> Result<Restored, String> {
        let (target, timeline) = self.target(timeline, request).await?;
        let (mut catalog, plan) = self.plan(target, timeline).await?;
        let mut guard = MemoryGuard::new(&*self.host).replaying(&plan);
        let replayed = restore_observed(&self.store, &mut catalog, plan, self.disk.clone(), file, &mut guard)
            .await
            .map_err(text)?;

        replayed.require_exact(target, false)?;
        Ok(replayed.restored)
    }

    /// Plans a restore to `target`, in `timeline` or an earlier one. The archive lags slightly behind the cluster, so
    /// this waits for recently committed entries.
    async fn plan(&self, target: Target, timeline: u64) -> Result<(Catalog, Plan), String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut contact = LeaderContact::new(self.host.clone());
        loop {
            let started = Instant::now();
            contact.poll();
            let catalog = self.store.survey_for(target, None).await.map_err(text)?;
            // If the cluster is idle, the uploading member confirms only every 30 seconds that the archive is complete.
            // To avoid waiting for that confirmation, check whether the plan includes every entry that this member has
            // applied.
            let has_all = |plan: &Plan| {
                let reached = plan.logs.last().map_or(plan.full.name.index, |log| log.name.last);
                matches!(target, Target::Time(time) if time < contact.confirmed_until())
                    && reached >= self.backend.consistent_position().index
            };
            let found = match catalog.plan(target, Some(timeline)) {
                Err(PlanError::TooOld { .. } | PlanError::Empty { .. }) => {
                    match Timelines::read(&self.store, &catalog).await.map_err(text)?.plan(&catalog, target) {
                        Ok(plan) => Ok(plan),
                        Err(ChoiceError::Plan(error)) => Err(error),
                        Err(unaccepted) => return Err(unaccepted.to_string()),
                    }
                }
                found => found,
            };
            let error = match found {
                Ok(plan) if !catalog.lists_logs_after(&plan.full.name) => {
                    return Err("the archive is too large for a member to find that point; use etcdutl backup restore, or etcdctl backup undo --archive".to_owned());
                }
                // An earlier timeline gets no more entries, so there is nothing to wait for.
                Ok(plan) if plan.line != timeline || has_all(&plan) => return Ok((catalog, plan)),
                Ok(plan) if plan.is_complete(&self.store, &catalog).await.map_err(text)? => {
                    return Ok((catalog, plan));
                }
                Ok(_) => "the archive does not yet have all changes up to the requested time".to_owned(),
                Err(error @ PlanError::TooNew { .. }) => error.to_string(),
                Err(error) => return Err(error.to_string()),
            };
            if Instant::now() > deadline {
                return Err(error);
            }
            // Listing a large archive is slow and costs one request per thousand objects. So pause for at least as long
            // as the last listing took.
            tokio::time::sleep(started.elapsed().max(POLL_INTERVAL)).await;
        }
    }

    /// Restores the newest part of a timeline and compares the result with the newest full backup. Returns the first
    /// problem as the error.
    pub fn verify(&self, timeline: u64) -> Result<(), String> {
        MemoryGuard::new(&*self.host)
            .require(self.host.metrics().memory_index.get().unsigned_abs())
            .map_err(text)?;
        let scratch_dir = self.scratch_dir(2)?;
        let mut damage = None;
        let mut on_event = |event: Event<'_>| {
            if let Event::Damaged { object, error } = event {
                damage.get_or_insert_with(|| format!("{object}: {error}"));
            }
        };
        let results = Handle::current().block_on(self.while_space_remains(async {
            let mut catalog = self.store.survey_for(Target::Newest, Some(timeline)).await.map_err(text)?;
            if let Some(newest) = catalog.fulls(timeline).last().copied() {
                self.store.extend_before(&mut catalog, &newest.name).await.map_err(text)?;
            }
            keep_newest(&mut catalog, timeline);
            verify(&self.store, &mut catalog, timeline, &self.disk, &scratch_dir.dir, &mut on_event)
                .await
                .map_err(text)
        }))?;
        let different = results.iter().flat_map(|result| &result.different).next();
        let short = results.last().filter(|result| result.to.is_short);
        let short =
            short.map(|result| format!("log entries after revision {} are missing", result.to.revision));
        match (damage.or(short), different) {
            (Some(damage), _) => Err(damage),
            (None, Some(full)) => {
                Err(format!("{full} differs from the result of replaying the archived log"))
            }
            (None, None) if results.is_empty() => Err("the archive has no full backup yet".to_owned()),
            (None, None) => Ok(()),
        }
    }
}

fn keep_newest(catalog: &mut Catalog, timeline: u64) {
    let fulls: Vec<_> = catalog.fulls(timeline).iter().map(|full| full.name).collect();
    let older = fulls.len().saturating_sub(VERIFIED_FULL_BACKUPS);
    fulls[..older].iter().for_each(|full| catalog.forget(&Name::Full(*full)));
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
