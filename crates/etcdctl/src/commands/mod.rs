//! The implementations of the commands, grouped by topic.

mod auth;
mod backup;
mod backup_status;
mod check;
pub mod console;
pub mod doctor;
mod endpoint;
pub mod import;
mod kv;
mod lease;
mod liveness;
mod lock;
mod member;
pub mod migration;
mod mirror;
pub mod offline;
mod program;
pub mod quota;
mod replace;
pub mod revert;
pub mod safe_to_stop;
mod safety;
mod scratch_dir;
mod signals;
mod snapshot;
pub mod top;
pub mod trial;
mod txn;
mod watch;

use crate::failure::Failure;
use crate::session::Session;

/// A parsed etcdctl command line.
pub type Invocation = cli::Invocation<Run>;

/// Identifies the command to run; see [`run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Run {
    Get,
    Put,
    Del,
    Txn,
    Import,
    Compaction,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseList,
    LeaseKeepAlive,
    AlarmList,
    AlarmDisarm,
    Console,
    Defrag,
    Doctor,
    Top,
    DowngradeValidate,
    DowngradeEnable,
    DowngradeCancel,
    EndpointHealth,
    EndpointStatus,
    EndpointHashKv,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MemberList,
    MemberReplace,
    MemberSafeToStop,
    MoveLeader,
    SnapshotSave,
    SnapshotRestore,
    SnapshotStatus,
    DirectoryBackup,
    Elect,
    Lock,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserDelete,
    UserGet,
    UserList,
    UserPasswd,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleList,
    RoleGrantPermission,
    RoleRevokePermission,
    CheckPerf,
    CheckDatascale,
    MakeMirror,
    BackupStatus,
    BackupNow,
    BackupMark,
    BackupRevert,
    BackupUndo,
    History,
    QuotaSet,
    QuotaList,
    QuotaDelete,
    Trial,
    MigrationStatus,
    Version,
    Options,
    Completion,
    Help,
}

/// Runs a command that connects to a cluster.
pub async fn run(run: Run, invocation: Invocation) -> Result<(), Failure> {
    let mut session = Session { invocation };
    let session = &mut session;
    match run {
        Run::Get => kv::get(session).await,
        Run::Put => kv::put(session).await,
        Run::Del => kv::del(session).await,
        Run::Compaction => kv::compaction(session).await,
        Run::Txn => txn::txn(session).await,
        Run::Import => import::import(session).await,
        Run::Watch => watch::watch(session).await,
        Run::LeaseGrant => lease::grant(session).await,
        Run::LeaseRevoke => lease::revoke(session).await,
        Run::LeaseTimeToLive => lease::time_to_live(session).await,
        Run::LeaseList => lease::list(session).await,
        Run::LeaseKeepAlive => lease::keep_alive(session).await,
        Run::AlarmList => member::alarm_list(session).await,
        Run::AlarmDisarm => member::alarm_disarm(session).await,
        Run::MoveLeader => member::move_leader(session).await,
        Run::DowngradeValidate => member::downgrade(session, "validate").await,
        Run::DowngradeEnable => member::downgrade(session, "enable").await,
        Run::DowngradeCancel => member::downgrade(session, "cancel").await,
        Run::MemberAdd => member::add(session).await,
        Run::MemberRemove => member::remove(session).await,
        Run::MemberUpdate => member::update(session).await,
        Run::MemberPromote => member::promote(session).await,
        Run::MemberList => member::list(session).await,
        Run::MemberSafeToStop => safe_to_stop::safe_to_stop(session).await,
        Run::MemberReplace => replace::replace(session).await,
        Run::Defrag => endpoint::defrag(session).await,
        Run::Console => console::console(session).await,
        Run::Doctor => doctor::doctor(session).await,
        Run::Top => top::top(session).await,
        Run::EndpointHealth => endpoint::health(session).await,
        Run::EndpointStatus => endpoint::status(session).await,
        Run::EndpointHashKv => endpoint::hashkv(session).await,
        Run::SnapshotSave => snapshot::save(session).await,
        Run::Elect => lock::elect(session).await,
        Run::Lock => lock::lock(session).await,
        Run::AuthEnable => auth::enable(session).await,
        Run::AuthDisable => auth::disable(session).await,
        Run::AuthStatus => auth::status(session).await,
        Run::UserAdd => auth::user_add(session).await,
        Run::UserDelete => auth::user_delete(session).await,
        Run::UserGet => auth::user_get(session).await,
        Run::UserList => auth::user_list(session).await,
        Run::UserPasswd => auth::user_passwd(session).await,
        Run::UserGrantRole => auth::user_grant_role(session).await,
        Run::UserRevokeRole => auth::user_revoke_role(session).await,
        Run::RoleAdd => auth::role_add(session).await,
        Run::RoleDelete => auth::role_delete(session).await,
        Run::RoleGet => auth::role_get(session).await,
        Run::RoleList => auth::role_list(session).await,
        Run::RoleGrantPermission => auth::role_grant_permission(session).await,
        Run::RoleRevokePermission => auth::role_revoke_permission(session).await,
        Run::CheckPerf => check::perf(session).await,
        Run::CheckDatascale => check::datascale(session).await,
        Run::MakeMirror => mirror::make_mirror(session).await,
        Run::BackupStatus => backup_status::status(session).await,
        Run::BackupNow => backup::now(session).await,
        Run::BackupMark => backup::mark(session).await,
        Run::BackupRevert => revert::revert(session).await,
        Run::BackupUndo => revert::undo::undo(session).await,
        Run::History => revert::undo::history::history(session).await,
        Run::QuotaSet => quota::set(session).await,
        Run::QuotaList => quota::list(session).await,
        Run::QuotaDelete => quota::delete(session).await,
        Run::Trial => trial::trial(session).await,
        Run::MigrationStatus => migration::status(session).await,
        // These commands need no cluster, and are handled in `lib.rs`.
        Run::Version
        | Run::Options
        | Run::Completion
        | Run::Help
        | Run::SnapshotRestore
        | Run::SnapshotStatus
        | Run::DirectoryBackup => Ok(()),
    }
}
