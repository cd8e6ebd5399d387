//! Runs one search of the backup archive at a time, on a blocking thread, and keeps its newest results.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backup::store::Store;
use history::{Archive, Purpose, Query, Revisions, Row, Scope, Selection, Shown, Sources, Suggestion};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use web::Refusal;

use crate::wire::{Long, octets};

const MAX_ROWS: usize = 200;
const MAX_CHANGES_PER_ROW: usize = 20;
const MAX_VALUE_BYTES: usize = 128 << 10;
const MAX_RESULT_BYTES: usize = 8 << 20;
/// How long a poll waits for the result. Each poll costs a permission check in the cluster.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// A search that is not polled for this long is cancelled, because its page was closed.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);

/// The archive that the console searches.
pub struct ArchiveSettings {
    pub store: Store,
    pub timeline: Option<u64>,
    /// A private directory for temporary databases.
    pub scratch_dir: PathBuf,
    /// The flags with which `etcdctl backup undo` reads the same archive.
    pub undo_flags: Vec<String>,
}

pub(crate) struct ArchiveSearch {
    settings: Arc<ArchiveSettings>,
    latest: Mutex<Option<Arc<Job>>>,
}

struct Job {
    id: u64,
    state: watch::Receiver<State>,
    polled: Notify,
    cancelled: Notify,
}

#[derive(Default)]
struct State {
    percent: u64,
    result: Option<Result<Value, String>>,
}

impl ArchiveSearch {
    pub fn new(settings: ArchiveSettings) -> Self {
        Self { settings: Arc::new(settings), latest: Mutex::default() }
    }

    fn latest(&self) -> MutexGuard<'_, Option<Arc<Job>>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn job(&self, id: u64) -> Option<Arc<Job>> {
        self.latest().clone().filter(|job| job.id == id)
    }

    /// Returns the ID of the new search.
    pub fn start(&self, query: Query, cluster_id: u64, shows_secrets: bool) -> Result<u64, Refusal> {
        let mut latest = self.latest();
        if latest.as_ref().is_some_and(|job| job.is_running()) {
            return Err(Refusal::new(
                "failed",
                "Another search of the archive is running. Try again when it has finished.",
            ));
        }

        let id = latest.as_ref().map_or(1, |job| job.id + 1);
        let (sender, state) = watch::channel(State::default());
        let job = latest
            .insert(Arc::new(Job { id, state, polled: Notify::new(), cancelled: Notify::new() }))
            .clone();
        let settings = self.settings.clone();
        tokio::task::spawn_blocking(move || {
            let result = Handle::current().block_on(async {
                tokio::select! {
                    result = search(&settings, &query, cluster_id, shows_secrets, &sender) => result.map_err(|error| error.to_string()),
                    () = job.unwanted() => Err("The search was cancelled.".to_owned()),
                }
            });
            sender.send_modify(|state| state.result = Some(result));
        });
        Ok(id)
    }

    pub async fn poll(&self, id: u64) -> Result<Value, Refusal> {
        let job =
            self.job(id).ok_or_else(|| Refusal::new("failed", "A newer search has replaced this one."))?;
        job.polled.notify_one();
        let has_ended = timeout(POLL_TIMEOUT, job.ended()).await.is_ok();

        let state = job.state.borrow();
        match &state.result {
            Some(Ok(found)) => Ok(json!({ "percent": 100, "found": found })),
            Some(Err(error)) => Err(Refusal::new("failed", error.clone())),
            None if has_ended => Err(Refusal::new("failed", "The search ended with an internal error.")),
            None => Ok(json!({ "percent": state.percent, "found": null })),
        }
    }

    /// Returns when the next search can start.
    pub async fn cancel(&self, id: u64) {
        if let Some(job) = self.job(id) {
            job.cancelled.notify_one();
            job.ended().await;
        }
    }
}

impl Job {
    fn is_running(&self) -> bool {
        self.state.has_changed().is_ok() && self.state.borrow().result.is_none()
    }

    async fn ended(&self) {
        // An error means that the thread has panicked.
        let _ = self.state.clone().wait_for(|state| state.result.is_some()).await;
    }

    async fn unwanted(&self) {
        tokio::select! {
            () = self.cancelled.notified() => {}
            () = async { while timeout(ABANDON_TIMEOUT, self.polled.notified()).await.is_ok() {} } => {}
        }
    }
}

async fn search(
    settings: &ArchiveSettings,
    query: &Query,
    cluster_id: u64,
    shows_secrets: bool,
    state: &watch::Sender<State>,
) -> Result<Value, history::Error> {
    let archive = Archive::open(settings.store.clone(), settings.timeline).await?;
    if archive.cluster().await?.0 != cluster_id {
        return Err(history::Error::Refused(
            "The archive belongs to another cluster. Check --archive and --timeline.".to_owned(),
        ));
    }

    let dir = tempfile::tempdir_in(&settings.scratch_dir)?;
    let sources = Sources { archive: Some(&archive), ..Sources::default() };
    let mut progress = |done: u64, total: u64| {
        state.send_modify(|state| state.percent = (100 * done / total.max(1)).min(100))
    };
    let findings = sources
        .search(query, Scope::new(query.selection.clone()), Purpose::Diff, dir.path(), &mut progress)
        .await?;
    let coverage = &findings.coverage;

    // A suggestion is a sentence, or the flags of an undo.
    let undo = |mode: Option<&str>, selection: &Selection, revisions: Revisions| {
        if selection.has_zero_byte() {
            return json!("No undo command is shown, because a shell would cut a key at its zero byte.");
        }

        let source = settings.undo_flags.iter().cloned().chain([format!("--timeline={}", archive.timeline)]);
        let keys = selection.0.iter().map(|selector| selector.flag());
        let keys = keys.flat_map(|(flag, value)| [json!(flag), octets(value)]);
        Value::from_iter(
            source
                .map(Value::from)
                .chain(mode.map(Value::from))
                .chain(keys)
                .chain([json!(format!("--revisions={revisions}"))]),
        )
    };
    let mut suggestions = Vec::from_iter(coverage.suggestions.iter().map(|suggestion| match suggestion {
        Suggestion::Withheld(reason) => json!(reason),
        Suggestion::Undo { selection, revisions } => undo(None, selection, *revisions),
    }));
    suggestions.extend(findings.under_way_warning().map(Value::from));
    for incident in findings.incidents.iter().take(MAX_ROWS) {
        let warnings = Vec::from_iter(incident.warnings()).join(" ");
        suggestions.push(json!(format!("Incident in {}. {warnings}", incident.summary())));
        suggestions.extend(
            incident
                .is_verified
                .then(|| undo(Some("--deletes-only"), &incident.selection, incident.revisions)),
        );
    }

    let (mut rows, mut total_bytes) = (Vec::new(), 0);
    for row in findings.rows(query).rev().take(MAX_ROWS) {
        let (row, bytes) = describe(&row, shows_secrets)?;
        total_bytes += bytes;
        if total_bytes > MAX_RESULT_BYTES {
            break;
        }
        rows.push(row);
    }

    Ok(json!({
        "rows": rows,
        "until": findings.searched_until.is_known().then(|| findings.searched_until.to_string()),
        "count": coverage.rows,
        "from": Long(coverage.searched.first),
        "to": Long(coverage.searched.last),
        "hasEarlier": findings.has_earlier,
        "problems": coverage.problems,
        "suggestions": suggestions,
    }))
}

/// Returns a row for the page, and its size.
fn describe(row: &Row<'_>, shows_secrets: bool) -> io::Result<(Value, usize)> {
    let mut changes = Vec::new();
    let mut bytes = 0;
    for change in row.changes.iter().take(MAX_CHANGES_PER_ROW) {
        let sides = [row.before(change)?, row.after(change)?]
            .map(|side| side.map(|kv| Shown::of(&kv, shows_secrets)));
        let is_text = sides
            .iter()
            .flatten()
            .all(|side| matches!(side, Shown::Text(text) if text.len() <= MAX_VALUE_BYTES));
        let [before, after] = sides.map(|side| match side {
            Some(Shown::Text(text)) if !is_text => format!("({} bytes of text)", text.len()),
            side => side.map(Shown::into_text).unwrap_or_default(),
        });

        bytes += change.key.len() + before.len() + after.len();
        changes
            .push(json!({ "key": octets(&change.key), "isText": is_text, "before": before, "after": after }));
    }

    let row = json!({
        "revisions": row.revisions.to_string(),
        "time": row.when.to_string(),
        "user": row.user,
        "summary": row.summary(),
        "count": row.changes.len(),
        "changes": changes,
    });
    Ok((row, bytes))
}
