//! Applies the users and roles of `spec.auth`.
//!
//! The status records what was applied, with the resource versions of the Secrets. Members are contacted only after a
//! change, and a password is set only when its Secret has changed. After a restore the data holds older accounts, so
//! everything is applied again, and no restored password stays valid. `undeclared` decides which users and roles are
//! deleted.

use std::collections::{BTreeMap, BTreeSet};

use client::proto::authpb;
use client::proto::etcdserverpb as pb;
use client::{Client, Error};
use kube::ResourceExt as _;

use super::Failed;
use super::context::Operator;
use super::secrets::{
    Missing, Then, applied_password_secret, make_root_password, random_password, read, read_own,
    value_with_version, version, write,
};
use super::undeclared::{self, Kind, MANAGED};
use crate::api::{Access, Accounts, Auth, EtcdCluster, Permission, Role, names};
use crate::objects::fingerprint;
use crate::plan::report::Problem;

pub(super) const ROOT: &str = "root";
/// A key in the Secret in which the operator keeps the applied root password. After authentication was disabled, this
/// key holds the cluster epoch in which that happened.
const ENDED: &str = "endedInEpoch";

fn root_secret(cluster: &EtcdCluster) -> Option<String> {
    let given = cluster.spec.auth.as_ref().map(|auth| auth.root_secret.clone());
    match given {
        Some(given) => Some(given.unwrap_or_else(|| names::root_secret(&cluster.name_any()))),
        // `spec.auth` was removed, but authentication may still be enabled in etcd. Use the Secret that the status
        // records.
        None => cluster.status.as_ref()?.accounts.as_ref().map(|accounts| accounts.root_secret.clone()),
    }
}

/// Returns the candidates for the password of root: the one that was applied last, then the desired one.
pub async fn root_password(
    operator: &Operator,
    cluster: &EtcdCluster,
) -> Result<Option<Vec<String>>, Failed> {
    let mut found = Vec::from_iter(last_password(operator, cluster).await?);
    if let Some(secret) = root_secret(cluster) {
        let wanted = read(operator, cluster, &secret).await?;
        found.extend(wanted.and_then(|wanted| wanted.get("password").cloned()));
    }

    found.dedup();
    Ok(if found.is_empty() { None } else { Some(found) })
}

/// Returns the root password that the operator applied last. It may have been applied to an earlier cluster with the
/// same name, whose PVCs this cluster reuses.
async fn last_password(operator: &Operator, cluster: &EtcdCluster) -> Result<Option<String>, Failed> {
    let secret = applied_password_secret(&cluster.name_any());
    // Check the watch cache first. Most clusters have no such Secret, so this usually saves a request to the API
    // server.
    if version(operator, cluster, &secret).is_none() {
        return Ok(None);
    }
    let contents = read_own(operator, cluster, &secret).await?;
    Ok(contents.and_then(|contents| contents.get("password").cloned()))
}

/// Returns whether data from `epoch` may contain users that the operator created. If it does not, any users in the data
/// were created by hand and must be kept.
pub async fn may_have_managed_users(
    operator: &Operator,
    cluster: &EtcdCluster,
    epoch: i32,
) -> Result<bool, Failed> {
    // A user has enabled authentication again since.
    if cluster.status.as_ref().is_some_and(|status| status.manual_auth_epoch.is_some()) {
        return Ok(false);
    }

    let secret = applied_password_secret(&cluster.name_any());
    if version(operator, cluster, &secret).is_none() {
        return Ok(false);
    }
    let Some(contents) = read_own(operator, cluster, &secret).await? else { return Ok(false) };
    let ended = contents.get(ENDED).and_then(|ended| ended.parse::<i32>().ok());
    Ok(contents.contains_key("password") || ended.is_some_and(|ended| epoch < ended))
}

/// Returns the new value of `status.manualAuthEpoch`.
pub fn manual_auth_epoch(cluster: &EtcdCluster, is_enabled: Option<bool>) -> Option<i32> {
    let status =
        cluster.status.as_ref().filter(|status| cluster.spec.auth.is_none() && status.accounts.is_none())?;
    match is_enabled {
        Some(true) => Some(status.epoch),
        // Within one epoch, only a user can have disabled it.
        Some(false) => status.manual_auth_epoch.filter(|epoch| *epoch < status.epoch),
        None => status.manual_auth_epoch,
    }
}

/// Reports that a restore has disabled authentication that was enabled without `spec.auth`.
pub fn lost_authentication(cluster: &EtcdCluster, is_enabled: Option<bool>) -> Option<Problem> {
    let text = "Authentication is disabled, because the restored data is from before it was enabled. Next: create the \
                users and run `etcdctl auth enable` again, or set spec.auth";
    let is_lost = is_enabled == Some(false) && manual_auth_epoch(cluster, is_enabled).is_some();
    is_lost.then(|| Problem { reason: "AuthenticationLost", message: text.to_owned() })
}

/// Reports that the members require a login for which the operator has no password.
pub fn missing_password() -> Problem {
    let text = "Authentication is enabled, and the operator cannot log in. Next: set spec.auth.rootSecret to a Secret \
                with the password of root";
    Problem { reason: "MembersRefuse", message: text.to_owned() }
}

/// What [`settle`] has done.
pub(super) enum AccountsOutcome {
    /// The cluster ID is not known yet.
    NotYet,
    Unchanged,
    /// The undeclared users and roles are deleted and restored passwords are replaced, but a Secret is missing. Without
    /// any password for root, nothing else is applied.
    Incomplete(Problem),
    /// `spec.auth` was removed, so authentication was disabled.
    Disabled,
    /// The new value of `status.accounts`.
    Applied(Accounts),
}

impl AccountsOutcome {
    /// Returns whether the operator has done all that it can, and has recorded that. One user's missing Secret must not
    /// keep all others from a recovered cluster.
    pub(super) fn admits_clients(&self) -> bool {
        matches!(self, Self::Unchanged | Self::Incomplete(_))
    }
}

/// How the operator logs in as root.
#[derive(Clone, Copy)]
pub(super) enum Login {
    Certificate,
    Password,
}

/// Applies the declared users and roles.
pub(super) async fn settle(
    operator: &Operator,
    cluster: &EtcdCluster,
    client: &Client,
    login: Login,
) -> Result<AccountsOutcome, Missing> {
    let status = cluster.status.clone().unwrap_or_default();
    let own_secret = applied_password_secret(&cluster.name_any());
    let Some(auth) = &cluster.spec.auth else {
        if status.accounts.is_none() && last_password(operator, cluster).await?.is_none() {
            return Ok(AccountsOutcome::Unchanged);
        }
        tolerate(client.call(pb::AuthDisableRequest {}).await, &["authentication is not enabled"])?;
        let data = [(ENDED.to_owned(), status.epoch.to_string())].into();
        write(operator, cluster, (&own_secret, "Opaque", Then::Stays), data).await?;
        return Ok(AccountsOutcome::Disabled);
    };

    // The cluster ID is part of the fingerprint computed below. It appears in the status shortly after the cluster
    // first serves; until then, do nothing.
    let Some(cluster_id) = &status.cluster_id else { return Ok(AccountsOutcome::NotYet) };
    if auth.root_secret.is_none() {
        make_root_password(operator, cluster).await?;
    }

    let root_secret = root_secret(cluster).unwrap_or_default();
    let applied = status.accounts.unwrap_or_default();
    let unmarked_users =
        applied.unmarked_users.clone().unwrap_or_else(|| applied.users.keys().cloned().collect());
    let unmarked_roles = applied.unmarked_roles.clone().unwrap_or_else(|| applied.roles.clone());

    let mut passwords = BTreeMap::new();
    let mut missing_password = None;
    let mut wanted = Accounts {
        from: accounts_fingerprint(auth, status.epoch, cluster_id),
        root_secret: root_secret.clone(),
        users: BTreeMap::new(),
        roles: auth.roles.iter().map(|role| role.name.clone()).collect(),
        unmarked_users: Some(unmarked_users),
        unmarked_roles: Some(unmarked_roles),
        unconfirmed_users: undeclared::still_unconfirmed(client, Kind::User, &applied.unconfirmed_users)
            .await?,
        unconfirmed_roles: undeclared::still_unconfirmed(client, Kind::Role, &applied.unconfirmed_roles)
            .await?,
    };
    // In any other case, a missing Secret must not lock out a user that works.
    let has_restored_passwords = status.awaits_accounts && !has_same_data(&applied, &wanted);

    let users = auth.users.iter().map(|user| (user.name.as_str(), &user.password_secret));
    for (user, secret) in users.chain([(ROOT, &root_secret)]) {
        let version = match value_with_version(operator, cluster, secret, "password").await {
            Ok((password, version)) => {
                passwords.insert(user.to_owned(), password);
                version
            }
            Err(Missing::Problem(problem)) => {
                if has_restored_passwords
                    && let Some(password) = interim_password(operator, cluster, user, login).await?
                {
                    passwords.insert(user.to_owned(), password);
                }
                missing_password.get_or_insert(problem);
                Default::default()
            }
            Err(failed) => return Err(failed),
        };
        wanted.users.insert(user.to_owned(), version);
    }

    if applied == wanted {
        return Ok(missing_password.map_or(AccountsOutcome::Unchanged, AccountsOutcome::Incomplete));
    }

    // This comes first, because a removed user may have a leaked password.
    let is_restored = status.epoch > 1 || cluster.spec.restore.is_some();
    wanted.unconfirmed_users =
        undeclared::delete_removed(client, Kind::User, &applied, &wanted, is_restored).await?;

    if let Some(problem) = missing_password.filter(|_| !passwords.contains_key(ROOT)) {
        // Otherwise a removed role stays until its users can get the role that replaces it.
        if !has_same_data(&applied, &wanted) {
            undeclared::delete_removed(client, Kind::Role, &applied, &wanted, is_restored).await?;
        }
        // Clients are admitted next, and later nothing shows that these passwords were restored.
        if has_restored_passwords {
            replace_passwords(client, &passwords).await?;

            // Authentication cannot be enabled yet, and until then every client would have root's access.
            if !client.call(pb::AuthStatusRequest {}).await.map_err(failed)?.enabled {
                return Err(Missing::Problem(problem));
            }
        }
        return Ok(AccountsOutcome::Incomplete(problem));
    }

    wanted.unconfirmed_roles =
        apply_accounts(client, auth, &passwords, &applied, &wanted, is_restored).await?;
    let password = passwords.remove(ROOT).unwrap_or_default();
    let data = [("password".to_owned(), password)].into();
    write(operator, cluster, (&own_secret, "Opaque", Then::Stays), data).await?;
    Ok(AccountsOutcome::Applied(wanted))
}

/// Returns what replaces a restored password, which may have leaked, until the user's Secret exists. No client gets the
/// random one. Root gets the last applied one, with which the operator logs in, and a random one only if that cannot
/// lock the operator out.
async fn interim_password(
    operator: &Operator,
    cluster: &EtcdCluster,
    user: &str,
    login: Login,
) -> Result<Option<String>, Failed> {
    if user != ROOT {
        return random_password().map(Some);
    }

    match (last_password(operator, cluster).await?, login) {
        (None, Login::Certificate) => random_password().map(Some),
        (last, _) => Ok(last),
    }
}

/// Sets the passwords of those users that exist.
async fn replace_passwords(client: &Client, passwords: &BTreeMap<String, String>) -> Result<(), Missing> {
    let existing = client.call(pb::AuthUserListRequest {}).await.map_err(failed)?.users;

    for (user, password) in passwords.iter().filter(|(user, _)| existing.contains(user)) {
        set_password(client, user, password).await?;
    }
    Ok(())
}

/// Returns the fingerprint of `auth`, a dash, and the fingerprint of the data: its epoch and cluster ID. A restore
/// changes the second part.
fn accounts_fingerprint(auth: &Auth, epoch: i32, cluster_id: &str) -> String {
    let declared = serde_json::to_vec(auth).unwrap_or_default();
    let data_fingerprint = fingerprint(&[&epoch.to_le_bytes(), cluster_id.as_bytes()]);
    format!("{}-{data_fingerprint}", fingerprint(&[&declared]))
}

/// Returns whether no restore or promotion lies between the two.
pub(super) fn has_same_data(applied: &Accounts, wanted: &Accounts) -> bool {
    applied.from.split('-').nth(1) == wanted.from.split('-').nth(1)
}

/// Returns whether the user's password in etcd may differ from the desired one.
fn needs_password(user: &str, applied: &Accounts, wanted: &Accounts) -> bool {
    !has_same_data(applied, wanted) || applied.users.get(user) != wanted.users.get(user)
}

/// Returns the roles to report.
async fn apply_accounts(
    client: &Client,
    auth: &Auth,
    passwords: &BTreeMap<String, String>,
    applied: &Accounts,
    wanted: &Accounts,
    is_restored: bool,
) -> Result<Vec<String>, Missing> {
    apply_roles(client, &auth.roles).await?;
    for user in auth.users.iter().map(|user| user.name.as_str()).filter(|user| *user != ROOT) {
        let password = passwords.get(user).map(String::as_str);
        let existed = apply_user(client, user, password, &roles_of(auth, user)).await?;
        if let Some(password) = password.filter(|_| existed && needs_password(user, applied, wanted)) {
            set_password(client, user, password).await?;
        }
    }

    let unconfirmed_roles =
        undeclared::delete_removed(client, Kind::Role, applied, wanted, is_restored).await?;
    undeclared::mark_role(client, ROOT).await?;

    let password = passwords.get(ROOT).map(String::as_str).unwrap_or_default();
    let existed = apply_user(client, ROOT, Some(password), &roles_of(auth, ROOT)).await?;
    client.call(pb::AuthEnableRequest {}).await.map_err(failed)?;
    // Change the password of root last, because that invalidates the operator's own auth token.
    if existed && needs_password(ROOT, applied, wanted) {
        set_password(client, ROOT, password).await?;
    }
    Ok(unconfirmed_roles)
}

fn roles_of(auth: &Auth, user: &str) -> BTreeSet<String> {
    if user == ROOT {
        return BTreeSet::from([ROOT, MANAGED].map(str::to_owned));
    }
    let declared = auth.users.iter().find(|declared| declared.name == user);
    let roles = declared.into_iter().flat_map(|declared| declared.roles.iter().cloned());
    roles.chain([MANAGED.to_owned()]).collect()
}

/// Creates a user or updates its roles. Returns whether the user already existed; the password of an existing user is
/// not changed here, and no user is created without one.
async fn apply_user(
    client: &Client,
    name: &str,
    password: Option<&str>,
    roles: &BTreeSet<String>,
) -> Result<bool, Missing> {
    let name = name.to_owned();
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let known = match client.call(request).await {
        Ok(user) => Some(user.roles.into_iter().collect()),
        Err(error) if error.is_server("user name not found") => {
            let Some(password) = password else { return Ok(false) };
            let options = Some(authpb::UserAddOptions { no_password: false });
            let (name, password) = (name.clone(), password.to_owned());
            let request = pb::AuthUserAddRequest { name, password, options, hashed_password: String::new() };
            client.call(request).await.map_err(failed)?;
            None
        }
        Err(error) => return Err(failed(error)),
    };
    let existed = known.is_some();
    let has: BTreeSet<String> = known.unwrap_or_default();
    for role in roles.difference(&has) {
        let request = pb::AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() };
        client.call(request).await.map_err(failed)?;
    }
    for role in has.difference(roles) {
        let request = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
        client.call(request).await.map_err(failed)?;
    }
    Ok(existed)
}

async fn set_password(client: &Client, name: &str, password: &str) -> Result<(), Missing> {
    let (name, password) = (name.to_owned(), password.to_owned());
    let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
    client.call(request).await.map(drop).map_err(failed)
}

pub(super) async fn add_role(client: &Client, name: &str) -> Result<(), Missing> {
    tolerate(
        client.call(pb::AuthRoleAddRequest { name: name.to_owned() }).await,
        &["role name already exists"],
    )
}

async fn apply_roles(client: &Client, roles: &[Role]) -> Result<(), Missing> {
    add_role(client, ROOT).await?;
    add_role(client, MANAGED).await?;

    for role in roles {
        let name = role.name.clone();
        undeclared::mark_role(client, &name).await?;

        let mut has = match client.call(pb::AuthRoleGetRequest { role: name.clone() }).await {
            Ok(role) => role.perm,
            Err(error) if error.is_server("role name not found") => {
                client.call(pb::AuthRoleAddRequest { name: name.clone() }).await.map_err(failed)?;
                Vec::new()
            }
            Err(error) => return Err(failed(error)),
        };
        let wanted: Vec<_> = role.permissions.iter().map(permission).collect();
        while let Some(old) = has.iter().find(|old| must_revoke(old, &has, &wanted)).cloned() {
            has.retain(|other| !is_same_range(other, &old));
            let (role, key, range_end) = (name.clone(), old.key, old.range_end);
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            client.call(request).await.map_err(failed)?;
        }
        for new in wanted.into_iter().filter(|new| !has.contains(new)) {
            let request = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(new) };
            client.call(request).await.map_err(failed)?;
        }
    }
    Ok(())
}

/// A grant replaces the access to a range only if no other range begins at the same key. Otherwise it may add an entry.
fn must_revoke(old: &authpb::Permission, has: &[authpb::Permission], wanted: &[authpb::Permission]) -> bool {
    let shares_key = has.iter().any(|other| other != old && other.key == old.key)
        || wanted.iter().any(|new| new.key == old.key && !is_same_range(old, new));
    let is_replaced = !shares_key && wanted.iter().any(|new| is_same_range(old, new));

    !wanted.contains(old) && !is_replaced
}

fn is_same_range(one: &authpb::Permission, other: &authpb::Permission) -> bool {
    one.key == other.key && one.range_end == other.range_end
}

fn permission(declared: &Permission) -> authpb::Permission {
    let (key, range_end) = match (&declared.prefix, &declared.key, &declared.range_end) {
        (Some(prefix), _, _) => client::internal::with_prefix(prefix.clone()),
        (None, key, end) => (key.clone().unwrap_or_default().into(), end.clone().unwrap_or_default().into()),
    };
    let access = match declared.access {
        Access::Read => authpb::permission::Type::Read,
        Access::Write => authpb::permission::Type::Write,
        Access::ReadWrite => authpb::permission::Type::Readwrite,
    };
    authpb::Permission { perm_type: access as i32, key, range_end }
}

/// Ignores errors which mean that the desired state is already reached.
pub(super) fn tolerate<T>(answer: Result<T, Error>, texts: &[&str]) -> Result<(), Missing> {
    match answer {
        Err(error) if !texts.iter().any(|text| error.is_server(text)) => Err(failed(error)),
        _ => Ok(()),
    }
}

pub(super) fn failed(error: Error) -> Missing {
    Missing::Failed(Failed::Other(format!("cannot apply users and roles: {error}")))
}

#[cfg(test)]
mod tests {
    use client::Options;

    use super::super::fake_member::FakeMember;
    use super::*;

    #[test]
    fn after_a_restore_every_password_is_set_again() {
        let auth = Auth::default();
        let users: BTreeMap<_, _> = [("alice".to_owned(), "1".to_owned())].into();
        let made = |epoch, id| Accounts {
            from: accounts_fingerprint(&auth, epoch, id),
            users: users.clone(),
            ..Accounts::default()
        };
        let applied = made(1, "a");
        assert!(!needs_password("alice", &applied, &made(1, "a")));
        assert!(
            needs_password("alice", &applied, &made(2, "a"))
                && needs_password("alice", &applied, &made(1, "b"))
        );
        assert_ne!(applied, made(2, "a"));
    }

    #[test]
    fn authentication_that_a_restore_has_disabled_is_reported() {
        for (epoch, is_enabled, is_lost) in
            [(2, Some(false), true), (1, Some(false), false), (2, Some(true), false), (2, None, false)]
        {
            let cluster = serde_json::json!({"metadata": {}, "spec": {}, "status": {"epoch": epoch, "manualAuthEpoch": 1}});
            let cluster = serde_json::from_value(cluster).expect("a cluster");
            assert_eq!(lost_authentication(&cluster, is_enabled).is_some(), is_lost);
        }
    }

    /// A password change invalidates the login, so any later request would be refused.
    #[tokio::test]
    async fn root_gets_its_new_password_last() {
        let member = FakeMember::new(|_, _| Ok(Vec::new())).await;
        let client = Client::connect(Options::new([&member.url])).await.expect("a client");
        let passwords = ["alice", "root", "zoe"].map(|user| (user.to_owned(), format!("of {user}"))).into();
        let wanted = Accounts { from: "spec-life".to_owned(), ..Accounts::default() };
        let made =
            apply_accounts(&client, &Auth::default(), &passwords, &Accounts::default(), &wanted, false).await;
        assert!(made.is_ok());
        let calls = member.calls();
        assert_eq!(calls[calls.len() - 2..], ["AuthEnable", "UserChangePassword"]);
        let last: pb::AuthUserChangePasswordRequest = member.last("UserChangePassword");
        assert_eq!((last.name.as_str(), last.password.as_str()), ("root", "of root"));
    }

    #[test]
    fn lowered_access_is_revoked_if_another_range_begins_at_its_key() {
        let entry = |kind: &str, access: &str| {
            permission(&serde_json::from_value(serde_json::json!({kind: "/app", "access": access})).unwrap())
        };
        let has = [entry("prefix", "ReadWrite"), entry("key", "Read")];
        let wanted = [entry("prefix", "Read"), entry("key", "Read")];

        assert!(must_revoke(&has[0], &has, &wanted));
        assert!(!must_revoke(&has[1], &has, &wanted));
        assert!(!must_revoke(&has[0], &has[..1], &wanted[..1]));
    }

    #[test]
    fn a_prefix_is_a_range_and_an_empty_one_is_everything() {
        let check = |declared: serde_json::Value, key: &'static [u8], end: &'static [u8]| {
            let permission = permission(&serde_json::from_value(declared).expect("a permission"));
            assert_eq!((&permission.key[..], &permission.range_end[..]), (key, end));
        };
        check(serde_json::json!({"access": "Read", "prefix": "/app/"}), b"/app/", b"/app0");
        check(serde_json::json!({"access": "Read", "prefix": ""}), b"\0", b"\0");
        check(serde_json::json!({"access": "Write", "key": "a"}), b"a", b"");
        check(serde_json::json!({"access": "Write", "key": "a", "rangeEnd": "c"}), b"a", b"c");
    }
}
