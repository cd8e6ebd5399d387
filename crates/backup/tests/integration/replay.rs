//! A member applies random requests while it takes full backups and writes its Raft log to chunks. Every restored point
//! must match the member's state at that point: history, leases, users, roles and alarms.

use std::path::Path;
use std::sync::Arc;

use backup::chunk::Chunks;
use backup::{Moment, Progress, Replay, Target};
use env::sim::SimDisk;
use env::{Disk, OpenMode};
use proptest::prelude::*;
use types::LogPosition;

use crate::support::{FILE, Member, State, Step, state_of, step};

/// A key that no step deletes.
const KEPT: u8 = 200;

/// Restores `target` from the newest full backup before it and the log entries.
fn restore(member: &Member, target: Target) -> (State, LogPosition) {
    let is_older = |(position, revision, _): &&(LogPosition, i64, Vec<u8>)| match target {
        Target::Newest => true,
        Target::Revision(wanted) => *revision <= wanted,
        Target::Time(wanted) => position.index * 1000 <= wanted.0,
        Target::Index(wanted) => position.index <= wanted,
    };
    let (_, _, copy) =
        member.copies.iter().rev().find(is_older).expect("the first full backup precedes every target");
    let disk = SimDisk::new();
    disk.open(Path::new(FILE), OpenMode::CreateNew(0o600)).unwrap().write_at(copy, 0).unwrap();
    let mut replay = Replay::open(Arc::new(disk.clone()), Path::new(FILE), member.rules, target).unwrap();
    let log = member.shipped.iter().map(|(_, bytes)| &bytes[..]).collect::<Vec<_>>().concat();
    for chunk in Chunks::new(log.into()).map(Result::unwrap) {
        if replay.apply(chunk.header.rules, &chunk.entries(&[]).unwrap()).unwrap() == Progress::Reached {
            break;
        }
    }
    let (position, revision) = (replay.position(), replay.revision());
    replay.finish().unwrap();
    let state = state_of(disk);
    assert_eq!(state.revision, revision);
    (state, position)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_point_comes_back_as_it_was(
        steps in prop::collection::vec(step(), 1..120), points in prop::collection::vec(any::<prop::sample::Index>(), 4)
    ) {
        let mut member = Member::new();
        member.step(&Step::Empty);
        member.copy();
        // HashKV of an empty key space depends on the progress of a compaction, so keep one key.
        member.step(&Step::Put { key: KEPT, lease: 0 });
        steps.iter().for_each(|step| member.step(step));
        member.ship();
        let states = &member.states;
        prop_assert_eq!(&restore(&member, Target::Newest).0, states.last().unwrap());
        for point in points {
            let index = point.index(states.len()) as u64 + 1;
            let state = &states[index as usize - 1];
            prop_assert_eq!(&restore(&member, Target::Index(index)), &(state.clone(), LogPosition { index, term: 2 }));
            prop_assert_eq!(&restore(&member, Target::Time(Moment(index * 1000 + 999))).0, state);
            // The last state that had this revision.
            let last = states.iter().rfind(|other| other.revision == state.revision).unwrap();
            prop_assert_eq!(&restore(&member, Target::Revision(state.revision)).0, last);
        }
    }
}

#[test]
fn a_missing_entry_ends_it_at_the_last_whole_point() {
    let mut member = Member::new();
    member.step(&Step::Empty);
    member.copy();
    for _ in 0..3 {
        member.step(&Step::Put { key: 1, lease: 0 });
        member.ship();
    }
    let disk = Arc::new(SimDisk::new());
    let copy = &member.copies[0].2;
    disk.open(Path::new(FILE), OpenMode::CreateNew(0o600)).unwrap().write_at(copy, 0).unwrap();
    let mut replay = Replay::open(disk, Path::new(FILE), member.rules, Target::Newest).unwrap();
    let entries = |place: usize| {
        let chunk = Chunks::new(member.shipped[place].1.clone()).next().unwrap().unwrap();
        chunk.entries(&[]).unwrap()
    };
    // The first chunk also has the entry that the full backup already includes.
    replay.apply(member.rules, &entries(0)).unwrap();
    let error = replay.apply(member.rules, &entries(2)).unwrap_err();
    assert_eq!(error.to_string(), "expected log entry 3, but found entry 4");
    assert_eq!((replay.position().index, replay.revision()), (2, 2));
    replay.apply(member.rules, &entries(1)).unwrap();
    assert_eq!((replay.position().index, replay.revision()), (3, 3));
    replay.finish().unwrap();
}
