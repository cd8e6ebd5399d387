//! Finds the prefixes that take the most space, by scanning the key index on request.
//!
//! The index has the length of every record, so a scan reads nothing from disk and holds no view of the database. It
//! takes the store's read lock for one small chunk at a time. Concurrent callers share one scan, and its result is
//! reused for long enough that scans take at most 5 % of one core.
//!
//! Keys arrive in order, so the keys of a directory are adjacent. Only the directories of the current key are open. When
//! the scan leaves one, its total is final and competes for a place among the largest.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mvcc::{KeyUsage, Store};
use proto::retcdpb::{TopSpaceResponse, TopSpaceRow};
use tokio::sync::watch;
use tokio::time::Instant;

use super::prefix::{MAX_NAME_BYTES, directory_ends, prefixes};
use super::{Accounting, spawn_thread, thread_cpu_time};
use crate::grpc::Status;

/// The maximum number of prefixes in a result.
pub(super) const MAX_ROWS: usize = 1024;
/// The minimum time from the end of one scan to the start of the next.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a scan is at least this multiple of the scan's CPU time.
const PAUSE_FACTOR: u32 = 19;

/// Runs scans and keeps the last result. Callers wait on the channel for a running scan.
#[derive(Debug, Default)]
pub(super) struct Scanner(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    is_scanning: bool,
    last: Option<Scan>,
}

#[derive(Debug)]
struct Scan {
    started: Instant,
    reused_until: Instant,
    response: TopSpaceResponse,
}

impl Accounting {
    /// Returns the newest scan, without the fields that describe the member. If it is out of date, starts a new scan
    /// and waits up to `wait` for it.
    pub(crate) async fn space(&self, store: &Arc<Store>, wait: Duration) -> Result<TopSpaceResponse, Status> {
        let state = &self.space.0;
        let must_scan = state.send_if_modified(|state| {
            let is_current = state.last.as_ref().is_some_and(|last| Instant::now() < last.reused_until);
            !is_current && !std::mem::replace(&mut state.is_scanning, true)
        });
        if must_scan {
            let (result, store) = (state.clone(), store.clone());
            let spawned = spawn_thread(move || {
                result.send_replace(State { is_scanning: false, last: Some(scan(&store)) });
            });
            spawned.inspect_err(|_| state.send_modify(|state| state.is_scanning = false))?;
        }
        let mut changes = state.subscribe();
        // After a timeout, the caller gets the previous scan with its age.
        drop(tokio::time::timeout(wait, changes.wait_for(|state| !state.is_scanning)).await);
        Ok(state.borrow().last.as_ref().map_or_else(TopSpaceResponse::default, |last| TopSpaceResponse {
            age_ms: last.started.elapsed().as_millis() as u64,
            ..last.response.clone()
        }))
    }
}

fn scan(store: &Store) -> Scan {
    let (started, cpu_before, revision) = (Instant::now(), thread_cpu_time(), store.current_revision());
    let mut totals = Totals::default();
    store.visit_usage(MAX_NAME_BYTES, |key, usage| totals.add(key, usage));
    let response = TopSpaceResponse { revision, ..totals.finish() };
    let pause = MIN_PAUSE.max(thread_cpu_time().saturating_sub(cpu_before) * PAUSE_FACTOR);
    Scan { started, reused_until: Instant::now() + pause, response }
}

/// Sums the usage of keys, which must be added in ascending order.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// The prefix of the last key.
    current: Vec<u8>,
    /// The length and the usage so far of each open prefix of `current`, shortest first.
    open: Vec<(usize, KeyUsage)>,
    all: KeyUsage,
    /// The closed prefixes that may be among the largest. There are at most twice [`MAX_ROWS`].
    closed: Vec<(Vec<u8>, KeyUsage)>,
    /// The size of the smallest prefix that was kept, once any has been discarded.
    cutoff: Option<u64>,
}

impl Totals {
    pub fn add(&mut self, key: &[u8], usage: KeyUsage) {
        let prefix = prefixes(key).full;
        if prefix != self.current {
            self.enter(prefix);
        }
        self.all += usage;
        if let Some((_, innermost)) = self.open.last_mut() {
            *innermost += usage;
        }
    }

    /// Closes the prefixes that do not contain `prefix`, and opens its directories or its stem.
    fn enter(&mut self, prefix: &[u8]) {
        while let Some(&(len, usage)) = self.open.last() {
            let name = &self.current[..len];
            if name.ends_with(b"/") && prefix.starts_with(name) {
                break;
            }
            self.open.pop();
            if let Some((_, parent)) = self.open.last_mut() {
                *parent += usage;
            }
            if self.cutoff.is_none_or(|cutoff| size(&usage) > cutoff) {
                self.closed.push((name.to_vec(), usage));
            }
            if self.closed.len() == 2 * MAX_ROWS {
                self.keep_largest();
            }
        }
        let open_len = self.open.last().map_or(0, |(len, _)| *len);
        let directories = directory_ends(prefix).filter(|end| *end < prefix.len());
        let new = directories.chain([prefix.len()]).filter(|len| *len > open_len);
        self.open.extend(new.map(|len| (len, KeyUsage::default())));
        prefix.clone_into(&mut self.current);
    }

    fn keep_largest(&mut self) {
        // A stem is closed several times if other keys lie between its keys.
        self.closed.sort_by(|one, other| one.0.cmp(&other.0));
        self.closed.dedup_by(|next, first| {
            let is_same = next.0 == first.0;
            if is_same {
                first.1 += next.1;
            }
            is_same
        });
        // The sort is stable, so a directory comes before a child of the same size.
        self.closed.sort_by_key(|(_, usage)| Reverse(size(usage)));
        if self.closed.len() > MAX_ROWS {
            self.closed.truncate(MAX_ROWS);
            self.cutoff = self.closed.last().map(|(_, usage)| size(usage));
        }
    }

    pub fn finish(mut self) -> TopSpaceResponse {
        self.enter(&[]);
        self.keep_largest();
        TopSpaceResponse {
            scanned: true,
            total: Some(row(&[], &self.all)),
            rows: self.closed.iter().map(|(prefix, usage)| row(prefix, usage)).collect(),
            more: self.cutoff.is_some(),
            ..Default::default()
        }
    }
}

fn size(usage: &KeyUsage) -> u64 {
    usage.live_bytes + usage.history_bytes
}

fn row(prefix: &[u8], usage: &KeyUsage) -> TopSpaceRow {
    let KeyUsage { live_keys, live_bytes, history_bytes } = *usage;
    let is_namespace = prefixes(prefix).resource.len() < prefix.len();
    TopSpaceRow { prefix: Bytes::copy_from_slice(prefix), is_namespace, live_keys, live_bytes, history_bytes }
}
