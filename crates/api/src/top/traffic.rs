//! Builds the response to `Top.Traffic` from the history and from a sample of the watchers.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;

use bytes::Bytes;
use mvcc::watch::WatcherSample;
use proto::retcdpb::top_traffic_request::Grouping;
use proto::retcdpb::top_traffic_row::Kind;
use proto::retcdpb::{TopReportResponse, TopTrafficRequest, TopTrafficResponse, TopTrafficRow};
use tokio::sync::oneshot;

use super::history::{History, KEPT_SECONDS, STEP_SECONDS};
use super::meter::WatchOwner;
use super::prefix::{parent, prefixes};
use super::table::{Counts, Names, Table, Tables};
use super::{Accounting, spawn_thread};
use crate::grpc::Status;
use crate::services::methods::{METHODS, id};

const DEFAULT_SECONDS: u64 = 5;
/// The maximum number of rows with traffic in a response, of rows with watches, and of rows with only a history.
const MAX_ROWS: u16 = 512;
/// The load per second of an open watch, in the unit of [`Counts::load`].
const WATCH_LOAD: u64 = 100;

/// The rows of a response by name. `None` is the sum of the rows that were not kept.
type Rows<'a> = BTreeMap<Option<&'a [u8]>, TopTrafficRow>;

impl Accounting {
    /// Answers a request, except for the fields that describe the member. `watchers` returns `None` if there is no sample.
    pub(crate) async fn traffic(
        self: &Arc<Self>,
        request: TopTrafficRequest,
        watchers: impl Future<Output = Option<WatcherSample>>,
    ) -> Result<TopReportResponse, Status> {
        let reporting = self.reporting.clone().lock_owned().await;
        let watchers = watchers.await;
        let (this, now, watches_missing) = (self.clone(), self.completed_seconds(), watchers.is_none());
        let (sender, response) = oneshot::channel();
        spawn_thread(move || {
            let response = report(&this.history.lock(), now, &request, &watchers.unwrap_or_default());
            drop((sender.send(response), reporting));
        })?;

        let mut response = response.await.map_err(|_| Status::canceled())?;
        response.traffic.get_or_insert_default().watches_missing = watches_missing;
        Ok(response)
    }
}

/// Reports the window that ends before the second `now`.
pub(super) fn report(
    history: &History,
    now: u64,
    request: &TopTrafficRequest,
    watchers: &WatcherSample,
) -> TopReportResponse {
    let by = request.by();
    let wanted =
        if request.seconds == 0 { DEFAULT_SECONDS } else { KEPT_SECONDS.min(request.seconds.into()) };
    let from = history.window_start(now.saturating_sub(wanted));
    let sum = sum_of(history, from, now, by);
    let mut rows: Rows<'_> = sum.iter().map(|(name, counts)| (name, row(counts))).collect();
    let watches = count_watches(watchers, by);
    for (name, counts) in watches.iter() {
        let row = rows.entry(name).or_default();
        row.watches = counts.requests * watchers.total as u64 / watchers.sampled.len().max(1) as u64;
        row.load = row.load.saturating_add(row.watches * WATCH_LOAD * (now - from).max(1));
    }
    // A row that is idle now may have caused an earlier spike, so the history has rows that the window lacks.
    let earlier = request.history.then(|| sum_of(history, now.saturating_sub(KEPT_SECONDS), from, by));
    if let Some(earlier) = &earlier {
        for (name, _) in earlier.iter() {
            rows.entry(name).or_default();
        }
        add_history(&mut rows, history, now, by);
    }

    let mut rows: Vec<_> = rows.into_iter().collect();
    rows.sort_by_key(|(_, row)| std::cmp::Reverse(row.load));
    let counts: BTreeMap<_, _> = sum.iter().collect();
    let errors =
        rows.iter().map(|(name, _)| counts.get(name).map_or(0, |counts| counts.errors.into())).collect();

    let rows = rows.into_iter().map(|(name, row)| named(row, name, by)).collect();
    let traffic = TopTrafficResponse { seconds: (now - from) as u32, rows, ..Default::default() };
    TopReportResponse { traffic: Some(traffic), errors }
}

fn is_by_key(by: Grouping) -> bool {
    matches!(by, Grouping::Prefix | Grouping::Namespace)
}

fn new_table(by: Grouping) -> Table {
    Table::new(if is_by_key(by) { Names::Prefixes } else { Names::Flat }, MAX_ROWS)
}

/// Returns the sum of the seconds `from..to`.
fn sum_of(history: &History, from: u64, to: u64, by: Grouping) -> Table {
    let mut sum = new_table(by);
    for (_, tables) in history.between(from, to) {
        rows_of(tables, by).for_each(|(name, counts)| sum.add_named(name, counts));
    }
    sum
}

fn rows_of(tables: &Tables, by: Grouping) -> impl Iterator<Item = (Option<&[u8]>, &Counts)> {
    let table = match by {
        Grouping::Prefix | Grouping::Namespace => &tables.prefixes,
        Grouping::User => &tables.users,
        Grouping::Client => &tables.clients,
        Grouping::Call => &tables.calls,
    };
    table.iter().map(move |(name, counts)| match by {
        Grouping::Prefix => (name.map(|name| prefixes(name).resource), counts),
        _ => (name, counts),
    })
}

/// Returns a table in which each sampled watcher counts as one request.
fn count_watches(watchers: &WatcherSample, by: Grouping) -> Table {
    let mut table = new_table(by);
    for (label, key) in &watchers.sampled {
        let owner = WatchOwner(label.clone());
        let name = match by {
            Grouping::Prefix => prefixes(key).resource,
            Grouping::Namespace => prefixes(key).full,
            Grouping::User => owner.names().1,
            Grouping::Client => owner.names().0,
            Grouping::Call => &[id::WATCH.0],
        };
        table.add_named(Some(name), &Counts { requests: 1, ..Counts::ZERO });
    }
    table
}

/// Fills in each row's load per second for each step. The newest step may be shorter than the others. The load of a name
/// without a row is added to its nearest directory that has one, or else to the sum of the rows that were not kept.
fn add_history<'a>(rows: &mut Rows<'a>, history: &'a History, now: u64, by: Grouping) {
    let steps = now.div_ceil(STEP_SECONDS);
    let kept = steps.min(KEPT_SECONDS / STEP_SECONDS);
    for (start, tables) in history.between((steps - kept) * STEP_SECONDS, now) {
        let step = start / STEP_SECONDS;
        let seconds = STEP_SECONDS.min(now - step * STEP_SECONDS);
        let age = (steps - 1 - step) as usize;
        for (mut name, counts) in rows_of(tables, by) {
            while name.is_some() && !rows.contains_key(&name) {
                name = name.map(parent).filter(|parent| is_by_key(by) && !parent.is_empty());
            }
            let loads = &mut rows.entry(name).or_default().load_history;
            loads.resize(kept as usize, 0);
            if let Some(load) = loads.get_mut(age) {
                *load = load.saturating_add(counts.load() / seconds);
            }
        }
    }
}

fn row(counts: &Counts) -> TopTrafficRow {
    let Counts { requests, writes, bytes_in, bytes_out, keys_visited, events, .. } = *counts;
    let load = counts.load();
    TopTrafficRow { requests, writes, bytes_in, bytes_out, keys_visited, events, load, ..Default::default() }
}

/// Sets the kind and the name of a row. The names of clients and calls are converted to text.
fn named(row: TopTrafficRow, name: Option<&[u8]>, by: Grouping) -> TopTrafficRow {
    let name = match name {
        None => return TopTrafficRow { kind: Kind::Other.into(), ..row },
        Some([]) => return TopTrafficRow { kind: Kind::Unnamed.into(), ..row },
        Some(name) => name,
    };
    let text = match by {
        Grouping::Client => {
            <[u8; 16]>::try_from(name).ok().map(|octets| Ipv6Addr::from(octets).to_canonical().to_string())
        }
        Grouping::Call => METHODS
            .get(usize::from(name[0]))
            .map(|info| format!("{}.{}", info.service.rsplit('.').next().unwrap_or_default(), info.method)),
        _ => None,
    };
    TopTrafficRow { name: text.map_or_else(|| Bytes::copy_from_slice(name), Bytes::from), ..row }
}
