//! The State service, which only retcd has. It returns the member's account of its own state.

use proto::retcdpb as pb;

use super::{access, maintenance};
use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::Member;

/// Health checks fail once a WAL write has been pending for this many election timeouts.
const STALLED_AFTER_ELECTIONS: u32 = 5;

/// Handles `State.Report`.
pub(super) async fn report<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::StateReportRequest,
) -> Result<pb::StateReportResponse, Error> {
    maintenance::authorize_status(member, context).await?;
    let is_root = access::administrate(member, context).await.is_ok();

    let report = member.report(request.with_rollback && is_root).await;
    let mut report =
        report.ok_or_else(|| Status::new(Code::Unimplemented, "this server does not report its state"))?;
    report.backup = is_root.then(|| pb::member_report::Backup { is_enabled: member.backups().is_some() });

    Ok(pb::StateReportResponse { report: Some(report) })
}

/// Describes a stall of the WAL that has lasted long enough to take the member out of a load balancer.
pub(crate) fn stall(member: &impl Member) -> Option<String> {
    let age = member.pending_write_age();
    (age > member.config().election_timeout * STALLED_AFTER_ELECTIONS)
        .then(|| format!("the disk of this member is stalled: a WAL write has been pending for {age:.1?}"))
}
