//! The implementations of the commands, one per module.

mod auth;
pub mod backup;
pub mod cert;
mod check;
pub mod defrag;
pub mod directory_backup;
mod doctor;
mod dump;
pub mod hash_kv;
mod migrate;
pub mod restore;
mod salvage;
pub mod status;
pub mod trial;
mod v2store;

use std::time::Duration;

use cli::Flags;

use crate::failure::Failure;

/// A parsed etcdutl command line.
pub type Invocation = cli::Invocation<Run>;

/// Identifies the command to run; see [`run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Run {
    AuthDisable,
    AuthResetRoot,
    Backup,
    BackupAccept,
    BackupCopy,
    BackupHistory,
    BackupImport,
    BackupList,
    BackupPrune,
    BackupRestore,
    BackupShow,
    BackupVerify,
    CertAddClient,
    CertAddMember,
    CertCreate,
    CertRenew,
    CertRevoke,
    Check,
    CheckV2Store,
    Completion,
    Defrag,
    Doctor,
    DumpDb,
    DumpWal,
    HashKv,
    Help,
    Migrate,
    Salvage,
    SnapshotRestore,
    SnapshotStatus,
    Trial,
    Version,
}

/// Runs a command that works on files or archives.
pub fn run(run: Run, invocation: &Invocation) -> Result<(), Failure> {
    match run {
        Run::AuthDisable => auth::run_disable(invocation),
        Run::AuthResetRoot => auth::run_reset_root(invocation),
        Run::Backup => directory_backup::run(&invocation.flags),
        Run::BackupAccept => backup::accept::run(invocation),
        Run::BackupCopy => backup::copy::run(invocation),
        Run::BackupHistory => backup::history::run(invocation),
        Run::BackupImport => backup::import::run(invocation),
        Run::BackupList => backup::list::run(invocation),
        Run::BackupPrune => backup::prune::run(invocation),
        Run::BackupRestore => backup::restore::run(invocation),
        Run::BackupShow => backup::show::run(invocation),
        Run::BackupVerify => backup::verify::run(invocation),
        Run::CertAddClient => cert::run(invocation, cert::add_client),
        Run::CertAddMember => cert::run(invocation, cert::add_member),
        Run::CertCreate => cert::run(invocation, cert::create),
        Run::CertRenew => cert::run(invocation, cert::renew),
        Run::CertRevoke => cert::run(invocation, cert::revoke),
        Run::Check => check::run(invocation),
        Run::CheckV2Store => v2store::run(invocation),
        Run::Defrag => defrag::run(invocation),
        Run::Doctor => doctor::run(invocation),
        Run::DumpDb => dump::run_db(invocation),
        Run::DumpWal => dump::run_wal(invocation),
        Run::HashKv => hash_kv::run(invocation),
        Run::Migrate => migrate::run(invocation),
        Run::Salvage => salvage::run(invocation),
        Run::SnapshotRestore => restore::run(invocation),
        Run::SnapshotStatus => status::run(invocation),
        Run::Trial => trial::run(invocation),
        Run::Completion | Run::Help | Run::Version => unreachable!("these commands are handled in lib.rs"),
    }
}

fn timeout(flags: &Flags) -> Duration {
    flags.duration("timeout")
}
