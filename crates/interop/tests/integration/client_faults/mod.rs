//! The Rust client under faults, against retcd and etcd: directly, behind HAProxy and behind nginx at the same time.
//!
//! Auth tokens expire throughout. `RETCD_CLIENT_FAULTS` sets the number of faults, and `RETCD_FAULT_SEED` the seed.

mod application;
mod balancer;
mod endpoints;
mod scale;

use std::time::Duration;

use anyhow::{Result, bail};
use client::{Client, GetOptions, KeyValue};
use env::{Random as _, SeededRandom};
use interop::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use interop::member::Member;
use interop::number;
use interop::programs::{Program, oracle, subject};
use interop::proxy::Net;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use application::{Application, DATA, LOCKS, LOG};
use balancer::Balancer;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Partition,
    Pause,
}

#[test]
fn locks_leases_and_watches_survive_faults_of_retcd() -> Result<()> {
    run(&subject())
}

#[test]
fn locks_leases_and_watches_survive_faults_of_etcd() -> Result<()> {
    run(&oracle())
}

fn run(program: &Program) -> Result<()> {
    let seed = number("RETCD_FAULT_SEED", 1)?;
    let mut random = SeededRandom::new(seed);
    let secret = tempfile::NamedTempFile::new()?;
    std::fs::write(&secret, [b'k'; 32])?;
    let tokens = format!("--auth-token=jwt,sign-method=HS256,ttl=5s,priv-key={}", secret.path().display());

    let net = Net::start(seed)?;
    let mut cluster = Cluster::start_behind(&net, &[program; 3], &["--bcrypt-cost=4", &tokens])?;
    let members: Vec<_> = cluster.members.iter().map(Member::authority).collect();
    let haproxy = Balancer::haproxy(&members)?;
    let nginx = Balancer::nginx(&members)?;

    let mut load = Load::new(&members)?;
    load.add("direct", &members, random.next_u64())?;
    load.add("HAProxy", std::slice::from_ref(&haproxy.authority), random.next_u64())?;
    load.add("nginx", std::slice::from_ref(&nginx.authority), random.next_u64())?;
    load.wait_for_holders()?;

    let faults = [Fault::Kill, Fault::Partition, Fault::Pause].into_iter().cycle();
    for fault in faults.take(number("RETCD_CLIENT_FAULTS", 2)? as usize) {
        let victim = random.below(3) as usize;
        let member = &mut cluster.members[victim];
        println!("{fault:?} n{victim}");
        match fault {
            Fault::Kill => member.kill()?,
            Fault::Partition => net.split(&[victim], &[(victim + 1) % 3, (victim + 2) % 3]),
            Fault::Pause => member.pause()?,
        }

        load.wait_for_holders()?;
        load.compact();

        match fault {
            Fault::Kill => member.spawn()?,
            Fault::Partition => net.heal(),
            Fault::Pause => member.resume()?,
        }
        load.wait_for_member(member)?;
        load.wait_for_holders()?;
    }
    load.check_convergence()
}

async fn connect(endpoints: &[String]) -> Result<Client> {
    Ok(Client::builder(endpoints).dial_timeout(WAIT_TIMEOUT).password("root", "secret").connect().await?)
}

async fn enable_auth(endpoints: &[String]) -> Result<Client> {
    let root = connect(endpoints).await?;
    root.user_add("root", "secret").await?;
    root.user_grant_role("root", "root").await?;
    root.auth_enable().await?;
    Ok(root)
}

/// The applications, which run on another thread while the test injects faults.
struct Load {
    applications: Vec<Application>,
    tasks: JoinSet<Result<()>>,
    root: Client,
    runtime: Runtime,
}

impl Load {
    fn new(members: &[String]) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let root = runtime.block_on(enable_auth(members))?;
        Ok(Self { applications: Vec::new(), tasks: JoinSet::new(), root, runtime })
    }

    fn add(&mut self, route: &'static str, endpoints: &[String], seed: u64) -> Result<()> {
        let client = self.runtime.block_on(connect(endpoints))?;
        let _context = self.runtime.enter();
        self.applications.push(Application::start(route, client, seed, &mut self.tasks));
        Ok(())
    }

    fn wait(&mut self, what: &str, holds: impl Fn(&Self) -> Result<bool>) -> Result<()> {
        eventually(what, || match self.tasks.try_join_next() {
            Some(exit) => bail!("a task has exited: {exit:?}"),
            None => holds(self),
        })
    }

    fn wait_for_member(&mut self, member: &Member) -> Result<()> {
        let read = async || anyhow::Ok(connect(&[member.authority()]).await?.kv().get(LOG).await?);
        self.wait("the member serves", |load| Ok(load.runtime.block_on(read()).is_ok()))
    }

    /// Waits until each application has made another write under the lock.
    fn wait_for_holders(&mut self) -> Result<()> {
        let before: Vec<_> =
            self.applications.iter().map(|application| application.state().fenced_writes).collect();
        for (application, before) in self.applications.clone().iter().zip(before) {
            let what = format!("{} holds the lock", application.route);
            self.wait(&what, |_| Ok(application.state().fenced_writes > before))?;
        }
        Ok(())
    }

    /// Tries to compact what all watches have delivered. The request may go to the faulty member.
    fn compact(&self) {
        let watched = self.applications.iter().map(|application| application.state().watched_revision).min();
        let client = self.root.with_timeout(Duration::from_millis(500));
        let _ = self.runtime.block_on(client.compact(watched.unwrap_or_default()));
    }

    fn read(&self, prefix: &str) -> Result<Vec<KeyValue>> {
        Ok(self.runtime.block_on(self.root.kv().get_with(prefix, GetOptions::new().with_prefix()))?.kvs)
    }

    fn check_convergence(&mut self) -> Result<()> {
        let applications = self.applications.clone();
        applications.iter().for_each(|application| application.state().is_stopping = true);
        self.wait("all attempts have ended", |_| {
            Ok(applications
                .iter()
                .all(|application| application.state().idle_tasks == Application::WRITING_TASKS))
        })?;
        self.wait("the live sessions have no key left", |load| Ok(load.read(LOCKS)?.is_empty()))?;

        let data = self.read(DATA)?;
        let last_revision = self.read(LOG)?[0].mod_revision;
        for application in applications {
            self.wait("the list converges", |_| Ok(application.state().list == data))?;
            self.wait("the watch catches up", |_| Ok(application.state().watched_revision == last_revision))?;

            let state = application.state();
            println!(
                "{}: {} fenced writes, {} lost sessions",
                application.route, state.fenced_writes, state.lost_sessions
            );
        }
        Ok(())
    }
}
