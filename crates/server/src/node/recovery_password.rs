//! Manages the file that holds the password of [`auth::recovery`]. A member writes the file when it starts in recovery
//! mode. The password is valid only while that member runs, and the next start removes the file.
//!
//! `etcdctl` uses the password even if it presents a client certificate. With `--auth-recovery=on`, a local caller
//! needs no password, but one with a client certificate keeps only that user's permissions.

use std::io;
use std::path::Path;

use api::services::passwords::draw;
use auth::recovery::{FILE_NAME, RecoveryPassword};
use env::{Disk, OpenMode};

use crate::log;

/// Removes the password file of an earlier start. If `is_wanted` is true, writes a new password and returns it. If
/// writing fails, the member starts without recovery mode.
pub(crate) fn renew(disk: &dyn Disk, member_dir: &Path, is_wanted: bool) -> Option<RecoveryPassword> {
    let path = member_dir.join(FILE_NAME);
    // Ignore errors, because usually the file does not exist. If an old file cannot be removed, its password is no
    // longer valid, and `write` fails below.
    let _ = disk.remove_file(&path);
    let written = is_wanted.then(|| write(disk, &path))?;
    let warn = |error: &io::Error| {
        log::warn!("cannot write the recovery password; a lost root password cannot be replaced through this member",
            "path" => path.display().to_string(), "error" => error.to_string());
    };
    written.inspect_err(warn).ok()
}

fn write(disk: &dyn Disk, path: &Path) -> io::Result<RecoveryPassword> {
    let mut random = [0; 32];
    draw(&mut random);
    let password = RecoveryPassword::new(random, &std::path::absolute(path)?);
    disk.open(path, OpenMode::CreateNew(0o600))?.write_at(format!("{}\n", password.text()).as_bytes(), 0)?;
    Ok(password)
}
