//! The load generator: many clients on a few connections, with one thread per load core.
//!
//! Each thread has its own single-threaded runtime, its share of the clients and its own samples. The threads meet at a
//! barrier twice before the measurement window: when all keys are written, and when all watches are created. Watchers
//! run on a separate thread, because in real use they are separate processes, and a thread full of clients would delay
//! their reads.
//!
//! In a closed loop, a client sends its next operation when the previous one is answered, and only operations that
//! complete inside the window `[start, end)` are counted. For the open loop, see [`pace`].
//!
//! This load gives a new member the database of the worked example in `docs/operate/sizing.md`:
//!
//! ```text
//! cargo run --release -p bench -- load put --keys 100000 --key-size 64 --value-size 4000 --sequential \
//!   --rate 2000 --seconds 80 --warmup 0 --clients 100 --connections 4
//! ```

mod calls;
mod client_loop;
pub mod fill;
pub mod ops;
pub mod pace;
pub mod report;
mod requests;
mod watch;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::runtime::LocalRuntime;

use self::client_loop::ClientLoop;
use self::ops::{Client, KeySpace, Methods, Shared, Workload, filler};
use self::pace::{DueQueue, Schedule};
use self::report::{Report, Samples};
use crate::process;
use crate::wire::{Channel, Socket, address_of, dial, local_runtime};

/// The settings of a load run.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    /// The client URLs. Connections are spread over them.
    pub endpoints: Vec<String>,
    /// The operations that the clients perform.
    pub workload: Workload,
    pub space: KeySpace,
    pub connections: usize,
    pub clients: usize,
    pub threads: usize,
    /// The time before the measurement window starts.
    pub warmup: Duration,
    /// The length of the measurement window.
    pub duration: Duration,
    /// The fixed rate in operations per second (open loop). With `None`, each client waits for a response before it
    /// sends again (closed loop).
    pub rate: Option<f64>,
    /// Keys per range read.
    pub range_limit: i64,
    /// The number of watchers in the `watch` workload.
    pub watchers: usize,
    /// The number of streams that the watchers are spread over.
    pub watch_streams: usize,
    /// The server processes to measure. Their CPU time and memory are summed.
    pub pids: Vec<u32>,
}

impl Default for LoadPlan {
    fn default() -> Self {
        Self {
            endpoints: vec!["http://127.0.0.1:2379".into()],
            workload: Workload::Put,
            space: KeySpace {
                prefix: "bench/".into(),
                keys: 10_000,
                key_bytes: 24,
                value_bytes: 100,
                sequential: false,
            },
            connections: 100,
            clients: 1000,
            threads: 1,
            warmup: Duration::from_secs(1),
            duration: Duration::from_secs(10),
            rate: None,
            range_limit: 500,
            watchers: 1000,
            watch_streams: 50,
            pids: Vec::new(),
        }
    }
}

/// The start of the warmup (`begin`) and the bounds of the measurement window, shared by all threads.
#[derive(Clone, Copy, Debug)]
struct Window {
    begin: Instant,
    start: Instant,
    end: Instant,
}

impl Window {
    fn covers(&self, instant: Instant) -> bool {
        self.start <= instant && instant < self.end
    }
}

/// Synchronises the load threads, the watcher thread and the thread that samples the server's CPU time. A thread that
/// has failed must still wait at the barrier, so that the others do not block forever.
struct Rendezvous {
    barrier: Barrier,
    window: OnceLock<Window>,
    epoch: Instant,
    /// Whether a thread failed to write its keys or to create its watches.
    failed: AtomicBool,
}

impl Rendezvous {
    /// Waits until all keys are written. Watchers start after that, because the initial writes are not measured.
    fn wait_for_keys(&self) {
        self.barrier.wait();
    }

    /// Waits until all threads are ready to start the warmup.
    fn wait_for_all(&self) {
        self.barrier.wait();
    }
}

/// How long an operation may remain in flight after the measurement window has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A client's pause after a failure. Without it, a server that rejects requests would be flooded with retries.
const FAILURE_BACKOFF: Duration = Duration::from_millis(10);

/// Above this rate, several operations become due together. A wake-up and a system call for each operation would take
/// too much CPU time from the server.
const MAX_WAKE_UPS_PER_SECOND: f64 = 4000.0;

/// Runs a workload, and returns its measurements.
pub fn run(plan: &LoadPlan) -> anyhow::Result<Report> {
    Ok(run_beside(plan, |_| Ok(()))?.0)
}

/// Like [`run`], and calls `other` on another thread when the measurement starts. Its argument is the measurement's end.
pub(crate) fn run_beside<T: Send>(
    plan: &LoadPlan,
    other: impl FnOnce(Instant) -> anyhow::Result<T> + Send,
) -> anyhow::Result<(Report, T)> {
    ensure!(
        plan.clients > 0 && plan.connections > 0 && plan.threads > 0,
        "clients, connections and threads must each be at least 1"
    );
    ensure!(plan.space.keys > 0, "at least one key is needed");
    ensure!(plan.rate.is_none_or(|rate| rate > 0.0), "the rate must be above 0");
    let threads = plan.threads.min(plan.clients);
    let rendezvous = Arc::new(Rendezvous {
        barrier: Barrier::new(threads + 1 + usize::from(plan.workload.has_watchers())),
        window: OnceLock::new(),
        epoch: Instant::now(),
        failed: AtomicBool::new(false),
    });
    let workers: Vec<_> = (0..threads)
        .map(|index| {
            let plan = plan.clone();
            let rendezvous = rendezvous.clone();
            std::thread::spawn(move || thread_main(&plan, index, threads, &rendezvous))
        })
        .collect();
    let watching = plan.workload.has_watchers().then(|| {
        let (plan, rendezvous) = (plan.clone(), rendezvous.clone());
        std::thread::spawn(move || watch_main(&plan, &rendezvous))
    });
    rendezvous.wait_for_keys();
    rendezvous.wait_for_all();
    let window = shared_window(&rendezvous, plan);
    let (used, result) = std::thread::scope(|scope| {
        let other = scope.spawn(|| {
            std::thread::sleep(window.start.saturating_duration_since(Instant::now()));
            other(window.end)
        });
        ((!plan.pids.is_empty()).then(|| measure_servers(&plan.pids, window)).transpose(), other.join())
    });
    let mut samples = Samples::default();
    let mut not_started = 0;
    for worker in workers {
        let outcome = worker.join().map_err(|_| anyhow::anyhow!("a load thread panicked"))??;
        samples.merge(outcome.samples);
        not_started += outcome.not_started;
    }
    if let Some(watching) = watching {
        samples.merge(watching.join().map_err(|_| anyhow::anyhow!("the watcher thread panicked"))??);
    }
    let length = window.end - window.start;
    let result = result.map_err(|_| anyhow::anyhow!("the thread beside the load panicked"))??;
    Ok((Report::new(&plan.workload.name(), length, samples, not_started, used?), result))
}

/// The window is empty if the preparation has failed, so that the error is reported at once.
fn shared_window(rendezvous: &Rendezvous, plan: &LoadPlan) -> Window {
    *rendezvous.window.get_or_init(|| {
        let begin = Instant::now();
        if rendezvous.failed.load(Ordering::SeqCst) {
            return Window { begin, start: begin, end: begin };
        }

        Window { begin, start: begin + plan.warmup, end: begin + plan.warmup + plan.duration }
    })
}

fn measure_servers(pids: &[u32], window: Window) -> anyhow::Result<(Duration, process::Memory)> {
    let cpu_time = || pids.iter().map(|pid| process::cpu_time(*pid)).sum::<anyhow::Result<Duration>>();
    std::thread::sleep(window.start.saturating_duration_since(Instant::now()));
    let before = cpu_time()?;
    std::thread::sleep(window.end.saturating_duration_since(Instant::now()));
    let after = cpu_time()?;
    let memory = pids.iter().map(|pid| process::memory(*pid)).sum::<anyhow::Result<process::Memory>>()?;
    Ok((after.saturating_sub(before), memory))
}

struct Outcome {
    samples: Samples,
    not_started: u64,
}

fn thread_main(
    plan: &LoadPlan,
    index: usize,
    threads: usize,
    rendezvous: &Rendezvous,
) -> anyhow::Result<Outcome> {
    // Ask for short time slices, so that background work on the same core does not delay this thread and inflate the
    // measured latency.
    env::scheduler::request_short_slices();
    let prepared = prepare_clients(plan, index, threads, rendezvous.epoch);
    rendezvous.failed.fetch_or(prepared.is_err(), Ordering::SeqCst);
    rendezvous.wait_for_keys();
    rendezvous.wait_for_all();
    let (runtime, clients) = prepared?;
    runtime.block_on(drive(plan, threads, clients, shared_window(rendezvous, plan)))
}

fn prepare_clients(
    plan: &LoadPlan,
    index: usize,
    threads: usize,
    epoch: Instant,
) -> anyhow::Result<(LocalRuntime, Vec<Group>)> {
    let runtime = local_runtime()?;
    let clients = runtime.block_on(prepare(plan, index, threads, epoch))?;
    Ok((runtime, clients))
}

fn watch_main(plan: &LoadPlan, rendezvous: &Rendezvous) -> anyhow::Result<Samples> {
    env::scheduler::request_short_slices();
    rendezvous.wait_for_keys();
    let has_failed = rendezvous.failed.load(Ordering::SeqCst);
    let opened = (!has_failed).then(|| open_watchers(plan, rendezvous.epoch));
    rendezvous.failed.fetch_or(matches!(opened, Some(Err(_))), Ordering::SeqCst);
    rendezvous.wait_for_all();
    // `opened` is `None` if a load thread has failed. That load thread reports the error, so return no samples here.
    let Some((runtime, watchers)) = opened.transpose()? else { return Ok(Samples::default()) };
    runtime.block_on(watchers.read(shared_window(rendezvous, plan)))
}

fn open_watchers(plan: &LoadPlan, epoch: Instant) -> anyhow::Result<(LocalRuntime, watch::Watchers)> {
    let runtime = local_runtime()?;
    let watchers = runtime.block_on(watch::open(plan, &shared_by_clients(plan, epoch), &servers(plan)?))?;
    Ok((runtime, watchers))
}

fn shared_by_clients(plan: &LoadPlan, epoch: Instant) -> Shared {
    let mut value_bytes = plan.space.value_bytes;
    if plan.workload.measures_watch_lag() {
        value_bytes = value_bytes.max(8);
    }
    Shared {
        workload: plan.workload,
        space: plan.space.clone(),
        range_limit: plan.range_limit,
        clients: plan.clients as u64,
        value: filler(value_bytes),
        epoch,
    }
}

/// Returns the `host:port` and the request headers of each endpoint.
fn servers(plan: &LoadPlan) -> anyhow::Result<Vec<(String, Rc<Methods>)>> {
    ensure!(!plan.endpoints.is_empty(), "at least one endpoint is needed");
    let server = |endpoint: &String| {
        let address = address_of(endpoint)?;
        let methods = Rc::new(Methods::new(&address)?);
        Ok((address, methods))
    };
    plan.endpoints.iter().map(server).collect()
}

/// The clients of one connection.
struct Group {
    channel: Channel,
    /// A raw socket on which a [`ClientLoop`] drives the clients more cheaply than `channel` can. `None` if the
    /// workload does not fit a `ClientLoop`.
    socket: Option<Box<dyn Socket>>,
    clients: Vec<Client>,
}

async fn prepare(
    plan: &LoadPlan,
    index: usize,
    threads: usize,
    epoch: Instant,
) -> anyhow::Result<Vec<Group>> {
    let (shared, servers) = (Rc::new(shared_by_clients(plan, epoch)), servers(plan)?);
    let mut groups = Vec::new();
    let address = |number: usize| &servers[number % servers.len()].0;
    for number in 0..plan.connections.div_ceil(threads) {
        let address = address(number);
        let channel =
            Channel::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        groups.push(Group { channel, socket: None, clients: Vec::new() });
    }
    for (position, number) in (index..plan.clients).step_by(threads).enumerate() {
        let connection = position % groups.len();
        let methods = servers[connection % servers.len()].1.clone();
        groups[connection].clients.push(Client::new(shared.clone(), methods, number as u64));
    }
    let preparing = groups.iter_mut().flat_map(|Group { channel, clients, .. }| {
        let channel = &*channel;
        clients.iter_mut().map(move |client| client.prepare(channel))
    });
    try_join_all(preparing).await?;

    if fits_client_loop(plan) {
        // Open the raw sockets, which carry the load, last. A server closes a connection that stays silent while many
        // keys are written. It may also assign connections to its threads round-robin, so if channels and sockets were
        // opened alternately, all sockets could land on the same server threads.
        for (number, group) in groups.iter_mut().enumerate() {
            group.socket = Some(dial(address(number)).await?);
        }
    }
    Ok(groups)
}

/// Returns whether a [`ClientLoop`] can run the workload. That requires small unary requests.
fn fits_client_loop(plan: &LoadPlan) -> bool {
    let request_bytes =
        4 * plan.space.key_bytes.max(plan.space.prefix.len() + 20) + plan.space.value_bytes + 100;
    plan.workload != Workload::Lease && request_bytes <= calls::MAX_REQUEST_BYTES
}

async fn drive(
    plan: &LoadPlan,
    threads: usize,
    groups: Vec<Group>,
    window: Window,
) -> anyhow::Result<Outcome> {
    let shared = client_loop::Shared::new(window);
    let queue = plan.rate.filter(|_| !fits_client_loop(plan)).map(|rate| {
        let queue = DueQueue::default();
        let feeding = pace::feed(queue.clone(), rate / threads as f64, window.begin, window.end);
        tokio::task::spawn_local(feeding);
        queue
    });
    let mut tasks = Vec::new();
    for (number, Group { channel, socket, clients }) in groups.into_iter().enumerate() {
        if let Some(socket) = socket {
            let share = clients.len() as f64 / plan.clients as f64;
            let schedule = plan.rate.map(|rate| schedule_of(number, rate, share, window)).transpose()?;
            let client_loop = ClientLoop::new(socket, clients, schedule, shared.clone());
            tasks.push(tokio::task::spawn_local(client_loop.run()));
            continue;
        }
        for client in clients {
            let (channel, shared) = (channel.clone(), shared.clone());
            tasks.push(match queue.clone() {
                Some(queue) => tokio::task::spawn_local(open_loop(client, channel, shared, queue)),
                None => tokio::task::spawn_local(closed_loop(client, channel, shared)),
            });
        }
    }
    let until = tokio::time::Instant::from_std(window.end);
    tokio::time::sleep_until(until).await;
    let drained = tokio::time::timeout(DRAIN_TIMEOUT, join_all(tasks));
    drained.await.context("some operations had no response 20 s after the measurement ended")?;
    let not_started = shared.not_started.get() + queue.map_or(0, |queue| queue.waiting() as u64);
    Ok(Outcome { samples: shared.samples.take(), not_started })
}

/// Returns the schedule of a connection that carries a share of the whole `rate`. The connections take turns.
fn schedule_of(connection: usize, rate: f64, share: f64, window: Window) -> std::io::Result<Schedule> {
    let burst = (rate / MAX_WAKE_UPS_PER_SECOND).ceil();
    let start = window.begin + Duration::from_secs_f64(connection as f64 * burst / rate);
    Schedule::new(rate * share, burst as u64, start, window.end)
}

async fn closed_loop(mut client: Client, channel: Channel, shared: Rc<client_loop::Shared>) {
    let mut begun = Instant::now();
    while begun < shared.window.end {
        let (class, result) = client.step(&channel).await;
        let now = Instant::now();
        let failed = result.is_err();
        if shared.window.covers(now) {
            note(&shared.samples, class, result, now - begun);
        }
        begun = now;
        if failed {
            tokio::time::sleep(FAILURE_BACKOFF).await;
            begun = Instant::now();
        }
    }
}

async fn open_loop(mut client: Client, channel: Channel, shared: Rc<client_loop::Shared>, queue: DueQueue) {
    let window = shared.window;
    loop {
        let end = tokio::time::Instant::from_std(window.end);
        let Ok(due) = tokio::time::timeout_at(end, queue.take()).await else { return };
        if Instant::now() >= window.end {
            return;
        }
        let (class, result) = client.step(&channel).await;
        // Count an operation if its scheduled start is inside the measurement window, even if its response arrives
        // later. Otherwise slow responses at the end would be left out.
        if window.covers(due) {
            note(&shared.samples, class, result, due.elapsed());
        }
    }
}

fn note(
    samples: &RefCell<Samples>,
    class: report::Class,
    result: Result<(), crate::wire::Status>,
    latency: Duration,
) {
    let mut samples = samples.borrow_mut();
    match result {
        Ok(()) => samples.record(class, latency),
        Err(status) => samples.fail(class, &status),
    }
}
