//! The parts of the workload that run on a schedule, so that their outages are those of the cluster and not of a client.

use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use bench::wire::Channel;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{PREFIX, Plan, RETRY_PAUSE, Shared, connect, perform, renew, within};
use crate::linearizability::{Call, Op};

/// The number of writers that share the rate.
const WRITERS: u32 = 10;
/// This exceeds the servers' own timeout.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);
/// This is short, because the keeper may have to try several members without a leader before the lease expires.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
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
    let answer = within(PUT_TIMEOUT, perform(&channel, &member, &op)).await;
    if answer.is_ok() {
        shared.note_write(&member);
    }

    let answer = answer.map_err(|status| status.to_string());
    Call { client, member, op, called, returned: shared.now(), answer }
}

/// Renews [`Plan::kept_lease`] through each member in turn, until the watchers stop. Returns whether it has expired.
pub(super) async fn keeper(shared: &Shared) -> bool {
    let Some(lease) = shared.plan.kept_lease else { return false };

    for member_index in (0..).take_while(|_| shared.last.borrow().is_none()) {
        match within(RENEW_TIMEOUT, renew(&shared.member(member_index), lease)).await {
            Ok(ttl) if ttl <= 0 => return true,
            Ok(_) => tokio::time::sleep(RENEW_INTERVAL).await,
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
    false
}
