//! A leader whose memory holds a small part of what a follower needs.

use super::*;

const BYTES: usize = 1000;

/// Returns a cluster whose third member's snapshot has not arrived after 500 further writes.
fn during_transfer(max_wal_bytes: u64) -> Trio {
    let mut trio = Trio::start();
    trio.members[0].limit_log_window(32_000, 64_000);
    trio.facts.max_catch_up_bytes = max_wal_bytes;

    trio.is_partitioned = true;
    tick(&mut trio, 30);
    trio.write(300, BYTES);
    assert_eq!(trio.members[0].catch_up().wal_bytes, 0, "nothing is kept for a member that is down");

    trio.is_partitioned = false;
    trio.write(500, BYTES);
    trio
}

fn tick(trio: &mut Trio, count: usize) {
    for _ in 0..count {
        trio.members[0].step(*START, Event::Tick(trio.facts)).unwrap();
        trio.exchange_messages();
    }
}

fn finish_transfer(trio: &mut Trio) {
    let snapshot = trio.snapshots.pop().unwrap();
    trio.members[0].step(*START, Event::SnapshotReport { to: MemberId(THIRD), delivered: true }).unwrap();
    trio.deliver(snapshot);
}

#[test]
fn one_snapshot_is_enough_and_the_wal_is_released_afterwards() {
    let mut trio = during_transfer(u64::MAX);
    let status = trio.members[0].catch_up();
    assert_eq!(status.followers, [MemberId(THIRD)]);
    assert!(status.wal_bytes > 400_000 && status.needed_from.unwrap() < 320, "{status:?}");

    assert_eq!(trio.catch_up(300, BYTES), 1);
    let status = trio.members[0].catch_up();
    assert!(status.wal_bytes == 0 && status.needed_from.unwrap() > 1400, "{status:?}");
}

#[test]
fn a_follower_that_exceeds_the_limit_or_meets_a_read_error_gets_another_snapshot() {
    let mut limited = during_transfer(200_000);
    assert_eq!(limited.members[0].catch_up().wal_bytes, 0);
    assert!(limited.members[0].has_left_behind(MemberId(THIRD)));
    assert_eq!(limited.catch_up(0, BYTES), 2);

    let mut unreadable = during_transfer(u64::MAX);
    unreadable.lookup = wal::EntryLookup::new(Arc::new(SimDisk::new()), Path::new("wal"));
    assert_eq!(unreadable.catch_up(0, BYTES), 2);
}

#[test]
fn lost_appends_are_repeated_and_few_are_in_flight() {
    let mut trio = during_transfer(u64::MAX);
    finish_transfer(&mut trio);
    trio.appends_before_loss = 10;
    trio.write(100, BYTES);
    assert_eq!(trio.lost_entries, 4 * 4, "four batches of four entries");

    trio.appends_before_loss = usize::MAX;
    assert_eq!(trio.catch_up(0, BYTES), 0);
}

#[test]
fn the_wal_is_released_if_a_follower_answers_heartbeats_but_makes_no_progress() {
    let mut trio = during_transfer(u64::MAX);
    finish_transfer(&mut trio);
    trio.appends_before_loss = 10;

    for is_kept in [true, false] {
        tick(&mut trio, 500);
        assert_eq!(trio.members[0].catch_up().wal_bytes > 0, is_kept);
    }
}

#[test]
fn a_former_leader_keeps_nothing() {
    let mut trio = during_transfer(u64::MAX);
    for event in [Event::TransferLeader(MemberId(PEER)), Event::Tick(trio.facts)] {
        trio.members[0].step(*START, event).unwrap();
        trio.exchange_messages();
    }
    assert_eq!(trio.members[0].catch_up(), crate::catch_up::CatchUp::default());
}

#[test]
fn a_follower_falls_behind_by_no_more_than_the_size_of_a_snapshot() {
    let mut trio = during_transfer(u64::MAX);
    trio.facts.database_bytes = 100_000;
    trio.catch_up(0, BYTES);

    trio.appends_before_loss = 0;
    for is_kept in [true, false] {
        trio.write(120, BYTES);
        assert_eq!(trio.members[0].catch_up().wal_bytes > 0, is_kept);
    }
}

#[test]
fn a_rejection_that_receipts_have_overtaken_causes_no_snapshot() {
    for (receipts, writes_per_receipt) in [(30, 10), (150, 1), (10, 20)] {
        let mut trio = Trio::start();
        trio.write(20, 100);
        let acknowledged = trio.members[0].progress().log.1;
        let from_follower = |trio: &Trio, kind: MessageType| Message {
            r#type: Some(kind as i32),
            from: Some(THIRD),
            to: Some(MEMBER),
            term: Some(trio.members[0].leadership().term),
            index: Some(trio.members[0].progress().log.1),
            ..Message::default()
        };

        trio.appends_before_loss = 0;
        trio.members[0].step(*START, Event::PeerUnreachable(MemberId(THIRD))).unwrap();
        for _ in 0..receipts {
            trio.write(writes_per_receipt, 100);
            trio.deliver(from_follower(&trio, MessageType::MsgHeartbeatResp));
        }

        let response = from_follower(&trio, MessageType::MsgAppResp);
        trio.deliver(Message { reject: Some(true), reject_hint: Some(acknowledged), ..response });
        trio.appends_before_loss = usize::MAX;
        assert_eq!(trio.catch_up(0, 100), 0, "{receipts} receipts");
    }
}
