//! Quotas for key prefixes: the admission of writes, and the Quota service, which only retcd has.
//!
//! Every put, deletion and transaction passes [`admit`] directly before it is proposed, so an error from it always means
//! that nothing was applied. [`apply::prefix_quotas`] makes the decision from this member's state. That state may lag,
//! so a write is refused only if it still exceeds a rule after a ReadIndex. Keys that were deleted through another
//! member, and limits that were raised there, thus take effect at once.
//!
//! Every refusal has the code `ResourceExhausted`. etcd's Go client, retcd's client and the proxy return it to their
//! caller without a retry, and the JSON gateway sends HTTP status 429.

use std::time::Duration;

use apply::Reply;
use apply::prefix_quotas::{Pace, Reservation, RuleReport, Verdict, protection};
use prefix_quota::Mode;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{InternalRaftRequest, TxnResponse};
use proto::retcdpb as pb;
use tokio::time::Instant;

use super::access;
use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::Member;

/// A write that waits for other writes' reservations asks again after a pause, which doubles between these bounds.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(64);
const DEFAULT_CHILDREN: u32 = 5;
const MAX_CHILDREN: u32 = 100;

/// Checks a request whose header names its user. The caller keeps the result until the request is answered, and then
/// passes it to [`settle`].
pub(super) async fn admit<M: Member>(
    member: &M,
    context: &CallContext,
    request: &InternalRaftRequest,
) -> Result<Reservation, Error> {
    let shared = member.shared();
    if shared.auth().is_enabled() && protection::reaches_rule_keys(request) {
        Box::pin(protect_rules(member, request)).await?;
    }

    // A caller without permission must not use up a write rate, not even until the applier has refused its request.
    let may_be_charged = !shared.prefix_quotas().limits_rate_of(member.store(), request)
        || protection::authorize(shared, request).is_ok();
    if may_be_charged && let Verdict::Admitted(reservation) = decide(member, request) {
        return Ok(reservation);
    }
    Box::pin(admit_near_limit(member, context, request)).await
}

fn decide<M: Member>(member: &M, request: &InternalRaftRequest) -> Verdict {
    let pace = || Pace { now: member.now(), max_request_bytes: member.config().max_request_bytes as u64 };
    member.shared().prefix_quotas().admit(member.store(), request, &pace)
}

/// Ends the reservation of an answered write. A write whose outcome is unknown stays charged to its write rates.
pub(super) fn settle(reservation: Reservation, outcome: Result<&Reply, &Error>) {
    reservation.settle(|| match outcome {
        Ok(Reply::Txn(response)) => !has_put(response),
        Ok(_) => false,
        Err(error) => matches!(
            error,
            Error::RequestTooLarge
                | Error::TooManyRequests
                | Error::NoSpace
                | Error::PermissionDenied
                | Error::LeaseNotFound
                | Error::KeyNotFound
        ),
    });
}

fn has_put(response: &TxnResponse) -> bool {
    response.responses.iter().any(|op| match &op.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseTxn(nested)) => has_put(nested),
        _ => false,
    })
}

/// Fails if a user other than root would change a rule key.
async fn protect_rules<M: Member>(member: &M, request: &InternalRaftRequest) -> Result<(), Error> {
    let shared = member.shared();
    if protection::is_from_root(shared, request) {
        return Ok(());
    }
    // A rule or a role may just have been added through another member.
    member.read_index().await?;
    if protection::is_from_root(shared, request) || !protection::changes_rule_keys(member.store(), request) {
        return Ok(());
    }
    protection::authorize(shared, request)?;
    Err(Error::PermissionDenied)
}

async fn admit_near_limit<M: Member>(
    member: &M,
    context: &CallContext,
    request: &InternalRaftRequest,
) -> Result<Reservation, Error> {
    let (shared, quotas) = (member.shared(), member.shared().prefix_quotas());
    let give_up = Instant::now() + member.config().request_timeout;
    let mut pause = FIRST_PAUSE;
    member.read_index().await?;
    // A caller without permission gets the error that it would get without rules, and so learns nothing about them.
    protection::authorize(shared, request)?;
    loop {
        if context.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Status::deadline_exceeded().into());
        }
        match decide(member, request) {
            Verdict::Admitted(reservation) => return Ok(reservation),
            Verdict::Refused(refusal) => {
                let status = Status::new(Code::ResourceExhausted, refusal.to_string());
                quotas.record_refusal(refusal);
                return Err(status.into());
            }
            Verdict::Contended if Instant::now() >= give_up => return Err(Error::TooManyRequests),
            Verdict::Contended => tokio::time::sleep(pause).await,
        }
        pause = LONGEST_PAUSE.min(2 * pause);
    }
}

/// Handles `Quota.List`, which requires the root role.
pub async fn list<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::QuotaListRequest,
) -> Result<pb::QuotaListResponse, Error> {
    access::administrate(member, context).await?;
    // `etcdctl top` calls this every second.
    crate::top::note_exempt();
    if !request.serializable {
        member.read_index().await?;
    }
    let max_children = match request.max_children {
        0 => DEFAULT_CHILDREN,
        wanted => wanted.min(MAX_CHILDREN),
    };
    let report = member.shared().prefix_quotas().report(member.store(), max_children as usize);
    let unreadable = report.ignored.unreadable.into_iter();
    Ok(pb::QuotaListResponse {
        member_id: member.config().member_id.0,
        revision: report.revision,
        rules: report.rules.into_iter().map(rule_message).collect(),
        unreadable: unreadable
            .map(|(key, reason)| pb::QuotaUnreadableRule { key: key.into(), reason })
            .collect(),
        excess_rules: report.ignored.excess,
        limits_write_rates: true,
    })
}

fn rule_message(report: RuleReport) -> pb::QuotaRule {
    let RuleReport { rule, total, is_counting, children, refused, warned, .. } = report;
    let children = children.into_iter().map(|(prefix, usage)| pb::QuotaChild {
        prefix: prefix.into(),
        keys: usage.keys,
        bytes: usage.bytes,
    });
    pb::QuotaRule {
        prefix: rule.prefix.into(),
        max_keys: rule.max_keys,
        max_bytes: rule.max_bytes,
        write_rate: rule.write_rate,
        each_child: rule.each_child,
        warn_only: rule.mode == Mode::Warn,
        keys: total.keys,
        bytes: total.bytes,
        counting: is_counting,
        children: children.collect(),
        refused,
        warned,
    }
}
