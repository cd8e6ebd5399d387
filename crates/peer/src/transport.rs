//! A member's transport: its thread, its set of peers, and the methods that the Raft thread calls.
//!
//! | thread | work |
//! |---|---|
//! | `peer` | runs all connections, encoding and decoding on a single-threaded runtime |
//! | `peer-tls` | performs TLS handshakes |
//! | the Raft thread | calls [`Transport::send`], which queues messages and writes small batches, but never waits |
//! | blocking threads | file I/O, one thread for each snapshot being sent or received |
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/transport.go`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use proto::raftpb;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use types::MemberId;

use crate::context::{Config, Shared};
use crate::handshakes::HandshakeThread;
use crate::metrics::Metrics;
use crate::net::Listener;
use crate::outgoing::Outgoing;
use crate::peer::{Peer, Remote};
use crate::server;
use crate::status::Contact;
use crate::url::{BadUrl, PeerUrl};

/// The maximum number of remotes (members that are not in the local member list). It protects against a sender that
/// invents member IDs.
const MAX_REMOTES: usize = 64;
/// The increment to the nice value of threads that read or write a snapshot.
const SNAPSHOT_NICENESS: i32 = 6;
/// The maximum time that shutdown waits for threads that are writing a snapshot.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to a running transport. Clones share the transport, which runs until [`Transport::stop`] is called.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").field("id", &self.inner.shared.id()).finish_non_exhaustive()
    }
}

pub(crate) struct Inner {
    pub(crate) shared: Arc<Shared>,
    runtime: Handle,
    members: RwLock<Members>,
    /// See [`Transport::take_unknown_callers`].
    unknown_callers: Mutex<BTreeMap<MemberId, Vec<String>>>,
    thread: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

#[derive(Default)]
struct Members {
    stopped: bool,
    peers: BTreeMap<MemberId, Arc<Peer>>,
    remotes: BTreeMap<MemberId, Arc<Remote>>,
}

impl Transport {
    /// Starts the `peer` thread and serves the listeners. The transport initially has no peers.
    ///
    /// # Errors
    /// Fails if the thread or its runtime cannot be created, or if a socket cannot be used.
    pub fn start(mut config: Config, listeners: Vec<Listener>) -> io::Result<Self> {
        let handshakes = HandshakeThread::start()?;
        handshakes.adopt(&mut config.dialer.security);

        let metrics = Arc::new(Metrics::new(config.identity.id));
        let shared = Arc::new(Shared::new(config, metrics));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            // This hook runs only on the blocking threads that read and write snapshots. Lower their priority so that
            // they do not add to write latency. If the operating system refuses the change, the threads keep the normal
            // priority.
            .on_thread_start(|| {
                env::scheduler::restore_default_slices();
                env::platform::lower_thread_priority(SNAPSHOT_NICENESS);
            })
            .build()?;
        let inner = Arc::new(Inner {
            shared,
            runtime: runtime.handle().clone(),
            members: RwLock::default(),
            unknown_callers: Mutex::default(),
            thread: Mutex::new(None),
        });
        {
            let _in_runtime = runtime.enter();
            for mut listener in listeners {
                handshakes.adopt(&mut listener.security);
                let acceptor = listener.start()?;
                runtime.spawn(server::serve(inner.clone(), acceptor));
            }
        }
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("peer".to_owned()).spawn(move || {
            env::scheduler::request_short_slices();
            // Run until the transport is stopped. An error means that the `stop` sender was dropped. The thread exits
            // in that case too, because nothing could stop it later.
            let _ = runtime.block_on(stopped);
            handshakes.stop();
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        })?;
        *inner.thread.lock() = Some((stop, thread));
        Ok(Self { inner })
    }

    /// Sends each Raft message to the member in its `to` field, without blocking. If a message cannot be queued, it is
    /// dropped and the member is reported as unreachable. Messages to ID 0 or to an unknown member are ignored.
    ///
    /// For a `MsgSnap`, the transport gets the database from [`crate::Handler::open_snapshot`].
    pub fn send(&self, messages: Vec<raftpb::Message>) {
        self.send_each(messages.into_iter().map(Outgoing::from));
    }

    /// Like [`Transport::send`], but drops the messages that have not been sent by `deadline`. Use it for messages that
    /// would do harm if they arrived late.
    pub fn send_until(&self, messages: Vec<raftpb::Message>, deadline: std::time::Instant) {
        let deadline = Some(deadline.into());
        self.send_each(messages.into_iter().map(|message| Outgoing { message, deadline }));
    }

    fn send_each(&self, messages: impl Iterator<Item = Outgoing>) {
        let members = self.inner.members.read();
        let mut touched: Vec<(u64, &Arc<Peer>)> = Vec::new();
        for message in messages {
            let to = message.message.to();
            if let Some((_, peer)) = touched.iter().find(|(id, _)| *id == to) {
                peer.send(message);
            } else if let Some(peer) = members.peers.get(&MemberId(to)) {
                peer.send(message);
                touched.push((to, peer));
            } else if let Some(remote) = members.remotes.get(&MemberId(to)) {
                remote.send(message);
            } else if to != 0 {
                self.inner.log_unknown_target(&message.message);
            }
        }
        for (_, peer) in touched {
            peer.flush();
        }
    }

    /// Adds a member of the cluster as a peer. Does nothing if it is already a peer.
    ///
    /// # Errors
    /// Fails if a URL is invalid.
    pub fn add_peer<U: AsRef<str>>(&self, id: MemberId, urls: &[U]) -> Result<(), BadUrl> {
        let parsed = PeerUrl::parse_all(urls)?;
        let inner = &self.inner;
        if inner.peer(id).is_some() || inner.members.read().stopped {
            return Ok(());
        }
        // Create the peer outside the lock, which the Raft thread needs in order to send.
        let peer = Arc::new(Peer::start(&inner.shared, &inner.runtime, id, parsed));
        let (not_needed, remote) = {
            let mut members = inner.members.write();
            if members.stopped || members.peers.contains_key(&id) {
                (Some(peer), None)
            } else {
                members.peers.insert(id, peer);
                (None, members.remotes.remove(&id))
            }
        };
        drop(not_needed);
        if let Some(remote) = remote {
            remote.finish();
        }
        let urls = ("remote-peer-urls", joined(urls));
        inner.log_member("added remote peer", "remote-peer-id", id, Some(urls));
        Ok(())
    }

    /// Adds a remote: a member that needs replies but is not in the local member list yet. A joining member calls this
    /// for the existing members of the cluster. Does nothing if the member is already a peer.
    ///
    /// If URLs were learned earlier from that member's request headers, `urls` replaces them. The headers have the
    /// URLs that the member was started with, which may have been updated since.
    ///
    /// # Errors
    /// Fails if a URL is invalid.
    pub fn add_remote<U: AsRef<str>>(&self, id: MemberId, urls: &[U]) -> Result<(), BadUrl> {
        self.inner.add_remote(id, urls, UrlSource::Cluster)
    }

    /// Updates the URLs of a peer. Working connections stay open.
    ///
    /// # Errors
    /// Fails if a URL is invalid.
    pub fn update_peer<U: AsRef<str>>(&self, id: MemberId, urls: &[U]) -> Result<(), BadUrl> {
        let parsed = PeerUrl::parse_all(urls)?;
        let Some(peer) = self.inner.peer(id) else { return Ok(()) };
        peer.update(parsed);
        let urls = ("updated-remote-peer-urls", joined(urls));
        self.inner.log_member("updated remote peer", "updated-remote-peer-id", id, Some(urls));
        Ok(())
    }

    /// Removes a peer and closes its connections.
    pub fn remove_peer(&self, id: MemberId) {
        let (peer, remote) = {
            let mut members = self.inner.members.write();
            (members.peers.remove(&id), members.remotes.remove(&id))
        };
        let found = peer.is_some();
        drop((peer, remote));
        let name = "removed-remote-peer-id";
        if found {
            self.inner.log_member("removed remote peer", name, id, None);
        } else {
            let fields = [("local-member-id", self.inner.shared.id().into()), (name, id.into())];
            self.inner.shared.log().warn("skipped removing already removed peer", &fields);
        }
    }

    /// Returns the time since which a peer has been continuously reachable, or `None` if it is unreachable or unknown.
    pub fn active_since(&self, id: MemberId) -> Option<std::time::Instant> {
        let since = self.inner.peer(id)?.active_since()?;
        Some(since.into_std())
    }

    /// Returns the last reading of a peer's clock.
    pub fn clock(&self, id: MemberId) -> Option<crate::PeerClock> {
        self.inner.peer(id)?.clock()
    }

    /// Returns what was recently observed of a peer. This notices a silent network partition sooner than
    /// [`Transport::active_since`].
    pub fn contact(&self, id: MemberId) -> Contact {
        self.inner.peer(id).map_or(Contact::Silent, |peer| peer.contact())
    }

    /// Returns whether the connection to a peer is down, recently established, or stable. Before a membership change,
    /// this is used to check that a quorum will remain. Do not pass the local member's ID: it is not a peer, so it
    /// would be reported as down.
    pub fn link(&self, id: MemberId) -> membership::Link {
        /// A connection is considered stable once it has been up for this long.
        const LASTING: Duration = Duration::from_secs(5);
        match self.active_since(id) {
            None => membership::Link::Down,
            Some(since) if since.elapsed() < LASTING => membership::Link::Recent,
            Some(_) => membership::Link::Lasting,
        }
    }

    /// Returns the peer URLs of each member that has asked for a stream since the last call, and has this cluster's ID, but
    /// was neither a peer nor removed.
    pub fn take_unknown_callers(&self) -> Vec<Vec<String>> {
        std::mem::take(&mut *self.inner.unknown_callers.lock()).into_values().collect()
    }

    /// Returns the number of reachable peers.
    pub fn active_peers(&self) -> usize {
        let members = self.inner.members.read();
        members.peers.values().filter(|peer| peer.active_since().is_some()).count()
    }

    /// Sets whether all messages to and from a peer are discarded. Intended for tests.
    pub fn pause_peer(&self, id: MemberId, paused: bool) {
        if let Some(peer) = self.inner.peer(id) {
            peer.pause(paused);
        }
    }

    /// Returns the transport's metrics.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.inner.shared.metrics
    }

    /// Closes all connections and stops the `peer` thread. It must not be called on that thread, which rules out calls
    /// from a [`crate::Handler`].
    pub fn stop(&self) {
        let members = {
            let mut members = self.inner.members.write();
            members.stopped = true;
            (std::mem::take(&mut members.peers), std::mem::take(&mut members.remotes))
        };
        drop(members);
        let Some((stop, thread)) = self.inner.thread.lock().take() else { return };
        drop(stop);
        if thread.join().is_err() {
            self.inner.shared.log().error("the peer transport thread panicked", &[]);
        }
    }
}

/// How this member learned the URLs of a member that it has not added as a peer yet: from a member list that the
/// cluster reported, or from the headers of that member's requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UrlSource {
    Cluster,
    RequestHeaders,
}

impl Inner {
    pub(crate) fn peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.members.read().peers.get(&id).cloned()
    }

    pub(crate) fn add_remote<U: AsRef<str>>(
        &self,
        id: MemberId,
        urls: &[U],
        source: UrlSource,
    ) -> Result<(), BadUrl> {
        if id == self.shared.id() || (source == UrlSource::RequestHeaders && self.knows(id)) {
            return Ok(());
        }
        let parsed = PeerUrl::parse_all(urls)?;
        if self.members.read().remotes.len() >= MAX_REMOTES {
            return Ok(());
        }
        let remote = Arc::new(Remote::start(&self.shared, &self.runtime, id, parsed));
        // `_not_needed` holds the `Remote` that is being discarded: the new one if it was not inserted, or else the
        // one that it replaced. Returning it from the block drops it after the lock has been released.
        let (added, _not_needed) = {
            let mut members = self.members.write();
            let keeps_existing = source == UrlSource::RequestHeaders && members.remotes.contains_key(&id);
            if members.stopped || keeps_existing || members.peers.contains_key(&id) {
                (false, Some(remote))
            } else {
                (true, members.remotes.insert(id, remote))
            }
        };
        if !added {
            return Ok(());
        }
        let urls = ("remote-peer-urls", joined(urls));
        self.log_member("added new remote peer", "remote-peer-id", id, Some(urls));
        Ok(())
    }

    pub(crate) fn record_unknown_caller(&self, id: MemberId, urls: &str) {
        let mut callers = self.unknown_callers.lock();
        if callers.len() < MAX_REMOTES {
            callers.insert(id, urls.split(',').map(str::to_owned).collect());
        }
    }

    fn knows(&self, id: MemberId) -> bool {
        let members = self.members.read();
        members.peers.contains_key(&id) || members.remotes.contains_key(&id)
    }

    fn log_unknown_target(&self, message: &raftpb::Message) {
        self.shared.log().debug(
            "ignored message send request; unknown remote peer target",
            &[
                ("type", message.r#type().as_str_name().into()),
                ("unknown-target-peer-id", MemberId(message.to()).into()),
            ],
        );
    }

    fn log_member(&self, text: &str, name: &'static str, id: MemberId, urls: Option<(&'static str, String)>) {
        let mut fields = vec![("local-member-id", self.shared.id().into()), (name, id.into())];
        fields.extend(urls.map(|(name, urls)| (name, urls.into())));
        self.shared.log().info(text, &fields);
    }
}

fn joined<U: AsRef<str>>(urls: &[U]) -> String {
    let urls: Vec<_> = urls.iter().map(AsRef::as_ref).collect();
    urls.join(",")
}
