//! Keeps a member that was restored from a backup out of Raft until it knows that its peers were restored too.
//!
//! `etcdutl snapshot restore` creates the initial WAL of a new cluster. With the names, URLs and token of the original
//! cluster, all IDs and the first entries are identical to the original ones. If the original cluster is still running,
//! Raft notices nothing, and would apply that cluster's whole log on top of the restored data.
//!
//! The peers can tell the two cases apart, because every member publishes its client URLs when it runs. If the whole
//! cluster was restored, no peer knows the client URLs of a member that has not run yet. If the original cluster is
//! still running, every peer knows them. Until the peers have answered, the [`StartupGate`] drops their Raft messages.
//! So the member neither votes nor appends entries, and its WAL stays as the restore left it, which makes the next
//! start repeat the check.
//!
//! A member that is the only voter has no peers to wait for. It queries the members in `--initial-cluster` before it
//! becomes the leader.
//!
//! **Limit.** A peer that has been down or partitioned since before this member first ran has never seen its client
//! URLs. If only such peers answer, the member is admitted, as it always is in etcd. Waiting for more peers is no
//! remedy: it would keep a properly restored cluster without a quorum when one member has failed and another starts
//! late.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use member::RaftStatus;
use membership::{Cluster, InitialCluster, Member};
use peer::Client;
use types::{ClusterId, MemberId, Version, quorum};

use super::identity_check::NotRestored;
use super::old_peers::Guard;
use crate::driver::Fatal;
use crate::log;
use crate::start::bootstrap;

#[doc(hidden)]
pub use crate::released_names::{Door, Question, Word, weigh};

/// The interval between two rounds of peer queries.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long upstream etcd peers must keep reporting that they have never seen this member run before this member
/// believes them. A single report is unreliable, because etcd 3.5 gives that answer about every member until it has
/// replayed its WAL.
const CONFIRMATION_PERIOD: Duration = Duration::from_secs(3);
/// Time between two warnings of a member that is still waiting for its peers.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Drops incoming Raft messages until the peers have confirmed this member's identity. Clones share the state.
#[derive(Clone, Debug)]
pub struct StartupGate(Arc<GateState>);

#[derive(Debug)]
struct GateState {
    is_open: AtomicBool,
    /// The arrival time of the first message that was dropped.
    first_dropped_at: OnceLock<Instant>,
    old_peer_guard: Option<Guard>,
}

impl StartupGate {
    /// Creates a gate that is initially open or closed.
    pub fn new(open: bool) -> Self {
        Self::guarded(open, None)
    }

    /// Like [`StartupGate::new`], but the gate also drops messages once `old_peer_guard` has found a peer of etcd 3.4
    /// or older.
    pub(crate) fn guarded(open: bool, old_peer_guard: Option<Guard>) -> Self {
        Self(Arc::new(GateState {
            is_open: AtomicBool::new(open),
            first_dropped_at: OnceLock::new(),
            old_peer_guard,
        }))
    }

    /// Reports that peer `id` runs etcd 3.4 or older. If this member was started with a guard against such peers, the
    /// guard decides whether the member must stop.
    pub(crate) fn report_old_peer(&self, id: MemberId, version: Version) {
        if let Some(guard) = &self.0.old_peer_guard {
            guard.report(id, version);
        }
    }

    /// Returns whether the gate has been opened.
    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::Relaxed)
    }

    /// Returns whether to accept a message that has just arrived, and records the time of the first dropped one.
    pub fn accepts_message(&self) -> bool {
        let is_open = self.is_open();
        if !is_open {
            self.0.first_dropped_at.get_or_init(Instant::now);
        }
        is_open && !self.0.old_peer_guard.as_ref().is_some_and(Guard::has_refused)
    }

    /// Returns the time since the first message was dropped, or zero if none was.
    pub fn dropping_for(&self) -> Duration {
        self.0.first_dropped_at.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Opens the gate permanently.
    pub fn open(&self) {
        self.0.is_open.store(true, Ordering::Relaxed);
    }
}

/// The cluster that the backup was taken from is still running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "member {member} was restored from a backup, but its cluster is still running: {witness} has seen this member run \
     before, so the cluster's Raft log would be applied on top of the restored data. If you are restoring the whole cluster, \
     stop the members that run on old data, restore each of them, and start this member again. To repair only this member, \
     replace it instead: etcdctl member remove {member}; empty {data_dir}; etcdctl member add; start with \
     --initial-cluster-state=existing"
)]
pub struct StillRunning {
    member: MemberId,
    witness: String,
    data_dir: String,
}

/// What the peers report about this member. The variants are ordered from least to most conclusive.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerVerdict {
    /// There is no verdict, because too few peers that have this member in their member list answered.
    None,
    /// A peer that runs upstream etcd lists no client URLs for this member, which suggests that this member has never
    /// run. That is not conclusive: etcd 3.5 lists no client URLs until it has replayed its WAL.
    SeemsNew,
    /// The member has not run in this cluster.
    New,
    /// The peer at this URL has seen the member run.
    Known(String),
    /// The peers disagree: the peer at this URL has seen this member run, but other peers have not. Those other peers
    /// were restored from the backup like this member, while the peer at this URL still runs on the old data.
    Disputed(String),
}

impl PeerVerdict {
    /// Derives the verdict about `member` from the member list that a peer reported. `witness` returns that peer's URL.
    pub fn of<'m>(
        member: MemberId,
        mut reported: impl Iterator<Item = &'m Member>,
        witness: impl FnOnce() -> String,
    ) -> Self {
        match reported.find(|other| other.id == member) {
            None => Self::None,
            Some(own) if own.attributes.client_urls.is_empty() => Self::New,
            Some(_) => Self::Known(witness()),
        }
    }
}

/// Combines the verdicts of all peers in a cluster of `members` voters.
///
/// # Errors
/// The original cluster is still running. The error is the URL of a peer that belongs to it.
pub fn combine_verdicts(verdicts: Vec<PeerVerdict>, members: usize) -> Result<PeerVerdict, String> {
    let known = verdicts.iter().filter(|verdict| matches!(verdict, PeerVerdict::Known(_))).count();
    let new =
        verdicts.iter().filter(|verdict| matches!(verdict, PeerVerdict::New | PeerVerdict::SeemsNew)).count();
    match verdicts.into_iter().max().unwrap_or(PeerVerdict::None) {
        PeerVerdict::Known(witness) if new > 0 && !quorum::is_reached(known, members) => {
            Ok(PeerVerdict::Disputed(witness))
        }
        PeerVerdict::Known(witness) => Err(witness),
        // Too few peers have answered to decide. Those that answered may be a minority that was restored too, while a
        // quorum of the original cluster is still running and has not answered yet.
        _ if !quorum::is_reached(new + 1, members) => Ok(PeerVerdict::None),
        verdict => Ok(verdict),
    }
}

/// Returns whether the member may publish its client URLs. A member that was restored from a backup must first apply
/// an entry from a leader that was elected after the restore. Published client URLs are how peers tell that a member
/// has run before. If the member published them earlier and then restarted, it would wrongly conclude that its peers
/// were never restored.
pub fn may_publish(status: &RaftStatus) -> bool {
    // A restore writes term 1, so an entry of term 2 or higher comes from a leader that was elected afterwards.
    status.applied_term.load(Ordering::Acquire) >= 2
}

/// Asks the peers whether they have seen this member run.
pub struct PeerQuery {
    member: MemberId,
    cluster: ClusterId,
    /// The peer URLs of each peer.
    others: Vec<Vec<String>>,
    /// The timeout for each URL.
    timeout: Duration,
    /// The upper limit for `timeout`, which doubles after each inconclusive round of queries.
    max_timeout: Duration,
    /// The data directory, for use in error messages.
    data_dir: String,
}

impl PeerQuery {
    /// Creates a query to the other voters of the stored membership. Learners are not asked: they may have applied
    /// nothing yet, and they do not count toward a quorum.
    pub fn to_members(member: MemberId, cluster: &Cluster, options: &bootstrap::Options) -> Self {
        let others = cluster.voters().filter(|other| other.id != member);
        Self {
            member,
            cluster: cluster.id(),
            others: others.map(|member| member.peer_urls.clone()).collect(),
            timeout: options.election_timeout(),
            max_timeout: options.request_timeout(),
            data_dir: options.data_dir.display().to_string(),
        }
    }

    /// Creates a query to the other members in `--initial-cluster`, if there are any.
    pub fn to_initial_cluster(member: MemberId, cluster: ClusterId, options: &bootstrap::Options) -> Self {
        let initial = InitialCluster::parse(&options.initial_cluster).unwrap_or_default();
        let others = initial.iter().filter(|(name, _)| *name != options.name);
        Self {
            member,
            cluster,
            others: others.map(|(_, urls)| urls.to_vec()).collect(),
            timeout: options.election_timeout(),
            max_timeout: options.request_timeout(),
            data_dir: options.data_dir.display().to_string(),
        }
    }

    /// Asks each peer once and combines the verdicts.
    ///
    /// # Errors
    /// The original cluster is still running.
    pub async fn ask(&self, client: &Client) -> Result<PeerVerdict, StillRunning> {
        let verdicts: Vec<_> = self.verdicts(client).collect().await;
        combine_verdicts(verdicts, self.voters()).map_err(|witness| StillRunning {
            member: self.member,
            witness,
            data_dir: self.data_dir.clone(),
        })
    }

    /// Returns the number of peers that are asked, plus one for this member.
    pub(super) fn voters(&self) -> usize {
        self.others.len() + 1
    }

    /// Logs that the member is still waiting for its peers to confirm its identity. Then queries the peers once more
    /// with `client`, only so that the client logs the error for each unreachable peer.
    pub(super) async fn warn_of_waiting(&self, client: &Client) {
        log::warn!("this member takes no part in Raft until enough peers confirm that its data belongs to their cluster; \
            start the other members, and check that this member can reach their peer URLs",
            "local-member-id" => self.member, "remote-peer-urls" => &self.others.concat());
        self.verdicts(client).count().await;
    }

    /// Returns the error for a member whose peers were restored without it.
    pub fn left_behind(&self) -> NotRestored {
        NotRestored { data_dir: self.data_dir.clone(), member: self.member }
    }

    /// Asks all peers concurrently, and yields their verdicts as they arrive.
    pub fn verdicts(&self, client: &Client) -> impl Stream<Item = PeerVerdict> {
        self.others.iter().map(|urls| self.ask_one(client, urls)).collect::<FuturesUnordered<_>>()
    }

    async fn ask_one(&self, client: &Client, urls: &[String]) -> PeerVerdict {
        let Ok(reported) = client.cluster(urls, self.timeout).await else { return PeerVerdict::None };
        let members = reported.members.iter().filter(|_| reported.id == self.cluster);
        let verdict = PeerVerdict::of(self.member, members, || urls.join(","));
        if verdict != PeerVerdict::New {
            return verdict;
        }
        for url in urls {
            if let Ok(index) = client.applied_index(url, self.timeout).await {
                return if index.is_some() { PeerVerdict::New } else { PeerVerdict::SeemsNew };
            }
        }
        PeerVerdict::None
    }

    /// Repeats the query until the result is conclusive, then opens the gate or stops the member.
    pub async fn settle(mut self, client: Client, gate: StartupGate, fatal: Fatal) {
        log::info!("this member was restored from a backup; waiting for its peers to confirm that they were restored too",
            "local-member-id" => self.member, "cluster-id" => self.cluster);
        let mut seems_new_since = None;
        let mut disputed_by = String::new();
        let (quiet, mut warned_at) = (client.quiet(), Instant::now());
        loop {
            if warned_at.elapsed() >= WARNING_INTERVAL {
                self.warn_of_waiting(&client).await;
                warned_at = Instant::now();
            }
            match self.ask(&quiet).await {
                Err(error) => return fatal.stop(error.to_string()),
                Ok(PeerVerdict::New) => return gate.open(),
                Ok(PeerVerdict::SeemsNew) => {
                    let since = *seems_new_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= CONFIRMATION_PERIOD {
                        return gate.open();
                    }
                }
                Ok(PeerVerdict::Disputed(witness)) => {
                    seems_new_since = None;
                    if witness != disputed_by {
                        log::warn!("this member was restored from a backup, but a peer still runs on its old data; \
                                    stop that peer and restore it from the same backup",
                            "remote-peer-urls" => &witness);
                        disputed_by = witness;
                    }
                }
                Ok(_) => {
                    seems_new_since = None;
                    // Double the timeout, so that the answers of slow peers eventually arrive in time.
                    self.timeout = self.max_timeout.min(2 * self.timeout);
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::joining::identity_check::{GATE_TIMEOUT, confirm_identity};

    /// Starts a peer that reports `next()` as its only member for each request. For `None`, it closes the connection.
    fn mock_peer(mut next: impl FnMut() -> Option<Member> + Send + 'static) -> Vec<String> {
        const HEAD: &str = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: c1\r\nX-Retcd-Applied-Index: 2";
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());

        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                let Some(member) = next() else { continue };
                let body = format!("[{}]", member.to_json());
                // The client may have given up.
                let _ = write!(stream, "{HEAD}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            }
        });
        vec![url]
    }

    fn member_that_never_ran() -> Member {
        Member::new(MemberId(1), Vec::new())
    }

    fn query(others: Vec<Vec<String>>, timeout: Duration) -> PeerQuery {
        PeerQuery {
            member: MemberId(1),
            cluster: ClusterId(0xc1),
            others,
            timeout,
            max_timeout: Duration::from_secs(7),
            data_dir: String::new(),
        }
    }

    fn client() -> Client {
        Client::new(peer::net::Dialer::new(Duration::from_secs(7), None), peer::Log::silent())
    }

    #[tokio::test]
    async fn peers_that_fall_silent_after_suggesting_a_restore_do_not_open_the_gate() {
        let has_confirmed = Arc::new(AtomicBool::new(false));
        let scripted_peer = || {
            let has_confirmed = has_confirmed.clone();
            let mut requests = 0;
            mock_peer(move || {
                requests += 1;
                let mut member = member_that_never_ran();
                match requests {
                    // The first verdict takes two requests.
                    1..=2 => {}
                    3..=5 => return None,
                    _ => {
                        has_confirmed.store(true, Ordering::SeqCst);
                        member.attributes.client_urls = vec!["http://a:1".to_owned()];
                    }
                }
                Some(member)
            })
        };
        let query = query(vec![scripted_peer(), scripted_peer()], Duration::from_secs(60));
        let gate = StartupGate::new(false);
        gate.0.first_dropped_at.set(Instant::now().checked_sub(GATE_TIMEOUT).unwrap()).unwrap();

        let confirmed = confirm_identity(query, client(), gate.clone(), Fatal::default());
        tokio::time::timeout(Duration::from_secs(60), confirmed).await.unwrap();
        assert!(gate.is_open());
        assert!(has_confirmed.load(Ordering::SeqCst));
    }

    #[test]
    fn an_old_peer_stops_a_restored_member_unless_a_restored_peer_contradicts_it() {
        let url = || "http://old:2380".to_owned();
        let with = |other| combine_verdicts(vec![PeerVerdict::Known(url()), other], 3);

        assert_eq!(with(PeerVerdict::None), Err(url()));
        assert_eq!(with(PeerVerdict::Known(url())), Err(url()));
        assert_eq!(with(PeerVerdict::New), Ok(PeerVerdict::Disputed(url())));
        assert_eq!(with(PeerVerdict::SeemsNew), Ok(PeerVerdict::Disputed(url())));
    }

    #[tokio::test]
    async fn a_peer_slower_than_the_election_timeout_is_heard() {
        let slow_peer = mock_peer(|| {
            std::thread::sleep(Duration::from_millis(150));
            Some(member_that_never_ran())
        });
        let query = query(vec![slow_peer], Duration::from_millis(50));
        let gate = StartupGate::new(false);
        let settled = query.settle(client(), gate.clone(), Fatal::default());
        tokio::time::timeout(Duration::from_secs(60), settled).await.unwrap();
        assert!(gate.is_open());
    }
}
