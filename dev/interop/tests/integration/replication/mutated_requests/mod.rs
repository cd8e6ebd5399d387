//! Sends mutated requests of every method through the members of a cluster.
//!
//! - No request stops a member of retcd, whichever member proposes it.
//! - No request that retcd proposes stops any other member.
//! - All members keep the same keys, leases, users and roles.
//!
//! If a mutation has a size, such as a depth, the test searches for the largest one that the member accepts.
//!
//! `RETCD_MUTATION_SEEDS=2-99` selects other seeds. `RETCD_MUTATION_PEER` names an `etcd` binary, such as the previous
//! release of retcd, that replaces upstream etcd and only receives entries.

mod calls;
mod generator;
mod unusual_entries;

use std::ops::RangeInclusive;

use anyhow::{Context, ensure};
use interop::block_on;
use interop::cluster::{Cluster, WAIT_TIMEOUT};
use interop::programs::{Program, etcd_version, oracle, subject};
use pb::alarm_request::AlarmAction;
use proto::etcdserverpb as pb;

use calls::{Connection, State};
use generator::{Case, Generator, PASSWORD};

const CASES: usize = 1000;
const CASES_PER_COMPARISON: usize = 50;
const FLAGS: &[&str] = &["--bcrypt-cost=4", "--unsafe-no-fsync"];

fn seeds() -> anyhow::Result<RangeInclusive<u64>> {
    let Ok(text) = std::env::var("RETCD_MUTATION_SEEDS") else { return Ok(1..=1) };
    let (first, last) = text.split_once('-').unwrap_or((&text, &text));
    Ok(first.parse()?..=last.parse()?)
}

/// The first member of a cluster. The others are the retcd under test.
#[derive(Clone, Copy, PartialEq)]
enum First {
    Retcd,
    Etcd,
    /// It proposes nothing.
    Peer,
}

#[test]
fn a_member_applies_whatever_it_accepts() -> anyhow::Result<()> {
    seeds()?.try_for_each(|seed| run(seed, First::Retcd, &[&subject()]))
}

#[test]
fn a_mixed_cluster_agrees_on_whatever_a_member_accepts() -> anyhow::Result<()> {
    let (first, program) = match std::env::var_os("RETCD_MUTATION_PEER") {
        Some(path) => (First::Peer, Program { path: path.into(), ..subject() }),
        None => (First::Etcd, oracle()),
    };
    seeds()?.try_for_each(|seed| run(seed, first, &[&program, &subject(), &subject()]))
}

fn run(seed: u64, first: First, programs: &[&Program]) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(programs, FLAGS)?;
    let outcome = block_on(async { Run::start(&mut cluster, first).await?.send_cases(seed).await });
    outcome.with_context(|| format!("seed {seed}"))
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    first: First,
    connections: Vec<Connection>,
    /// The tokens of root and of another user, while authentication is enabled.
    root_token: Option<String>,
    user_token: Option<String>,
}

impl<'a> Run<'a> {
    async fn start(cluster: &'a mut Cluster, first: First) -> anyhow::Result<Self> {
        let mut connections = Vec::new();
        for member in &cluster.members {
            connections.push(Connection::open(member).await?);
        }

        let root =
            pb::AuthUserAddRequest { name: "root".into(), password: PASSWORD.into(), ..Default::default() };
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        connections[0].call::<()>("Auth/UserAdd", None, &root).await?;
        connections[0].call::<()>("Auth/UserGrantRole", None, &grant).await?;

        Ok(Self { cluster, first, connections, root_token: None, user_token: None })
    }

    async fn send_cases(&mut self, seed: u64) -> anyhow::Result<()> {
        // A member of etcd 3.5 or 3.6 applies the writes of a transaction that fails elsewhere because of a read. Its members
        // then differ from each other too. COMPAT.md lists that difference.
        let has_failing_reads = self.first != First::Etcd || etcd_version() == "3.7";
        let mut generator = Generator::new(seed, has_failing_reads)?;
        let mut accepted = 0;

        for number in 1..=CASES {
            let through = match self.first {
                First::Retcd => 0,
                First::Etcd => generator.below(2),
                First::Peer => 1,
            };
            let is_etcd = self.first == First::Etcd && through == 0;
            let mut case = generator.case(!is_etcd);
            if self.first == First::Retcd {
                case.add_only_learners();
            }
            let token = match generator.below(8) {
                0 => None,
                1 | 2 if has_failing_reads || !case.method.path.ends_with("/Txn") => self.user_token.clone(),
                _ => self.root_token.clone(),
            };

            accepted += usize::from(self.send(&case, through, token.as_deref()).await);
            let checked = self.check(&case, number).await;

            // etcd stops itself with some requests. The other members must survive even those.
            if checked.is_err() && is_etcd && self.cluster.members[0].wait_end(WAIT_TIMEOUT).is_ok() {
                println!("seed {seed}: etcd stopped itself at case {number}: {case:?}");
                self.connections.remove(0);
                return self.compare().await.map(drop);
            }
            checked.with_context(|| format!("case {number}, through member {through}: {case:?}"))?;
        }

        ensure!(accepted > CASES / 10, "only {accepted} requests were accepted");
        Ok(())
    }

    /// Sends a request, in several sizes if it has one. Returns whether any was accepted.
    async fn send(&self, case: &Case, through: usize, token: Option<&str>) -> bool {
        let connection = &self.connections[through];
        let path = &case.method.path;
        if case.method.may_wait {
            return connection.send_and_abandon(path, token, &case.encode(case.max_size)).await.is_ok();
        }

        let mut untried = 0..case.max_size + 1;
        while !untried.is_empty() {
            let size = untried.start.midpoint(untried.end);
            if connection.send(path, token, &case.encode(size)).await.is_ok() {
                untried.start = size + 1;
            } else {
                untried.end = size;
            }
        }
        untried.start > 0
    }

    /// Checks that every member has applied the request, and undoes what would make all later requests fail.
    async fn check(&mut self, case: &Case, number: usize) -> anyhow::Result<()> {
        if case.method.path.contains(".Auth/") {
            let connection = self.connections.last().context("a cluster has a member")?;
            self.root_token = connection.log_in("root").await;
            self.user_token = connection.log_in("one").await;
        }
        let token = self.root_token.as_deref();

        let read = pb::RangeRequest { key: "a".into(), ..Default::default() };
        for (member, connection) in self.cluster.members.iter().zip(&self.connections) {
            let outcome = connection.call::<()>("KV/Range", token, &read).await;
            outcome.with_context(|| format!("a member does not serve:\n{}", member.log_tail()))?;
        }

        if case.method.path.ends_with("/Alarm") {
            let connection = &self.connections[0];
            let active: pb::AlarmResponse = connection.call("Maintenance/Alarm", token, &()).await?;
            for pb::AlarmMember { member_id, alarm } in active.alarms {
                let disarm = pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
                connection.call::<()>("Maintenance/Alarm", token, &disarm).await?;
            }
        }

        if number.is_multiple_of(CASES_PER_COMPARISON) {
            self.compare().await?;
        }
        Ok(())
    }

    async fn compare(&self) -> anyhow::Result<State> {
        agreed_state(&self.connections, self.root_token.as_deref()).await
    }
}

/// Returns the state of all members. A lease may expire between two reads, so this repeats them until they agree.
async fn agreed_state(connections: &[Connection], token: Option<&str>) -> anyhow::Result<State> {
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut states = Vec::new();
        for connection in connections {
            states.push(connection.state(token).await?);
        }

        states.dedup();
        if states.len() == 1 {
            return Ok(states.remove(0));
        }
        ensure!(std::time::Instant::now() < deadline, "the members differ: {states:?}");
    }
}
