//! The file commands that etcdctl had until etcd 3.5, and the parts of `trial` and `backup` that both tools share.
//!
//! etcdctl links them instead of running etcdutl, because installers often copy only etcdctl to a host.

use std::time::Duration;

use cli::{Flags, Invocation};

pub use crate::commands::backup::{history_output, history_report, selection, source_file};
pub use crate::commands::trial::{FLAGS as TRIAL_FLAGS, Prepared as PreparedTrial};
use crate::commands::{defrag, directory_backup, restore, status};
pub use crate::failure::Failure;
use crate::output::OutputVersion;
use crate::print::{self, write_stdout};
pub use crate::table::{BACKUP_FLAGS, RESTORE_FLAGS};

/// How long to wait for the lock of a database. etcdctl has no flag for it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `snapshot restore`. The invocation must have [`RESTORE_FLAGS`].
pub fn snapshot_restore<R>(invocation: &Invocation<R>) -> Result<(), Failure> {
    restore::run(invocation)
}

/// Runs `snapshot status`. It prints the same fields as etcd 3.5 does. `--write-out` selects the output format.
pub fn snapshot_status<R>(invocation: &Invocation<R>) -> Result<(), Failure> {
    let output = OutputVersion::selected()?;
    let (format, found) = status::inspect(invocation, LOCK_TIMEOUT)?;
    write_stdout(&print::status_of_3_5(format, output, &found)?);
    Ok(())
}

/// Runs `defrag --data-dir`.
pub fn defrag(data_dir: &str) -> Result<(), Failure> {
    defrag::data_directory(data_dir, LOCK_TIMEOUT)
}

/// Runs `backup`. The flags must include [`BACKUP_FLAGS`].
pub fn backup(flags: &Flags) -> Result<(), Failure> {
    directory_backup::run(flags)
}
