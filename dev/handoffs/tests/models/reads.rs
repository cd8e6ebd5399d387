// Models of linearizable reads, between a worker, the Raft thread and the apply thread.

use std::sync::Arc;
use std::sync::atomic::Ordering::Release;

use loom::thread::spawn;

pub fn an_index_is_confirmed_while_it_is_applied() {
    let reads = Arc::new(Reads::new(MemberId(1), 0));
    let status = Arc::new(RaftStatus::default());
    let (mut first, context) = reads.join();

    let apply_thread = spawn({
        let reads = reads.clone();
        let status = status.clone();
        move || {
            for index in 1..=2 {
                status.applied.store(index, Release);
                reads.applied(index);
            }
        }
    });
    let worker = spawn({
        let reads = reads.clone();
        let status = status.clone();
        move || reads.wait_applied(1, &status)
    });
    reads.answered(ReadState { ctx: context.unwrap(), index: 2 }, &status);

    apply_thread.join().unwrap();
    let mut second = worker.join().unwrap();
    assert_eq!([first.try_recv(), second.try_recv()], [Ok(()), Ok(())], "lost wake-up");
}

pub fn a_read_joins_while_a_round_ends() {
    let reads = Arc::new(Reads::new(MemberId(1), 0));
    let status = RaftStatus::default();
    let (_first, context) = reads.join();

    let worker = spawn({
        let reads = reads.clone();
        move || reads.join()
    });
    let begun_by_raft = reads.answered(ReadState { ctx: context.unwrap(), index: 0 }, &status);
    let (mut second, begun_by_worker) = worker.join().unwrap();
    assert!(second.try_recv().is_err(), "the first round began before this read");

    let ctx = begun_by_raft.xor(begun_by_worker).expect("exactly one thread begins the next round");
    reads.answered(ReadState { ctx, index: 0 }, &status);
    assert_eq!(second.try_recv(), Ok(()));
}
