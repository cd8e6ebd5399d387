//! Defragments the database with etcd's log records.
//!
//! **Source**: etcd `server/storage/backend/backend.go` (`defrag`), `server/etcdserver/bootstrap.go` (`maybeDefragBackend`).

use std::path::Path;
use std::time::Instant;

use backend::Backend;
use env::disk_space;
use gotext::size;

use crate::log::{self, Field};

/// Defragments the database and blocks until it is done.
///
/// # Errors
/// The backend failed.
pub fn defragment(backend: &Backend, path: &Path) -> Result<(), backend::Error> {
    let start = Instant::now();
    let before = (backend.size_bytes(), backend.size_in_use_bytes());
    let mut fields: Vec<Field<'_>> = vec![("path", path.display().to_string().into())];
    fields.extend(sizes(before));
    log::info("defragmenting", &fields);
    backend.defragment_within(&|| disk_space::free_bytes(path).unwrap_or(u64::MAX))?;
    let after = (backend.size_bytes(), backend.size_in_use_bytes());
    let [total, total_text, used, used_text] = sizes(after);
    let change = |before: u64, after: u64| after as i64 - before as i64;
    log::info(
        "finished defragmenting directory",
        &[
            ("path", path.display().to_string().into()),
            ("current-db-size-bytes-diff", change(before.0, after.0).into()),
            total,
            total_text,
            ("current-db-size-in-use-bytes-diff", change(before.1, after.1).into()),
            used,
            used_text,
            ("took", start.elapsed().into()),
        ],
    );
    Ok(())
}

/// Implements `--bootstrap-defrag-threshold-megabytes`: defragments at startup if that frees at least
/// `threshold_bytes`.
///
/// # Errors
/// The backend failed.
pub(crate) fn defragment_at_start(
    backend: &Backend,
    path: &Path,
    threshold_bytes: u64,
) -> Result<(), backend::Error> {
    let total = backend.size_bytes();
    let used = backend.size_in_use_bytes();
    if total.saturating_sub(used) >= threshold_bytes {
        return defragment(backend, path);
    }
    let mut fields: Vec<Field<'_>> = sizes((total, used)).into();
    fields.push(("bootstrap-defrag-threshold-bytes", threshold_bytes.into()));
    fields.push(("bootstrap-defrag-threshold", size(threshold_bytes).into()));
    log::info("Skipping defragmentation", &fields);
    Ok(())
}

fn sizes((total, used): (u64, u64)) -> [Field<'static>; 4] {
    [
        ("current-db-size-bytes", total.into()),
        ("current-db-size", size(total).into()),
        ("current-db-size-in-use-bytes", used.into()),
        ("current-db-size-in-use", size(used).into()),
    ]
}
