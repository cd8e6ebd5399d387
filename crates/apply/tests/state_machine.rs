//! Runs the applier on a simulated disk, and checks its responses and the stored state.

mod prefix_quotas;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apply::{Alarms, Applied, Applier, ApplyError, FollowUp, Options, Quota, Reply, Shared};
use backend::{Backend, BucketId};
use env::sim::{SimDisk, Survival};
use lease::Lessor;
use membership::{Cluster, ConfChange, Member};
use mvcc::{RangeQuery, Store};
use pb::request_op::Request;
use prost::Message;
use proto::etcdserverpb as pb;
use types::{ClusterId, CompatVersion, Entry, EntryKind, KeyRange, MemberId};

const MEMBER: MemberId = MemberId(0x1234);

struct Machine {
    disk: SimDisk,
    backend: Backend,
    store: Arc<Store>,
    shared: Arc<Shared>,
    applier: Applier,
    next_index: u64,
}

impl Machine {
    fn new(quota: Quota) -> Self {
        Self::open(SimDisk::new(), quota)
    }

    fn open(disk: SimDisk, quota: Quota) -> Self {
        let options = backend::Options { initial_map_bytes: 1 << 26, ..Default::default() };
        let backend = Backend::open(Arc::new(disk.clone()), Path::new("db"), options).unwrap();
        let (store, restored) = Store::open(backend.clone()).unwrap();
        let store = Arc::new(store);
        let mut lessor = Lessor::new(lease::Options::default());
        let records = backend.view().scan(BucketId::Lease).unwrap();
        let records = records.iter().map(|(key, value)| lease::decode_record(key, value).unwrap());
        assert_eq!(lessor.restore(records, restored.attachments), 0);
        let alarms = backend.view().scan(BucketId::Alarm).unwrap();
        let alarms = Alarms::restore(alarms.iter().map(|(key, _)| &key[..]));
        let shared = Arc::new(Shared::new(Cluster::new(ClusterId(1), 1), alarms, lessor));
        let options = Options { member: MEMBER, compat: CompatVersion::V3_7, quota, bcrypt_cost: 4 };
        let applier = Applier::new(options, backend.clone(), store.clone(), shared.clone());
        let next_index = applier.position().index + 1;
        Self { disk, backend, store, shared, applier, next_index }
    }

    fn entry(&mut self, kind: EntryKind, data: Vec<u8>) -> Entry {
        let index = self.next_index;
        self.next_index += 1;
        Entry { index, term: 2, kind, data: data.into() }
    }

    fn apply(&mut self, mut request: pb::InternalRaftRequest) -> Applied {
        let id = (MEMBER.0 << 48) | self.next_index;
        request.header = Some(pb::RequestHeader { id, ..Default::default() });
        let entry = self.entry(EntryKind::Normal, request.encode_to_vec());
        let applied = self.applier.apply(&entry, Duration::ZERO).unwrap();
        assert_eq!(applied.request.unwrap().0, id);
        assert_eq!(
            self.backend.consistent_position().index,
            entry.index,
            "every entry advances the consistent index"
        );
        applied
    }

    fn put(&mut self, request: pb::PutRequest) -> Applied {
        self.apply(pb::InternalRaftRequest { put: Some(request), ..Default::default() })
    }

    fn txn(&mut self, request: pb::TxnRequest) -> Result<pb::TxnResponse, ApplyError> {
        match self.apply(pb::InternalRaftRequest { txn: Some(request), ..Default::default() }).result {
            Ok(Reply::Txn(response)) => Ok(response),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error),
        }
    }

    fn grant(&mut self, id: i64) -> Applied {
        let grant = pb::LeaseGrantRequest { id, ttl: 60 };
        self.apply(pb::InternalRaftRequest { lease_grant: Some(grant), ..Default::default() })
    }

    fn alarm(&mut self, action: i32, kind: pb::AlarmType) -> Applied {
        let alarm = pb::AlarmRequest { action, member_id: MEMBER.0, alarm: kind as i32 };
        self.apply(pb::InternalRaftRequest { alarm: Some(Box::new(alarm)), ..Default::default() })
    }

    fn keys(&self) -> Vec<String> {
        let all = self.store.range(&RangeQuery::new(KeyRange::From("".into()))).unwrap();
        all.kvs.decode().unwrap().into_iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
    }
}

fn put(key: &'static str, value: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn put_op(key: &'static str, value: &'static str) -> pb::RequestOp {
    op(Request::RequestPut(put(key, value)))
}

fn delete_op(key: &'static str, range_end: &'static str) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true };
    op(Request::RequestDeleteRange(delete))
}

fn get_op(key: &'static str) -> pb::RequestOp {
    op(Request::RequestRange(pb::RangeRequest { key: key.into(), ..Default::default() }))
}

fn mod_is(key: &'static str, revision: i64) -> pb::Compare {
    pb::Compare {
        key: key.into(),
        target: pb::compare::CompareTarget::Mod as i32,
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

#[test]
fn puts_count_revisions_and_return_what_was_there() {
    let mut machine = Machine::new(Quota::Off);
    let Reply::Put(first) = machine.put(put("a", "1")).result.unwrap() else { panic!() };
    assert_eq!((first.header.unwrap().revision, first.prev_kv), (2, None));
    let applied = machine.put(pb::PutRequest { prev_kv: true, ..put("a", "2") });
    assert_eq!(applied.events.unwrap().main, 3);
    let Ok(Reply::Put(second)) = applied.result else { panic!() };
    let previous = second.prev_kv.unwrap();
    assert_eq!((previous.version, &previous.value[..]), (1, &b"1"[..]));
}

/// Old etcd leaders proposed reads to the Raft log. Applying them changes nothing.
#[test]
fn a_read_in_the_log_is_passed_over() {
    let mut machine = Machine::new(Quota::Off);
    machine.put(put("a", "1"));
    let range = pb::RangeRequest { key: "a".into(), ..Default::default() };
    let applied = machine.apply(pb::InternalRaftRequest { range: Some(range.into()), ..Default::default() });
    assert!(applied.events.is_none());
    assert_eq!((machine.store.current_revision(), machine.keys().len()), (2, 1));
}

#[test]
fn a_refused_put_changes_nothing() {
    let mut machine = Machine::new(Quota::Off);
    let refused = machine.put(pb::PutRequest { lease: 7, ..put("a", "1") });
    assert_eq!(refused.result, Err(ApplyError::LeaseNotFound(types::LeaseId(7))));
    let refused = machine.put(pb::PutRequest { ignore_value: true, ..put("a", "") });
    assert_eq!(refused.result, Err(ApplyError::KeyNotFound));
    assert_eq!((machine.store.current_revision(), machine.keys().len()), (1, 0));
}

#[test]
fn transactions_compare_the_past_and_see_their_own_writes() {
    let mut machine = Machine::new(Quota::Off);
    machine.put(put("k", "0"));
    let update = pb::TxnRequest {
        compare: vec![mod_is("k", 2)],
        success: vec![put_op("k", "1"), get_op("k"), delete_op("k", "")],
        failure: vec![get_op("k")],
    };
    let response = machine.txn(update.clone()).unwrap();
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 3);
    let Some(pb::response_op::Response::ResponseRange(seen)) = &response.responses[1].response else {
        panic!()
    };
    assert_eq!((&seen.kvs[0].value[..], seen.kvs[0].mod_revision), (&b"1"[..], 3));
    assert!(machine.keys().is_empty());
    let again = machine.txn(update).unwrap();
    assert!(!again.succeeded);
    assert_eq!(again.header.unwrap().revision, 3, "a read in a transaction creates no revision");
}

#[test]
fn a_compare_sees_every_key_of_a_long_range() {
    use pb::compare::{CompareTarget, TargetUnion};
    const KEYS: usize = 2048;

    let mut machine = Machine::new(Quota::Off);
    let put_number = |number, value| pb::PutRequest { key: format!("k{number:04}").into(), ..put("", value) };
    let success = (0..KEYS).map(|number| op(put_number(number, "same").into())).collect();
    machine.txn(pb::TxnRequest { success, ..Default::default() }).unwrap();

    let holds = |machine: &mut Machine, first: usize, range_end: &'static str| {
        let targets = [
            (CompareTarget::Value, TargetUnion::Value("same".into())),
            (CompareTarget::Version, TargetUnion::Version(1)),
        ];
        targets.map(|(target, wanted)| {
            let compare = pb::Compare {
                key: format!("k{first:04}").into(),
                range_end: range_end.into(),
                target: target.into(),
                target_union: Some(wanted),
                ..Default::default()
            };
            machine.txn(pb::TxnRequest { compare: vec![compare], ..Default::default() }).unwrap().succeeded
        })
    };
    assert_eq!(holds(&mut machine, 0, "\0"), [true; 2]);

    machine.put(put_number(KEYS - 1, "other"));
    // The changed key is the last one of a page, the first one, and in the middle.
    for first in [0, 1023, 5] {
        assert_eq!(holds(&mut machine, first, "l"), [false; 2]);
        assert_eq!(holds(&mut machine, first, "k2047"), [true; 2]);
    }
}

#[test]
fn a_transaction_that_fails_its_checks_has_no_effect() {
    let mut machine = Machine::new(Quota::Off);
    machine.put(put("a", "1"));
    let future = pb::RangeRequest { key: "a".into(), revision: 99, ..Default::default() };
    let negative = pb::RangeRequest { key: "a".into(), revision: -5, ..Default::default() };
    let unknown_lease = pb::PutRequest { lease: 5, ..put("c", "") };
    let deleted_before = pb::PutRequest { ignore_value: true, ..put("a", "") };
    let cases = [
        (vec![put_op("b", ""), op(Request::RequestRange(future))], ApplyError::FutureRevision),
        (vec![put_op("b", ""), op(Request::RequestRange(negative))], ApplyError::Compacted),
        (
            vec![put_op("b", ""), op(Request::RequestPut(unknown_lease))],
            ApplyError::LeaseNotFound(types::LeaseId(5)),
        ),
        (vec![delete_op("a", "\0"), op(Request::RequestPut(deleted_before))], ApplyError::KeyNotFound),
    ];
    for (success, expected) in cases {
        assert_eq!(machine.txn(pb::TxnRequest { success, ..Default::default() }), Err(expected));
    }
    assert_eq!((machine.keys(), machine.store.current_revision()), (vec!["a".to_owned()], 2));
}

#[test]
fn nested_transactions_run_their_chosen_branches_in_order() {
    let mut machine = Machine::new(Quota::Off);
    machine.put(put("x", "1"));
    let inner = pb::TxnRequest {
        compare: vec![mod_is("x", 2)],
        success: vec![put_op("in", "yes")],
        failure: vec![put_op("in", "no")],
    };
    let last = pb::TxnRequest {
        compare: vec![mod_is("x", 1)],
        failure: vec![put_op("last", "")],
        ..Default::default()
    };
    let outer = pb::TxnRequest {
        // The nested compare sees the value of x from before this put.
        success: vec![put_op("x", "2"), op(Request::RequestTxn(inner)), op(Request::RequestTxn(last))],
        ..Default::default()
    };
    let response = machine.txn(outer).unwrap();
    let Some(pb::response_op::Response::ResponseTxn(inner)) = &response.responses[1].response else {
        panic!()
    };
    assert!(inner.succeeded);
    assert_eq!(inner.header, Some(pb::ResponseHeader::default()), "the header is present and empty");
    assert_eq!(machine.keys(), ["in", "last", "x"]);
}

#[test]
fn revoking_a_lease_deletes_its_keys_in_one_revision() {
    let mut machine = Machine::new(Quota::Off);
    machine.grant(7);
    for key in ["b", "a", "c"] {
        machine.put(pb::PutRequest { lease: 7, ..put(key, "") });
    }
    machine.put(put("c", "kept, without lease"));
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    let applied = machine.apply(pb::InternalRaftRequest { lease_revoke: Some(revoke), ..Default::default() });
    let events = applied.events.unwrap();
    let deleted: Vec<_> = events.events.iter().map(|event| event.key.clone()).collect();
    assert_eq!((events.main, deleted), (6, vec!["a".into(), "b".into()]));
    assert_eq!(machine.keys(), ["c"]);
    assert!(machine.backend.view().scan(BucketId::Lease).unwrap().is_empty());
}

/// Regression test. One revoked lease aborted the whole checkpoint batch. Also, the `LeaseCheckpointPersist` feature
/// gate had no effect below cluster version 3.6.
#[test]
fn checkpoints_of_living_leases_are_kept() {
    for persist_checkpoints in [true, false] {
        let mut machine = Machine::new(Quota::Off);
        *machine.shared.lessor.lock() =
            Lessor::new(lease::Options { persist_checkpoints, ..Default::default() });
        for id in [1, 3, 5] {
            machine.grant(id);
        }
        let checkpoints = (0..7).map(|id| pb::LeaseCheckpoint { id, remaining_ttl: 30 + id }).collect();
        let lease_checkpoint = Some(Box::new(pb::LeaseCheckpointRequest { checkpoints }));
        let applied = machine.apply(pb::InternalRaftRequest { lease_checkpoint, ..Default::default() });
        assert!(matches!(applied.result, Ok(Reply::LeaseCheckpoint(_))), "{:?}", applied.result);
        let stored = machine.backend.view().scan(BucketId::Lease).unwrap();
        let records = stored.iter().map(|(key, value)| lease::decode_record(key, value).unwrap());
        let left: Vec<i64> = records.map(|record| record.remaining_ttl_seconds).collect();
        assert_eq!(left, if persist_checkpoints { [31, 33, 35] } else { [0, 0, 0] });
    }
}

#[test]
fn only_the_first_empty_entry_of_a_term_starts_it() {
    let mut machine = Machine::new(Quota::Off);
    let empty = |machine: &mut Machine, term| {
        let entry = Entry { term, ..machine.entry(EntryKind::Normal, Vec::new()) };
        let applied = machine.applier.apply(&entry, Duration::ZERO).unwrap();
        assert_eq!(
            machine.backend.consistent_position().index,
            entry.index,
            "every entry advances the consistent index"
        );
        matches!(applied.follow_up, Some(FollowUp::FirstCommitInTerm { term: started }) if started == term)
    };
    assert!(empty(&mut machine, 2), "the leader's first entry");
    machine.put(put("x", "1"));
    assert!(!empty(&mut machine, 2), "the replacement of a rejected configuration change");
    assert!(empty(&mut machine, 3), "the next leader's first entry");
}

#[test]
fn passing_the_quota_applies_the_put_and_says_no_space() {
    let mut machine = Machine::new(Quota::Bytes(1));
    let applied = machine.put(put("a", "1"));
    assert_eq!(applied.result, Err(ApplyError::NoSpace));
    assert!(matches!(applied.follow_up, Some(FollowUp::RaiseNoSpace)));
    assert_eq!(machine.keys(), ["a"], "members with another quota applied it too");
    machine.alarm(pb::alarm_request::AlarmAction::Activate as i32, pb::AlarmType::Nospace);
    assert_eq!(machine.put(put("b", "1")).result, Err(ApplyError::NoSpace));
    assert_eq!(machine.keys(), ["a"], "with the alarm on nothing is applied");
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let deleted = machine.apply(pb::InternalRaftRequest { delete_range: Some(delete), ..Default::default() });
    assert!(deleted.result.is_ok(), "deletes are allowed because they free space");
}

#[test]
fn a_corrupt_cluster_refuses_writes_until_disarmed() {
    let mut machine = Machine::new(Quota::Off);
    machine.alarm(pb::alarm_request::AlarmAction::Activate as i32, pb::AlarmType::Corrupt);
    assert_eq!(machine.put(put("a", "1")).result, Err(ApplyError::Corrupt));
    machine.alarm(pb::alarm_request::AlarmAction::Deactivate as i32, pb::AlarmType::Corrupt);
    assert!(machine.put(put("a", "1")).result.is_ok());
    assert_eq!(machine.alarm(77, pb::AlarmType::Corrupt).result, Err(ApplyError::UnknownAlarmAction));
}

#[test]
fn members_join_publish_and_are_stored() {
    let mut machine = Machine::new(Quota::Off);
    let member = Member::new(MEMBER, vec!["http://127.0.0.1:2380".to_owned()]);
    let change = ConfChange::Add(member).encode(0).encode_to_vec();
    let entry = machine.entry(EntryKind::ConfChange, change.clone());
    let applied = machine.applier.apply(&entry, Duration::ZERO).unwrap();
    let Some(FollowUp::ConfChange { change: accepted }) = applied.follow_up else { panic!() };
    assert_eq!(accepted.node_id, Some(MEMBER.0));
    let again = machine.entry(EntryKind::ConfChange, change);
    let applied = machine.applier.apply(&again, Duration::ZERO).unwrap();
    let Some(FollowUp::ConfChange { change: refused }) = applied.follow_up else { panic!() };
    assert_eq!((refused.node_id, applied.result.is_err()), (Some(0), true));
    assert_eq!(machine.shared.cluster().members().len(), 1);
    let stored = machine.backend.view().get(BucketId::Members, b"1234").unwrap().unwrap();
    assert_eq!(stored, r#"{"id":4660,"peerURLs":["http://127.0.0.1:2380"]}"#);
}

#[test]
fn after_a_crash_entries_are_applied_exactly_once() {
    let mut machine = Machine::new(Quota::Off);
    let mut entries = Vec::new();
    for _ in 0..20 {
        let put = pb::PutRequest { key: "counter".into(), ..Default::default() };
        let request = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
        let entry = machine.entry(EntryKind::Normal, request.encode_to_vec());
        machine.applier.apply(&entry, Duration::ZERO).unwrap();
        entries.push(entry);
        if entries.len() == 12 {
            machine.backend.commit().unwrap();
        }
    }
    let disk = machine.disk.crash(Survival::Nothing);
    let mut restarted = Machine::open(disk, Quota::Off);
    assert_eq!((restarted.applier.position().index, restarted.store.current_revision()), (12, 13));
    for entry in &entries {
        restarted.applier.apply(entry, Duration::ZERO).unwrap();
    }
    let found = restarted.store.range(&RangeQuery::key("counter")).unwrap().kvs.decode().unwrap();
    assert_eq!((found[0].version, restarted.store.current_revision()), (20, 21));
}

#[test]
fn a_received_database_replaces_all_state() {
    use std::io::Read;
    let mut leader = Machine::new(Quota::Off);
    leader.grant(7);
    leader.put(pb::PutRequest { lease: 7, ..put("leased", "1") });
    leader.put(put("kept", "1"));
    leader.alarm(1, pb::AlarmType::Nospace);
    let add = ConfChange::Add(Member::new(MemberId(9), vec!["http://a:1".to_owned()]));
    let entry = leader.entry(EntryKind::ConfChange, add.encode(0).encode_to_vec());
    leader.applier.apply(&entry, Duration::ZERO).unwrap();
    let mut image = leader.backend.snapshot().unwrap();
    let position = image.position();
    let mut db = Vec::new();
    image.read_to_end(&mut db).unwrap();

    let mut follower = Machine::new(Quota::Off);
    follower.grant(3);
    follower.put(pb::PutRequest { lease: 3, ..put("old", "1") });
    let disk: Arc<dyn env::Disk> = Arc::new(follower.disk.clone());
    let file = disk.open(Path::new("received"), env::OpenMode::CreateNew(0o600)).unwrap();
    file.write_at(&db, 0).unwrap();
    file.sync_all().unwrap();
    let snapshot = types::Snapshot { position, ..Default::default() };
    follower.applier.install(Path::new("received"), &snapshot).unwrap();

    assert_eq!(follower.keys(), ["kept", "leased"]);
    assert_eq!(follower.applier.position(), position);
    let lessor = follower.shared.lessor.lock();
    assert_eq!((lessor.lease_of(b"leased"), lessor.len()), (Some(types::LeaseId(7)), 1));
    drop(lessor);
    assert!(follower.shared.alarms().is_active(pb::AlarmType::Nospace));
    assert!(follower.shared.cluster().member(MemberId(9)).is_some());
    assert_eq!(follower.store.current_revision(), leader.store.current_revision());
    // The next entry follows the snapshot.
    follower.next_index = position.index + 1;
    follower.alarm(2, pb::AlarmType::Nospace);
    follower.put(put("next", "1"));
    assert_eq!(follower.keys(), ["kept", "leased", "next"]);
}

#[test]
fn a_database_of_another_snapshot_is_refused() {
    use std::io::Read;
    let mut leader = Machine::new(Quota::Off);
    leader.put(put("a", "1"));
    let mut image = leader.backend.snapshot().unwrap();
    let mut position = image.position();
    position.index += 1;
    let mut db = Vec::new();
    image.read_to_end(&mut db).unwrap();
    let mut follower = Machine::new(Quota::Off);
    follower.put(put("own", "1"));
    let disk: Arc<dyn env::Disk> = Arc::new(follower.disk.clone());
    disk.open(Path::new("received"), env::OpenMode::CreateNew(0o600)).unwrap().write_at(&db, 0).unwrap();
    let snapshot = types::Snapshot { position, ..Default::default() };
    let error = follower.applier.install(Path::new("received"), &snapshot).unwrap_err();
    assert!(
        matches!(error, apply::restore::RestoreError::WrongDatabase { snapshot: 2, index: 1 }),
        "{error}"
    );
    assert_eq!(follower.keys(), ["own"], "the old database is still in use");
}

/// Returns a member that has installed a database with four keys, which is `ahead` entries past its snapshot.
fn follower_of_database_that_is(ahead: u64) -> Machine {
    use std::io::Read;

    let mut leader = Machine::new(Quota::Off);
    for key in ["a", "b", "c", "d"] {
        leader.put(put(key, "1"));
    }
    let mut image = leader.backend.snapshot().unwrap();
    let last = image.position();
    let mut db = Vec::new();
    image.read_to_end(&mut db).unwrap();

    let mut follower = Machine::new(Quota::Off);
    let disk: Arc<dyn env::Disk> = Arc::new(follower.disk.clone());
    disk.open(Path::new("received"), env::OpenMode::CreateNew(0o600)).unwrap().write_at(&db, 0).unwrap();
    let position = types::LogPosition { index: last.index - ahead, ..last };
    follower
        .applier
        .install(Path::new("received"), &types::Snapshot { position, ..Default::default() })
        .unwrap();
    follower.next_index = position.index + 1;
    follower
}

#[test]
fn a_database_that_is_ahead_of_its_snapshot_is_installed_and_its_entries_are_skipped() {
    for ahead in [1, 3] {
        let mut follower = follower_of_database_that_is(ahead);
        for _ in 0..ahead {
            let request = pb::InternalRaftRequest { put: Some(put("skipped", "1")), ..Default::default() };
            let entry = follower.entry(EntryKind::Normal, request.encode_to_vec());
            follower.applier.apply(&entry, Duration::ZERO).unwrap();
        }
        follower.put(put("e", "1"));
        assert_eq!(follower.keys(), ["a", "b", "c", "d", "e"]);
    }
}

/// The key always exists, so the transaction must neither miss it nor fail with a compacted revision.
#[test]
fn read_only_transactions_see_one_state_during_compactions() {
    let mut machine = Machine::new(Quota::Off);
    for number in 0..2000 {
        machine.put(pb::PutRequest { key: format!("a{number}").into(), ..Default::default() });
    }
    machine.put(put("x", "0"));
    let store = machine.store.clone();
    let version_above_0 = |key: &'static str, range_end: &'static str| pb::Compare {
        key: key.into(),
        range_end: range_end.into(),
        target: pb::compare::CompareTarget::Version as i32,
        result: pb::compare::CompareResult::Greater as i32,
        target_union: Some(pb::compare::TargetUnion::Version(0)),
    };
    // The first compare is slow, which gives a compaction time to run before the second one.
    let compare = vec![version_above_0("a", "b"), version_above_0("x", "")];
    let txn = pb::TxnRequest { compare, success: vec![get_op("x")], ..Default::default() };
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            for _ in 0..500 {
                assert!(apply::read_txn(&store, &txn, CompatVersion::V3_7).unwrap().succeeded);
            }
        });
        while !reader.is_finished() {
            for _ in 0..1000 {
                machine.put(put("x", "1"));
            }
            let mut job = store.compact(store.current_revision()).unwrap().job;
            while !store.compaction_step(&mut job).unwrap().finished {}
        }
    });
}

/// A restore can leave keys whose lease does not exist. A client that chooses its own lease IDs may grant that lease
/// again.
#[test]
fn keys_attach_to_a_lease_that_is_granted_again() {
    let mut machine = Machine::new(Quota::Off);
    let mut txn = machine.store.write();
    txn.put("key".into(), "1".into(), types::LeaseId(7)).unwrap();
    txn.commit(backend::WriteSet::default());
    let keep = pb::PutRequest { ignore_lease: true, ..put("key", "2") };
    assert!(machine.put(keep).result.is_ok(), "keeping a missing lease is not an error");
    assert_eq!(machine.shared.lessor.lock().lease_of(b"key"), None);
    machine.grant(7);
    machine.put(pb::PutRequest { lease: 7, ..put("key", "3") });
    assert_eq!(machine.shared.lessor.lock().lease_of(b"key"), Some(types::LeaseId(7)));
}
