//! Login, the facts about the current user, and the lists of users and roles.

use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::BackupStatusRequest;
use client::{Credentials, prefix_end};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use web::{Caller, Refusal};

use super::overview::cluster_name;
use crate::Console;
use crate::permissions::{Permissions, span_of};
use crate::sessions::Connection;
use crate::wire::Span;

/// The maximum number of users, and of roles, that are listed. Each needs its own request.
const MAX_LISTED: usize = 500;

#[derive(Deserialize)]
pub struct Login {
    name: String,
    password: String,
}

/// Logs the session in as an etcd user.
pub async fn login(console: &Console, caller: &Caller, login: Login) -> Result<Value, Refusal> {
    if login.name.is_empty() || login.password.is_empty() {
        return Err(Refusal::new("login", "Enter a user name and a password."));
    }
    console.sessions.login(caller, login.name, login.password).await?;
    hello(console, caller).await
}

/// Returns the facts that the page needs before it can render. An unreachable cluster is reported in `problem`, not as
/// an error.
pub async fn hello(console: &Console, caller: &Caller) -> Result<Value, Refusal> {
    let settings = &console.settings;
    let mut facts = json!({
        "command": settings.command,
        "endpoints": settings.access.options.endpoints,
        "name": console.name,
        "readOnly": settings.read_only,
        "user": null,
        "authentication": null,
        "backups": false,
        "archive": console.archive.is_some(),
        "spans": [],
        "writable": [],
        "logoutNotice": console.sessions.logout_notice(caller),
        "problem": null,
    });
    let looked = async {
        let connection = console.sessions.connection(caller).await?;
        let authentication = match authentication(&connection).await {
            // Without a leader, the authentication status is unknown, but members still serve serializable reads.
            Err(refusal) if refusal.code == "no-leader" => None,
            known => Some(known?),
        };
        let permissions = match authentication {
            Some(true) => Permissions::read(&connection).await?,
            // The page asks again when the cluster has a leader.
            Some(false) | None => Permissions::unrestricted(),
        };
        let (backups, members) = tokio::join!(
            connection.ask_briefly(BackupStatusRequest {}),
            connection.ask_briefly(pb::MemberListRequest { linearizable: false })
        );
        Ok::<_, Refusal>((connection, authentication, permissions, backups.is_ok(), members.ok()))
    };
    match looked.await {
        Ok((connection, authentication, permissions, backups, members)) => {
            if let (None, Some(list)) = (&console.name, members) {
                let names: Vec<_> = list.members.iter().map(|member| member.name.as_str()).collect();
                facts["name"] =
                    json!(cluster_name(&names, list.header.map_or(0, |header| header.cluster_id)));
            }
            let has_identity = authentication != Some(false);
            // Add `--user` to the displayed etcdctl commands only after a password login. `--user` makes etcdctl prompt
            // for a password, which a user identified by a client certificate does not have.
            if let (Credentials::Password { name, .. }, true) =
                (&connection.options.credentials, has_identity)
            {
                facts["command"] = json!([&settings.command[..], &[format!("--user={name}")]].concat());
            }
            facts["user"] = json!(connection.user().filter(|_| has_identity));
            facts["backups"] = json!(backups);
            facts["authentication"] = json!(authentication);
            facts["spans"] = permissions.readable.iter().map(shown).collect();
            if !settings.read_only {
                facts["writable"] = permissions.writable.iter().map(shown).collect();
            }
        }
        Err(refusal) => facts["problem"] = json!({ "code": refusal.code, "text": refusal.text }),
    }
    Ok(facts)
}

/// Returns whether authentication is enabled. Members before 3.5 lack the AuthStatus RPC. For them, authentication is
/// assumed to be disabled until a request is refused.
pub async fn authentication(connection: &Connection) -> Result<bool, Refusal> {
    match connection.ask_briefly(pb::AuthStatusRequest {}).await {
        Ok(status) => Ok(status.enabled),
        Err(refusal) if refusal.text.contains("Unimplemented") => Ok(false),
        // "Permission denied" can only occur if authentication is enabled, so it answers the question too.
        Err(refusal) if refusal.code == "denied" => Ok(true),
        Err(refusal) => Err(refusal),
    }
}

/// Serializes a key range, with a flag that tells whether it is a prefix.
pub fn shown(span: &Span) -> Value {
    let is_prefix = !span.from.0.is_empty() && prefix_end(&span.from.0) == span.to.0;
    json!({ "from": span.from, "to": span.to, "prefix": is_prefix })
}

/// Returns all users and roles for an administrator, and otherwise only the current user and their roles.
pub async fn people(connection: &Connection) -> Result<Value, Refusal> {
    let is_on = authentication(connection).await?;
    let (mut users, mut roles, is_listed) = match connection.ask(pb::AuthUserListRequest {}).await {
        Ok(answer) => (answer.users, connection.ask(pb::AuthRoleListRequest {}).await?.roles, true),
        Err(refusal) if refusal.code == "denied" => {
            (connection.user().into_iter().collect(), Vec::new(), false)
        }
        Err(refusal) => return Err(refusal),
    };
    let is_whole = is_listed && users.len() <= MAX_LISTED && roles.len() <= MAX_LISTED;
    users.truncate(MAX_LISTED);
    let asked = users.iter().map(|name| connection.ask(pb::AuthUserGetRequest { name: name.clone() }));
    let mut shown_users = Vec::new();
    for (name, user) in users.iter().zip(join_all(asked).await) {
        let user = user?;
        roles.extend(
            user.roles.iter().filter(|role| !is_whole && !roles.contains(role)).cloned().collect::<Vec<_>>(),
        );
        shown_users.push(json!({ "name": name, "roles": user.roles }));
    }
    roles.truncate(MAX_LISTED);
    let asked = roles.iter().map(|role| connection.ask(pb::AuthRoleGetRequest { role: role.clone() }));
    let mut shown_roles = Vec::new();
    for (name, role) in roles.iter().zip(join_all(asked).await) {
        let grants = role?.perm;
        let grants = grants.iter().map(|grant| {
            let kind = grant.perm_type().as_str_name().to_lowercase();
            json!({ "kind": kind, "span": shown(&span_of(grant)) })
        });
        shown_roles.push(json!({ "name": name, "grants": grants.collect::<Vec<_>>() }));
    }
    Ok(json!({ "on": is_on, "users": shown_users, "roles": shown_roles, "whole": is_whole }))
}
