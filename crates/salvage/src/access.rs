//! Decides whether authentication is enabled in the new member. Damage must not open a protected cluster to everyone,
//! so authentication is enabled unless the files show that it was disabled.
//!
//! With [`Method::ReplayAll`], the users and roles come from replaying a complete WAL. With the other methods, they come
//! from the damaged database. An *offline change* is one by `etcdutl auth`, which writes no WAL entry, so a replay lacks it.

use auth::AuthStore;
use backend::{Backend, BucketId, Change, schema};

use crate::database::{AUTH_BUCKETS, RootSource};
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
    report_offline_changes(evidence, method, stored, &store, report);

    if let Some(reason) = reason_to_lock(evidence, method, &store) {
        report.add(Finding::doubt(Code::AuthLost, reason));
        lock(&store, backend)?;
        return Ok(Auth::Locked);
    }

    let database = &evidence.database;
    let is_damaged =
        !database.has_complete_auth() || AUTH_BUCKETS.iter().any(|bucket| database.fails_checksum(*bucket));
    if method != Method::ReplayAll && is_damaged {
        report.add(Finding::doubt(
            Code::AuthLost,
            "the list of users or roles is damaged, so some may be lost",
        ));
    }
    Ok(if store.is_enabled() { Auth::Enabled } else { Auth::Disabled })
}

/// Returns why the new member needs authentication enabled as a precaution, or a new root user.
fn reason_to_lock(evidence: &Evidence, method: Method, store: &AuthStore) -> Option<&'static str> {
    let has_root =
        store.user(auth::ROOT).is_some_and(|root| root.roles.iter().any(|role| role == auth::ROOT));

    if store.is_enabled() && !has_root {
        Some("the root user is lost or damaged, and was created again; other users and roles may be lost")
    } else if !store.is_enabled() && method != Method::ReplayAll && may_have_been_enabled(evidence, store) {
        Some(
            "it is unknown whether authentication was enabled, so it is enabled in the new member; users and roles \
             may be lost",
        )
    } else {
        None
    }
}

/// Reports the signs that `etcdutl auth` has made a change which the new database, with the users in `store`, lacks.
fn report_offline_changes(
    evidence: &Evidence,
    method: Method,
    stored: &AuthStore,
    store: &AuthStore,
    report: &mut Report,
) {
    let is_same = store.is_enabled() == stored.is_enabled()
        && store.users().eq(stored.users())
        && store.roles().eq(stored.roles());
    if method == Method::ReplayAll && evidence.database.has_complete_auth() && !is_same {
        report.add(Finding::doubt(
            Code::FilesDisagree,
            "the database and the WAL disagree about authentication, users or roles, and the WAL was used; if you ran \
             `etcdutl auth reset-root` or `etcdutl auth disable` on the old member, run it on the new one too",
        ));
    }

    if may_lack_offline_change(evidence, method, store) {
        report.add(Finding::doubt(
            Code::UnverifiedRequests,
            "`etcdutl auth` may have been run on this member, and the WAL does not record it: later changes to users and \
             roles may be missing, and so may the writes that depended on them",
        ));
    }
}

/// Returns whether the files suggest a change by `etcdutl auth` that `store` lacks.
fn may_lack_offline_change(evidence: &Evidence, method: Method, store: &AuthStore) -> bool {
    let Evidence { database, survey, offline_auth_revision, .. } = evidence;
    if offline_auth_revision.is_some_and(|recorded| recorded > store.revision()) {
        return true;
    }
    if method != Method::ReplayAll {
        return false;
    }

    // A replay knows no offline change. The database confirms its result up to this entry, or not at all (0).
    let confirmed = if database.has_complete_auth() { database.applied() } else { 0 };
    let has_unconfirmed_record = offline_auth_revision.is_some() && confirmed == 0;
    // The replay refuses such a change, but it succeeded if authentication had been disabled offline.
    let has_anonymous_change = survey.last_anonymous_auth_change.is_some_and(|index| index > confirmed);
    has_unconfirmed_record || (store.is_enabled() && has_anonymous_change)
}

/// Returns whether there is reason to doubt `store`, in which authentication is disabled.
fn may_have_been_enabled(evidence: &Evidence, store: &AuthStore) -> bool {
    let Evidence { database, log, survey, .. } = evidence;
    let last_switch = survey.auth_switches.last();
    // A root page that was found by a search may be of any age.
    let may_be_outdated =
        database.root == RootSource::Search && database.history.reattached > 0 && !log.has_segments();
    let is_setting_lost = !database.is_complete(BucketId::Auth) || database.fails_checksum(BucketId::Auth);
    let was_enabled_last = last_switch.is_some_and(|switch| switch.enables);
    // A login needs authentication to be enabled.
    let has_later_login =
        survey.last_login.is_some_and(|login| last_switch.is_none_or(|switch| login > switch.index));
    // A request has seen more changes to users and roles than `store` has. A new cluster is at auth revision 1.
    let lacks_changes = survey.highest_auth_revision > store.revision().max(1);

    is_setting_lost || was_enabled_last || has_later_login || lacks_changes || may_be_outdated
}

/// Enables authentication, and creates whatever is missing of the root user and role. A new root user has no password.
fn lock(store: &AuthStore, backend: &Backend) -> Result<(), Error> {
    let new_root =
        || auth::User { name: auth::ROOT.into(), no_password: Some(true), ..auth::User::default() };
    let mut root = store.user(auth::ROOT).cloned().unwrap_or_else(new_root);
    root.roles.push(auth::ROOT.into());
    root.roles.sort();
    root.roles.dedup();
    let role = auth::Role { name: auth::ROOT.into(), permissions: Vec::new() };
    let changes = vec![
        Change::put(BucketId::AuthUsers, auth::ROOT, root.encode()),
        Change::put(BucketId::AuthRoles, auth::ROOT, store.role(auth::ROOT).unwrap_or(&role).encode()),
        Change::put(BucketId::Auth, schema::AUTH_ENABLED, auth::encode_enabled(true)),
        Change::put(BucketId::Auth, schema::AUTH_REVISION, auth::encode_revision(store.revision().max(1))),
    ];
    commit(backend, changes)
}
