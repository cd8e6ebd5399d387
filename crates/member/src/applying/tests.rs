//! Tests of the order in which the hooks are called.

mod overlap;

use apply::{Alarms, Quota};
use bytes::Bytes;
use env::sim::{SimDisk, Survival};
use lease::Lessor;
use membership::{Cluster, ConfChange};
use mvcc::Store;
use prost::Message;
use proto::etcdserverpb as pb;
use types::{ClusterId, CompatVersion, MemberId};

use super::*;

const ID: MemberId = MemberId(1);

/// Records the hook calls in order.
#[derive(Default)]
struct Recorder {
    lines: Vec<String>,
    status: RaftStatus,
    due: Option<DueSnapshot>,
    changes: Vec<proto::raftpb::ConfChange>,
    time: Duration,
    time_per_entry: Duration,
}

impl ApplyHooks for Recorder {
    fn now(&mut self) -> Duration {
        self.time
    }

    fn standing(&self) -> &RaftStatus {
        &self.status
    }

    fn applied(&mut self, entry: &Entry, applied: &Applied) {
        self.time += self.time_per_entry;
        let changes = applied.events.as_ref().map_or(0, |revision| revision.events.len());
        self.lines.push(format!("applied {}, {changes} changes", entry.index));
    }

    fn follow_up(&mut self, follow_up: FollowUp) {
        self.lines.push(format!("{follow_up:?}"));
        if let FollowUp::ConfChange { change } = follow_up {
            self.changes.push(change);
        }
    }

    fn raise_no_space(&mut self, _: Option<RequestId>, _: Result<Reply, ApplyError>) {
        self.lines.push("no space".to_owned());
    }

    fn term_began(&mut self, leadership: Leadership) {
        self.lines.push(format!("term {} began", leadership.term));
    }

    fn answer(&mut self, request: RequestId, _: Result<Reply, ApplyError>) {
        self.lines.push(format!("answer {}", request.0));
    }

    fn reached(&mut self, position: LogPosition) {
        self.lines.push(format!("reached {}", position.index));
    }

    fn publish(&mut self, events: Vec<Arc<RevisionEvents>>) {
        self.lines.push(format!("publish {}", events.len()));
    }

    fn deliver(&mut self, entries: &[Entry], _: Duration) {
        self.lines.push(format!("deliver {}", entries.len()));
    }

    fn save(&mut self, due: DueSnapshot) {
        self.lines.push(format!("save {}", due.position().index));
        self.due = Some(due);
    }

    fn replaced(&mut self, _: usize) {
        self.lines.push("replaced".to_owned());
    }
}

fn open(disk: SimDisk) -> Backend {
    Backend::open(Arc::new(disk), Path::new("db"), backend::Options::default()).unwrap()
}

fn new(snapshot_count: u64) -> Applying {
    with_backend(open(SimDisk::new()), snapshot_count)
}

fn with_backend(backend: Backend, snapshot_count: u64) -> Applying {
    let store = Arc::new(Store::open(backend.clone()).unwrap().0);
    let lessor = Lessor::new(lease::Options::default());
    let shared = Arc::new(Shared::new(Cluster::new(ClusterId(7), 1), Alarms::default(), lessor));
    let options =
        apply::Options { member: ID, compat: CompatVersion::V3_7, quota: Quota::Off, bcrypt_cost: 4 };
    let applier = Applier::new(options, backend, store, shared.clone());
    let options = Options { lease_extension: Duration::ZERO, snapshot_count, compaction_batch: 10 };
    Applying::new(options, applier, shared, 0)
}

/// Returns an entry of term 2 that holds a put with the given request ID, or an empty entry for `None`.
fn entry(index: u64, request: Option<u64>) -> Entry {
    let put = |id| {
        let header = Some(pb::RequestHeader { id, ..Default::default() });
        let put = Some(pb::PutRequest { key: "key".into(), ..Default::default() });
        pb::InternalRaftRequest { header, put, ..Default::default() }.encode_to_vec().into()
    };
    Entry { index, term: 2, kind: EntryKind::Normal, data: request.map_or_else(Bytes::new, put) }
}

#[test]
fn a_batch_is_reported_to_raft_then_watchers_then_clients() {
    let mut applying = new(2);
    let mut recorder = Recorder::default();
    applying.lead(Leadership { term: 2, leader: ID, is_leader: true }, &mut recorder);
    assert!(
        !recorder.status.leads_and_caught_up.load(Acquire),
        "the first entry of the term is not applied yet"
    );
    let entries = [entry(1, None), entry(2, Some(7)), entry(3, Some(8))];
    applying.apply(&entries, &mut recorder).unwrap();
    let each = ["applied 1, 0 changes", "term 2 began", "applied 2, 1 changes", "answer 7"];
    let all = ["applied 3, 1 changes", "answer 8", "reached 3", "publish 2", "deliver 3", "save 3"];
    assert_eq!(recorder.lines, [&each[..], &all[..]].concat());
    assert!(recorder.status.leads_and_caught_up.load(Acquire) && applying.shared.lessor.lock().is_primary());
    applying.lead(Leadership { term: 3, leader: MemberId(2), is_leader: false }, &mut recorder);
    assert!(
        !recorder.status.leads_and_caught_up.load(Acquire) && !applying.shared.lessor.lock().is_primary()
    );
}

#[test]
fn a_fast_failover_gives_the_skipped_election_timeout_to_the_leases() {
    for (early_term, remaining_seconds) in [(0, 13), (1, 13), (2, 16)] {
        let mut applying = new(100);
        let mut recorder = Recorder::default();
        applying.options.lease_extension = Duration::from_secs(3);
        applying.shared.lessor.lock().grant(types::LeaseId(7), 10, Duration::ZERO).unwrap();
        recorder.status.early_term.store(early_term, Release);
        applying.lead(Leadership { term: 2, leader: ID, is_leader: true }, &mut recorder);
        applying.apply(&[entry(1, None)], &mut recorder).unwrap();
        let times = applying.shared.lessor.lock().time_to_live(types::LeaseId(7), Duration::ZERO).unwrap();
        assert_eq!(times.remaining_seconds, Some(remaining_seconds), "early term {early_term}");
    }
}

/// Startup reads all entries since the last snapshot into memory, so their total size must be bounded.
#[test]
fn a_snapshot_is_due_for_bytes_as_well() {
    let mut applying = new(10_000);
    let mut recorder = Recorder::default();
    let saves = |recorder: &Recorder| recorder.lines.iter().filter(|line| line.starts_with("save")).count();
    applying.apply(&[entry(1, Some(7))], &mut recorder).unwrap();
    assert_eq!(saves(&recorder), 0);
    applying.snapshots.add_bytes(256 << 20);
    applying.apply(&[entry(2, Some(8))], &mut recorder).unwrap();
    applying.apply(&[entry(3, Some(9))], &mut recorder).unwrap();
    assert_eq!(saves(&recorder), 1);
}

fn member(id: u64, is_learner: bool) -> membership::Member {
    let voter = membership::Member::new(MemberId(id), vec![format!("http://host:{id}")]);
    membership::Member { is_learner, ..voter }
}

fn conf_change(index: u64, request: u64, change: &ConfChange) -> Entry {
    let data = change.encode(request).encode_to_vec().into();
    Entry { index, term: 2, kind: EntryKind::ConfChange, data }
}

/// Returns the first entries of a cluster with voters 1 and 2 and learner 3.
fn initial_members() -> [Entry; 3] {
    [1, 2, 3].map(|id| conf_change(id, 0, &ConfChange::Add(member(id, id == 3))))
}

#[test]
fn a_membership_change_survives_a_power_failure() {
    for (change, voters) in [
        (ConfChange::Remove(MemberId(2)), vec![1]),
        (ConfChange::Promote(MemberId(3)), vec![1, 2, 3]),
        (ConfChange::Add(member(4, false)), vec![1, 2, 4]),
    ] {
        let disk = SimDisk::new();
        let mut applying = with_backend(open(disk.clone()), 100);
        let mut recorder = Recorder::default();
        applying.apply(&initial_members(), &mut recorder).unwrap();
        applying.apply(&[conf_change(4, 7, &change)], &mut recorder).unwrap();

        let restarted = open(disk.crash(Survival::Nothing));
        let cluster = apply::restore::cluster(&restarted.view(), ClusterId(7), 1, &[]).unwrap();
        assert_eq!(apply::members::conf_state(&cluster).voters, voters, "{change:?}");
    }
}

/// Returns a member of a new cluster on which every commit fails.
fn unable_to_commit() -> Applying {
    let backend = open(SimDisk::new());
    backend.set_durable_index(0);
    backend.stop_waiting_for_wal();
    let mut applying = with_backend(backend, 100);
    applying.apply(&initial_members(), &mut Recorder::default()).unwrap();
    applying
}

#[test]
fn only_the_response_to_a_membership_change_waits_for_its_commit() {
    let mut recorder = Recorder::default();
    let entries = [entry(4, Some(7)), conf_change(5, 8, &ConfChange::Remove(MemberId(2))), entry(6, Some(9))];
    let result = unable_to_commit().apply(&entries, &mut recorder);

    assert!(matches!(result, Err(FatalApplyError::Store { index: 5, .. })), "{result:?}");
    recorder.lines.retain(|line| line.starts_with("reached") || line.starts_with("deliver"));
    assert_eq!(recorder.lines, ["reached 4", "deliver 1", "reached 5"]);
}

#[test]
fn a_rejected_change_and_the_own_removal_need_no_commit() {
    for id in [MemberId(9), ID] {
        let removal = conf_change(4, 7, &ConfChange::Remove(id));
        unable_to_commit().apply(&[removal], &mut Recorder::default()).unwrap();
    }
}

fn internal(index: u64, request: pb::InternalRaftRequest) -> Entry {
    Entry { data: request.encode_to_vec().into(), ..entry(index, None) }
}

/// Applies `entry`, and returns whether a snapshot is saved after it.
fn saves(applying: &mut Applying, entry: Entry) -> bool {
    let mut recorder = Recorder::default();
    applying.apply(&[entry], &mut recorder).unwrap();
    recorder.lines.iter().any(|line| line.starts_with("save"))
}

#[test]
fn a_downgrade_forces_a_snapshot_and_another_after_a_restart() {
    let version = |minor| membership::version_change(types::Version::new(3, minor, 0));
    let job = proto::membershippb::DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".to_owned() };
    let enable = pb::InternalRaftRequest { downgrade_info_set: Some(job.into()), ..Default::default() };

    let mut applying = new(100);
    for (request, index) in [version(6), version(7), version(7), enable].into_iter().zip(1..) {
        assert!(!saves(&mut applying, internal(index, request)), "entry {index}");
    }
    assert!(saves(&mut applying, internal(5, version(6))));

    let mut restarted = Applying::new(applying.options, applying.applier, applying.shared, 0);
    assert!(saves(&mut restarted, entry(6, None)));
    assert!(!saves(&mut restarted, entry(7, None)));
}

#[test]
fn a_requested_snapshot_is_not_rate_limited() {
    let mut applying = new(0);
    for index in 1..=17 {
        assert_eq!(saves(&mut applying, entry(index, None)), index <= 16, "entry {index}");
    }

    applying.want_snapshot();
    assert!(saves(&mut applying, entry(18, None)));
}

#[test]
fn a_snapshot_is_saved_only_after_the_database_covers_it() {
    let backend = open(SimDisk::new());
    let mut applying = with_backend(backend.clone(), 2);
    let mut recorder = Recorder::default();
    applying.apply(&initial_members(), &mut recorder).unwrap();

    let snapshot = recorder.due.unwrap().settle(&backend).unwrap();
    assert_eq!(snapshot.position, LogPosition { index: 3, term: 2 });
    assert_eq!(snapshot.conf_state, types::ConfState::new(vec![1, 2], vec![3]));
    assert_eq!(backend.stored_consistent_position(), snapshot.position);
}

#[test]
fn only_the_leader_of_a_term_takes_over_the_leases_at_its_first_entry() {
    for (term, leader, begins, is_primary) in [
        (2, ID, true, true),
        (2, MemberId(2), true, false),
        (2, MemberId(0), false, false),
        (3, ID, false, false),
    ] {
        let leadership = Leadership { term, leader, is_leader: leader == ID };
        let mut applying = new(100);
        let mut recorder = Recorder::default();
        applying.lead(leadership, &mut recorder);
        applying.apply(&[entry(1, None)], &mut recorder).unwrap();
        // A repeated report changes nothing.
        applying.lead(leadership, &mut recorder);

        assert_eq!(recorder.lines.iter().any(|line| line.ends_with("began")), begins, "{leadership:?}");
        assert_eq!(applying.shared.lessor.lock().is_primary(), is_primary, "{leadership:?}");
        assert_eq!(recorder.status.primary_term.load(Acquire), if is_primary { 2 } else { 0 });
    }
}

#[test]
fn a_follower_passes_each_membership_change_to_raft() {
    let mut recorder = Recorder::default();
    new(100).apply(&initial_members(), &mut recorder).unwrap();
    assert_eq!(recorder.lines.iter().filter(|line| line.starts_with("ConfChange")).count(), 3);
}

#[test]
fn the_response_to_a_write_over_the_quota_waits_for_the_alarm() {
    let mut applying = new(100);
    let mut recorder = Recorder::default();
    applying.shared.set_quota(Quota::Bytes(1));
    applying.apply(&[entry(1, Some(7))], &mut recorder).unwrap();
    assert_eq!(recorder.lines, ["applied 1, 1 changes", "no space", "reached 1", "publish 1", "deliver 1"]);
}

#[test]
fn an_installed_snapshot_resumes_its_compaction_and_restarts_the_count() {
    let disk = SimDisk::new();
    let received = Path::new("received");
    let is_compaction = |line: &str| line.starts_with("Compact") && line.contains("batch: 10,");
    let snapshot = {
        let backend = Backend::open(Arc::new(disk.clone()), received, backend::Options::default()).unwrap();
        let mut leader = with_backend(backend.clone(), 100);
        let compaction = Some(pb::CompactionRequest { revision: 2, physical: false }.into());
        let request = pb::InternalRaftRequest { compaction, ..Default::default() };
        let mut recorder = Recorder::default();
        leader.apply(&initial_members(), &mut recorder).unwrap();
        leader.apply(&[entry(4, Some(7)), internal(5, request)], &mut recorder).unwrap();
        assert!(recorder.lines.iter().any(|line| is_compaction(line)));
        backend.commit().unwrap();
        leader.describe(backend.stored_consistent_position())
    };

    let mut follower = with_backend(open(disk), 1);
    let mut recorder = Recorder::default();
    follower.install(received, &snapshot, &mut recorder).unwrap();

    let lines: Vec<&str> = recorder.lines.iter().map(String::as_str).collect();
    assert!(matches!(lines[..], ["replaced", job, "reached 5"] if is_compaction(job)), "{lines:?}");
    assert_eq!(recorder.status.applied.load(Acquire), 5);
    assert_eq!(recorder.status.applied_term.load(Acquire), 2);
    assert_eq!([6, 7].map(|index| saves(&mut follower, entry(index, None))), [false, true]);
}

#[test]
#[should_panic(expected = "entry 2 is applied directly after entry 0")]
fn skipping_an_entry_stops_the_member() {
    let _ = new(100).apply(&[entry(2, None)], &mut Recorder::default());
}

#[test]
#[should_panic(expected = "snapshot 2 would undo entry 3")]
fn installing_an_outdated_snapshot_stops_the_member() {
    let mut applying = new(100);
    applying.apply(&initial_members(), &mut Recorder::default()).unwrap();
    let snapshot = applying.describe(LogPosition { index: 2, term: 2 });
    let _ = applying.install(Path::new("received"), &snapshot, &mut Recorder::default());
}

#[test]
fn slow_entries_in_the_same_batch_do_not_use_up_a_new_lease() {
    let mut applying = new(100);
    let mut recorder = Recorder { time_per_entry: Duration::from_secs(10), ..Recorder::default() };
    applying.lead(Leadership { term: 2, leader: ID, is_leader: true }, &mut recorder);
    let lease_grant = Some(pb::LeaseGrantRequest { id: 7, ttl: 5 });
    let data = pb::InternalRaftRequest { lease_grant, ..Default::default() }.encode_to_vec().into();

    let entries = [entry(1, None), entry(2, Some(1)), Entry { data, ..entry(3, None) }, entry(4, Some(2))];
    applying.apply(&entries, &mut recorder).unwrap();

    let times =
        applying.shared.lessor.lock().time_to_live(types::LeaseId(7), Duration::from_secs(20)).unwrap();
    assert_eq!(times.remaining_seconds, Some(5));
    recorder.lines.retain(|line| line.starts_with("deliver"));
    assert_eq!(recorder.lines, ["deliver 3", "deliver 1"]);
}
