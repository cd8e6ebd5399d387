//! Test fixtures: transports on loopback, with a handler that records its calls instead of running Raft.

pub mod security;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use membership::Member;
use parking_lot::Mutex;
use peer::net::{Dialer, Listener, Security, Socket};
use peer::{
    Config, Handler, HashKv, HashKvError, Identity, LeaseError, LeaseTimes, Log, OutgoingSnapshot,
    PromoteError, StepError, Transport,
};
use proto::raftpb::{Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use types::{ClusterId, CompatVersion, LeaseId, Level, MemberId, Version};

pub const CLUSTER: ClusterId = ClusterId(0xc1);
/// The timeout for anything that a test waits for. It is far longer than a healthy machine needs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the condition is true.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    waiting::Wait::up_to(WAIT_TIMEOUT)
        .block_until(what, || Ok(holds()))
        .unwrap_or_else(|error| panic!("{error}"));
}

/// A handler that records the calls it receives.
pub struct Recorder {
    messages: Sender<Message>,
    pub received: Receiver<Message>,
    pub removed: Mutex<BTreeSet<MemberId>>,
    pub told_to_stop: AtomicBool,
    pub is_backlogged: AtomicBool,
    pub unreachable: AtomicU64,
    /// The peers that were reported down, in order.
    pub down: Mutex<Vec<MemberId>>,
    pub snapshots_sent: Mutex<Vec<bool>>,
    pub snapshot_bytes: AtomicUsize,
    /// Reading a snapshot fails after this many bytes.
    pub snapshot_breaks_at: AtomicUsize,
    /// The total number of bytes read from snapshots.
    pub snapshot_read: Arc<AtomicUsize>,
    pub members: Mutex<Vec<Member>>,
    /// The next message blocks the `peer` thread for this long, to simulate a paused process.
    pub pause_next_step: Mutex<Duration>,
    /// The log records, excluding those at debug level.
    pub lines: Mutex<Vec<String>>,
}

impl Recorder {
    /// `capacity` is the number of unread messages that can be queued.
    pub fn new(capacity: Option<usize>) -> Arc<Self> {
        let (messages, received) = capacity.map_or_else(unbounded, bounded);
        Arc::new(Self {
            messages,
            received,
            removed: Mutex::default(),
            told_to_stop: AtomicBool::default(),
            is_backlogged: AtomicBool::default(),
            unreachable: AtomicU64::default(),
            down: Mutex::default(),
            snapshots_sent: Mutex::default(),
            snapshot_bytes: AtomicUsize::default(),
            snapshot_breaks_at: AtomicUsize::new(usize::MAX),
            snapshot_read: Arc::default(),
            members: Mutex::default(),
            pause_next_step: Mutex::default(),
            lines: Mutex::default(),
        })
    }

    pub fn next(&self) -> Message {
        self.received.recv_timeout(WAIT_TIMEOUT).expect("timed out waiting for a message")
    }

    pub fn logged(&self, part: &str) -> bool {
        self.lines.lock().iter().any(|line| line.contains(part))
    }
}

impl Handler for Recorder {
    fn step(&self, message: Message) -> Result<(), StepError> {
        std::thread::sleep(std::mem::take(&mut *self.pause_next_step.lock()));
        self.messages.try_send(message).map_err(|_| StepError::Full)
    }

    fn is_backlogged(&self) -> bool {
        self.is_backlogged.load(Ordering::SeqCst)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.removed.lock().contains(&id)
    }

    fn report_unreachable(&self, _: MemberId) {
        self.unreachable.fetch_add(1, Ordering::SeqCst);
    }

    fn report_down(&self, id: MemberId) {
        self.down.lock().push(id);
    }

    fn report_snapshot(&self, _: MemberId, arrived: bool) {
        self.snapshots_sent.lock().push(arrived);
    }

    fn removed_from_cluster(&self) {
        self.told_to_stop.store(true, Ordering::SeqCst);
    }

    fn open_snapshot(&self, message: Message) -> Result<OutgoingSnapshot, String> {
        let bytes = self.snapshot_bytes.load(Ordering::SeqCst);
        let breaks_at = self.snapshot_breaks_at.load(Ordering::SeqCst);
        if bytes == 0 {
            return Err("no snapshot is available".to_owned());
        }
        let content = Box::new(Pattern { at: 0, end: bytes, breaks_at, read: self.snapshot_read.clone() });
        Ok(OutgoingSnapshot { message, bytes: bytes as u64, content })
    }

    fn members(&self) -> (ClusterId, Vec<Member>) {
        (CLUSTER, self.members.lock().clone())
    }

    fn versions(&self) -> (Option<Version>, Option<Version>) {
        (Some(Version::new(3, 5, 0)), None)
    }

    fn renew_lease(&self, id: LeaseId) -> BoxFuture<'static, Result<i64, LeaseError>> {
        async move {
            match id.0 {
                7 => Ok(30),
                8 => std::future::pending().await,
                9 => Err(LeaseError::NotPrimary),
                // A leader that needs two slow round trips to its quorum.
                10 => tokio::time::sleep(std::time::Duration::from_millis(1200)).map(|()| Ok(30)).await,
                _ => Err(LeaseError::NotFound),
            }
        }
        .boxed()
    }

    fn lease_times(&self, id: LeaseId, keys: bool) -> BoxFuture<'static, Result<LeaseTimes, LeaseError>> {
        async move {
            let keys = if keys { vec!["a".into(), "b".into()] } else { Vec::new() };
            match id.0 {
                7 => Ok(LeaseTimes { granted_seconds: 60, remaining_seconds: 30, keys }),
                9 => Err(LeaseError::NotPrimary),
                _ => Err(LeaseError::NotFound),
            }
        }
        .boxed()
    }

    fn promote(
        &self,
        id: MemberId,
        token: Option<String>,
    ) -> BoxFuture<'static, Result<Vec<Member>, PromoteError>> {
        let members = self.members.lock().clone();
        async move {
            match (id.0, token.as_deref()) {
                (2, Some("secret")) => Ok(members),
                (2, _) => Err(PromoteError::Other("auth: user name is empty".to_owned())),
                (3, _) => Err(PromoteError::NotLearner),
                (4, _) => Err(PromoteError::NotReady),
                _ => Err(PromoteError::NotFound),
            }
        }
        .boxed()
    }

    fn hash_kv(&self, revision: i64) -> BoxFuture<'static, Result<HashKv, HashKvError>> {
        async move {
            match revision {
                0..=9 => Ok(HashKv {
                    hash: 77,
                    compact_revision: -1,
                    hash_revision: revision,
                    current_revision: 9,
                }),
                10 => Err(HashKvError::FutureRevision),
                _ => Err(HashKvError::Compacted),
            }
        }
        .boxed()
    }

    fn downgrade_enabled(&self) -> BoxFuture<'static, Result<bool, String>> {
        async { Ok(true) }.boxed()
    }

    fn applied_index(&self) -> Option<u64> {
        None
    }

    fn space_settings(&self) -> Option<String> {
        None
    }

    fn abandons_snapshot(&self) -> bool {
        false
    }

    fn key_count(&self) -> Option<u64> {
        None
    }

    fn origin(&self) -> Option<String> {
        None
    }

    fn is_damaged(&self) -> bool {
        false
    }
}

/// Snapshot content in which byte `n` is `n % 251`.
struct Pattern {
    at: usize,
    end: usize,
    breaks_at: usize,
    read: Arc<AtomicUsize>,
}

impl std::io::Read for Pattern {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.at >= self.breaks_at {
            return Err(std::io::Error::other("the disk is gone"));
        }
        let len = buffer.len().min(self.end - self.at).min(self.breaks_at - self.at);
        for (offset, byte) in buffer[..len].iter_mut().enumerate() {
            *byte = ((self.at + offset) % 251) as u8;
        }
        self.at += len;
        self.read.fetch_add(len, Ordering::SeqCst);
        Ok(len)
    }
}

/// Returns whether `content` is the complete pattern.
pub fn is_pattern(content: &[u8]) -> bool {
    content.iter().enumerate().all(|(at, byte)| usize::from(*byte) == at % 251)
}

/// A recording handler and its transport.
pub struct Node {
    pub id: MemberId,
    pub url: String,
    pub address: std::net::SocketAddr,
    pub member: Arc<Recorder>,
    pub transport: Transport,
    pub dir: tempfile::TempDir,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.transport.stop();
    }
}

/// The configuration of a test node.
pub struct Setting {
    pub cluster: ClusterId,
    pub capacity: Option<usize>,
    pub read_timeout: Duration,
    /// The address to listen on, or `None` for any free port.
    pub listen: Option<std::net::SocketAddr>,
    pub security: Option<Arc<dyn Security>>,
}

impl Default for Setting {
    fn default() -> Self {
        Self {
            cluster: CLUSTER,
            capacity: None,
            read_timeout: Duration::from_secs(5),
            listen: None,
            security: None,
        }
    }
}

pub fn dialer() -> Dialer {
    Dialer::new(DIAL_TIMEOUT, None)
}

pub fn node(id: u64, setting: Setting) -> Node {
    let id = MemberId(id);
    let listen = setting.listen.unwrap_or_else(|| "127.0.0.1:0".parse().unwrap());
    let listener = TcpListener::bind(listen).unwrap();
    let address = listener.local_addr().unwrap();
    let scheme = if setting.security.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{address}");
    start(id, setting, url, address, Socket::Tcp(listener))
}

/// Starts a node on a Unix socket in `dir`.
pub fn unix_node(id: u64, dir: &std::path::Path) -> Node {
    let path = dir.join(format!("{id}.sock"));
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    let nowhere = "127.0.0.1:1".parse().unwrap();
    let url = format!("unix://{}", path.display());
    start(MemberId(id), Setting::default(), url, nowhere, Socket::Unix(listener))
}

fn start(id: MemberId, setting: Setting, url: String, address: std::net::SocketAddr, socket: Socket) -> Node {
    let member = Recorder::new(setting.capacity);
    let dir = tempfile::tempdir().unwrap();
    let log = {
        let member = member.clone();
        Log::new(move |level, text, fields| {
            if level > Level::Debug {
                member.lines.lock().push(format!("{level:?} {text} {fields:?}"));
            }
        })
    };
    let config = Config {
        identity: Identity::new(id, setting.cluster, CompatVersion::V3_7, &[&url]).unwrap(),
        handler: member.clone(),
        dialer: Dialer::new(DIAL_TIMEOUT, setting.security.clone()),
        read_timeout: setting.read_timeout,
        write_timeout: setting.read_timeout,
        snapshot_dir: dir.path().to_owned(),
        disk: Arc::new(env::real::RealDisk),
        log,
    };
    let listeners = vec![Listener { socket, security: setting.security, name: url.clone() }];
    let transport = Transport::start(config, listeners).unwrap();
    Node { id, url, address, member, transport, dir }
}

/// Adds each node as a peer of the other.
pub fn introduce(one: &Node, other: &Node) {
    one.transport.add_peer(other.id, &[&other.url]).unwrap();
    other.transport.add_peer(one.id, &[&one.url]).unwrap();
}

/// Returns the number of outgoing streams, of either kind, that this node has established so far.
pub fn streams_established(node: &Node) -> usize {
    let established = |line: &&String| line.contains("established") && line.contains("stream-writer-type");
    node.member.lines.lock().iter().filter(established).count()
}

/// Waits until both streams are established in both directions.
pub fn wait_for_streams(one: &Node, other: &Node) {
    eventually("all streams are established", || {
        streams_established(one) >= 2 && streams_established(other) >= 2
    });
}

pub fn message(kind: MessageType, from: &Node, to: &Node, number: u64) -> Message {
    let entry = Entry {
        r#type: Some(0),
        term: Some(2),
        index: Some(number),
        data: Some(format!("entry {number}").into()),
    };
    let snapshot = Snapshot {
        data: None,
        metadata: Some(SnapshotMetadata {
            conf_state: Some(Default::default()),
            index: Some(number),
            term: Some(2),
        }),
    };
    Message {
        r#type: Some(kind.into()),
        from: Some(from.id.0),
        to: Some(to.id.0),
        term: Some(2),
        log_term: Some(2),
        index: Some(number.saturating_sub(1)),
        entries: if kind == MessageType::MsgApp { vec![entry] } else { Vec::new() },
        snapshot: (kind == MessageType::MsgSnap).then_some(snapshot),
        commit: Some(number),
        ..Default::default()
    }
}
