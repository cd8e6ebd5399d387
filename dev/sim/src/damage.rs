//! Damages the files of a minority of the members, or of a single member, which must then repair themselves.
//!
//! These members are the *victims*. They may stop and fail to start during the run, but every other check applies to
//! them, and they must be sound at its end. No other member may ever be repaired.
//!
//! Only damage that can be repaired without loss is injected:
//! - A single member keeps its whole WAL, and only its database is damaged.
//! - A WAL loses entries only if the member's files prove the loss, or if the other members have applied them. No
//!   protocol could notice the remaining cases in time.
//!
//! Runs with damage have a fixed membership and release, and no restores. The choices come from a separate random
//! generator.

use std::path::Path;
use std::sync::Arc;

use datadir::repair::Marker;
use env::sim::{Fault, SimDisk, Survival, WriteFault};
use env::{Disk, OpenMode, Random, SeededRandom};
use prost::Message;
use proto::mvccpb::KeyValue;
use types::{Entry, MemberId};

use crate::context::{Context, Event};
use crate::node::{Action, Node, StopReason};
use crate::profile::{MS, Profile, SECOND};
use crate::random::Draw;
use crate::trace::mix;

const DB: &str = "data/member/snap/db";
const WAL_DIR: &str = "data/member/wal";
pub(crate) const MEMBER_DIR: &str = "data/member";
const PAGE_BYTES: u64 = 4096;
/// The first and the last byte of the meta fields after the format version. A file whose only remaining meta page has
/// another version is deliberately not repaired.
const META_FIELDS: (u64, u64) = (24, 79);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    FlipBit,
    ZeroPage,
    /// One write of a commit is lost.
    LostWrite,
    /// One page of a commit lands on another page.
    MisplacedWrite,
    /// Fsyncs of the database have no effect until the next power cut.
    LyingDbSync,
    TruncateDb,
    DeleteDb,
    /// An earlier version of the database replaces it.
    OlderDb,
    /// A bit flips in the fields of a meta page.
    FlipMeta,
    FlipWal,
    /// The last records of the WAL become zeros.
    CutWal,
    LyingWalSync,
    /// The values change, but their checksums match. The member has already been outvoted by the others' hashes.
    Diverge,
}

/// The kinds that affect only the database come first, and of those, the ones that need no write or restart.
const KINDS: [Kind; 13] = [
    Kind::FlipBit,
    Kind::ZeroPage,
    Kind::LostWrite,
    Kind::MisplacedWrite,
    Kind::LyingDbSync,
    Kind::TruncateDb,
    Kind::DeleteDb,
    Kind::OlderDb,
    Kind::FlipMeta,
    Kind::FlipWal,
    Kind::CutWal,
    Kind::LyingWalSync,
    Kind::Diverge,
];
const KINDS_FOR_SINGLE_MEMBER: usize = 9;
const KINDS_OF_DECAY: usize = 2;

/// Decides whether a run has damage. `is_forced` makes the run suitable instead of checking that it is.
pub(crate) fn enable(profile: &mut Profile, seed: u64, is_forced: bool) {
    if is_forced {
        (profile.reconfigure_every, profile.backup_every, profile.release_every) = (0, 0, 0);
    }
    let is_fixed = profile.reconfigure_every + profile.backup_every + profile.release_every == 0;
    // In a quiet run, a member would retry its start for hours.
    profile.damage = is_fixed && profile.time_scale == 1 && (is_forced || mix(seed, 3).is_multiple_of(2));
    profile.decay = mix(seed, 5).is_multiple_of(4);
}

/// Returns the random generator for the damage of a run.
pub(crate) fn random(seed: u64) -> SeededRandom {
    SeededRandom::new(mix(seed, 4))
}

/// Returns the number of victims, which are in the first slots.
pub(crate) fn victims(profile: &Profile) -> usize {
    if profile.damage { (profile.nodes / 2).max(1) } else { 0 }
}

/// Schedules the next damage.
pub(crate) fn schedule(ctx: &mut Context) {
    if ctx.profile.damage && ctx.in_fault_phase() {
        let (shortest, longest) =
            if ctx.profile.decay { (50 * MS, 300 * MS) } else { (500 * MS, 3 * SECOND) };
        let delay = ctx.damage.between(shortest, longest);
        ctx.after(delay, Event::Damage);
    }
}

/// Damages a running victim, and schedules the next damage.
pub(crate) fn inject(ctx: &mut Context, nodes: &mut [Node]) {
    schedule(ctx);
    let count = victims(&ctx.profile);
    let kinds = match ctx.profile.nodes {
        _ if ctx.profile.decay => &KINDS[..KINDS_OF_DECAY],
        1 => &KINDS[..KINDS_FOR_SINGLE_MEMBER],
        _ => &KINDS[..],
    };
    let (slot, kind) = (ctx.damage.below(count as u64) as usize, ctx.damage.pick(kinds));
    damage_victim(ctx, nodes, slot, kind);

    // Wrong data can spread only if another member needs a copy before it is repaired, which is rare by chance.
    if kind == Kind::Diverge && count > 1 {
        damage_victim(ctx, nodes, (slot + 1) % count, Kind::DeleteDb);
    }
}

fn damage_victim(ctx: &mut Context, nodes: &mut [Node], slot: usize, kind: Kind) {
    let (victims, others) = nodes.split_at_mut(victims(&ctx.profile));
    let node = &mut victims[slot];
    // Damage to a database without checksums cannot be detected. A lying WAL needs the database to prove its loss.
    let is_checked = node.running.as_ref().is_some_and(|running| running.backend.has_all_checksums());
    if !ctx.in_fault_phase() || !is_checked || node.has_lying_wal || node.paused_until > ctx.now {
        return;
    }
    // More decay would soon hit a page that a commit needs, which stops the member before it has repaired itself.
    if ctx.profile.decay && node.running.as_ref().is_some_and(|running| running.knows_damage()) {
        return;
    }
    // Peers that have never seen a member run look like an emptied cluster, from which it must accept no copy.
    if !node.member_id.is_some_and(|id| node.stored_publications.contains(&id)) {
        return;
    }

    ctx.note("damage", &[kind as u64, slot as u64], || format!("{kind:?} (n{slot})"));
    ctx.stats.damages += 1;
    let with_true_values = node.running.as_ref().filter(|running| running.health.outvoted_by.is_none());
    if let (Some(running), None) = (with_true_values, &node.older_db) {
        node.older_db = read(&node.disk, Path::new(DB), running.backend.size_bytes()).ok();
    }
    match kind {
        Kind::FlipBit | Kind::ZeroPage | Kind::LostWrite | Kind::MisplacedWrite => {
            node.with(ctx, |node, running, ctx| {
                damage_page(&node.disk, kind, &running.backend, &mut ctx.damage)?;
                // The simulated disk has no page cache, so the member must verify each page again.
                running.backend.release_resident();
                Ok(())
            });
            if !ctx.profile.decay && ctx.damage.percent(40) {
                cut_power_later(ctx, node, SECOND / 10);
            }
        }
        Kind::LyingDbSync | Kind::LyingWalSync => {
            node.has_lying_wal = kind == Kind::LyingWalSync;
            node.disk.ignore_syncs(Some(Path::new(if node.has_lying_wal { WAL_DIR } else { DB })));
            cut_power_later(ctx, node, 2 * SECOND);
        }
        _ => {
            node.stop(ctx);
            let damaged = node.disk.crash(Survival::Everything);
            let older_db = node.older_db.take_if(|_| kind == Kind::OlderDb);
            if damage_stopped(&damaged, kind, older_db, others, &mut ctx.damage).unwrap_or(false) {
                node.has_damaged_wal |= matches!(kind, Kind::FlipWal | Kind::CutWal);
                node.disk = damaged;
            }
            let delay = ctx.damage.between(10 * MS, SECOND);
            ctx.after(delay, Event::Start(slot));
        }
    }
}

/// Sometimes makes the power fail during the next start of a victim, and so during any repair. Returns which writes
/// survive if that start fails.
pub(crate) fn interrupt_start(ctx: &mut Context, node: &mut Node) -> Survival {
    if !(node.is_victim(ctx) && node.member_id.is_some() && ctx.in_fault_phase() && ctx.damage.percent(25)) {
        return Survival::Everything;
    }
    node.disk.fail_after(node.disk.operations() + ctx.damage.between(1, 50), Fault::PowerLoss);
    node.disk_fault = true;
    Survival::Random(ctx.damage.next_u64())
}

/// Returns up to `max_bytes` from the start of a file.
fn read(disk: &SimDisk, path: &Path, max_bytes: u64) -> std::io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()?.min(max_bytes) as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn cut_power_later(ctx: &mut Context, node: &Node, within: u64) {
    let (delay, rest) = (ctx.damage.between(1, within), ctx.damage.between(10 * MS, SECOND));
    node.after(ctx, delay, Action::PowerCut(rest));
}

fn damage_page(
    disk: &SimDisk,
    kind: Kind,
    backend: &backend::Backend,
    random: &mut SeededRandom,
) -> Result<(), StopReason> {
    let path = Path::new(DB);
    let pages = backend.size_bytes().min(disk.open(path, OpenMode::Read)?.len()?) / PAGE_BYTES;
    // The first two pages are spared: a damaged seal there makes the file count as one without checksums.
    let page = random.between(2, pages - 1) * PAGE_BYTES;
    match kind {
        Kind::FlipBit => disk.flip_bit(path, page + random.below(PAGE_BYTES), random.below(8) as u8),
        Kind::ZeroPage => disk.overwrite(path, page, &[0; PAGE_BYTES as usize]),
        _ if backend.pending() == 0 || !backend.is_durable_in_wal(backend.consistent_position().index) => {}
        Kind::LostWrite => {
            disk.corrupt_write(path, random.below(2), WriteFault::Lost);
            backend.commit()?;
        }
        _ => misplace_page(disk, backend, page, random)?,
    }
    Ok(())
}

/// Commits, and moves one of the pages that were written to the offset `to`. This happens after the commit, because a real
/// commit reads the page cache, in which a write that the disk misplaces changes nothing.
fn misplace_page(
    disk: &SimDisk,
    backend: &backend::Backend,
    to: u64,
    random: &mut SeededRandom,
) -> Result<(), StopReason> {
    let (path, page_bytes) = (Path::new(DB), PAGE_BYTES as usize);
    let mut before = read(disk, path, backend.size_bytes())?;
    backend.commit()?;
    let after = read(disk, path, backend.size_bytes())?;
    before.resize(after.len(), 0);
    let pages = (0..).step_by(page_bytes).zip(before.chunks(page_bytes).zip(after.chunks(page_bytes)));
    let written: Vec<(u64, _)> = pages.filter(|(_, (old, new))| old != new).collect();
    if !written.is_empty() && to + PAGE_BYTES <= after.len() as u64 {
        let (from, (old, new)) = random.pick(&written);
        disk.overwrite(path, from, old);
        disk.overwrite(path, to, new);
    }
    Ok(())
}

/// Damages the disk of a stopped member. Returns whether the result is damage that can be repaired.
fn damage_stopped(
    disk: &SimDisk,
    kind: Kind,
    older_db: Option<Vec<u8>>,
    others: &[Node],
    random: &mut SeededRandom,
) -> Result<bool, StopReason> {
    let db = Path::new(DB);
    match kind {
        Kind::OlderDb => {
            let bytes = older_db.ok_or("there is no earlier version")?;
            let file = disk.open(db, OpenMode::Truncate(0o600))?;
            file.write_at(&bytes, 0)?;
            file.sync_all()?;
        }
        Kind::FlipMeta => {
            let offset = random.below(2) * PAGE_BYTES + random.between(META_FIELDS.0, META_FIELDS.1);
            disk.flip_bit(db, offset, random.below(8) as u8);
        }
        Kind::DeleteDb => disk.remove_file(db)?,
        Kind::TruncateDb => {
            let file = disk.open(db, OpenMode::ReadWrite)?;
            file.set_len(random.below(file.len()?.min(16 * PAGE_BYTES)))?;
            file.sync_all()?;
        }
        Kind::Diverge => {
            change_values(disk)?;
            let agreeing: Vec<MemberId> = others.iter().filter_map(|other| other.member_id).collect();
            Marker::WrongHash(agreeing).save(disk, Path::new(MEMBER_DIR))?;
        }
        _ => return damage_wal(disk, kind, others, random),
    }
    disk.sync_dir(&disk.parent_of(db))?;
    Ok(true)
}

fn change_values(disk: &SimDisk) -> Result<(), StopReason> {
    let options = bolt::Options::default();
    let db = bolt::Db::open_with(Arc::new(disk.clone()), Path::new(DB), options, bolt::Checksums::On)?;
    let mut tx = db.write()?;
    let (mut records, mut next) = (tx.create_bucket_if_missing(b"key")?, Vec::new());
    while let Some((key, Some(record))) = records.seek(&next)? {
        let record = KeyValue::decode(&record[..])?;
        if !record.value.is_empty() {
            records.put(&key, &KeyValue { value: "diverged".into(), ..record }.encode_to_vec())?;
        }
        next = [&key[..], &[0]].concat();
    }
    tx.commit()?;
    Ok(())
}

fn damage_wal(
    disk: &SimDisk,
    kind: Kind,
    others: &[Node],
    random: &mut SeededRandom,
) -> Result<bool, StopReason> {
    let dir = Path::new(WAL_DIR);
    let before = WalEnd::read(disk)?;
    let segments = wal::segments(disk, dir)?;
    let name = if kind == Kind::CutWal { segments[segments.len() - 1] } else { random.pick(&segments) };
    let path = dir.join(name.file_name());
    let end =
        read(disk, &path, u64::MAX)?.iter().rposition(|byte| *byte != 0).ok_or("the segment is empty")?
            as u64
            + 1;
    if kind == Kind::CutWal {
        let length = random.between(1, end.min(2000));
        disk.overwrite(&path, end - length, &vec![0; length as usize]);
    } else {
        disk.flip_bit(&path, random.below(end), random.below(8) as u8);
    }
    let has_applied =
        |other: &Node| other.running.as_ref().is_some_and(|running| running.applied() >= before.index);
    let is_harmless = WalEnd::read(disk).is_ok_and(|after| {
        after.vote == before.vote && (after.index == before.index || others.iter().all(has_applied))
    });
    Ok((is_harmless || proves_wal_damage(disk)) && wal::find_metadata(disk, dir)?.is_some())
}

/// The last index in a WAL, its entries after the newest snapshot, and its term and vote.
struct WalEnd {
    index: u64,
    entries: Vec<Entry>,
    vote: (u64, u64),
}

impl WalEnd {
    fn read(disk: &SimDisk) -> Result<Self, wal::Error> {
        let dir = Path::new(WAL_DIR);
        let snapshot = wal::newest_valid_snapshot(disk, dir, |_| true)?.unwrap_or_default().position;
        let log = wal::read(disk, dir, snapshot)?;
        let vote = (log.hard_state.term, log.hard_state.vote);
        Ok(Self { index: snapshot.index + log.entries.len() as u64, entries: log.entries, vote })
    }
}

/// Returns whether a start on this disk finds the WAL damaged, or behind the database.
fn proves_wal_damage(disk: &SimDisk) -> bool {
    let states = backend::stored_states(disk, Path::new(DB)).unwrap_or_default();
    let applied = states.first().and_then(|state| state.position().ok()).unwrap_or_default();
    let is_outdated = |entry: &Entry| entry.index == applied.index && entry.term < applied.term;
    let is_behind = |end: WalEnd| end.index < applied.index || end.entries.iter().any(is_outdated);
    WalEnd::read(disk).map_or_else(|error| error.is_damage(), is_behind)
}

/// Returns whether this power cut, while the fsyncs of the WAL lie, leaves files that prove what the member has lost.
pub(crate) fn is_provable_loss(disk: &SimDisk, survival: Survival) -> bool {
    let after = disk.crash(survival);
    let has_identity = wal::find_metadata(&after, Path::new(WAL_DIR)).is_ok_and(|found| found.is_some());
    has_identity && proves_wal_damage(&after)
}
