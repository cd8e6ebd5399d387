//! The parts of the workload that run on a schedule, so that their outages are those of the cluster and not of a client.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Release;
use std::time::{Duration, Instant};

use bench::wire::Channel;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{PREFIX, Plan, Shared, connect, perform, renew, within};
use crate::linearizability::{Call, Op};

/// The number of writers that share the rate.
const WRITERS: u32 = 10;
/// This exceeds the servers' own timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn writers(plan: &Plan) -> usize {
    WRITERS.min(plan.scheduled_puts_per_second) as usize
}

/// Sends its share of the scheduled puts to one member, and moves to the next one when a put fails.
pub(super) async fn writer(shared: &Shared, client: usize) -> Vec<Call> {
    let plan = &shared.plan;
    let period = Duration::from_secs(writers(plan) as u64) / plan.scheduled_puts_per_second;
    let mut schedule = tokio::time::interval(period);
    let mut calls = Vec::new();
    let mut pending = FuturesUnordered::new();
    let mut member_index = client;

    while !shared.stopped() {
        let member = shared.member(member_index);
        member_index += 1;
        let Some(channel) = connect(&member).await else { continue };

        while !shared.stopped() {
            tokio::select! {
                _ = schedule.tick() => {
                    let number = (calls.len() + pending.len()) as u64;
                    pending.push(put(shared, client, number, member.clone(), channel.clone()));
                }
                Some(call) = pending.next() => {
                    let has_member_failed = call.answer.is_err() && call.member == member;
                    calls.push(call);
                    if has_member_failed {
                        break;
                    }
                }
            }
        }
    }

    calls.extend(pending.collect::<Vec<_>>().await);
    shared.busy.fetch_sub(1, Release);
    calls
}

async fn put(shared: &Shared, client: usize, number: u64, member: String, channel: Channel) -> Call {
    let op = Op::Put {
        key: format!("{PREFIX}{:02}", number % shared.plan.keys).into(),
        value: format!("{client}-{number}").into(),
    };

    let called = shared.now();
    let answer = within(TIMEOUT, perform(&channel, &member, &op)).await;
    if answer.is_ok() {
        shared.note_write(&member);
    }

    let answer = answer.map_err(|status| status.to_string());
    Call { client, member, op, called, returned: shared.now(), answer }
}

/// Renews [`Plan::kept_lease`] through every member, until the watchers stop. Returns whether it has expired.
///
/// No renewal waits for another one, because an etcd leader that lags fails those that are forwarded to it.
pub(super) async fn keeper(shared: &Shared) -> bool {
    let Some(lease) = shared.plan.kept_lease else { return false };
    let renew_on = |member: String| async move { within(TIMEOUT, renew(&member, lease)).await };
    let mut schedule = tokio::time::interval(RENEW_INTERVAL);
    let mut pending = FuturesUnordered::new();
    let mut acknowledged = Instant::now();

    while shared.last.borrow().is_none() {
        tokio::select! {
            _ = schedule.tick() => {
                let members = shared.members.lock().unwrap_or_else(PoisonError::into_inner).clone();
                pending.extend(members.into_iter().map(&renew_on));
            }
            Some(answer) = pending.next() => match answer {
                Ok(1..) => acknowledged = Instant::now(),
                Ok(_) => {
                    eprintln!("the lease expired {:?} after its last renewal", acknowledged.elapsed());
                    return true;
                }
                Err(_) => {}
            }
        }
    }
    false
}
