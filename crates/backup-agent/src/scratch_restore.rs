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
use backup::proof::{Cause, Evidence, prove};
use backup::records::Mark;
use backup::restore::{Event, Restored, restore_observed};
use backup::store::Store;
use backup::timeline::{ChoiceError, Timelines};
use backup::verify::verify;
use backup::{Catalog, Moment, Plan, PlanError, Target};
use env::disk_space::DiskSpace;
use env::real::OsRandom;
use env::{Disk, Random as _};
use mvcc::Store as KeyValues;
use parking_lot::{Mutex, MutexGuard};
use proto::etcdserverpb::RangeRequest;
use proto::retcdpb::backup_read_request::Reply;
use proto::retcdpb::{BackupReadRequest, BackupReadResponse};
use tokio::runtime::Handle;
use tokio::time::Instant;
use types::CompatVersion;

use crate::Host;
use crate::keyless;
use crate::leader_contact::LeaderContact;
use crate::memory_guard::MemoryGuard;
use crate::request_error::RequestError;
use crate::rpc::Pages;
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
        let dir = member_dir.join("backup-scratch");
        let db = member_dir.join("snap").join("db");
        // Usually the directory does not exist.
        let _ = disk.remove_dir_all(&dir);
        Self { disk, dir, db, store, host, backend, in_use: Arc::default() }
    }

    /// Fails if the disk has less than `needed_bytes` free.
    fn check_free(&self, needed_bytes: u64) -> Result<(), RequestError> {
        match self.db.parent().map(DiskSpace::of) {
            Some(Ok(DiskSpace { free_bytes, .. })) if free_bytes < needed_bytes => {
                Err(RequestError::NoSpace { needed_bytes, free_bytes })
            }
            // If the free space cannot be determined, attempt the restore.
            _ => Ok(()),
        }
    }

    /// Runs `work`, and cancels it if free disk space runs low. The space check before a restore is not enough: it uses
    /// the current database size, and the restored database may be larger.
    async fn while_space_remains<T>(
        &self,
        work: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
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
    fn scratch_dir(&self, databases: u64) -> Result<ScratchDir<'_>, RequestError> {
        let guard = self.in_use.try_lock_for(WAIT_TIMEOUT).ok_or(RequestError::Busy)?;
        let db_bytes = std::fs::metadata(&self.db).map_or(0, |file| file.len());
        self.check_free(databases * db_bytes + db_bytes.max(MIN_FREE_BYTES))?;

        let dir = self.dir.join(format!("{:x}", OsRandom.next_u64()));
        let failed = |source| RequestError::CreateDirectory { path: dir.clone(), source };
        self.disk.create_dir_all(&dir, 0o700).map_err(failed)?;
        Ok(ScratchDir { disk: &*self.disk, dir, _guard: guard })
    }

    /// Answers `Backup.Read` for a cluster that writes to `timeline`.
    pub fn read(
        &self,
        timeline: u64,
        tap: &Tap,
        request: &BackupReadRequest,
        pages: &Pages,
    ) -> Result<(), RequestError> {
        match request.reply() {
            Reply::Keys => self.read_keys(timeline, request, pages),
            Reply::Revisions => {
                let (revision, latest_revision) =
                    Handle::current().block_on(self.revisions(timeline, tap, request))?;
                let page = BackupReadResponse { revision, latest_revision, ..Default::default() };
                pages.blocking_send(Ok(page)).map_err(|_| RequestError::Disconnected)
            }
            Reply::Objects => Handle::current().block_on(async {
                let (target, timeline) = self.target(timeline, request).await?;
                let (catalog, plan) = self.plan(target, timeline).await?;
                // The client gets only the plan's objects, so its replay cannot see the times of later ones.
                if let Err(unproven) = prove(&plan, Evidence::listed(&catalog))
                    && unproven.cause == Cause::UnorderedTimes
                {
                    return Err(unproven.into());
                }
                keyless::send_objects(&self.store, &plan, pages).await
            }),
        }
    }

    /// Returns lower and upper bounds for the revision at the requested point. Returns `(0, 0)` if only a replay can find
    /// the point, or if it is not on `timeline`, because revisions of different timelines cannot be compared.
    async fn revisions(
        &self,
        timeline: u64,
        tap: &Tap,
        request: &BackupReadRequest,
    ) -> Result<(i64, i64), RequestError> {
        if request.revision > 0 {
            return Ok((request.revision, request.revision));
        }
        if request.time == 0 {
            let mark = self.mark(&request.mark).await?;
            return Ok(if mark.line == timeline { (mark.revision, mark.revision) } else { (0, 0) });
        }

        let time = Moment(request.time);
        let (catalog, plan) = self.plan(Target::Time(time), timeline).await?;
        let needs_replay = prove(&plan, Evidence::listed(&catalog))
            .is_err_and(|unproven| unproven.cause == Cause::UnorderedTimes);
        if plan.line != timeline || needs_replay {
            return Ok((0, 0));
        }
        keyless::revisions_at(&self.store, &plan, time, tap.revision_at(time)).await
    }

    /// Returns the requested point, and the timeline in which to look for it first.
    async fn target(
        &self,
        timeline: u64,
        request: &BackupReadRequest,
    ) -> Result<(Target, u64), RequestError> {
        if request.revision > 0 {
            Ok((Target::Revision(request.revision), timeline))
        } else if request.time > 0 {
            Ok((Target::Time(Moment(request.time)), timeline))
        } else {
            let mark = self.mark(&request.mark).await?;
            Ok((Target::Index(mark.index), mark.line))
        }
    }

    async fn mark(&self, name: &str) -> Result<Mark, RequestError> {
        let name = MarkName::new(name).ok_or_else(|| RequestError::NoMark(name.to_owned()))?;
        let found = self.store.find_mark(&name).await?;
        Ok(found.ok_or_else(|| RequestError::NoMark(name.to_string()))??)
    }

    /// Sends the requested keys as they were at the requested point, one page at a time. Stops early if the client
    /// disconnects.
    fn read_keys(
        &self,
        timeline: u64,
        request: &BackupReadRequest,
        pages: &Pages,
    ) -> Result<(), RequestError> {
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
        let (keys, _) = KeyValues::open(Backend::open(self.disk.clone(), &file, options)?)?;
        send_keys(&keys, &restored, request, pages)
    }

    async fn restore_to(
        &self,
        timeline: u64,
        request: &BackupReadRequest,
        file: &Path,
    ) -> Result<Restored, RequestError> {
        let (target, timeline) = self.target(timeline, request).await?;
        let (mut catalog, plan) = self.plan(target, timeline).await?;
        let mut guard = MemoryGuard::new(&*self.host).replaying(&plan);
        let replayed =
            restore_observed(&self.store, &mut catalog, plan.clone(), self.disk.clone(), file, &mut guard)
                .await?;

        // `plan` has judged the listing, together with what only this member knows.
        prove(&plan, Evidence { catalog: None, replayed: Some(&replayed) })?;
        Ok(replayed.restored)
    }

    /// Plans a restore to `target`, in `timeline` or an earlier one. The archive lags slightly behind the cluster, so
    /// this waits for recently committed entries.
    async fn plan(&self, target: Target, timeline: u64) -> Result<(Catalog, Plan), RequestError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut contact = LeaderContact::new(self.host.clone());
        loop {
            let started = Instant::now();
            contact.poll();
            let mut catalog = self.store.survey_for(target, None).await?;
            let planned = self.plan_in(&catalog, target, timeline).await;
            // An earlier timeline gets no more entries, so there is nothing to wait for.
            catalog.has_stopped_growing = planned.as_ref().is_ok_and(|plan| plan.line != timeline);

            let delay = match planned {
                Ok(plan) if !catalog.lists_logs_after(&plan.full.name) => {
                    return Err(RequestError::ArchiveTooLarge);
                }
                Ok(plan) if plan.line == timeline && self.has_all_applied(&plan, target, &contact) => {
                    return Ok((catalog, plan));
                }
                Ok(plan) if plan.line == timeline && self.may_lack_revision(&catalog, &plan) => {
                    RequestError::NotArchivedYet
                }
                Ok(plan) => match prove(&plan, Evidence::listed(&catalog)) {
                    Ok(_) => return Ok((catalog, plan)),
                    Err(unproven) => match unproven.cause {
                        Cause::UnorderedTimes => return Ok((catalog, plan)),
                        Cause::EndsBeforeTime { .. } if !catalog.has_stopped_growing => {
                            RequestError::NotArchivedYet
                        }
                        _ => return Err(unproven.into()),
                    },
                },
                Err(error @ RequestError::Plan(PlanError::TooNew { .. })) => error,
                Err(error) => return Err(error),
            };
            if Instant::now() > deadline {
                return Err(delay);
            }

            // Listing a large archive is slow and costs one request per thousand objects. So pause for at least as long
            // as the last listing took.
            tokio::time::sleep(started.elapsed().max(POLL_INTERVAL)).await;
        }
    }

    /// Plans a restore in `timeline`, or in an earlier one if `timeline` begins after `target`.
    async fn plan_in(&self, catalog: &Catalog, target: Target, timeline: u64) -> Result<Plan, RequestError> {
        match catalog.plan(target, Some(timeline)) {
            Err(PlanError::TooOld { .. } | PlanError::Empty { .. }) => {}
            planned => return Ok(planned?),
        }

        match Timelines::read(&self.store, catalog).await?.plan(catalog, target) {
            Err(ChoiceError::Plan(error)) => Err(RequestError::Plan(error)),
            planned => Ok(planned?),
        }
    }

    /// Returns whether the plan has every entry that this member has applied, and those include all up to a target time.
    /// That saves a wait in an idle cluster, whose shipper confirms only every 30 seconds that the archive is complete.
    fn has_all_applied(&self, plan: &Plan, target: Target, contact: &LeaderContact) -> bool {
        matches!(target, Target::Time(time) if time < contact.confirmed_until())
            && plan.end().index >= self.backend.consistent_position().index
    }

    /// Returns whether the plan ends with the newest upload, whose revision is unknown, and later entries are on their way.
    fn may_lack_revision(&self, catalog: &Catalog, plan: &Plan) -> bool {
        let end = plan.end();
        matches!(plan.target, Target::Revision(_))
            && end.revision.is_none()
            && catalog.logs(plan.line).iter().all(|log| log.name.last <= end.index)
            && end.index < self.backend.consistent_position().index
    }

    /// Restores the newest part of a timeline and compares the result with the newest full backup. Returns the first
    /// problem as the error.
    pub fn verify(&self, timeline: u64) -> Result<(), RequestError> {
        let index_bytes = self.host.metrics().memory_index.get().unsigned_abs();
        MemoryGuard::new(&*self.host).require(index_bytes).map_err(RequestError::NoMemory)?;
        let scratch_dir = self.scratch_dir(2)?;

        let mut damage = None;
        let mut on_event = |event: Event<'_>| {
            if let Event::Damaged { object, error } = event
                && damage.is_none()
            {
                damage =
                    Some(RequestError::Damaged { object: object.to_string(), reason: error.to_string() });
            }
        };
        let results = Handle::current().block_on(self.while_space_remains(async {
            let mut catalog = self.store.survey_for(Target::Newest, Some(timeline)).await?;
            if let Some(newest) = catalog.fulls(timeline).last().copied() {
                self.store.extend_before(&mut catalog, &newest.name).await?;
            }
            keep_newest(&mut catalog, timeline);
            Ok(verify(&self.store, &mut catalog, timeline, &self.disk, &scratch_dir.dir, &mut on_event)
                .await?)
        }))?;

        if let Some(damage) = damage {
            return Err(damage);
        }
        let last = results.last().ok_or(RequestError::NoFullBackup)?;
        if last.to.is_short {
            return Err(RequestError::EntriesMissing(last.to.revision));
        }
        if results.iter().any(|result| result.is_unverified) {
            return Err(RequestError::Unverified);
        }
        match results.iter().find_map(|result| result.different.first()) {
            Some(full) => Err(RequestError::Differs(*full)),
            None => Ok(()),
        }
    }
}

fn keep_newest(catalog: &mut Catalog, timeline: u64) {
    let fulls: Vec<_> = catalog.fulls(timeline).iter().map(|full| full.name).collect();
    let older = fulls.len().saturating_sub(VERIFIED_FULL_BACKUPS);
    fulls[..older].iter().for_each(|full| catalog.forget(&Name::Full(*full)));
}

/// Sends the requested keys of a restored store, until the last one or until the client disconnects.
fn send_keys(
    keys: &KeyValues,
    restored: &Restored,
    request: &BackupReadRequest,
    pages: &Pages,
) -> Result<(), RequestError> {
    let mut rest = RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        limit: PAGE_KEYS,
        ..RangeRequest::default()
    };
    loop {
        let found = keys.range(&apply::range::query(&rest, CompatVersion::default()))?;
        let kvs = found.kvs.decode().map_err(|error| RequestError::Decode(error.into()))?;
        let next_key = kvs.last().map(|last| [&last.key[..], b"\0"].concat());

        let page = BackupReadResponse {
            revision: restored.revision,
            time: restored.time.0,
            kvs,
            ..Default::default()
        };
        let is_connected = pages.blocking_send(Ok(page)).is_ok();
        match next_key {
            Some(key) if is_connected && found.more => rest.key = key.into(),
            Some(_) | None => return Ok(()),
        }
    }
}
