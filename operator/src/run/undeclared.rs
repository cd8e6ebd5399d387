//! Deletes the users and roles that were removed from `spec.auth`, also after a restore has brought them back.
//!
//! Ownership is stored with the data, in *marks*. They are roles without permissions:
//!
//! | | Is declared | Is reported |
//! |---|---|---|
//! | A user | It has the role `retcd.io/managed` | It has the role `retcd.io/unconfirmed` |
//! | A role | The role `retcd.io/managed/NAME` exists | The role `retcd.io/unconfirmed/NAME` exists |
//!
//! Root is marked last, which shows that all others are. Data from before release 0.9.0 has no marks for users, and data
//! from before 0.10.0 none for roles. There the operator knows only the names in its status, and it reports any other
//! name in restored data, because that may be a removed one.
//!
//! Without `status.accounts`, a mark may come from another cluster, or from before `spec.auth` was removed. Such users and
//! roles are only reported.

use std::collections::BTreeMap;

use client::Client;
use client::proto::etcdserverpb as pb;

use super::accounts::{ROOT, add_role, failed, has_same_data, tolerate};
use super::secrets::Missing;
use crate::api::{Accounts, EtcdCluster};
use crate::plan::report::Problem;

/// The mark of what comes from `spec.auth`.
pub(super) const MANAGED: &str = "retcd.io/managed";
/// The mark of what is reported.
const UNCONFIRMED: &str = "retcd.io/unconfirmed";

#[derive(Clone, Copy)]
pub(super) enum Kind {
    User,
    Role,
}

#[derive(Clone, Copy)]
struct Marks {
    is_managed: bool,
    is_unconfirmed: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Delete,
    Keep,
    Report,
}

/// What is known about the data in which the users or roles are.
struct Evidence<'a> {
    kind: Kind,
    applied: &'a Accounts,
    wanted: &'a Accounts,
    has_marks: bool,
    is_restored: bool,
}

impl Evidence<'_> {
    fn judge(&self, name: &String, marks: Marks) -> Verdict {
        let is_same_data = has_same_data(self.applied, self.wanted);

        let was_declared = if is_same_data {
            self.kind.is_in(self.applied, name)
        } else {
            !self.has_marks && self.kind.unmarked(self.wanted).contains(name)
        };
        let has_unknown_origin = self.is_restored && !is_same_data && !self.has_marks;

        let has_applied_accounts = !self.applied.from.is_empty();

        if (marks.is_managed && has_applied_accounts) || was_declared {
            Verdict::Delete
        } else if marks.is_managed || marks.is_unconfirmed || has_unknown_origin {
            Verdict::Report
        } else {
            Verdict::Keep
        }
    }
}

/// Deletes the undeclared users or roles that came from `spec.auth`. Returns those of which that is unknown.
pub(super) async fn delete_removed(
    client: &Client,
    kind: Kind,
    applied: &Accounts,
    wanted: &Accounts,
    is_restored: bool,
) -> Result<Vec<String>, Missing> {
    let mut found = kind.list(client).await?;
    let has_marks = found.remove(ROOT).is_some_and(|marks| marks.is_managed);
    let evidence = Evidence { kind, applied, wanted, has_marks, is_restored };
    found.retain(|name, _| !kind.is_in(wanted, name));

    let mut unconfirmed = Vec::new();
    for (name, marks) in found {
        match evidence.judge(&name, marks) {
            Verdict::Delete => kind.delete(client, &name).await?,
            Verdict::Report => {
                kind.mark_unconfirmed(client, &name).await?;
                unconfirmed.push(name);
            }
            Verdict::Keep => {}
        }
    }

    if let Kind::Role = kind {
        delete_unused_marks(client).await?;
    }
    Ok(unconfirmed)
}

/// Returns those of the `reported` users or roles that have been neither deleted nor confirmed since.
pub(super) async fn still_unconfirmed(
    client: &Client,
    kind: Kind,
    reported: &[String],
) -> Result<Vec<String>, Missing> {
    if reported.is_empty() {
        return Ok(Vec::new());
    }

    let found = kind.list(client).await?;
    let is_unconfirmed = |name: &&String| found.get(*name).is_some_and(|marks| marks.is_unconfirmed);
    Ok(reported.iter().filter(is_unconfirmed).cloned().collect())
}

/// Records in the data that a role is declared.
pub(super) async fn mark_role(client: &Client, role: &str) -> Result<(), Missing> {
    add_role(client, &format!("{MANAGED}/{role}")).await
}

impl Kind {
    fn is_in(self, accounts: &Accounts, name: &String) -> bool {
        match self {
            Self::User => accounts.users.contains_key(name),
            Self::Role => accounts.roles.contains(name),
        }
    }

    fn unmarked(self, accounts: &Accounts) -> &[String] {
        let names = match self {
            Self::User => &accounts.unmarked_users,
            Self::Role => &accounts.unmarked_roles,
        };
        names.as_deref().unwrap_or_default()
    }

    /// Returns the users, or the roles that are not marks themselves.
    async fn list(self, client: &Client) -> Result<BTreeMap<String, Marks>, Missing> {
        let mut found = BTreeMap::new();
        match self {
            Self::User => {
                for user in client.call(pb::AuthUserListRequest {}).await.map_err(failed)?.users {
                    let roles = roles_of(client, &user).await?;
                    found.insert(user, Marks::new(|mark| roles.iter().any(|role| role == mark)));
                }
            }
            Self::Role => {
                let roles = all_roles(client).await?;
                let is_mark =
                    |role: &str| role == MANAGED || role == UNCONFIRMED || marked_role(role).is_some();

                for role in roles.iter().filter(|role| !is_mark(role)) {
                    found.insert(role.clone(), Marks::new(|mark| roles.contains(&format!("{mark}/{role}"))));
                }
            }
        }
        Ok(found)
    }

    async fn delete(self, client: &Client, name: &str) -> Result<(), Missing> {
        match self {
            Self::User => {
                let request = pb::AuthUserDeleteRequest { name: name.to_owned() };
                tolerate(client.call(request).await, &["user name not found"])
            }
            Self::Role => delete_role(client, name).await,
        }
    }

    async fn mark_unconfirmed(self, client: &Client, name: &str) -> Result<(), Missing> {
        match self {
            Self::User => {
                add_role(client, UNCONFIRMED).await?;
                let request =
                    pb::AuthUserGrantRoleRequest { user: name.to_owned(), role: UNCONFIRMED.to_owned() };
                client.call(request).await.map_err(failed)?;

                let request =
                    pb::AuthUserRevokeRoleRequest { name: name.to_owned(), role: MANAGED.to_owned() };
                tolerate(client.call(request).await, &["role is not granted to the user"])
            }
            Self::Role => {
                add_role(client, &format!("{UNCONFIRMED}/{name}")).await?;
                delete_role(client, &format!("{MANAGED}/{name}")).await
            }
        }
    }
}

impl Marks {
    fn new(has: impl Fn(&str) -> bool) -> Self {
        Self { is_managed: has(MANAGED), is_unconfirmed: has(UNCONFIRMED) }
    }
}

/// Returns the role that `mark` is about, if it is the mark of a role.
fn marked_role(mark: &str) -> Option<&str> {
    mark.strip_prefix(MANAGED).or_else(|| mark.strip_prefix(UNCONFIRMED))?.strip_prefix('/')
}

/// A mark that outlasted its role would apply to a later role of that name, which a user has created.
async fn delete_unused_marks(client: &Client) -> Result<(), Missing> {
    let roles = all_roles(client).await?;
    let is_unused =
        |mark: &&String| marked_role(mark).is_some_and(|marked| roles.iter().all(|role| role != marked));

    for mark in roles.iter().filter(is_unused) {
        delete_role(client, mark).await?;
    }
    Ok(())
}

async fn all_roles(client: &Client) -> Result<Vec<String>, Missing> {
    Ok(client.call(pb::AuthRoleListRequest {}).await.map_err(failed)?.roles)
}

async fn delete_role(client: &Client, role: &str) -> Result<(), Missing> {
    tolerate(client.call(pb::AuthRoleDeleteRequest { role: role.to_owned() }).await, &["role name not found"])
}

/// A user that does not exist has no roles.
async fn roles_of(client: &Client, user: &str) -> Result<Vec<String>, Missing> {
    match client.call(pb::AuthUserGetRequest { name: user.to_owned() }).await {
        Ok(found) => Ok(found.roles),
        Err(error) if error.is_server("user name not found") => Ok(Vec::new()),
        Err(error) => Err(failed(error)),
    }
}

pub(super) fn problems(cluster: &EtcdCluster) -> Vec<Problem> {
    let Some(accounts) = cluster.status.as_ref().and_then(|status| status.accounts.as_ref()) else {
        return Vec::new();
    };
    let Accounts { unconfirmed_users: users, unconfirmed_roles: roles, .. } = accounts;

    let mut problems = Vec::new();
    if !users.is_empty() {
        let message = format!(
            "The cluster has users that are not in spec.auth, and may have been removed from it: {users:?}. They can \
             log in. Next: as root, run `etcdctl user delete NAME` for each one that must not, and `etcdctl user \
             revoke-role NAME {UNCONFIRMED}` for each one that you keep"
        );
        problems.push(Problem { reason: "UnconfirmedUsers", message });
    }
    if !roles.is_empty() {
        let message = format!(
            "The cluster has roles that are not in spec.auth, and may have been removed from it: {roles:?}. Users that \
             are not in spec.auth can have them. Next: as root, run `etcdctl role delete NAME` for each one that no \
             user may have, and `etcdctl role delete {UNCONFIRMED}/NAME` for each one that you keep"
        );
        problems.push(Problem { reason: "UnconfirmedRoles", message });
    }
    problems
}
