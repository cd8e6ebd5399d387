//! The Cluster service: MemberAdd, MemberRemove, MemberUpdate, MemberPromote and MemberList.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/member.go`.

use membership::{ConfChange, parse_urls};
use proto::etcdserverpb as pb;
use types::MemberId;

use super::access;
use crate::error::Error;
use crate::grpc::CallContext;
use crate::member::{Headers, Member};

/// Handles `Cluster.MemberAdd`. The member ID is derived from the peer URLs and the current time in seconds.
pub async fn member_add<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, Error> {
    let urls = checked(&request.peer_ur_ls)?;
    let id = membership::member_id(&urls, "", Some(member.unix_seconds()));
    let added = membership::Member { is_learner: request.is_learner, ..membership::Member::new(id, urls) };
    change(member, context, ConfChange::Add(added.clone())).await?;
    Ok(pb::MemberAddResponse {
        header: Some(member.header_at(0)),
        member: Some(added.to_proto()),
        members: members(member),
    })
}

/// Handles `Cluster.MemberRemove`.
pub async fn member_remove<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Error> {
    change(member, context, ConfChange::Remove(MemberId(request.id))).await?;
    Ok(pb::MemberRemoveResponse { header: Some(member.header_at(0)), members: members(member) })
}

/// Handles `Cluster.MemberUpdate`, which changes a member's peer URLs.
pub async fn member_update<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Error> {
    let mut updated = membership::Member::new(MemberId(request.id), checked(&request.peer_ur_ls)?);
    access::administrate(member, context).await?;

    // Older etcd releases store this flag. If they took a learner for a voter, they alone would reject its promotion. This
    // member may not have applied an acknowledged addition or promotion yet.
    member.read_index().await?;
    updated.is_learner = member.shared().cluster().member(updated.id).is_some_and(|known| known.is_learner);

    member.change_members(ConfChange::UpdatePeerUrls(updated), context.token()).await?;
    Ok(pb::MemberUpdateResponse { header: Some(member.header_at(0)), members: members(member) })
}

/// Handles `Cluster.MemberPromote`, which turns a learner into a voting member.
pub async fn member_promote<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Error> {
    change(member, context, ConfChange::Promote(MemberId(request.id))).await?;
    Ok(pb::MemberPromoteResponse { header: Some(member.header_at(0)), members: members(member) })
}

/// Handles `Cluster.MemberList`. Members are sorted by ID, and the response header has no revision.
pub async fn member_list<M: Member>(
    member: &M,
    context: &CallContext,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Error> {
    if request.linearizable {
        member.read_index().await?;
    }
    access::require(member, context).await?;
    Ok(pb::MemberListResponse { header: Some(member.header_at(0)), members: members(member) })
}

/// Applies a membership change, which requires the root role.
async fn change<M: Member>(member: &M, context: &CallContext, change: ConfChange) -> Result<(), Error> {
    access::administrate(member, context).await?;
    member.change_members(change, context.token()).await
}

fn members<M: Member>(member: &M) -> Vec<pb::Member> {
    apply::members::list(&member.shared().cluster())
}

fn checked(urls: &[String]) -> Result<Vec<String>, Error> {
    parse_urls(urls).map_err(|_| Error::MemberBadUrls)
}
