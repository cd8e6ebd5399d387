//! The parts of the workload that run on a schedule, so that their outages are those of the cluster and not of a client.

use std::sync::atomic::Ordering::Release;
use std::time::{Duration, Instant};

use bench::wire::{Channel, Status};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb::{StatusRequest, StatusResponse};

use super::{PREFIX, Plan, RETRY_PAUSE, Shared, connect, method, perform, renew, within};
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

/// Renews [`Plan::kept_lease`] until the watchers stop. Returns whether it has expired.
///
/// Like a real client, it stays with one member until a renewal fails. It also leaves a member that leads, so that
/// renewals are forwarded.
pub(super) async fn keeper(shared: &Shared) -> bool {
    let Some(lease) = shared.plan.kept_lease else { return false };
    let mut member_index = 0;
    let mut acknowledged = Instant::now();

    while shared.last.borrow().is_none() {
        let member = shared.member(member_index);
        match within(RENEW_TIMEOUT, renew(&member, lease)).await {
            Ok(1..) => {
                acknowledged = Instant::now();
                let (is_leader, ()) =
                    tokio::join!(within(RENEW_INTERVAL, leads(&member)), tokio::time::sleep(RENEW_INTERVAL));
                member_index += usize::from(matches!(is_leader, Ok(true)));
            }
            Ok(_) => {
                eprintln!("the lease expired {:?} after its last renewal", acknowledged.elapsed());
                return true;
            }
            Err(status) => {
                member_index += 1;
                if acknowledged.elapsed() > 2 * RENEW_TIMEOUT {
                    eprintln!("a renewal through {member} failed: {status}");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
    false
}

async fn leads(member: &str) -> Result<bool, Status> {
    let channel = Channel::connect(member).await?;
    let status: StatusResponse =
        channel.call(&method(member, "Maintenance/Status"), &StatusRequest {}).await?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}
