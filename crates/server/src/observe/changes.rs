//! etcd's log records for changes of the membership, users and roles. Alerts match on their messages.
//!
//! **Source**: etcd `server/etcdserver/api/membership/cluster.go`, `server/etcdserver/server.go`, `server/auth/store.go`.

use apply::{Applied, ApplyError, FollowUp, RequestKind};
use auth::AuthError;
use membership::{Cluster, ConfChange, Link, ReconfigError};
use types::MemberId;

use crate::log::{self, Field, Level};

/// Logs an applied entry if it is a membership change. `before` and `after` are the membership around that entry.
pub(crate) fn log_conf_change(applied: &Applied, own: MemberId, before: &Cluster, after: &Cluster) {
    let Some(FollowUp::ConfChange { change }) = &applied.follow_up else { return };
    if let Err(error) = &applied.result {
        log::error!("Validation on configuration change failed", "shouldApplyV3" => true, "error" => error.to_string());
        return;
    }

    let Ok(change) = ConfChange::decode(change) else { return };
    let id = change.member_id();
    // After a restart, the membership already includes the changes that are replayed from the WAL.
    let is_replayed = applied.request.is_none() && before.member(id) == after.member(id);

    let mut fields: Vec<Field<'_>> = vec![("cluster-id", after.id().into()), ("local-member-id", own.into())];
    let (message, replayed_message) = match &change {
        ConfChange::Add(member) => {
            fields.push(("added-peer-id", id.into()));
            fields.push(("added-peer-peer-urls", (&member.peer_urls).into()));
            fields.push(("added-peer-is-learner", member.is_learner.into()));
            ("added member", "ignore already added member")
        }
        ConfChange::Promote(_) => {
            fields.push(("promoted-member-id", id.into()));
            ("promote member", "ignore already promoted member")
        }
        ConfChange::UpdatePeerUrls(member) => {
            fields.push(("updated-remote-peer-id", id.into()));
            fields.push(("updated-remote-peer-urls", (&member.peer_urls).into()));
            fields.push(("updated-remote-peer-is-learner", member.is_learner.into()));
            ("updated member", "ignored already updated member")
        }
        ConfChange::Remove(_) => {
            fields.push(("removed-remote-peer-id", id.into()));
            if let Some(member) = before.member(id) {
                fields.push(("removed-remote-peer-urls", (&member.peer_urls).into()));
                fields.push(("removed-remote-peer-is-learner", member.is_learner.into()));
            }
            ("removed member", "ignore already removed member")
        }
    };
    log::info(if is_replayed { replayed_message } else { message }, &fields);
}

/// Logs a membership change that `--strict-reconfig-check` has rejected.
pub(crate) fn log_rejected_conf_change(
    change: &ConfChange,
    reason: &ReconfigError,
    own: MemberId,
    cluster: &Cluster,
    link: impl Fn(MemberId) -> Link,
) {
    let id = change.member_id();
    let mut fields: Vec<Field<'_>> = vec![("local-member-id", own.into())];

    let (message, member_field) = match (change, reason) {
        (ConfChange::Add(_), ReconfigError::NotEnoughStarted) => {
            ("rejecting member add request; not enough healthy members", "requested-member-add")
        }
        (ConfChange::Add(_), ReconfigError::Unhealthy) => (
            "rejecting member add request; local member has not been connected to majority peers, reconfigure breaks \
             active quorum",
            "requested-member-add",
        ),
        (ConfChange::Remove(_), ReconfigError::NotEnoughStarted) => {
            ("rejecting member remove request; not enough healthy members", "requested-member-remove-id")
        }
        (ConfChange::Remove(_), ReconfigError::Unhealthy) => {
            let active = cluster.voters().filter(|voter| link(voter.id) == Link::Lasting).count();
            fields.push(("active-peers", active.into()));
            (
                "rejecting member remove request; local member has not been connected to all peers, reconfigure breaks \
                 active quorum",
                "requested-member-remove",
            )
        }
        // etcd names the field like this for a promotion too. An update is never rejected.
        (ConfChange::Promote(_) | ConfChange::UpdatePeerUrls(_), _) => {
            ("rejecting member promote request; not enough healthy members", "requested-member-remove-id")
        }
    };

    if matches!(reason, ReconfigError::NotEnoughStarted) {
        log_lost_quorum(change, own, cluster);
    }
    fields.push((member_field, id.into()));
    fields.push(("error", reason.to_string().into()));
    log::warn(message, &fields);
}

fn log_lost_quorum(change: &ConfChange, own: MemberId, cluster: &Cluster) {
    let others = || cluster.voters().filter(|voter| voter.id != change.member_id());
    let voters = others().count();
    let started = others().filter(|voter| voter.is_started()).count();

    let (verb, started, voters) = match change {
        ConfChange::Add(_) => ("add", started, voters + 1),
        ConfChange::Remove(_) => ("remove", started, voters),
        ConfChange::Promote(_) | ConfChange::UpdatePeerUrls(_) => ("promote", started + 1, voters + 1),
    };
    log::warn!(
        &format!("rejecting member {verb}; started member will be less than quorum"),
        "number-of-started-member" => started,
        "quorum" => types::quorum::size(voters),
        "cluster-id" => cluster.id(),
        "local-member-id" => own
    );
}

/// Logs a change of users or roles.
pub(crate) fn log_auth_change(note: &auth::Note) {
    let fields: Vec<Field<'_>> = note
        .fields
        .iter()
        .map(|(name, values)| match &values[..] {
            [value] if !name.ends_with("roles") => (*name, value.as_str().into()),
            values => (*name, values.into()),
        })
        .collect();

    let level =
        if note.message == "ignored grant role request to a user" { Level::Warn } else { Level::Info };
    log::log(level, note.message, &fields);
}

/// Logs a rejected entry if it tried to remove root while authentication is enabled.
pub(crate) fn log_rejected_auth_change(applied: &Applied) {
    if !matches!(applied.result, Err(ApplyError::Auth(AuthError::InvalidManagement))) {
        return;
    }

    match applied.kind {
        Some(RequestKind::AuthUserDelete) => {
            log::error!("cannot delete 'root' user", "user-name" => auth::ROOT)
        }
        Some(RequestKind::AuthRoleDelete) => {
            log::error!("cannot delete 'root' role", "role-name" => auth::ROOT)
        }
        Some(RequestKind::AuthUserRevokeRole) => {
            log::error!("'root' user cannot revoke 'root' role", "user-name" => auth::ROOT, "role-name" => auth::ROOT);
        }
        _ => {}
    }
}
