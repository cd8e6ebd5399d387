//! Verifies an archive by replaying all its entries, and comparing the result with each full backup along the way. A
//! full backup comes directly from a member's database, so it matches the replayed state only if both are intact.
//!
//! A full backup that differs only in what `etcdutl auth` changes offline starts a new run.
//!
//! A verification needs the private keys of all full backups.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, BucketId};
use env::Disk;
use mvcc::Store as KeyValues;

use crate::catalog::Stored;
use crate::full_download::download_full;
use crate::layout::{FullName, Name};
use crate::observer::{OnEvent, Replayed};
use crate::replay::ReplayError;
use crate::restore::{Damage, Event, RestoreError, Restored, replay_logs};
use crate::store::Store;
use crate::{Catalog, Plan, Target};

/// The result of verifying one run, which is a range of a timeline without gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verification {
    /// The full backup that the replay started from.
    pub from: FullName,
    /// The newest state that the replay reached.
    pub to: Restored,
    /// The number of full backups that matched the replayed state.
    pub equal: usize,
    /// The full backups that did not match.
    pub different: Vec<FullName>,
    /// Whether the replay was [unverified](Replayed::is_unverified) after the last full backup that matched.
    pub is_unverified: bool,
}

/// A summary that is equal for two databases with the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Digest {
    revision: i64,
    hash: u32,
    compacted: i64,
    others: u32,
    /// The checksum of the keys that `etcdutl auth` may change.
    editable: u32,
}

/// Verifies every restorable run of a timeline. Temporary databases are created in `dir`, which must exist.
///
/// # Errors
/// The verification could not run, for example because the object storage is unreachable or the disk is full. This says
/// nothing about the archive's integrity.
pub async fn verify(
    store: &Store,
    catalog: &mut Catalog,
    line: u64,
    disk: &Arc<dyn Disk>,
    dir: &Path,
    notify: &mut dyn FnMut(Event<'_>),
) -> Result<Vec<Verification>, RestoreError> {
    let (replayed, copied) = (dir.join("made.db"), dir.join("copied.db"));
    let mut verifications: Vec<Verification> = Vec::new();
    for full in catalog.fulls(line).to_vec() {
        let current = verifications.last_mut();
        // Replay up to this full backup, if the log objects reach it.
        let reached = match current {
            Some(verification) if verification.to.index < full.name.index => {
                let target = Target::Index(full.name.index);
                advance(store, catalog, verification, target, disk, &replayed, notify).await?;
                (verification.to.index == full.name.index).then_some(verification)
            }
            Some(verification) => {
                Some(verification).filter(|verification| verification.to.index == full.name.index)
            }
            None => None,
        };
        if let Err(damage) = download_full(store, &full, disk, &copied, notify).await? {
            let object = Name::Full(full.name);
            if damage.needs_key_or_upgrade() {
                return Err(RestoreError::Locked { object, damage: Box::new(damage), reached: None });
            }
            // A missing full backup is not damage if retention deleted it after the listing.
            if matches!(damage, Damage::Gone(_)) && !store.outline().await?.fulls(line).contains(&full) {
                continue;
            }
            notify(Event::Damaged { object: &object, error: &damage });
            continue;
        }

        if let Some(verification) = reached {
            let found = digest(disk, &replayed)?;
            let expected = digest(disk, &copied)?;
            // After a missed offline change, a new run starts even if that change has left no trace.
            if found == expected && !misses_offline_change(catalog, verification) {
                verification.equal += 1;
                verification.is_unverified = false;
                continue;
            }
            if (Digest { editable: expected.editable, ..found }) != expected {
                verification.different.push(full.name);
                // If the replay is known to be wrong, later entries are verified on the full backup instead.
                if !verification.to.is_short {
                    continue;
                }
            }
        }

        let failed = |source| ReplayError::Io { action: "rename", path: copied.clone(), source };
        disk.rename(&copied, &replayed).map_err(failed)?;
        let FullName { line, index, revision, time, .. } = full.name;
        let to = Restored { line, index, revision, time, is_short: false };
        verifications.push(Verification {
            from: full.name,
            to,
            equal: 0,
            different: Vec::new(),
            is_unverified: false,
        });
    }
    if let Some(verification) = verifications.last_mut() {
        advance(store, catalog, verification, Target::Newest, disk, &replayed, notify).await?;
    }

    for verification in &mut verifications {
        verification.is_unverified |= misses_offline_change(catalog, verification);
    }
    Ok(verifications)
}

fn misses_offline_change(catalog: &Catalog, verification: &Verification) -> bool {
    catalog.misses_offline_change(&verification.from, verification.to.index)
}

/// Replays the entries after the end of `verification` onto `file`. Damaged objects stay in `catalog`, because a replay from a later full
/// backup may need only their intact part.
async fn advance(
    store: &Store,
    catalog: &Catalog,
    verification: &mut Verification,
    target: Target,
    disk: &Arc<dyn Disk>,
    file: &Path,
    notify: &mut dyn FnMut(Event<'_>),
) -> Result<(), RestoreError> {
    let Restored { line, index, revision, time, .. } = verification.to;
    let name = FullName { line, index, revision, time, encrypted: false };
    let is_wanted = |first: u64| !matches!(target, Target::Index(last) if first > last);
    let logs = catalog.follow(line, index).take_while(|log| is_wanted(log.name.first)).copied().collect();
    let plan = Plan { line, target, full: Stored { name, bytes: 0 }, logs };

    let (Replayed { restored, is_unverified, .. }, mismatch) =
        replay_logs(store, &mut catalog.clone(), &plan, disk.clone(), file, &mut OnEvent(notify)).await?;
    verification.to = restored;
    verification.is_unverified |= is_unverified;

    if let Some(mismatch) = mismatch {
        notify(Event::Damaged {
            object: &Name::Log(mismatch.object),
            error: &mismatch.into_error(file).into(),
        });
        verification.to.is_short = true;
    }
    Ok(())
}

fn digest(disk: &Arc<dyn Disk>, file: &Path) -> Result<Digest, ReplayError> {
    let options = backend::Options { no_sync: true, ..backend::Options::default() };
    let backend = Backend::open(disk.clone(), file, options)?;
    let (store, restored) = KeyValues::open(backend.clone())?;
    if let Some(mut job) = restored.resume_compaction {
        // Finish an interrupted compaction before hashing. If there are no keys, the hash depends on how far the
        // compaction has progressed, so equal databases could otherwise get different hashes.
        while !store.compaction_step(&mut job)?.finished {}
    }
    let (hash, view) = (store.hash_kv(0)?, backend.view());
    let buckets = [
        BucketId::Alarm,
        BucketId::Auth,
        BucketId::AuthRoles,
        BucketId::AuthUsers,
        BucketId::Cluster,
        BucketId::Lease,
    ];
    let mut others = 0;
    let mut editable = 0;
    for bucket in buckets {
        for (key, value) in view.scan(bucket)? {
            let crc = if backend::offline::is_editable(bucket, &key) { &mut editable } else { &mut others };
            for part in [&key, &value] {
                *crc = crc32c::crc32c_append(*crc, &(part.len() as u64).to_be_bytes());
                *crc = crc32c::crc32c_append(*crc, part);
            }
        }
    }
    let (revision, compacted) = (store.current_revision(), hash.compact_revision);
    Ok(Digest { revision, hash: hash.hash, compacted, others, editable })
}

impl Verification {
    /// Whether all full backups matched and no entries were damaged, missing or unverified.
    pub fn passed(&self) -> bool {
        self.different.is_empty() && !self.to.is_short && !self.is_unverified
    }
}
