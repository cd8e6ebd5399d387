//! A program that uses one client for writes, a lock, an election, a lease, a watch and a list, and checks what it sees.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::concurrency::{LockGuard, Session};
use client::internal::Election;
use client::{Client, Error, ErrorKind, KeyValue, Op, Txn, WatchOptions};
use env::{Random as _, SeededRandom};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::ledger::{Ledger, Outcome};

pub const LOCKS: &str = "/locks/";
pub const DATA: &str = "/data/";
/// Each fenced write sets this key to the holder's fencing token and the number of the write.
pub const LOG: &str = "/log";
const SHARED_LOCK: &str = "/locks/shared";
const CONTENDER_TTL_SECONDS: i64 = 9;
const LASTING_TTL_SECONDS: i64 = 60;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// It leaves the client time to repeat a write, if it wrongly does so.
const PLAIN_WRITE_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause between two attempts, which limits the load.
pub const PACE: Duration = Duration::from_millis(150);

#[derive(Default)]
pub struct State {
    pub is_stopping: bool,
    pub idle_tasks: usize,
    pub fenced_writes: usize,
    pub lost_sessions: usize,
    pub watched_revision: i64,
    pub list: Vec<KeyValue>,
    pub ledger: Ledger,
}

#[derive(Clone)]
pub struct Application {
    pub route: &'static str,
    pub client: Client,
    state: Arc<Mutex<State>>,
}

impl Application {
    pub const WRITING_TASKS: usize = 4;

    /// Starts the list, which follows even a restore. All tasks exit only if a check fails.
    pub fn start(route: &'static str, client: Client, seed: u64, tasks: &mut JoinSet<Result<()>>) -> Self {
        let application = Self { route, client, state: Arc::default() };
        tasks.spawn(application.clone().follow_list(SeededRandom::new(seed)));
        application
    }

    /// Starts the tasks whose checks hold within one history, in which `log` is the current entry of [`LOG`].
    pub fn start_work(&self, log: KeyValue, seed: u64, tasks: &mut JoinSet<Result<()>>) {
        self.state().is_stopping = false;
        self.state().idle_tasks = 0;
        let mut seeds = SeededRandom::new(seed);
        let mut random = || SeededRandom::new(seeds.next_u64());

        tasks.spawn(self.clone().write_once(random()));
        tasks.spawn(self.clone().compete(random()));
        tasks.spawn(self.clone().compete(random()));
        tasks.spawn(self.clone().abandon_locks(random()));
        tasks.spawn(self.clone().check_log(log, random()));
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn write_once(self, mut random: SeededRandom) -> Result<()> {
        while !self.state().is_stopping {
            let key = self.state().ledger.next_key(self.route);
            let client = self.client.with_timeout(PLAIN_WRITE_TIMEOUT);
            let result = match random.below(2) {
                0 => client.kv().put(&key, "").await.map(drop),
                _ => client.kv().txn(Txn::new().and_then(Op::put(&key, ""))).await.map(drop),
            };

            let outcome = match result {
                Ok(()) => Outcome::Acknowledged,
                Err(error) if error.kind() == ErrorKind::Timeout => Outcome::TimedOut,
                Err(_) => Outcome::Failed,
            };
            self.state().ledger.record(key, outcome);
            sleep(PACE).await;
        }

        self.state().idle_tasks += 1;
        std::future::pending().await
    }

    async fn compete(self, mut random: SeededRandom) -> Result<()> {
        let mut session = Session::new(&self.client, CONTENDER_TTL_SECONDS).await?;
        while !self.state().is_stopping {
            let attempt = match random.below(3) {
                0 => Some(session.lock(SHARED_LOCK).await),
                1 => maybe_drop(&mut random, session.campaign(SHARED_LOCK, self.route)).await,
                _ => maybe_drop(&mut random, session.try_lock(SHARED_LOCK)).await,
            };

            match attempt {
                Some(Ok(guard)) => self.hold(guard, &mut random).await,
                None | Some(Err(Error::Locked)) => {}
                Some(Err(Error::SessionExpired)) => {
                    self.state().lost_sessions += 1;
                    session = Session::new(&self.client, CONTENDER_TTL_SECONDS).await?;
                }
                Some(Err(error)) => bail!("{}: an attempt failed: {error}", self.route),
            }
            sleep(PACE).await;
        }

        self.state().idle_tasks += 1;
        std::future::pending().await
    }

    async fn hold(&self, guard: LockGuard, random: &mut SeededRandom) {
        for number in 0..3 {
            let value = format!("{:020} {number}", guard.fencing_token());
            let key = format!("{DATA}{}", random.below(8));
            let txn = Txn::new().when(guard.fence()).and_then(Op::put(LOG, &value));
            let txn =
                if number == 1 { txn.and_then(Op::delete(key)) } else { txn.and_then(Op::put(key, value)) };

            let write = self.client.kv().txn(txn);
            let outcome = if number == 0 {
                timeout(WRITE_TIMEOUT, write).await.ok()
            } else {
                maybe_drop(random, write).await
            };

            // After an unknown outcome, the holder stops. Its next write could otherwise overtake this one.
            match outcome {
                Some(Ok(response)) if response.succeeded => self.state().fenced_writes += 1,
                _ => return,
            }
        }
        maybe_drop(random, guard.unlock()).await;
    }

    /// Uses each name once, so that no later attempt hides a key that was left behind. The session must never end.
    async fn abandon_locks(self, mut random: SeededRandom) -> Result<()> {
        let session = Session::new(&self.client, LASTING_TTL_SECONDS).await?;
        while !self.state().is_stopping {
            let name = format!("{LOCKS}{}", random.next_u64());
            drop(maybe_drop(&mut random, session.lock(name)).await.transpose().context(self.route)?);

            // Waiting for this read keeps the attempts from outrunning their cleanup.
            Election::new(&session, SHARED_LOCK.as_bytes()).leader().await?;
            sleep(PACE).await;
        }

        self.state().idle_tasks += 1;
        session.done().await;
        bail!("{}: the lease was lost", self.route)
    }

    async fn check_log(self, mut last: KeyValue, mut random: SeededRandom) -> Result<()> {
        let route = self.route;
        let options = WatchOptions::new().with_start_revision(last.mod_revision + 1);
        let mut watch = self.client.kv().watch(LOG, options).await?;

        loop {
            let Some(response) = maybe_drop(&mut random, watch.message()).await else { continue };
            for event in response.context(route)?.context("the watch has ended")?.events {
                let kv = event.kv.unwrap_or_default();
                ensure!(kv.version == last.version + 1, "{route}: the watch went from {last:?} to {kv:?}");
                ensure!(kv.value != last.value, "a write was applied twice: {kv:?}");
                ensure!(kv.value > last.value, "two holders interleave: {last:?} and {kv:?}");
                last = kv;
            }
            self.state().watched_revision = last.mod_revision;
        }
    }

    async fn follow_list(self, mut random: SeededRandom) -> Result<()> {
        let mut list = self.client.kv().list_and_watch(DATA).await?;
        loop {
            self.state().list = list.entries().values().cloned().collect();
            maybe_drop(&mut random, list.next()).await.transpose().context(self.route)?;
        }
    }
}

/// Drops the future if it takes longer than a random time between 0.25 ms and 1 s.
async fn maybe_drop<T>(random: &mut SeededRandom, future: impl Future<Output = T>) -> Option<T> {
    timeout(Duration::from_micros(250 << random.below(13)), future).await.ok()
}
