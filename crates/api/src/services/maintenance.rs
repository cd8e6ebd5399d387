//! The Maintenance service: Alarm, Status, Defragment, Hash, HashKV, Snapshot, MoveLeader and Downgrade.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/maintenance.go`.

use std::time::Instant;

use apply::Reply;
use proto::etcdserverpb as pb;
use proto::membershippb::DowngradeInfoSetRequest;
use types::{CompatVersion, MemberId, Version};

use super::access;
use super::kv::{off_thread, unexpected};
pub use super::snapshot::snapshot;
use crate::error::Error;
use crate::grpc::{CallContext, Code, Status};
use crate::member::{Headers, Member, Work};

/// Handles `Maintenance.Alarm`. Even listing alarms goes through Raft.
pub async fn alarm<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::AlarmRequest,
) -> Result<pb::AlarmResponse, Error> {
    // An unknown action is rejected here, before it is proposed. In etcd, an unknown action crashes the process.
    match pb::alarm_request::AlarmAction::try_from(request.action) {
        Ok(pb::alarm_request::AlarmAction::Get) => access::require(member, context).await?,
        Ok(_) => access::administrate(member, context).await?,
        Err(_) => {
            access::administrate(member, context).await?;
            return Err(Error::UnknownMethod);
        }
    }
    if request.action == pb::alarm_request::AlarmAction::Activate as i32 {
        // An alarm of an unknown type would stop every member of etcd 3.5.
        if pb::AlarmType::try_from(request.alarm).is_err() {
            return Err(
                Status::new(Code::InvalidArgument, format!("unknown alarm type {}", request.alarm)).into()
            );
        }
        member.shared().record_manual_alarm();
    }
    let request = pb::InternalRaftRequest { alarm: Some(Box::new(request)), ..Default::default() };
    match access::propose(member, context, request).await? {
        Reply::Alarm(mut response) => {
            member.complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Requires the permissions that the emulated release requires for `Maintenance.Status`.
pub(super) async fn authorize_status<M: Member>(member: &M, context: &CallContext) -> Result<(), Error> {
    match member.config().compat {
        CompatVersion::V3_5 => access::administrate(member, context).await,
        _ => access::require(member, context).await,
    }
}

/// Handles `Maintenance.Status`.
pub async fn status<M: Member>(
    member: &M,
    context: &CallContext,
    _: pb::StatusRequest,
) -> Result<pb::StatusResponse, Error> {
    authorize_status(member, context).await?;
    let (config, raft) = (member.config(), member.raft());
    let mut errors = Vec::new();
    if raft.leader.is_none() {
        errors.push(Error::NoLeader.to_string());
    }
    if member.is_quarantined() {
        errors.push(super::quarantine::REASON.to_owned());
    }
    errors.extend(super::state::stall(member));
    let alarms = member.shared().alarms().list(pb::AlarmType::None as i32);
    errors.extend(alarms.iter().map(alarm_text));
    let mut response = pb::StatusResponse {
        header: Some(member.header()),
        version: config.compat.server_version().to_string(),
        db_size: member.backend().size_bytes() as i64,
        db_size_in_use: member.backend().size_in_use_bytes() as i64,
        leader: raft.leader.unwrap_or_default().0,
        raft_index: raft.commit_index,
        raft_applied_index: raft.applied_index,
        raft_term: raft.term,
        errors,
        is_learner: raft.is_learner,
        ..Default::default()
    };
    if config.compat >= CompatVersion::V3_6 {
        let cluster = member.shared().cluster();
        let downgrade = cluster.downgrade();
        response.storage_version =
            member.storage_version().map(|version| version.to_string()).unwrap_or_default();
        response.db_size_quota = member.shared().quota().reported_bytes();
        response.downgrade_info = Some(pb::DowngradeInfo {
            enabled: downgrade.enabled,
            target_version: downgrade.target_version.clone(),
        });
    }
    Ok(response)
}

/// Formats an alarm in the protobuf text format.
fn alarm_text(alarm: &pb::AlarmMember) -> String {
    let mut parts = Vec::new();
    if alarm.member_id != 0 {
        parts.push(format!("memberID:{}", alarm.member_id));
    }
    if alarm.alarm != 0 {
        let name = pb::AlarmType::try_from(alarm.alarm).map(|kind| kind.as_str_name().to_owned());
        parts.push(format!("alarm:{}", name.unwrap_or_else(|_| alarm.alarm.to_string())));
    }
    parts.join(" ")
}

/// Handles `Maintenance.Defragment`. The response has no header.
pub async fn defragment<M: Member>(
    member: &M,
    context: &CallContext,
    _: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, Error> {
    access::maintain(member, context).await?;
    member.defragment().await?;
    Ok(pb::DefragmentResponse::default())
}

/// Handles `Maintenance.Hash`.
pub async fn hash<M: Member>(
    member: &M,
    context: &CallContext,
    _: pb::HashRequest,
) -> Result<pb::HashResponse, Error> {
    access::maintain(member, context).await?;
    let backend = member.backend().clone();
    let start = Instant::now();
    let hash = off_thread(move || backend.hash()).await??;
    member.count_work(Work::Hash, start.elapsed());
    Ok(pb::HashResponse { header: Some(member.header()), hash })
}

/// Handles `Maintenance.HashKV`.
pub async fn hash_kv<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, Error> {
    access::maintain(member, context).await?;
    let store = member.store().clone();
    let start = Instant::now();
    let hash = off_thread(move || store.hash_kv(request.revision)).await??;
    member.count_work(Work::HashRevision, start.elapsed());
    let hash_revision = match member.config().compat {
        CompatVersion::V3_5 => 0,
        _ => hash.hash_revision,
    };
    Ok(pb::HashKvResponse {
        header: Some(member.header_at(hash.current_revision)),
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision,
    })
}

/// Handles `Maintenance.MoveLeader`. The response has no header.
pub async fn move_leader<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Error> {
    access::administrate(member, context).await?;
    let leader = member.raft().leader;
    if leader != Some(member.config().member_id) {
        return Err(Error::NotLeader);
    }
    let target = MemberId(request.target_id);
    match member.shared().cluster().member(target) {
        Some(member) if !member.is_learner => {}
        _ => return Err(Error::BadLeaderTransferee),
    }
    if leader != Some(target) {
        member.move_leader(target).await?;
    }
    Ok(pb::MoveLeaderResponse::default())
}

/// Handles `Maintenance.Downgrade`. Once a downgrade is enabled, the `server` crate carries it out on each member.
pub async fn downgrade<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, Error> {
    access::administrate(member, context).await?;
    use pb::downgrade_request::DowngradeAction;
    let action = DowngradeAction::try_from(request.action).map_err(|_| Error::UnknownMethod)?;
    let done = match action {
        DowngradeAction::Validate => validate_downgrade(member, &request.version).await.map(drop),
        DowngradeAction::Enable => enable_downgrade(member, &request.version).await,
        DowngradeAction::Cancel => cancel_downgrade(member).await,
    };
    if let Err(error) = done {
        match action {
            DowngradeAction::Validate => return Err(error),
            DowngradeAction::Enable => {
                tracing::warn!(error = %error, "reject downgrade request");
                return Err(error);
            }
            DowngradeAction::Cancel => {
                tracing::warn!(error = %error, "failed to cancel downgrade");
                // Since etcd 3.6, this error is only logged and the call succeeds.
                if member.config().compat == CompatVersion::V3_5 {
                    return Err(error);
                }
            }
        }
    }
    let current = member.shared().cluster().version().ok_or(Error::ClusterVersionUnavailable)?;
    let version = match member.config().compat {
        CompatVersion::V3_5 => current.to_string(),
        _ => format!("{}.{}", current.major, current.minor),
    };
    Ok(pb::DowngradeResponse { header: Some(member.header()), version })
}

/// Checks that the cluster can be downgraded to `target` now.
async fn validate_downgrade<M: Member>(member: &M, target: &str) -> Result<Version, Error> {
    let target = parse_target(target).ok_or(Error::WrongDowngradeVersionFormat)?;
    if member.shared().cluster().version().is_none() {
        return Err(Error::ClusterVersionUnavailable);
    }
    member.read_index().await?;
    let cluster = member.shared().cluster();
    let current = cluster.version().ok_or(Error::ClusterVersionUnavailable)?;
    if membership::allowed_downgrade_target(current).map(Version::without_patch) != Some(target) {
        return Err(Error::InvalidDowngradeTargetVersion);
    }
    if cluster.downgrade().enabled {
        return Err(Error::DowngradeInProcess);
    }
    Ok(target)
}

async fn enable_downgrade<M: Member>(member: &M, target: &str) -> Result<(), Error> {
    let target = validate_downgrade(member, target).await?;
    if target < Version::new(3, 5, 0) {
        let text = "etcdserver: a downgrade below 3.5 is not supported: etcd 3.5 members cannot restart while such a downgrade is enabled";
        return Err(Error::Other(text.to_owned()));
    }
    set_downgrade(member, DowngradeInfoSetRequest { enabled: true, ver: target.to_string() }).await
}

async fn cancel_downgrade<M: Member>(member: &M) -> Result<(), Error> {
    member.read_index().await?;
    if !member.shared().cluster().downgrade().enabled {
        return Err(Error::NoInflightDowngrade);
    }
    set_downgrade(member, DowngradeInfoSetRequest { enabled: false, ver: String::new() }).await
}

async fn set_downgrade<M: Member>(member: &M, job: DowngradeInfoSetRequest) -> Result<(), Error> {
    let request = pb::InternalRaftRequest { downgrade_info_set: Some(Box::new(job)), ..Default::default() };
    member.propose(request).await.map(drop)
}

/// Parses a version such as `3.6` or `3.6.0`. The patch number is ignored.
fn parse_target(text: &str) -> Option<Version> {
    let whole: Result<Version, _> = match text.bytes().filter(|byte| *byte == b'.').count() {
        1 => format!("{text}.0").parse(),
        _ => text.parse(),
    };
    whole.ok().map(Version::without_patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_print_as_protobuf_text() {
        let alarm = |member_id, alarm| alarm_text(&pb::AlarmMember { member_id, alarm });
        assert_eq!(alarm(123, 1), "memberID:123 alarm:NOSPACE");
        assert_eq!(alarm(0, 2), "alarm:CORRUPT");
        assert_eq!(alarm(5, 9), "memberID:5 alarm:9");
    }

    #[test]
    fn downgrade_targets() {
        assert_eq!(parse_target("3.6"), Some(Version::new(3, 6, 0)));
        assert_eq!(parse_target("3.6.9"), Some(Version::new(3, 6, 0)));
        for junk in ["", "3", "a.b", "3.6.x", "3.6.0.0"] {
            assert_eq!(parse_target(junk), None, "{junk}");
        }
    }
}
