//! A follower installs a database that is ahead of its snapshot.

use proto::raftpb::ConfChangeType::{ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeRemoveNode};

use super::*;

const RECEIVED: &str = "received";

/// Leaves a database on `disk` that has applied `entries`. Returns the snapshot after each of them.
fn send(disk: &SimDisk, entries: &[Entry]) -> Vec<Snapshot> {
    let backend = Backend::open(Arc::new(disk.clone()), Path::new(RECEIVED), Default::default()).unwrap();
    let mut leader = with_backend(backend.clone(), 100);

    let mut snapshots = Vec::new();
    for entry in entries {
        leader.apply(std::slice::from_ref(entry), &mut Recorder::default()).unwrap();
        snapshots.push(leader.describe(LogPosition { index: entry.index, term: entry.term }));
    }
    backend.commit().unwrap();
    snapshots
}

fn install(follower: &mut Applying, snapshot: &Snapshot) {
    follower.install(Path::new(RECEIVED), snapshot, &mut Recorder::default()).unwrap();
}

/// Returns the first four entries of a cluster of version 3.`minor`.
fn beginning(minor: u32) -> Vec<Entry> {
    let version = internal(4, membership::version_change(types::Version::new(3, minor, 0)));
    initial_members().into_iter().chain([version]).collect()
}

fn stored_members(backend: &Backend) -> types::ConfState {
    apply::members::conf_state(&apply::restore::cluster(&backend.view(), ClusterId(7), 1, &[]).unwrap())
}

#[test]
fn raft_learns_the_outcome_of_a_skipped_membership_change() {
    let cases = [
        (ConfChange::Promote(MemberId(3)), (3, ConfChangeAddNode)),
        (ConfChange::Remove(MemberId(2)), (2, ConfChangeRemoveNode)),
        (ConfChange::Add(member(4, false)), (4, ConfChangeAddNode)),
        // These were rejected: a second learner, a member that exists, and the promotion of an unknown one.
        (ConfChange::Add(member(4, true)), (4, ConfChangeRemoveNode)),
        (ConfChange::Add(member(3, false)), (3, ConfChangeAddLearnerNode)),
        (ConfChange::Promote(MemberId(9)), (9, ConfChangeRemoveNode)),
    ];

    for (minor, (change, expected)) in
        [5, 7].into_iter().flat_map(|minor| cases.iter().map(move |case| (minor, case)))
    {
        let (disk, mut entries) = (SimDisk::new(), beginning(minor));
        entries.extend([conf_change(5, 7, change), entry(6, Some(8))]);
        let snapshots = send(&disk, &entries);

        let (mut follower, mut recorder) = (with_backend(open(disk), 100), Recorder::default());
        install(&mut follower, &snapshots[3]);
        follower.apply(&entries[4..], &mut recorder).unwrap();

        let changes: Vec<_> =
            recorder.changes.iter().map(|change| (change.node_id(), change.r#type())).collect();
        assert_eq!(changes, [*expected], "3.{minor}: {change:?}");
        assert_eq!(follower.describe(snapshots[5].position), snapshots[5], "3.{minor}: {change:?}");
    }
}

/// etcd 3.5.1 to 3.5.19 do not store a promotion.
#[test]
fn stale_members_are_corrected_in_memory_at_once_and_on_disk_at_the_last_entry() {
    let (disk, mut entries) = (SimDisk::new(), beginning(5));
    let learner = conf_change(8, 9, &ConfChange::Add(member(4, true)));
    entries.extend([
        conf_change(5, 7, &ConfChange::Promote(MemberId(3))),
        entry(6, None),
        entry(7, Some(8)),
        learner,
    ]);
    let snapshots = send(&disk, &entries);

    let received = Backend::open(Arc::new(disk.clone()), Path::new(RECEIVED), Default::default()).unwrap();
    let stale = Cluster::from_parts(ClusterId(7), 1, [member(3, true)], [], None).save().remove(0);
    let changes =
        vec![backend::Change { bucket: backend::BucketId::Members, key: stale.key, value: stale.value }];
    received.append(backend::WriteSet { changes, ..Default::default() });
    received.commit().unwrap();
    drop(received);

    let backend = open(disk);
    let mut follower = with_backend(backend.clone(), 100);
    install(&mut follower, &snapshots[4]);
    for (snapshot, next) in snapshots[4..].iter().zip(&entries[5..]) {
        assert_eq!(&follower.describe(backend.consistent_position()), snapshot);
        assert_eq!(stored_members(&backend).learners, [3, 4]);
        follower.apply(std::slice::from_ref(next), &mut Recorder::default()).unwrap();
    }

    assert_eq!(follower.describe(backend.consistent_position()), snapshots[7]);
    assert_eq!(stored_members(&backend), snapshots[7].conf_state);
}

#[test]
fn a_second_snapshot_below_the_database_does_not_lower_the_revision() {
    let (disk, mut entries) = (SimDisk::new(), beginning(7));
    entries.extend((5..=9).map(|index| entry(index, Some(index))));
    let backend = open(disk.clone());
    let mut follower = with_backend(backend.clone(), 100);

    install(&mut follower, &send(&disk, &entries[..8])[3]);
    install(&mut follower, &send(&disk, &entries[..6])[5]);
    assert_eq!(backend.consistent_position().index, 8);
    assert!(backend.was_received_ahead_of(6));

    let mut recorder = Recorder::default();
    follower.apply(&entries[6..], &mut recorder).unwrap();
    recorder.lines.retain(|line| line.starts_with("applied"));
    assert_eq!(recorder.lines, ["applied 7, 0 changes", "applied 8, 0 changes", "applied 9, 1 changes"]);
}
