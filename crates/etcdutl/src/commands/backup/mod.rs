//! `backup`: commands for the archives that members write with continuous backup.

pub mod accept;
mod archive;
pub mod copy;
pub mod history;
pub mod history_output;
pub mod history_report;
pub mod import;
mod late_member;
pub mod list;
mod output;
pub mod prune;
mod rebuild;
mod rebuild_report;
mod refusal;
pub mod restore;
mod revisions;
pub mod selection;
pub mod show;
#[cfg(test)]
mod single_faults;
mod snapshot_file;
pub mod source_file;
mod target;
pub mod verify;
mod verify_report;

use std::future::Future;
use std::num::NonZero;
use std::path::Path;

use backup::Moment;
use backup::age::Identity;
use backup::catalog::Point;
use backup::store::{Missing, Store};
use cli::Flags;
use output::{Reason, Refusal};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::files::refused;
use crate::json::without_nulls;

/// Runs async work on the current thread. One worker thread prefetches objects while this thread applies entries.
fn block_on<T>(work: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.map_err(|error| Failure::error(types::os_reason(&error)))?.block_on(work)
}

/// Opens the archive at `url`, with credentials from the environment.
fn open(url: &str) -> Result<Store, Refusal> {
    open_as(url, Missing::Refused)
}

fn open_as(url: &str, missing: Missing) -> Result<Store, Refusal> {
    // Members ignore the rest of such a URL, so an existing archive must still open under it.
    let is_file = url.trim().to_lowercase().starts_with("file:");
    let is_url = is_file || url.contains("://");
    let cuts_path = is_url && (url.contains('#') || (is_file && url.contains('?')));
    if cuts_path && matches!(missing, Missing::Made) {
        return Err(Reason::InvalidArgument.with(
            "a # or a ? ends the path of a URL: write it as %23 or %3F, or give the path without file://",
        ));
    }

    Store::open_patient(url, missing, &|name| std::env::var(name).ok())
        .map_err(|error| Reason::Unreadable.with(error))
}

/// Like [`open`], and also loads the private keys from `--identity`.
fn open_with_key(url: &str, flags: &Flags) -> Result<Store, Refusal> {
    let (store, file) = (open(url)?, flags.text("identity"));
    if file.is_empty() {
        return Ok(store);
    }
    let text = textfile::read(&file).map_err(refused("open", Path::new(&file)))?;
    let keys =
        Identity::read_all(&text).map_err(|error| Reason::CannotDecrypt.with(format!("{file}: {error}")))?;
    Ok(store.with_identities(keys))
}

/// The timeline that `--line`, or its alias `--timeline`, names.
fn named_timeline(flags: &Flags) -> Result<Option<u64>, Failure> {
    match (flags.uint("line"), flags.uint("timeline")) {
        (0, 0) => Ok(None),
        (timeline, 0) | (0, timeline) => Ok(Some(timeline)),
        (timeline, alias) if timeline == alias => Ok(Some(timeline)),
        _ => Err(Failure::arguments("--line and --timeline are the same flag: give only one")),
    }
}

fn now() -> Moment {
    Moment(u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or_default())
}

/// Formats a point for display: `revision 594482 at 2026-12-20T07:25:03.123Z`.
fn point(revision: Option<i64>, index: u64, time: Moment) -> String {
    match revision {
        Some(revision) => format!("revision {revision} at {time}"),
        None => format!("log entry {index} at {time}"),
    }
}

fn shown(at: &Point) -> String {
    point(at.revision, at.index, at.time)
}

fn point_json(point: Point) -> Value {
    let (index, revision) = (NonZero::new(point.index), point.revision.and_then(NonZero::new));
    without_nulls(json!({"index": index, "revision": revision, "time": point.time.to_string()}))
}
