//! The Top service, which only retcd has. It reports this member's traffic and space from [`crate::top`].
//!
//! All methods require the root role, because key prefixes and user names are confidential. They need no leader, and
//! they are not counted in the traffic that they report.

use std::sync::Arc;
use std::time::Duration;

use proto::retcdpb as pb;
use proto::retcdpb::top_traffic_request::Grouping;
use tokio::sync::oneshot;

use super::access;
use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::Member;
use crate::top::{self, Accounting};

/// Up to this many watchers are counted exactly. Beyond that, the counts are estimated from a sample of this size.
const SAMPLED_WATCHERS: usize = 4096;
/// How long to wait for the watch hub's sample. After that, the traffic is reported without watches.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time that a call waits for a scan.
const MAX_SCAN_WAIT: Duration = Duration::from_secs(60);

/// Handles `Top.Traffic`.
pub async fn traffic<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TopTrafficRequest,
) -> Result<pb::TopTrafficResponse, Error> {
    let request = pb::TopReportRequest { traffic: Some(request) };
    Ok(report(member, context, request).await?.traffic.unwrap_or_default())
}

/// Handles `Top.Report`.
pub(super) async fn report<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TopReportRequest,
) -> Result<pb::TopReportResponse, Error> {
    let request = request.traffic.unwrap_or_default();
    let accounting = authorize(member, context).await?;
    if Grouping::try_from(request.by).is_err() {
        return Err(Status::new(Code::InvalidArgument, format!("unknown grouping {}", request.by)).into());
    }
    if request.wait {
        accounting.wait_for_flush().await;
    }
    let watchers = async {
        let (sender, sample) = oneshot::channel();
        member.hub().sample_watchers(SAMPLED_WATCHERS, move |sample| drop(sender.send(sample)));
        tokio::time::timeout(SAMPLE_TIMEOUT, sample).await.ok()?.ok()
    };

    let mut response = accounting.traffic(request, watchers).await?;
    let traffic = response.traffic.get_or_insert_default();
    traffic.member_id = member.config().member_id.0;
    traffic.has_leader = member.raft().leader.is_some();
    Ok(response)
}

/// Handles `Top.Space`.
pub async fn space<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::TopSpaceRequest,
) -> Result<pb::TopSpaceResponse, Error> {
    let accounting = authorize(member, context).await?;
    let wait = MAX_SCAN_WAIT.min(Duration::from_millis(request.wait_ms.into()));
    Ok(pb::TopSpaceResponse {
        member_id: member.config().member_id.0,
        quota_bytes: u64::try_from(member.shared().quota().reported_bytes()).unwrap_or(0),
        ..accounting.space(member.store(), wait).await?
    })
}

async fn authorize<'a, M: Member>(
    member: &'a M,
    context: &CallContext,
) -> Result<&'a Arc<Accounting>, Error> {
    access::administrate(member, context).await?;
    top::note_exempt();
    member
        .accounting()
        .ok_or_else(|| Status::new(Code::Unimplemented, "this server does no accounting").into())
}
