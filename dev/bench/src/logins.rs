//! Measures the cost of logins: the login rate for passwords that the server has already verified, and the effect of a
//! burst of first logins on another user's puts.
//!
//! One user sends puts at a fixed rate, and each round measures their latency twice:
//! 1. In the quiet window, no user logs in.
//! 2. In the busy window, many users log in at once. It lasts until the last login is answered.
//!
//! Each round changes the auth revision, so that the server has to verify every password again.

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use proto::authpb::Permission;
use proto::etcdserverpb as pb;

use crate::load::pace::{DueQueue, feed};
use crate::process::{Cores, Server, ServerPlan, wait_serving};
use crate::wire::{Channel, Method, local_runtime};

const ROOT: &str = "root";
const PASSWORD: &str = "a password like others";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of the login benchmark.
#[derive(Clone, Debug)]
pub struct LoginPlan {
    /// The server binary.
    pub program: PathBuf,
    /// Extra arguments for the server.
    pub extra_args: Vec<String>,
    /// The directory for the server's data. It must be on a real disk.
    pub dir: PathBuf,
    /// The first of two consecutive ports to use.
    pub port: u16,
    /// The number of users that log in at once.
    pub users: usize,
    /// The server's `--bcrypt-cost`.
    pub cost: u32,
    /// Puts per second by the other user.
    pub rate: f64,
    /// The number of rounds, each with a quiet window and a burst of logins.
    pub rounds: usize,
    /// The length of each round's quiet window, in which no user logs in. The login-rate test runs for the same time.
    pub window: Duration,
}

/// The results of the login benchmark.
#[derive(Clone, Debug)]
pub struct LoginReport {
    /// Logins per second with a password that the server has already verified.
    pub known_per_second: f64,
    /// For each round: the p99 of puts without logins, the p99 during the burst of logins, and the length of the burst.
    pub rounds: Vec<(Duration, Duration, Duration)>,
}

impl LoginReport {
    /// Returns the factor by which a burst of logins raises the p99 latency of puts, as the median over all rounds.
    pub(crate) fn p99_ratio(&self) -> f64 {
        let ratio =
            |(quiet, busy, _): &(Duration, Duration, Duration)| busy.as_secs_f64() / quiet.as_secs_f64();
        let mut ratios: Vec<f64> = self.rounds.iter().map(ratio).collect();
        ratios.sort_by(f64::total_cmp);
        ratios.get(ratios.len() / 2).copied().unwrap_or(f64::NAN)
    }
}

impl std::fmt::Display for LoginReport {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(
            out,
            "repeated logins (password already verified by the server): {:.0}/s",
            self.known_per_second
        )?;
        for (quiet, busy, took) in &self.rounds {
            writeln!(
                out,
                "p99 put latency: {quiet:.1?} without logins, {busy:.1?} during a burst of logins (all logins took \
                 {took:.1?})"
            )?;
        }
        writeln!(out, "median ratio: {:.2}", self.p99_ratio())
    }
}

/// Starts a server, creates the users and runs the benchmark.
pub fn run(plan: &LoginPlan) -> anyhow::Result<LoginReport> {
    std::fs::create_dir_all(&plan.dir)?;
    let mut extra_args = vec!["--bcrypt-cost".to_owned(), plan.cost.to_string()];
    extra_args.extend(plan.extra_args.iter().cloned());
    let mut server = Server::start(&ServerPlan {
        program: plan.program.clone(),
        name: "logins".to_owned(),
        initial_cluster: String::new(),
        extra_args,
        data_dir: plan.dir.join("data"),
        log_file: plan.dir.join("log"),
        client_port: plan.port,
        http_port: None,
        peer_port: plan.port + 1,
        cores: Cores::default(),
        certificate: None,
    })?;
    let address = server.address.clone();
    wait_serving(&address, server.started, START_TIMEOUT, || server.check_alive())?;
    let report = local_runtime()?.block_on(measure(plan, &address));
    server.stop(START_TIMEOUT)?;
    report
}

/// A connection to the server, and the auth token (if any) to send with its calls.
#[derive(Clone)]
struct Caller {
    channel: Channel,
    address: String,
    token: Option<String>,
}

impl Caller {
    async fn connect(address: &str) -> anyhow::Result<Self> {
        let channel = Channel::connect(address).await?;
        Ok(Self { channel, address: address.to_owned(), token: None })
    }

    async fn call<R: prost::Message + Default>(
        &self,
        path: &str,
        request: &impl prost::Message,
    ) -> anyhow::Result<R> {
        let mut method = Method::new(&self.address, &format!("/etcdserverpb.{path}"))?;
        if let Some(token) = &self.token {
            method = method.with_header("token", token);
        }
        self.channel.call(&method, request).await.with_context(|| path.to_owned())
    }

    async fn login(&self, name: &str) -> anyhow::Result<String> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: PASSWORD.to_owned() };
        Ok(self.call::<pb::AuthenticateResponse>("Auth/Authenticate", &request).await?.token)
    }

    /// Logs in, and returns a caller that uses the same connection with that user's token.
    async fn as_user(&self, name: &str) -> anyhow::Result<Self> {
        Ok(Self { token: Some(self.login(name).await?), ..self.clone() })
    }
}

async fn measure(plan: &LoginPlan, address: &str) -> anyhow::Result<LoginReport> {
    let open = Caller::connect(address).await?;
    let names: Vec<String> = (0..plan.users).map(|number| format!("user-{number}")).collect();
    prepare(&open, &names).await?;
    let known_per_second = known(plan, &open).await?;
    let mut rounds = Vec::new();
    for number in 0..plan.rounds {
        // Add a role, which increases the auth revision. The server then has to verify every password again.
        let root = open.as_user(ROOT).await?;
        let role = pb::AuthRoleAddRequest { name: format!("moves-{number}") };
        root.call::<pb::AuthRoleAddResponse>("Auth/RoleAdd", &role).await?;
        let putter = open.as_user("putter").await?;
        let rest = async {
            tokio::time::sleep(plan.window).await;
            Ok(())
        };
        let (quiet, _) = puts_during(plan, &putter, rest).await?;
        let burst = async {
            let logins = names.iter().map(|name| async {
                // Each user has a separate connection.
                Caller::connect(address).await?.login(name).await
            });
            futures_util::future::try_join_all(logins).await.map(drop)
        };
        let (busy, took) = puts_during(plan, &putter, burst).await?;
        rounds.push((quiet, busy, took));
    }
    Ok(LoginReport { known_per_second, rounds })
}

async fn prepare(open: &Caller, names: &[String]) -> anyhow::Result<()> {
    let others = names.iter().map(String::as_str);
    let adds = [ROOT, "putter"].into_iter().chain(others).map(|name| {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        async move { open.call::<pb::AuthUserAddResponse>("Auth/UserAdd", &request).await }
    });
    futures_util::future::try_join_all(adds).await?;
    for (user, role) in [(ROOT, ROOT), ("putter", "puts")] {
        let name = role.to_owned();
        open.call::<pb::AuthRoleAddResponse>("Auth/RoleAdd", &pb::AuthRoleAddRequest { name }).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        open.call::<pb::AuthUserGrantRoleResponse>("Auth/UserGrantRole", &grant).await?;
    }
    let perm = Some(Permission { perm_type: 2, key: "k".into(), range_end: "l".into() });
    let grant = pb::AuthRoleGrantPermissionRequest { name: "puts".to_owned(), perm };
    open.call::<pb::AuthRoleGrantPermissionResponse>("Auth/RoleGrantPermission", &grant).await?;
    open.call::<pb::AuthEnableResponse>("Auth/AuthEnable", &pb::AuthEnableRequest {}).await?;
    Ok(())
}

/// Measures how many logins per second the server handles for a user whose password it has already verified.
async fn known(plan: &LoginPlan, open: &Caller) -> anyhow::Result<f64> {
    const CLIENTS: usize = 64;
    open.login("putter").await?;
    let start = Instant::now();
    let clients = (0..CLIENTS).map(|_| async {
        let mut done = 0_u64;
        while start.elapsed() < plan.window {
            open.login("putter").await?;
            done += 1;
        }
        anyhow::Ok(done)
    });
    let done: u64 = futures_util::future::try_join_all(clients).await?.iter().sum();
    Ok(done as f64 / start.elapsed().as_secs_f64())
}

async fn put_when_due(
    number: usize,
    putter: Caller,
    queue: DueQueue,
    latencies: Rc<RefCell<Histogram<u64>>>,
) -> anyhow::Result<Infallible> {
    let key = format!("k{number}").into();
    let request = pb::PutRequest { key, value: vec![b'v'; 100].into(), ..Default::default() };
    loop {
        let due = queue.take().await;
        putter.call::<pb::PutResponse>("KV/Put", &request).await?;
        latencies.borrow_mut().saturating_record(due.elapsed().as_nanos() as u64);
    }
}

/// Sends puts at a fixed rate until the future `doing` completes. Returns their p99 latency and how long `doing` took.
async fn puts_during(
    plan: &LoginPlan,
    putter: &Caller,
    doing: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<(Duration, Duration)> {
    const CLIENTS: usize = 64;
    let queue = DueQueue::default();
    let latencies = Rc::new(RefCell::new(Histogram::<u64>::new_with_bounds(1, 120_000_000_000, 3)?));
    let start = Instant::now();
    let clients = (0..CLIENTS).map(|number| {
        let client = put_when_due(number, putter.clone(), queue.clone(), latencies.clone());
        tokio::task::spawn_local(client)
    });
    let clients: Vec<_> = clients.collect();
    // `feed` schedules the puts and needs an end time. Pass one far in the future, because `select!` cancels `feed` as
    // soon as `doing` completes.
    let far = start + Duration::from_secs(600);
    let done = tokio::select! {
        done = doing => done,
        fed = feed(queue, plan.rate, start, far) => Err(fed.map_or_else(Into::into, |()| anyhow::anyhow!("timed out"))),
    };
    let took = start.elapsed();
    for client in &clients {
        ensure!(!client.is_finished(), "a put failed");
        client.abort();
    }
    done?;
    let p99 = latencies.borrow().value_at_quantile(0.99);
    Ok((Duration::from_nanos(p99), took))
}
