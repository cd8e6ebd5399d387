//! Lets a program ask whether a restored member's peers were restored too.
//!
//! A member does not use these queries. It makes one admission decision for every kind of data directory.

use std::sync::atomic::Ordering;

use datadir::admission::{Directory, Notice, Objection, Overrides, Reason, State};
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use member::RaftStatus;
use membership::{Cluster, Member};
use peer::Client;
use types::{ClusterId, MemberId, quorum};

use super::refusals::NotRestored;
pub use super::refusals::StillRunning;
use crate::bootstrap;
use crate::driver::Fatal;
pub use crate::startup_gate::StartupGate;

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
    directory: Directory,
}

impl PeerQuery {
    /// Creates a query to the other voters of the stored membership. Learners are not asked: they may have applied
    /// nothing yet, and they do not count toward a quorum.
    pub fn to_members(member: MemberId, cluster: &Cluster, options: &bootstrap::Options) -> Self {
        let others = cluster.voters().filter(|other| other.id != member).map(|other| other.peer_urls.clone());
        Self::to(others.collect(), member, cluster.id(), Directory::new(options, Overrides::default()))
    }

    /// Creates a query to the other members in `--initial-cluster`, if there are any.
    pub fn to_initial_cluster(member: MemberId, cluster: ClusterId, options: &bootstrap::Options) -> Self {
        let settings = Directory::new(options, Overrides::default());
        Self::to(settings.configured_peers.clone(), member, cluster, settings)
    }

    fn to(others: Vec<Vec<String>>, id: MemberId, cluster: ClusterId, settings: Directory) -> Self {
        // The IDs of the peers only have to differ from this member's.
        let others = others.into_iter().map(|urls| Member::new(MemberId(!id.0), urls));
        let members = others.chain([Member::new(id, settings.advertised_urls.clone())]).collect();
        Self { directory: Directory { state: State::Restored, id, cluster, members, ..settings } }
    }

    /// Asks each peer once and combines the verdicts.
    ///
    /// # Errors
    /// The original cluster is still running.
    pub async fn ask(&self, client: &Client) -> Result<PeerVerdict, StillRunning> {
        let verdicts: Vec<_> = self.verdicts(client).collect().await;
        combine_verdicts(verdicts, self.directory.members.len()).map_err(|witnesses| {
            let objection = Objection { reason: Reason::ClusterRunning, witnesses };
            StillRunning { notice: Notice::new(&self.directory, &objection) }
        })
    }

    /// Returns the error for a member whose peers were restored without it.
    pub fn left_behind(&self) -> NotRestored {
        NotRestored { data_dir: self.directory.path.clone(), member: self.directory.id }
    }

    /// Asks all peers concurrently, and yields their verdicts as they arrive.
    pub fn verdicts(&self, client: &Client) -> impl Stream<Item = PeerVerdict> {
        let others = self.directory.other_voters();
        others.map(|other| self.ask_one(client, &other.peer_urls)).collect::<FuturesUnordered<_>>()
    }

    async fn ask_one(&self, client: &Client, urls: &[String]) -> PeerVerdict {
        for url in urls {
            let Ok(found) = client.describe(url, self.directory.election_timeout).await else { continue };
            let members = found.cluster.members.iter().filter(|_| found.cluster.id == self.directory.cluster);
            return match PeerVerdict::of(self.directory.id, members, || urls.join(",")) {
                PeerVerdict::New if !found.is_retcd => PeerVerdict::SeemsNew,
                verdict => verdict,
            };
        }
        PeerVerdict::None
    }

    /// Repeats the query until the result is conclusive, then opens the gate or stops the member.
    pub async fn settle(self, client: Client, gate: StartupGate, fatal: Fatal) {
        gate.open_when_admitted(self.directory, client, fatal).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize};
    use std::time::Duration;

    use super::*;
    use datadir::admission::await_peers;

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
        let settings = Directory {
            election_timeout: timeout,
            request_timeout: Duration::from_secs(60),
            ..Directory::default()
        };
        PeerQuery::to(others, MemberId(1), ClusterId(0xc1), settings)
    }

    fn client() -> Client {
        Client::new(peer::net::Dialer::new(Duration::from_secs(7), None), peer::Log::silent())
    }

    #[tokio::test]
    async fn peers_that_fall_silent_after_suggesting_a_restore_do_not_open_the_gate() {
        let has_confirmed = Arc::new(AtomicBool::new(false));
        // A peer's second request shows that its first answer has arrived.
        let heard = Arc::new(AtomicUsize::new(0));
        let mut has_run = member_that_never_ran();
        has_run.attributes.client_urls = vec!["http://a:1".to_owned()];

        let scripted_peer = || {
            let (has_confirmed, heard, has_run) = (has_confirmed.clone(), heard.clone(), has_run.clone());
            let (mut requests, mut silences) = (0, 0);
            mock_peer(move || {
                requests += 1;
                if heard.fetch_add(usize::from(requests == 2), Ordering::SeqCst) < 2 {
                    return Some(member_that_never_ran());
                }
                silences += 1;
                has_confirmed.fetch_or(silences > 3, Ordering::SeqCst);
                (silences > 3).then(|| has_run.clone())
            })
        };
        let mut directory = query(vec![scripted_peer(), scripted_peer()], Duration::from_secs(60)).directory;
        directory.state = State::Continued;
        directory.members[2] = has_run;

        let dropping_for = || if heard.load(Ordering::SeqCst) < 2 { Duration::ZERO } else { Duration::MAX };
        let client = client();
        let admitted = await_peers(&directory, &client, dropping_for);
        tokio::time::timeout(Duration::from_secs(60), admitted).await.unwrap().unwrap();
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
