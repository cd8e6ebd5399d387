//! Explores the interleavings of the hand-offs between a member's threads with loom. The simulator cannot do this,
//! because it has no threads.
//!
//! `build.rs` supplies the product's source. Each file of models is compiled beside that source, and again beside a copy
//! with a planted bug.

#![expect(dead_code, reason = "the models call only the functions that synchronise threads")]

mod shims;

use std::process::{Command, exit};

macro_rules! subject {
    ($module:ident, $models:literal) => {
        mod $module {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($module), ".rs"));
            include!($models);
        }
    };
}

subject!(mailbox_real, "mailbox.rs");
subject!(mailbox_planted, "mailbox.rs");
subject!(reads_real, "reads.rs");
subject!(reads_planted, "reads.rs");
subject!(signal_real, "signal.rs");
subject!(signal_planted, "signal.rs");

mod revocations {
    include!(concat!(env!("OUT_DIR"), "/revocations_real.rs"));
}

/// `LOOM_MAX_PREEMPTIONS` overrides this.
const MAX_PREEMPTIONS: usize = 3;

fn explore(model: fn()) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(MAX_PREEMPTIONS);
    builder.check(model);
}

/// Repeats the calling test in a child process, because loom cannot unwind from a deadlock.
fn assert_finds(model: fn(), expected: &str) {
    const IS_CHILD: &str = "RETCD_PLANTED_MODEL";
    if std::env::var_os(IS_CHILD).is_some() {
        std::panic::set_hook(Box::new(|panic| {
            eprintln!("{panic}");
            exit(1);
        }));
        return explore(model);
    }

    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", std::thread::current().name().unwrap()])
        .env(IS_CHILD, "1")
        .output()
        .unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains(expected), "the planted bug was not found: {message}");
}

#[test]
fn the_mailbox_loses_no_wake_up() {
    explore(mailbox_real::two_senders_and_a_stand_in);
    explore(mailbox_real::the_deadline_passes_during_a_loan);
    explore(mailbox_real::an_item_is_left_for_the_deadline);
    explore(mailbox_real::the_last_sender_leaves);
}

#[test]
fn a_planted_lost_wake_up_in_the_mailbox_is_found() {
    assert_finds(mailbox_planted::the_deadline_passes_during_a_loan, "deadlock");
}

#[test]
fn reads_lose_no_wake_up() {
    explore(reads_real::an_index_is_confirmed_while_it_is_applied);
    explore(reads_real::a_read_joins_while_a_round_ends);
}

#[test]
fn a_planted_lost_wake_up_of_a_read_is_found() {
    assert_finds(reads_planted::an_index_is_confirmed_while_it_is_applied, "lost wake-up");
}

#[test]
fn signals_lose_no_wake_up() {
    explore(signal_real::a_signal_is_raised_twice);
    explore(signal_real::a_signal_is_raised_in_two_batches);
}

#[test]
fn a_planted_lost_wake_up_of_a_signal_is_found() {
    assert_finds(signal_planted::a_signal_is_raised_in_two_batches, "lost wake-up");
}
