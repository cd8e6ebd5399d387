//! A test client that writes 20 times per second and records the outcome of each write.
//!
//! | outcome | meaning |
//! |---|---|
//! | ok | a member acknowledged the write |
//! | failed | it was rejected or never sent, so it was certainly not applied |
//! | unknown | it timed out, so it may have been applied or may still be |
//!
//! Each write has a unique number, so the outcomes can be verified against the cluster's history.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use client::internal::{cancel_error, with_prefix};
use client::proto::etcdserverpb as pb;
use client::{Client, Code, Error, Options};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

const INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of each write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of recent outcomes kept for the page.
const KEPT: usize = 120;
/// The number of keys, which are written in rotation.
const KEYS: u64 = 100;
const PREFIX: &str = "load/";

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Ok,
    /// The write was certainly not applied.
    Failed,
    Unknown,
}

impl Outcome {
    /// Classifies the result of a write that was sent.
    pub fn of<T>(answer: &Result<T, Error>) -> Self {
        match answer {
            Ok(_) => Self::Ok,
            Err(error) if is_refusal(error) => Self::Failed,
            Err(_) => Self::Unknown,
        }
    }
}

fn is_refusal(error: &Error) -> bool {
    let refusals = [
        Code::InvalidArgument,
        Code::NotFound,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::OutOfRange,
        Code::Unauthenticated,
    ];
    error.code().is_some_and(|code| refusals.contains(&code))
}

/// The totals, and the most recent writes in the order in which they were sent.
#[derive(Default)]
pub struct WriteStats {
    /// The number of acknowledged writes.
    pub ok: u64,
    /// The number of failed writes.
    pub failed: u64,
    /// The number of writes with an unknown outcome.
    pub unknown: u64,
    /// The recent writes: number, outcome once it is known, and latency.
    pub last: VecDeque<(u64, Option<Outcome>, Duration)>,
    /// The outcome of every write, by number.
    all: BTreeMap<u64, Outcome>,
    /// A revision before the write `first_verifiable`.
    since: i64,
    /// The history of writes with lower numbers has been compacted.
    first_verifiable: u64,
    /// The number of the first write to this cluster. Late responses from an earlier cluster have lower numbers, and
    /// are ignored.
    first: u64,
}

impl WriteStats {
    fn note(&mut self, number: u64, outcome: Outcome, took: Duration) {
        if number < self.first {
            return;
        }
        match outcome {
            Outcome::Ok => self.ok += 1,
            Outcome::Failed => self.failed += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.all.insert(number, outcome);
        if let Some(write) = self.last.iter_mut().find(|write| write.0 == number) {
            (write.1, write.2) = (Some(outcome), took);
        }
    }
}

#[derive(Default)]
pub struct Load {
    task: RefCell<Option<AbortHandle>>,
    pub stats: Rc<RefCell<WriteStats>>,
    /// The result of the last `check`: whether it passed, and its message.
    pub checked: RefCell<Option<(bool, String)>>,
    /// The number of the next write. Numbers are never reused.
    next: Rc<Cell<u64>>,
}

impl Load {
    pub fn is_on(&self) -> bool {
        self.task.borrow().is_some()
    }

    /// Starts or resumes writing to these endpoints. `slowness` multiplies the write timeout. `since` is a revision that
    /// the cluster has already reached; unless there are earlier writes, `check` reads the history after it.
    ///
    /// # Errors
    /// `endpoints` is empty.
    pub async fn start(&self, endpoints: Vec<String>, slowness: u32, since: i64) -> Result<(), Error> {
        let client = Client::connect(Options::new(endpoints)).await?;
        self.stop();
        if self.stats.borrow().last.is_empty() {
            self.stats.borrow_mut().since = since;
        }

        let work = write(client, self.stats.clone(), self.next.clone(), WRITE_TIMEOUT * slowness);
        self.task.replace(Some(tokio::task::spawn_local(work).abort_handle()));
        Ok(())
    }

    /// Stops the client and discards its results, for example because the cluster is replaced.
    pub fn forget(&self) {
        self.stop();
        self.stats.replace(WriteStats { first: self.next.get(), ..WriteStats::default() });
        self.checked.take();
    }

    /// Verifies that the cluster's history contains every acknowledged write and no failed one.
    ///
    /// # Errors
    /// The cluster does not respond, or it has compacted that history. The error also replaces the last verdict.
    pub async fn check(&self, endpoints: Vec<String>, limit: Duration) -> anyhow::Result<String> {
        self.checked.take();
        let verdict = self.verify(endpoints, limit).await.context("The writes could not be verified");
        self.checked.replace(Some(match &verdict {
            Ok(verdict) => verdict.clone(),
            Err(error) => (false, format!("{error:#}")),
        }));
        Ok(verdict?.1)
    }

    async fn verify(&self, endpoints: Vec<String>, limit: Duration) -> anyhow::Result<(bool, String)> {
        // Copy the outcomes before reading the history. Writes that complete later are verified by the next check.
        let (mut compacted, since) = (self.stats.borrow().all.clone(), self.stats.borrow().since);
        let outcomes = compacted.split_off(&self.stats.borrow().first_verifiable);

        let client = Client::connect(Options::new(endpoints)).await?.with_timeout(limit);
        let seen =
            match timeout(limit, history(&client, since)).await.map_err(|_| Error::DeadlineExceeded)?? {
                History::Writes(seen) => seen,
                History::Compacted { newest } => {
                    let mut stats = self.stats.borrow_mut();
                    (stats.since, stats.first_verifiable) = (newest, self.next.get());
                    bail!("their history has been compacted. The next check verifies only later writes");
                }
            };

        let (is_well, mut text) = judge(&outcomes, &seen);
        let unverified = compacted.values().filter(|outcome| **outcome == Outcome::Ok).count();
        if unverified > 0 {
            text += &format!(" Earlier writes that a compaction has made unverifiable: {unverified}.");
        }
        Ok((is_well, text))
    }

    pub fn stop(&self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

async fn write(client: Client, stats: Rc<RefCell<WriteStats>>, next: Rc<Cell<u64>>, limit: Duration) {
    let mut rhythm = tokio::time::interval(INTERVAL);
    rhythm.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        rhythm.tick().await;
        let number = next.replace(next.get() + 1);
        let mut known = stats.borrow_mut();
        known.last.push_back((number, None, Duration::ZERO));
        if known.last.len() > KEPT {
            known.last.pop_front();
        }
        if client.unreachable().is_some() {
            known.note(number, Outcome::Failed, Duration::ZERO);
            continue;
        }
        drop(known);
        let (client, stats) = (client.with_timeout(limit), stats.clone());
        tokio::task::spawn_local(async move {
            let started = Instant::now();
            let answer = client.kv().put(format!("{PREFIX}{:02}", number % KEYS), number.to_string()).await;
            stats.borrow_mut().note(number, Outcome::of(&answer), started.elapsed());
        });
    }
}

enum History {
    /// The numbers of the writes that were applied.
    Writes(BTreeSet<u64>),
    Compacted {
        newest: i64,
    },
}

/// Reads the history after a revision.
async fn history(client: &Client, since: i64) -> Result<History, Error> {
    let newest = client.kv().get(PREFIX).await?.header.map_or(0, |header| header.revision);
    // Watch all keys, not just the test client's. Every revision changes some key, so this watch is certain to deliver
    // an event at the newest revision, which marks the end of the history.
    let (key, range_end) = with_prefix("");
    let request = pb::WatchCreateRequest { key, range_end, start_revision: since + 1, ..Default::default() };
    // Require a leader, because a member without one may lack the latest revisions.
    let mut watch = client.watcher(true).watch(request);
    let (mut seen, mut revision) = (BTreeSet::new(), since);
    while revision < newest {
        let answer = watch.next().await.ok_or(Error::WatchLost)??;
        if answer.compact_revision != 0 {
            return Ok(History::Compacted { newest });
        }
        if let Some(error) = cancel_error(&answer) {
            return Err(error);
        }
        for event in answer.events {
            let Some(kv) = event.kv else { continue };
            revision = kv.mod_revision;
            if kv.key.starts_with(PREFIX.as_bytes()) {
                // Delete events have no value, and are skipped.
                seen.extend(std::str::from_utf8(&kv.value).ok().and_then(|text| text.parse::<u64>().ok()));
            }
        }
    }
    Ok(History::Writes(seen))
}

/// Compares the outcomes with the history. Returns whether they are consistent, and a summary.
fn judge(outcomes: &BTreeMap<u64, Outcome>, seen: &BTreeSet<u64>) -> (bool, String) {
    let of =
        |wanted| outcomes.iter().filter(move |(_, outcome)| **outcome == wanted).map(|(number, _)| number);
    let count = |wanted| (of(wanted).count(), of(wanted).filter(|number| seen.contains(number)).count());
    let (done, there) = count(Outcome::Ok);
    let mut text = match done - there {
        0 => format!("All {done} acknowledged writes are in the cluster's history."),
        missing => {
            format!("{missing} of {done} acknowledged writes are missing from the cluster's history.")
        }
    };
    let (unknown, happened) = count(Outcome::Unknown);
    if unknown > 0 {
        text += &format!(" Unknown writes that were applied: {happened} of {unknown}.");
    }
    let (failed, happened) = count(Outcome::Failed);
    if failed > 0 {
        text += &format!(" Failed writes that were applied: {happened} of {failed}.");
    }
    (done == there && happened == 0, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_are_checked_against_the_history() {
        use Outcome::{Failed, Ok, Unknown};
        let outcomes = BTreeMap::from([(1, Ok), (2, Ok), (3, Unknown), (4, Unknown), (5, Failed)]);
        for (seen, is_well, text) in [
            (
                &[1, 2, 3][..],
                true,
                "All 2 acknowledged writes are in the cluster's history. Unknown writes that were applied: 1 of 2. Failed writes that were applied: 0 of 1.",
            ),
            (
                &[1, 5],
                false,
                "1 of 2 acknowledged writes are missing from the cluster's history. Unknown writes that were applied: 0 of 2. Failed writes that were applied: 1 of 1.",
            ),
        ] {
            let seen = seen.iter().copied().collect();
            assert_eq!(judge(&outcomes, &seen), (is_well, text.to_owned()));
        }
    }

    #[test]
    fn a_timeout_has_an_unknown_outcome() {
        let rpc = |code| Err::<(), _>(Error::Rpc { code, message: String::new() });
        assert_eq!(Outcome::of(&Ok(())), Outcome::Ok);
        assert_eq!(Outcome::of(&rpc(Code::ResourceExhausted)), Outcome::Failed);
        assert_eq!(Outcome::of(&rpc(Code::Unavailable)), Outcome::Unknown);
        assert_eq!(Outcome::of::<()>(&Err(Error::DeadlineExceeded)), Outcome::Unknown);
    }
}
