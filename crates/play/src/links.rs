//! A network between members into which the playground and tests can inject faults. Peers reach each member through a
//! proxy that identifies the caller. This works with both retcd and upstream etcd members.
//!
//! ```text
//!  member 0 ──dials──▶ proxy of member 1 ──dials──▶ peer port of member 1
//!           link 0→1: data from 0 to 1, whichever side dialled
//!           link 1→0: data from 1 to 0
//! ```
//!
//! - [`Link`]s are directed: one direction can be blocked, delayed or throttled while the other works.
//! - A blocked link holds back data and connection closes until it reopens. Everything then arrives late but in order,
//!   as with TCP retransmission. The sender blocks once the proxy's buffer is full ([`CHUNKS_UNDER_WAY`]).
//! - A new connection over a blocked link is accepted but stays silent. It is dropped when its caller gives up, because
//!   members redial constantly.
//! - Packet loss is modelled as TCP experiences it: the lost data and everything after it arrive late.
//! - [`Net::cut`] closes connections immediately.
//! - Root is not needed, because callers are identified by their sockets ([`crate::caller`]).
//!
//! The proxies run on their own thread, so the code that uses them may block.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use env::{Random, SeededRandom};
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::caller::{holds, inode_of};
use crate::raft_messages::{MessageKind, StreamDecoder};

/// The maximum number of bytes forwarded at once.
const CHUNK_BYTES: usize = 16 << 10;
/// The maximum number of chunks in flight per connection and direction.
const CHUNKS_UNDER_WAY: usize = 64;
/// The maximum number of bytes buffered for a new connection while its link is blocked.
const EARLY_BYTES: usize = CHUNKS_UNDER_WAY * CHUNK_BYTES;
/// The pause after `accept` fails, which gives time for file descriptors to be freed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How many times a proxy tries to find out which member opened a connection. It must retry, because the process of a
/// member that has just started may not be registered yet.
const UNKNOWN_TRIES: usize = 100;
const GONE_TRIES: usize = 3;
const CALLER_PAUSE: Duration = Duration::from_millis(10);
/// The simulated TCP retransmission timeout. It doubles with each consecutive loss.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// The maximum number of consecutive losses of the same chunk.
const MAX_LOSSES: u32 = 3;

/// The properties of the link from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// Whether any data passes.
    pub open: bool,
    /// The added latency.
    pub delay: Duration,
    /// The maximum random extra latency of each chunk. Chunks are never reordered.
    pub jitter: Duration,
    /// The bandwidth limit of each connection, or 0 for none.
    pub bytes_per_second: u64,
    /// The percentage of chunks that are lost and retransmitted.
    pub loss_percent: u8,
}

impl Link {
    /// A link without faults.
    pub const GOOD: Self = Self {
        open: true,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        bytes_per_second: 0,
        loss_percent: 0,
    };
    /// A link that blocks all data.
    pub const BLOCKED: Self = Self { open: false, ..Self::GOOD };
}

/// A link's properties, and the number of times that its connections were cut.
type Set = (Link, u64);

struct State {
    links: BTreeMap<(usize, usize), Arc<Wire>>,
    /// The process ID of each running member.
    processes: BTreeMap<usize, u32>,
    listens: bool,
    random: SeededRandom,
}

struct Wire {
    set: watch::Sender<Set>,
    carried: AtomicU64,
    said: Mutex<SentMessages>,
}

/// The Raft messages that one member has sent to another.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentMessages {
    /// The number of messages of each kind so far.
    pub words: BTreeMap<MessageKind, u64>,
    /// The time of the last heartbeat or append message. Both kinds reset the receiver's election timer.
    pub led: Option<Instant>,
}

impl Wire {
    fn said(&self) -> MutexGuard<'_, SentMessages> {
        self.said.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, words: &[MessageKind]) {
        let mut said = self.said();
        for word in words {
            *said.words.entry(*word).or_default() += 1;
            if matches!(word, MessageKind::Heartbeat | MessageKind::Entries) {
                said.led = Some(Instant::now());
            }
        }
    }
}

/// The network of one cluster. See the module documentation.
pub struct Net {
    handle: NetHandle,
    /// Dropping this sender stops the thread.
    listeners: mpsc::UnboundedSender<Listener>,
    /// The open proxies, by port. Removing an entry drops its sender, which makes that proxy stop listening.
    open: Mutex<BTreeMap<u16, watch::Sender<()>>>,
}

struct Listener {
    socket: TcpListener,
    number: usize,
    target: SocketAddr,
    closed: watch::Receiver<()>,
}

/// A handle for registering the members' processes with the network.
#[derive(Clone)]
pub struct NetHandle(Arc<Mutex<State>>);

impl NetHandle {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers the current process of member `number`.
    pub fn runs_as(&self, number: usize, process: u32) {
        self.lock().processes.insert(number, process);
    }

    fn wire(&self, from: usize, to: usize) -> Arc<Wire> {
        let set = || watch::Sender::new((Link::GOOD, 0));
        let new = || Wire { set: set(), carried: AtomicU64::new(0), said: Mutex::default() };
        self.lock().links.entry((from, to)).or_insert_with(|| Arc::new(new())).clone()
    }

    /// Returns a random extra delay for one chunk of data, which simulates the link's jitter and its retransmissions
    /// after packet loss.
    fn draw_lateness(&self, link: Link) -> Duration {
        let mut state = self.lock();
        let mut below = |most: u64| state.random.next_u64() % most.max(1);
        let jitter = Duration::from_micros(below(link.jitter.as_micros() as u64));
        let lost = (0..MAX_LOSSES).take_while(|_| below(100) < u64::from(link.loss_percent)).count() as u32;
        jitter + RETRANSMISSION_TIMEOUT * (2_u32.pow(lost) - 1)
    }

    fn caller(&self, local: SocketAddr, remote: SocketAddr) -> Caller {
        let Some(inode) = inode_of(remote, local) else { return Caller::Gone };
        let processes: Vec<(usize, u32)> =
            self.lock().processes.iter().map(|(number, process)| (*number, *process)).collect();
        let found = processes.into_iter().find(|(_, process)| holds(*process, inode));
        found.map_or(Caller::Unknown, |(number, _)| Caller::Member(number))
    }
}

enum Caller {
    Member(usize),
    /// The socket belongs to a process that is not registered as a member. A member that has just started may be
    /// registered later.
    Unknown,
    /// The socket is closed.
    Gone,
}

impl Net {
    /// Starts a network without members. `seed` determines jitter and packet loss.
    pub fn start(seed: u64) -> anyhow::Result<Self> {
        let (links, processes) = (BTreeMap::new(), BTreeMap::new());
        let state = State { links, processes, listens: false, random: SeededRandom::new(seed) };
        let handle = NetHandle(Arc::new(Mutex::new(state)));
        let (listeners, mut arriving) = mpsc::unbounded_channel::<Listener>();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let of_thread = handle.clone();
        std::thread::Builder::new().name("net".to_owned()).spawn(move || {
            runtime.block_on(async {
                while let Some(listener) = arriving.recv().await {
                    tokio::spawn(accept(of_thread.clone(), listener));
                }
            });
        })?;
        Ok(Self { handle, listeners, open: Mutex::default() })
    }

    /// Starts a proxy on `socket` for a member's peer port. Returns the proxy's port.
    pub fn add_proxy(&self, number: usize, socket: TcpListener, peer_port: u16) -> anyhow::Result<u16> {
        let port = socket.local_addr()?.port();
        socket.set_nonblocking(true)?;
        let target = SocketAddr::from(([127, 0, 0, 1], peer_port));
        let (open, closed) = watch::channel(());
        let sent = self.listeners.send(Listener { socket, number, target, closed });
        sent.ok().context("the network thread has exited")?;
        self.open.lock().unwrap_or_else(PoisonError::into_inner).insert(port, open);
        Ok(port)
    }

    /// Stops a proxy from accepting connections. Existing connections stay open.
    pub fn close(&self, port: u16) {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).remove(&port);
    }

    /// Returns a handle for registering the members' processes.
    pub fn handle(&self) -> NetHandle {
        self.handle.clone()
    }

    /// Sets the link from one member to another.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        self.handle.wire(from, to).set.send_modify(|(now, _)| *now = link);
    }

    /// Returns the link from one member to another.
    pub fn link(&self, from: usize, to: usize) -> Link {
        self.handle.wire(from, to).set.borrow().0
    }

    /// Sets both directions between two members.
    pub fn between(&self, one: usize, other: usize, link: Link) {
        self.set(one, other, link);
        self.set(other, one, link);
    }

    /// Blocks all links between two groups of members, in both directions.
    pub fn split(&self, side: &[usize], rest: &[usize]) {
        for (one, other) in side.iter().flat_map(|one| rest.iter().map(move |other| (*one, *other))) {
            self.between(one, other, Link::BLOCKED);
        }
    }

    /// Closes all connections between two members immediately.
    pub fn cut(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.handle.wire(from, to).set.send_modify(|(_, cuts)| *cuts += 1);
        }
    }

    /// Removes the faults from all links.
    pub fn heal(&self) {
        for wire in self.handle.lock().links.values() {
            wire.set.send_modify(|(link, _)| *link = Link::GOOD);
        }
    }

    /// Enables decoding of Raft messages on new connections ([`crate::raft_messages`]).
    pub fn listen(&self) {
        self.handle.lock().listens = true;
    }

    /// Returns the Raft messages that one member has sent to another so far.
    pub(crate) fn sent_messages(&self, from: usize, to: usize) -> SentMessages {
        self.handle.wire(from, to).said().clone()
    }

    /// Returns the number of bytes delivered from one member to another so far.
    pub fn carried(&self, from: usize, to: usize) -> u64 {
        self.handle.wire(from, to).carried.load(Relaxed)
    }
}

async fn accept(net: NetHandle, listener: Listener) {
    let Listener { socket, number, target, mut closed } = listener;
    let Ok(socket) = tokio::net::TcpListener::from_std(socket) else { return };
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            _ = closed.changed() => return,
        };
        // `accept` fails when this process is out of file descriptors. To the members, that looks like a brief network
        // outage.
        let Ok((stream, remote)) = accepted else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        tokio::spawn(connect(net.clone(), stream, remote, number, target));
    }
}

/// Proxies one connection until it is closed.
async fn connect(net: NetHandle, mut stream: TcpStream, remote: SocketAddr, to: usize, target: SocketAddr) {
    let Ok(local) = stream.local_addr() else { return };
    let Some(from) = find_caller(&net, local, remote).await else { return };
    let (there, back) = (net.wire(from, to), net.wire(to, from));
    // Wait until the link is open in both directions, because a real TCP handshake could not complete before that.
    let (mut there_set, mut back_set) = (there.set.subscribe(), back.set.subscribe());
    let both_open = async {
        loop {
            let ways = (there_set.borrow_and_update().0.open, back_set.borrow_and_update().0.open);
            match ways {
                (true, true) => return,
                (false, _) => drop(there_set.changed().await),
                (_, false) => drop(back_set.changed().await),
            }
        }
    };
    tokio::pin!(both_open);
    let mut early = BytesMut::new();
    loop {
        tokio::select! {
            biased;
            () = &mut both_open => break,
            read = stream.read_buf(&mut early), if early.len() < EARLY_BYTES => match read {
                Ok(1..) => {}
                _ => return,
            },
        }
    }
    let left = stream.ready(tokio::io::Interest::READABLE).now_or_never();
    if left.is_some_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed())) {
        return;
    }
    let Ok(out) = TcpStream::connect(target).await else { return };
    // Disable Nagle's algorithm, so that the only delays are the injected ones.
    let _ = (stream.set_nodelay(true), out.set_nodelay(true));
    let ((in_read, in_write), (out_read, out_write)) = (stream.into_split(), out.into_split());
    let cut = async {
        let (mut there, mut back) = (there.set.subscribe(), back.set.subscribe());
        let before = (there.borrow().1, back.borrow().1);
        while (there.borrow().1, back.borrow().1) == before {
            tokio::select! { _ = there.changed() => {}, _ = back.changed() => {} }
        }
    };
    let decoder = net.lock().listens.then(StreamDecoder::default);
    let asked = |bytes: &[u8]| decoder.iter().for_each(|decoder| decoder.on_request(bytes));
    let answered = |bytes: &[u8]| decoder.iter().for_each(|decoder| back.note(&decoder.on_response(bytes)));
    tokio::select! {
        () = cut => {}
        _ = async {
            tokio::join!(
                carry(&net, &there, early.freeze(), in_read, out_write, asked),
                carry(&net, &back, Bytes::new(), out_read, in_write, answered),
            )
        } => {}
    }
}

/// Identifies the calling member. It retries, because a member that has just started may not be registered yet.
async fn find_caller(net: &NetHandle, local: SocketAddr, remote: SocketAddr) -> Option<usize> {
    let (mut unknown, mut gone) = (0, 0);
    while unknown < UNKNOWN_TRIES && gone < GONE_TRIES {
        match net.caller(local, remote) {
            Caller::Member(number) => return Some(number),
            Caller::Unknown => unknown += 1,
            Caller::Gone => gone += 1,
        }
        tokio::time::sleep(CALLER_PAUSE).await;
    }
    None
}

/// Forwards one direction of a connection according to its link, starting with the `early` bytes that were already
/// read. `hear` is called with the data as it is delivered.
async fn carry(
    net: &NetHandle,
    wire: &Wire,
    early: Bytes,
    from: OwnedReadHalf,
    to: OwnedWriteHalf,
    hear: impl Fn(&[u8]),
) {
    let (sender, receiver) = mpsc::channel(CHUNKS_UNDER_WAY);
    if !early.is_empty() {
        // This cannot fail, because the channel is still empty.
        let _ = sender.try_send((Instant::now(), early));
    }
    tokio::join!(take_in(net, wire, from, sender), give_out(wire, receiver, to, hear));
}

async fn take_in(
    net: &NetHandle,
    wire: &Wire,
    mut from: OwnedReadHalf,
    chunks: mpsc::Sender<(Instant, Bytes)>,
) {
    let mut due = Instant::now();
    loop {
        let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
        // Treat a read error as the end of the stream. Earlier data is still delivered.
        let read = from.read_buf(&mut buffer).await.unwrap_or(0);
        let link = wire.set.borrow().0;
        due = due.max(Instant::now() + link.delay + net.draw_lateness(link));
        // An empty chunk signals the end of the stream.
        if chunks.send((due, buffer.freeze())).await.is_err() || read == 0 {
            return;
        }
    }
}

async fn give_out(
    wire: &Wire,
    mut chunks: mpsc::Receiver<(Instant, Bytes)>,
    mut to: OwnedWriteHalf,
    hear: impl Fn(&[u8]),
) {
    let mut set = wire.set.subscribe();
    while let Some((due, chunk)) = chunks.recv().await {
        tokio::time::sleep_until(due).await;
        if set.wait_for(|(link, _)| link.open).await.is_err() {
            return;
        }
        let rate = wire.set.borrow().0.bytes_per_second;
        if rate > 0 {
            tokio::time::sleep(Duration::from_secs_f64(chunk.len() as f64 / rate as f64)).await;
        }
        hear(&chunk);
        if chunk.is_empty() || to.write_all(&chunk).await.is_err() {
            // Close only this direction. The other one ends separately.
            let _ = to.shutdown().await;
            return;
        }
        wire.carried.fetch_add(chunk.len() as u64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};

    use super::*;

    /// Makes this process member 0, and connects it to member 1, an echo server on a thread.
    fn echo() -> (Net, std::net::TcpStream) {
        let net = Net::start(1).unwrap();
        net.handle().runs_as(0, std::process::id());
        let server = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let proxy = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = net.add_proxy(1, proxy, server.local_addr().unwrap().port()).unwrap();
        std::thread::spawn(move || {
            for stream in server.incoming() {
                let mut stream = stream.unwrap();
                std::thread::spawn(move || {
                    let mut buffer = [0; 100];
                    while let Ok(read @ 1..) = stream.read(&mut buffer) {
                        stream.write_all(&buffer[..read]).unwrap();
                    }
                });
            }
        });
        let stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        (net, stream)
    }

    fn ask(stream: &mut std::net::TcpStream) -> std::io::Result<usize> {
        stream.write_all(b"hello")?;
        stream.read(&mut [0; 100])
    }

    /// Waits until the links' byte counters have the expected values. A proxy updates its counter after writing, so the
    /// receiver may see the data first.
    fn carried(net: &Net, expected: (u64, u64)) {
        let started = std::time::Instant::now();
        let now = || (net.carried(0, 1), net.carried(1, 0));
        while now() != expected && started.elapsed() < Duration::from_secs(10) {
            std::thread::yield_now();
        }
        assert_eq!(now(), expected);
    }

    #[test]
    fn a_blocked_link_delivers_late_and_each_way_is_its_own() {
        let (net, mut stream) = echo();
        assert_eq!(ask(&mut stream).unwrap(), 5);
        carried(&net, (5, 5));
        stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        net.set(1, 0, Link::BLOCKED);
        assert_eq!(ask(&mut stream).unwrap_err().kind(), ErrorKind::WouldBlock);
        carried(&net, (10, 5));
        net.set(0, 1, Link::BLOCKED);
        assert_eq!(ask(&mut stream).unwrap_err().kind(), ErrorKind::WouldBlock);
        carried(&net, (10, 5));
        net.heal();
        let mut late = [0; 10];
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.read_exact(&mut late).unwrap();
        assert_eq!(&late, b"hellohello");
        net.cut(0, 1);
        assert_eq!(stream.read(&mut late).unwrap(), 0);
    }

    /// Members redial a blocked link several times a second. If each attempt kept a file descriptor until the link
    /// reopened, the proxy would run out of them.
    #[test]
    fn a_connection_abandoned_on_a_blocked_link_is_closed() {
        let (net, first) = echo();
        net.set(0, 1, Link::BLOCKED);
        let dial = || {
            let mut caller = std::net::TcpStream::connect(first.peer_addr().unwrap()).unwrap();
            caller.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            caller.write_all(b"hello").unwrap();
            caller
        };
        let (mut impatient, mut patient) = (dial(), dial());
        impatient.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(impatient.read(&mut [0; 9]).unwrap(), 0, "the abandoned connection is still open");
        net.heal();
        let mut late = [0; 5];
        patient.read_exact(&mut late).unwrap();
        assert_eq!(&late, b"hello");
    }

    #[test]
    fn links_delay_and_slow_down() {
        let (net, mut stream) = echo();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut took = |link| {
            net.set(0, 1, link);
            let started = std::time::Instant::now();
            assert_eq!(ask(&mut stream).unwrap(), 5);
            started.elapsed()
        };
        let delay = Duration::from_millis(100);
        assert!(took(Link { delay, ..Link::GOOD }) >= delay);
        assert!(took(Link { bytes_per_second: 50, ..Link::GOOD }) >= delay);
        assert!(took(Link { loss_percent: 100, ..Link::GOOD }) >= RETRANSMISSION_TIMEOUT);
    }
}
