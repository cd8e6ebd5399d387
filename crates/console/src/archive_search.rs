//! Runs one search of the backup archive at a time, on a blocking thread, and keeps its newest results.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backup::store::Store;
use history::{Archive, Query, Row, Shown, Sink, Suggestion};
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

pub struct ArchiveSearch {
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
            let rows = Rows { state: &sender, shows_secrets, newest: VecDeque::new(), bytes: 0 };
            let result = Handle::current().block_on(async {
                tokio::select! {
                    result = search(&settings, &query, cluster_id, rows) => result.map_err(|error| error.to_string()),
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
    mut rows: Rows<'_>,
) -> Result<Value, history::Error> {
    let archive = Archive::open(settings.store.clone(), settings.timeline).await?;
    if archive.cluster().await?.0 != cluster_id {
        return Err(history::Error::Refused(
            "The archive belongs to another cluster. Check --archive and --timeline.".to_owned(),
        ));
    }

    let dir = tempfile::tempdir_in(&settings.scratch_dir)?;
    let coverage = history::search(&archive, query, dir.path(), &mut rows).await?;

    let suggestions = coverage.suggestions.iter().map(|suggestion| match suggestion {
        Suggestion::Withheld(reason) => json!(reason),
        Suggestion::Undo { selection, revisions } => {
            let source = settings
                .undo_flags
                .iter()
                .cloned()
                .chain([format!("--timeline={}", archive.timeline)])
                .map(Value::from);
            let keys = selection
                .0
                .iter()
                .map(|selector| selector.flag())
                .flat_map(|(flag, value)| [json!(flag), octets(value)]);
            source.chain(keys).chain([json!(format!("--revisions={revisions}"))]).collect()
        }
    });
    Ok(json!({
        "rows": Value::from_iter(rows.newest.into_iter().rev().map(|(row, _)| row)),
        "count": coverage.rows,
        "from": Long(coverage.searched.first),
        "to": Long(coverage.searched.last),
        "hasEarlier": coverage.searched.first > coverage.oldest_revision + 1,
        "problems": coverage.problems,
        "suggestions": Value::from_iter(suggestions),
    }))
}

struct Rows<'a> {
    state: &'a watch::Sender<State>,
    shows_secrets: bool,
    /// The newest rows, and the size of each.
    newest: VecDeque<(Value, usize)>,
    bytes: usize,
}

impl Sink for Rows<'_> {
    fn row(&mut self, row: &Row<'_>) -> io::Result<()> {
        let mut changes = Vec::new();
        let mut bytes = 0;
        for change in row.changes.iter().take(MAX_CHANGES_PER_ROW) {
            let sides = [row.before(change)?, row.after(change)?]
                .map(|side| side.map(|kv| Shown::of(&kv, self.shows_secrets)));
            let is_text = sides
                .iter()
                .flatten()
                .all(|side| matches!(side, Shown::Text(text) if text.len() <= MAX_VALUE_BYTES));
            let [before, after] = sides.map(|side| match side {
                Some(Shown::Text(text)) if !is_text => format!("({} bytes of text)", text.len()),
                side => side.map(Shown::into_text).unwrap_or_default(),
            });

            bytes += change.key.len() + before.len() + after.len();
            changes.push(
                json!({ "key": octets(&change.key), "isText": is_text, "before": before, "after": after }),
            );
        }

        let row = json!({
            "revisions": row.revisions.to_string(),
            "time": row.when.to_string(),
            "user": row.user,
            "summary": row.summary(),
            "count": row.changes.len(),
            "changes": changes,
        });
        self.newest.push_back((row, bytes));
        self.bytes += bytes;
        while self.newest.len() > MAX_ROWS || self.bytes > MAX_RESULT_BYTES {
            self.bytes -= self.newest.pop_front().map_or(0, |(_, bytes)| bytes);
        }
        Ok(())
    }

    fn progress(&mut self, done: u64, total: u64) {
        self.state.send_modify(|state| state.percent = (100 * done / total.max(1)).min(100));
    }
}
