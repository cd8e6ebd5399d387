//! Tests the shipper on a member whose WAL lags behind its database.

use std::path::Path;

use backend::WriteSet;
use backup::attach::Known;
use backup::chunk::{Builder, Header};
use env::sim::SimDisk;
use types::{CompatVersion, Entry, HardState, LogPosition};
use wal::Wal;

use super::*;
use crate::MemberSetup;
use crate::chunker::{Chunker, Next};
use crate::host::tests::IsolatedHost;
use crate::maintenance::Maintenance;
use crate::status::tests::TestClock;
use crate::worker::Worker;

const APPLIED: LogPosition = LogPosition { index: 3, term: 2 };
const RULES: Rules =
    Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };

/// A member that has applied the entries up to [`APPLIED`], none of which is in its WAL or its tap.
pub struct Stalled {
    pub shipping: Shipping,
    clock: Arc<TestClock>,
    wal: Wal,
    disk: SimDisk,
    _stop: watch::Sender<bool>,
    _archive: tempfile::TempDir,
}

fn entries() -> Vec<Entry> {
    (1..=APPLIED.index).map(|index| Entry { index, term: APPLIED.term, ..Entry::default() }).collect()
}

impl Stalled {
    pub fn new() -> Self {
        let clock = Arc::new(TestClock::default());
        let archive = tempfile::tempdir().unwrap();
        let sim_disk = SimDisk::new();
        let host: Arc<dyn Host> = Arc::new(IsolatedHost::on_disk(sim_disk.clone(), clock.clone()));
        let disk = host.disk().clone();
        let url = archive.path().display().to_string();
        let backend = Backend::open(disk.clone(), Path::new("db"), backend::Options::default()).unwrap();
        let metadata = wal::format::encode_metadata(&wal::Metadata::default());
        let wal_options = wal::Options { segment_bytes: 4096, no_sync: true };
        let wal = Wal::create(disk.clone(), Path::new("wal"), &metadata, wal_options).unwrap();
        let setup = MemberSetup {
            cluster_id: ClusterId(7),
            member_id: MemberId(1),
            name: "m1".to_owned(),
            rules: RULES,
            member_dir: "member".into(),
            wal_dir: "wal".into(),
            store: Arc::new(mvcc::Store::open(backend.clone()).unwrap().0),
        };
        let destination = Destination::new(disk, &setup.member_dir, &url);
        let store = Store::open(&url, backup::store::Missing::Made, &|_| None).unwrap();
        let settings =
            crate::Settings::parse(&config::Backup { url, ..config::Backup::default() }).unwrap().unwrap();
        let (stop, stopping) = watch::channel(false);
        let worker = Worker::new(settings, setup, host, stopping);
        let shipping = worker.into_shipping(store, destination, watch::Sender::new(false));
        backend.set_durable_index(0);
        backend.append(WriteSet { applied: Some(APPLIED), ..WriteSet::default() });
        Self { shipping, clock, wal, disk: sim_disk, _stop: stop, _archive: archive }
    }

    fn complete_the_wal_write(&mut self) {
        let hard_state = Some(HardState { term: APPLIED.term, vote: 0, commit: APPLIED.index });
        self.wal.append(&wal::Batch { entries: &entries(), hard_state }).unwrap();
        self.wal.sync().unwrap();
        self.shipping.backend.set_durable_index(APPLIED.index);
    }

    /// Makes reads of the WAL segment with this position fail with EIO.
    fn break_segment(&self, position: usize) {
        let segments = wal::segments(&self.disk, Path::new("wal")).unwrap();
        self.disk.fail_reads(&Path::new("wal").join(segments[position].file_name()), 0..u64::MAX);
    }

    /// Returns the next result of `chunker` other than [`Next::Later`], if there is one within a minute.
    fn poll(&self, chunker: &mut Chunker) -> Option<Next> {
        (0..60).find_map(|_| {
            self.clock.advance(Duration::from_secs(1));
            let next = chunker.next(&self.shipping, &mut EntryTimes::default()).unwrap();
            (!matches!(next, Next::Later)).then_some(next)
        })
    }
}

/// Returns the header of an archived chunk with these entries.
fn header_of(entries: &[Entry]) -> Header {
    let mut builder = Builder::new(RULES, ClusterId(7), MemberId(2), 1, LogPosition::default());
    entries.iter().for_each(|entry| builder.push(Moment(1), entry));
    builder.finish(None, &[]).unwrap().0
}

fn chunker() -> Chunker {
    Chunker::new(1, LogPosition::default(), Moment::default(), Moment::default(), APPLIED)
}

#[tokio::test]
async fn entries_that_wait_for_the_wal_cause_no_gap() {
    let mut member = Stalled::new();
    let mut chunker = chunker();
    assert!(member.poll(&mut chunker).is_none());
    assert_eq!(member.shipping.timeline_start(APPLIED).index, APPLIED.index - 1);
    member.complete_the_wal_write();
    assert!(matches!(member.poll(&mut chunker), Some(Next::Chunk)));
    assert_eq!(chunker.chunk().map(|(header, _)| (header.first(), header.last)), Some((1, APPLIED)));
}

#[tokio::test]
async fn durable_entries_that_the_wal_lacks_cause_a_gap() {
    let member = Stalled::new();
    member.shipping.backend.set_durable_index(APPLIED.index);
    assert!(matches!(member.poll(&mut chunker()), Some(Next::Gap(1, 3))));
    assert_eq!(member.shipping.timeline_start(APPLIED), APPLIED);
}

#[tokio::test]
async fn the_restorable_time_waits_for_the_full_backup_after_a_gap() {
    let member = Stalled::new();
    member.shipping.backend.set_durable_index(APPLIED.index);
    let mut chunker = chunker();
    assert!(matches!(member.poll(&mut chunker), Some(Next::Gap(1, 3))));
    let mut restorable_until = || {
        chunker.completeness.confirm(member.shipping.host.wall_clock());
        assert!(matches!(member.poll(&mut chunker), Some(Next::Nothing)));
        chunker.completeness.until()
    };

    member.shipping.reporter.report_gap(1, 3);
    assert_eq!(restorable_until(), Moment::default());
    member.shipping.reporter.clear_error(Operation::Gap);
    assert!(restorable_until() > Moment::default());
}

#[tokio::test(start_paused = true)]
async fn the_comparison_with_the_archive_waits_for_the_wal() {
    let mut member = Stalled::new();
    let header = header_of(&entries());
    let mut contact = LeaderContact::new(member.shipping.host.clone());
    let mut catches_up = async |shipping: &mut Shipping| {
        let caught_up = shipping.catch_up(APPLIED.index, Duration::ZERO, &mut contact);
        tokio::time::timeout(Duration::from_secs(60), caught_up).await.is_ok()
    };
    let witness = &mut LogPosition::default();
    assert_eq!(member.shipping.look_up(&header, true, witness).unwrap(), Known::NotYet);
    assert!(!catches_up(&mut member.shipping).await);
    member.complete_the_wal_write();
    assert!(catches_up(&mut member.shipping).await);
    assert_eq!(
        member.shipping.look_up(&header, true, witness).unwrap(),
        Known::Fingerprint(header.fingerprint)
    );
}

#[tokio::test]
async fn durable_entries_whose_commit_is_not_in_the_wal_yet_cause_no_gap() {
    let mut member = Stalled::new();
    let last = LogPosition { index: APPLIED.index - 1, ..APPLIED };
    let entries = entries();
    let (durable, pending) = entries.split_at(last.index as usize);
    member.wal.append(&wal::Batch { entries: durable, hard_state: None }).unwrap();
    member.wal.sync().unwrap();
    member.shipping.backend.set_durable_index(last.index);
    let header = header_of(durable);
    let witness = &mut LogPosition::default();
    let mut chunker = Chunker::new(1, LogPosition::default(), Moment::default(), Moment::default(), last);
    assert_eq!(member.shipping.look_up(&header, true, witness).unwrap(), Known::NotYet);
    assert!(member.poll(&mut chunker).is_none());

    // The WAL reaches the entry that was applied then, while the member stays ahead of it.
    member.wal.append(&wal::Batch { entries: pending, hard_state: None }).unwrap();
    member.wal.sync().unwrap();
    member.shipping.backend.set_durable_index(APPLIED.index);
    let later = LogPosition { index: APPLIED.index + 1, ..APPLIED };
    member.shipping.backend.append(WriteSet { applied: Some(later), ..WriteSet::default() });
    assert_eq!(
        member.shipping.look_up(&header, true, witness).unwrap(),
        Known::Fingerprint(header.fingerprint)
    );
    assert!(matches!(member.poll(&mut chunker), Some(Next::Chunk)));
}

#[tokio::test]
async fn a_failed_read_of_the_wal_does_not_pass_for_purged_entries() {
    let mut member = Stalled::new();
    member.complete_the_wal_write();
    let header = header_of(&entries());

    member.shipping.wal_dir = "unmounted".into();
    assert!(member.shipping.look_up(&header, true, &mut LogPosition::default()).is_err());
}

#[tokio::test]
async fn a_bad_block_counts_as_damage_only_if_it_lasts() {
    let mut member = Stalled::new();
    member.complete_the_wal_write();
    let header = header_of(&entries());
    let look_up = || member.shipping.look_up(&header, true, &mut LogPosition::default());

    member.break_segment(0);
    assert!(look_up().is_err());
    member.clock.advance(own_wal::BAD_BLOCK_TIMEOUT / 2);
    assert!(look_up().is_err());
    member.clock.advance(own_wal::BAD_BLOCK_TIMEOUT / 2);
    assert_eq!(look_up().unwrap(), Known::Gone);
}

#[tokio::test]
async fn a_read_that_fails_after_the_first_entry_does_not_pass_for_purged_entries() {
    let mut member = Stalled::new();
    // Each entry fills a segment.
    let large: Vec<_> =
        entries().into_iter().map(|entry| Entry { data: vec![1; 5000].into(), ..entry }).collect();
    for entry in &large {
        let hard_state = Some(HardState { term: entry.term, vote: 0, commit: entry.index });
        member.wal.append(&wal::Batch { entries: std::slice::from_ref(entry), hard_state }).unwrap();
        member.wal.sync().unwrap();
    }
    member.shipping.backend.set_durable_index(APPLIED.index);
    let read = |range| member.shipping.read_own_entries(range, APPLIED);
    assert_eq!(read(1..=3).unwrap().as_ref(), Some(&large));

    member.break_segment(1);
    assert_eq!(read(1..=1).unwrap().as_deref(), Some(&large[..1]));
    assert!(member.shipping.look_up(&header_of(&large), true, &mut LogPosition::default()).is_err());
}

#[tokio::test]
async fn a_failed_read_does_not_leave_a_new_timeline_without_its_first_entry() {
    let mut member = Stalled::new();
    member.complete_the_wal_write();

    member.break_segment(0);
    assert_eq!(member.shipping.timeline_start(APPLIED).index, APPLIED.index - 1);
}

#[tokio::test]
async fn a_member_does_not_attach_while_its_origin_is_unreadable() {
    let mut member = Stalled::new();
    member.shipping.host.disk().create_dir_all(&member.shipping.origin_file, 0o700).unwrap();

    let mut contact = LeaderContact::new(member.shipping.host.clone());
    assert!(matches!(member.shipping.attach(&mut contact).await, Err(ShippingError::Record(_))));
}

#[tokio::test]
async fn entries_that_wait_for_the_wal_do_not_pass_for_uploaded() {
    let member = Stalled::new();
    let shipping = &member.shipping;
    let mut state = ClaimState {
        claim: Claim::new(1, 0, Shipper::default(), Duration::ZERO),
        contact: LeaderContact::new(shipping.host.clone()),
        manifest: Manifest { archive: String::new(), cluster: ClusterId(7), created: Moment(1) },
        last_log: Moment::default(),
        overdue: Overdue::default(),
        offline_change: None,
    };
    let mut chunker = chunker();
    let mut maintenance = Maintenance::new(shipping, None);
    let mut contact = LeaderContact::new(shipping.host.clone());
    let times = Mutex::default();

    let shipped = shipping.store_next(&mut state, &mut chunker, &mut maintenance, &times, &mut contact).await;
    assert!(matches!(shipped, Ok(upload::Shipped::Unreadable)));
}
