//! The applications, which run on other threads while the test injects faults, and the checks that concern them all.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::{Client, ClientBuilder, GetOptions, KeyValue};
use env::{Random as _, SeededRandom};
use interop::cluster::eventually;
use interop::member::Member;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::application::{Application, DATA, LOCKS, LOG};
use super::ledger::{Ledger, WRITES};
use super::{builder, enable_auth};

pub struct Load {
    pub applications: Vec<Application>,
    lists: JoinSet<Result<()>>,
    work: JoinSet<Result<()>>,
    random: SeededRandom,
    /// The test's own client, which reaches the members directly.
    pub root: Client,
    pub runtime: Runtime,
}

impl Load {
    pub fn new(members: &[String], seed: u64) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        Ok(Self {
            applications: Vec::new(),
            lists: JoinSet::new(),
            work: JoinSet::new(),
            random: SeededRandom::new(seed),
            root: runtime.block_on(enable_auth(members))?,
            runtime,
        })
    }

    pub fn add(&mut self, route: &'static str, builder: ClientBuilder) -> Result<Application> {
        let client = self.runtime.block_on(builder.connect())?;
        let _context = self.runtime.enter();
        let application = Application::start(route, client, self.random.next_u64(), &mut self.lists);
        self.applications.push(application.clone());
        Ok(application)
    }

    pub fn start_work(&mut self) -> Result<()> {
        let log = self.read(LOG)?.pop().unwrap_or_default();
        let _context = self.runtime.enter();
        for application in &self.applications {
            application.start_work(log.clone(), self.random.next_u64(), &mut self.work);
        }
        Ok(())
    }

    /// Lets the writers finish, and checks what they leave behind. The lists continue.
    pub fn finish_work(&mut self) -> Result<()> {
        self.applications.iter().for_each(|application| application.state().is_stopping = true);
        self.wait_for_each("ends its attempts", |application| {
            application.state().idle_tasks == Application::WRITING_TASKS
        })?;
        self.wait("the live sessions have no key left", |load| Ok(load.read(LOCKS)?.is_empty()))?;

        let last_revision = self.read(LOG)?[0].mod_revision;
        self.wait_for_each("has watched all fenced writes", |application| {
            application.state().watched_revision == last_revision
        })?;
        self.wait_for_lists()?;
        self.check_writes()?;

        self.runtime.block_on(self.work.shutdown());
        Ok(())
    }

    pub fn wait(&mut self, what: &str, mut holds: impl FnMut(&Self) -> Result<bool>) -> Result<()> {
        eventually(what, || match self.work.try_join_next().or_else(|| self.lists.try_join_next()) {
            Some(exit) => bail!("a task has exited: {exit:?}"),
            None => holds(self),
        })
    }

    fn wait_for_each(&mut self, what: &str, holds: impl Fn(&Application) -> bool) -> Result<()> {
        for application in self.applications.clone() {
            self.wait(&format!("{} {what}", application.route), |_| Ok(holds(&application)))?;
        }
        Ok(())
    }

    pub fn wait_for_member(&mut self, member: &Member) -> Result<()> {
        let read = async || anyhow::Ok(builder(&[member.authority()]).connect().await?.kv().get(LOG).await?);
        self.wait("the member serves", |load| Ok(load.runtime.block_on(read()).is_ok()))
    }

    /// Waits until each application has made another write under the lock.
    pub fn wait_for_holders(&mut self) -> Result<()> {
        let before: Vec<_> =
            self.applications.iter().map(|application| application.state().fenced_writes).collect();
        for (application, before) in self.applications.clone().iter().zip(before) {
            let what = format!("{} holds the lock", application.route);
            self.wait(&what, |_| Ok(application.state().fenced_writes > before))?;
        }
        Ok(())
    }

    pub fn wait_for_lists(&mut self) -> Result<()> {
        let data = self.read(DATA)?;
        self.wait_for_each("has the cluster's keys in its list", |application| {
            application.state().list == data
        })
    }

    /// Checks that no write was applied twice, and no acknowledged one is missing. Returns for each application how many
    /// writes were applied although their call has failed.
    pub fn check_writes(&self) -> Result<Vec<usize>> {
        let ledgers: Vec<Ledger> =
            self.applications.iter().map(|application| application.state().ledger.clone()).collect();
        let stored = self.read(WRITES)?;
        ledgers.iter().map(|ledger| ledger.check(&stored)).collect()
    }

    /// Tries to compact what all watches have delivered. The request may go to the faulty member.
    pub fn compact(&self) {
        let watched = self.applications.iter().map(|application| application.state().watched_revision).min();
        let client = self.root.with_timeout(Duration::from_millis(500));
        let _ = self.runtime.block_on(client.compact(watched.unwrap_or_default()));
    }

    pub fn put(&self, key: &str, value: &str) -> Result<()> {
        self.runtime.block_on(self.root.kv().put(key, value)).context("the test's own write has failed")?;
        Ok(())
    }

    fn read(&self, prefix: &str) -> Result<Vec<KeyValue>> {
        Ok(self.runtime.block_on(self.root.kv().get_with(prefix, GetOptions::new().with_prefix()))?.kvs)
    }
}
