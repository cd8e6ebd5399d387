//! Evidence that `etcdutl auth` has changed a database outside the Raft log, so that a replay would not reproduce it.
//!
//! The file `member/offline-auth` holds the auth revision after the last such change. etcd ignores it.
//!
//! ```text
//! retcd-offline-auth 1
//! <auth revision>
//! ```

use std::io;
use std::path::Path;

use env::{Disk, small_file};

use crate::{BucketId, Error, View, schema};

pub const FILE_NAME: &str = "offline-auth";
const FIRST_LINE: &str = "retcd-offline-auth 1\n";
const MAX_BYTES: usize = 64;
const ROOT: &[u8] = b"root";

/// Records the auth revision after an offline change.
pub fn record_auth_revision(disk: &dyn Disk, member_dir: &Path, revision: u64) -> io::Result<()> {
    let text = format!("{FIRST_LINE}{revision}\n");
    // The tool often runs as another user than the member.
    small_file::replace_with_permissions(disk, &member_dir.join(FILE_NAME), text.as_bytes(), 0o644)
}

/// Returns the auth revision after the last offline change, if one was recorded. A record that cannot be read still
/// shows that there was a change, and gives `u64::MAX`, which no replay reaches.
pub fn recorded_auth_revision(disk: &dyn Disk, member_dir: &Path) -> Option<u64> {
    let path = member_dir.join(FILE_NAME);
    if matches!(disk.exists(&path), Ok(false)) {
        return None;
    }

    let parse = |text: String| text.strip_prefix(FIRST_LINE)?.strip_suffix('\n')?.parse().ok();
    Some(small_file::read_text(disk, &path, MAX_BYTES).and_then(parse).unwrap_or(u64::MAX))
}

/// Returns whether `etcdutl auth` may change this key.
pub fn is_editable(bucket: BucketId, key: &[u8]) -> bool {
    bucket == BucketId::Auth || (matches!(bucket, BucketId::AuthUsers | BucketId::AuthRoles) && key == ROOT)
}

/// Returns a checksum that each run of `etcdutl auth` changes. It is 0 without a root user, which the tool needs.
pub fn auth_checksum(view: &View) -> Result<u32, Error> {
    let Some(root) = view.get(BucketId::AuthUsers, ROOT)? else { return Ok(0) };
    let revision = schema::auth_revision(view)?.to_be_bytes();
    let is_enabled = [u8::from(schema::auth_enabled(view)?)];
    Ok(crc32c::crc32c(&[&revision[..], &is_enabled[..], &root[..]].concat()))
}
