//! Decides whether authentication is enabled in the new member. Damage must not open a protected cluster to everyone,
//! so authentication is enabled unless the files show that it was disabled.

use auth::AuthStore;
use backend::{Backend, BucketId, Change, schema};

use crate::database::RootSource;
use crate::output::commit;
use crate::report::{Auth, Code, Finding, Report};
use crate::{Error, Evidence, Method};

/// Enables authentication if necessary, and reports lost users and roles. `stored` holds the users and roles of the
/// damaged database, with the later entries applied.
pub fn settle(
    evidence: &Evidence,
    method: Method,
    stored: &AuthStore,
    backend: &Backend,
    report: &mut Report,
) -> Result<Auth, Error> {
    let store = apply::restore::auth(&backend.view())?;
    let is_complete = evidence.database.has_complete_auth();
    let mut doubt = |code, text| report.add(Finding::doubt(code, text));
    let is_same = store.is_enabled() == stored.is_enabled()
        && store.users().eq(stored.users())
        && store.roles().eq(stored.roles());
    if method == Method::ReplayAll && is_complete && !is_same {
        doubt(
            Code::FilesDisagree,
            "the database and the WAL disagree about authentication, users or roles, and the WAL was used; if you ran \
             `etcdutl auth reset-root` or `etcdutl auth disable` on the old member, run it on the new one too",
        );
    }
    if may_lack_offline_change(evidence, method, &store) {
        doubt(
            Code::UnverifiedRequests,
            "`etcdutl auth` may have been run on this member, and the WAL does not record it: later changes to users and \
             roles may be missing, and so may the writes that depended on them",
        );
    }

    let has_root =
        store.user(auth::ROOT).is_some_and(|root| root.roles.iter().any(|role| role == auth::ROOT));
    if store.is_enabled() && !has_root {
        doubt(
            Code::AuthLost,
            "the root user is lost or damaged, and was created again; other users and roles may be lost",
        );
    } else if !store.is_enabled() && method != Method::ReplayAll && may_have_been_enabled(evidence, &store) {
        doubt(
            Code::AuthLost,
            "it is unknown whether authentication was enabled, so it is enabled in the new member; users and roles \
             may be lost",
        );
    } else {
        if method != Method::ReplayAll && !is_complete {
            doubt(Code::AuthLost, "the list of users or roles is damaged, so some may be lost");
        }
        return Ok(if store.is_enabled() { Auth::Enabled } else { Auth::Disabled });
    }
    lock(&store, backend)?;
    Ok(Auth::Locked)
}

/// Returns whether the files suggest a change by `etcdutl auth` that `store` lacks.
fn may_lack_offline_change(evidence: &Evidence, method: Method, store: &AuthStore) -> bool {
    let Evidence { database, survey, offline_auth_revision, .. } = evidence;
    let confirmed = if database.has_complete_auth() { database.applied() } else { 0 };
    let is_unconfirmed = (offline_auth_revision.is_some() && confirmed == 0)
        || (store.is_enabled() && survey.last_anonymous_auth_change > Some(confirmed));
    *offline_auth_revision > Some(store.revision()) || (method == Method::ReplayAll && is_unconfirmed)
}

/// Returns whether there is reason to doubt `store`, in which authentication is disabled.
fn may_have_been_enabled(evidence: &Evidence, store: &AuthStore) -> bool {
    let Evidence { database, log, survey, .. } = evidence;
    let (switched, enables) = survey.auth_switches.last().copied().unwrap_or_default();
    // A root page that was found by a search may be of any age.
    let may_be_outdated =
        database.root == RootSource::Search && database.history.reattached > 0 && !log.has_segments();
    !database.is_complete(BucketId::Auth)
        || enables
        || survey.last_login > switched
        || survey.highest_auth_revision > store.revision().max(1)
        || may_be_outdated
}

/// Enables authentication, and creates whatever is missing of the root user and role. A new root user has no password.
fn lock(store: &AuthStore, backend: &Backend) -> Result<(), Error> {
    let new_root =
        || auth::User { name: auth::ROOT.to_owned(), no_password: Some(true), ..auth::User::default() };
    let mut root = store.user(auth::ROOT).cloned().unwrap_or_else(new_root);
    root.roles.push(auth::ROOT.to_owned());
    root.roles.sort();
    root.roles.dedup();
    let role = auth::Role { name: auth::ROOT.to_owned(), permissions: Vec::new() };
    let changes = vec![
        Change::put(BucketId::AuthUsers, auth::ROOT, root.encode()),
        Change::put(BucketId::AuthRoles, auth::ROOT, store.role(auth::ROOT).unwrap_or(&role).encode()),
        Change::put(BucketId::Auth, schema::AUTH_ENABLED, auth::encode_enabled(true)),
        Change::put(BucketId::Auth, schema::AUTH_REVISION, auth::encode_revision(store.revision().max(1))),
    ];
    commit(backend, changes)
}
