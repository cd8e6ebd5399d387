//! Deletes the users that were removed from `spec.auth`, also after a restore has brought them back.
//!
//! Ownership is stored with the data: each declared user has the empty role [`MANAGED`]. Root gets it last, which shows
//! that all others have it. Data from before release 0.9.0 has no such marks. There the operator knows only the names in
//! its status, and it reports any other user of restored data, because that may be a removed one.
//!
//! Without `status.accounts`, a mark may come from another cluster, or from before `spec.auth` was removed. Such users are
//! only reported.

use client::Client;
use client::proto::etcdserverpb as pb;

use super::accounts::{ROOT, add_role, failed, has_same_data, tolerate};
use super::secrets::Missing;
use crate::api::{Accounts, EtcdCluster};
use crate::plan::report::Problem;

/// The role of the users that come from `spec.auth`. It has no permissions.
pub(super) const MANAGED: &str = "retcd.io/managed";
/// The role of the users that are reported. It has no permissions.
const UNCONFIRMED: &str = "retcd.io/unconfirmed";

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Delete,
    Keep,
    Report,
}

/// What is known about the data in which the users are.
struct Evidence<'a> {
    applied: &'a Accounts,
    wanted: &'a Accounts,
    has_marks: bool,
    is_restored: bool,
}

impl Evidence<'_> {
    fn judge(&self, user: &str, roles: &[String]) -> Verdict {
        let has_role = |role: &str| roles.iter().any(|own| own == role);
        let is_same_data = has_same_data(self.applied, self.wanted);

        let was_declared = if is_same_data {
            self.applied.users.contains_key(user)
        } else {
            !self.has_marks && self.wanted.unmarked_users.iter().flatten().any(|known| known == user)
        };
        let has_unknown_origin = self.is_restored && !is_same_data && !self.has_marks;

        let has_applied_accounts = !self.applied.from.is_empty();

        if (has_role(MANAGED) && has_applied_accounts) || was_declared {
            Verdict::Delete
        } else if has_role(MANAGED) || has_role(UNCONFIRMED) || has_unknown_origin {
            Verdict::Report
        } else {
            Verdict::Keep
        }
    }
}

/// Deletes the undeclared users that came from `spec.auth`. Returns those of which that is unknown.
pub(super) async fn delete_removed(
    client: &Client,
    applied: &Accounts,
    wanted: &Accounts,
    is_restored: bool,
) -> Result<Vec<String>, Missing> {
    let has_marks = roles_of(client, ROOT).await?.iter().any(|role| role == MANAGED);
    let evidence = Evidence { applied, wanted, has_marks, is_restored };
    let mut users = client.call(pb::AuthUserListRequest {}).await.map_err(failed)?.users;
    users.retain(|user| !wanted.users.contains_key(user));

    let mut unconfirmed = Vec::new();
    for user in users {
        match evidence.judge(&user, &roles_of(client, &user).await?) {
            Verdict::Delete => {
                let request = pb::AuthUserDeleteRequest { name: user };
                tolerate(client.call(request).await, &["user name not found"])?;
            }
            Verdict::Report => {
                add_role(client, UNCONFIRMED).await?;
                let request =
                    pb::AuthUserGrantRoleRequest { user: user.clone(), role: UNCONFIRMED.to_owned() };
                client.call(request).await.map_err(failed)?;

                let request = pb::AuthUserRevokeRoleRequest { name: user.clone(), role: MANAGED.to_owned() };
                tolerate(client.call(request).await, &["role is not granted to the user"])?;
                unconfirmed.push(user);
            }
            Verdict::Keep => {}
        }
    }
    Ok(unconfirmed)
}

/// Returns those of the reported `users` that have been neither deleted nor confirmed since.
pub(super) async fn still_unconfirmed(client: &Client, users: &[String]) -> Result<Vec<String>, Missing> {
    let mut unconfirmed = Vec::new();
    for user in users {
        if roles_of(client, user).await?.iter().any(|role| role == UNCONFIRMED) {
            unconfirmed.push(user.clone());
        }
    }
    Ok(unconfirmed)
}

/// A user that does not exist has no roles.
async fn roles_of(client: &Client, user: &str) -> Result<Vec<String>, Missing> {
    match client.call(pb::AuthUserGetRequest { name: user.to_owned() }).await {
        Ok(found) => Ok(found.roles),
        Err(error) if error.is_server("user name not found") => Ok(Vec::new()),
        Err(error) => Err(failed(error)),
    }
}

pub(super) fn problem(cluster: &EtcdCluster) -> Option<Problem> {
    let users = &cluster.status.as_ref()?.accounts.as_ref()?.unconfirmed_users;
    if users.is_empty() {
        return None;
    }

    let message = format!(
        "The cluster has users that are not in spec.auth, and may have been removed from it: {users:?}. They can \
         log in. Next: as root, run `etcdctl user delete NAME` for each one that must not, and `etcdctl user revoke-role \
         NAME {UNCONFIRMED}` for each one that you keep"
    );
    Some(Problem { reason: "UnconfirmedUsers", message })
}
