//! Keeps a started member out of Raft until it is admitted ([`admission`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use datadir::admission::{self, Directory};
use peer::Client;
use types::{MemberId, Version};

use crate::driver::Fatal;
use crate::old_peers::Guard;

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
    /// Creates a gate that is initially open or closed. It also drops messages once `old_peer_guard` has found a peer of
    /// etcd 3.4 or older.
    pub(crate) fn new(open: bool, old_peer_guard: Option<Guard>) -> Self {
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

    /// Opens the gate once the member is admitted, or stops the member if it is refused.
    pub(crate) async fn open_when_admitted(self, directory: Directory, client: Client, fatal: Fatal) {
        match admission::await_peers(&directory, &client, || self.dropping_for()).await {
            Ok(()) => self.open(),
            Err(notice) => {
                notice.log();
                fatal.set_code(notice.reason.code());
                fatal.stop(notice.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize};
    use std::time::Duration;

    use datadir::admission::{State, await_peers};
    use membership::Member;
    use types::{ClusterId, MemberId};

    use super::*;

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

    /// Returns the directory of a restored member whose peers have these URLs.
    fn restored(others: Vec<Vec<String>>, election_timeout: Duration) -> Directory {
        let id = MemberId(1);
        // The IDs of the peers only have to differ from this member's.
        let others = others.into_iter().map(|urls| Member::new(MemberId(!id.0), urls));

        Directory {
            state: State::Restored,
            id,
            cluster: ClusterId(0xc1),
            members: others.chain([Member::new(id, Vec::new())]).collect(),
            election_timeout,
            request_timeout: Duration::from_secs(60),
            ..Directory::default()
        }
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
        let mut directory = restored(vec![scripted_peer(), scripted_peer()], Duration::from_secs(60));
        directory.state = State::Continued;
        directory.members[2] = has_run;

        let dropping_for = || if heard.load(Ordering::SeqCst) < 2 { Duration::ZERO } else { Duration::MAX };
        let client = client();
        let admitted = await_peers(&directory, &client, dropping_for);
        tokio::time::timeout(Duration::from_secs(60), admitted).await.unwrap().unwrap();
        assert!(has_confirmed.load(Ordering::SeqCst));
    }

    #[tokio::test]
    async fn a_peer_slower_than_the_election_timeout_is_heard() {
        let slow_peer = mock_peer(|| {
            std::thread::sleep(Duration::from_millis(150));
            Some(member_that_never_ran())
        });
        let directory = restored(vec![slow_peer], Duration::from_millis(50));
        let gate = StartupGate::new(false, None);
        let settled = gate.clone().open_when_admitted(directory, client(), Fatal::default());
        tokio::time::timeout(Duration::from_secs(60), settled).await.unwrap();
        assert!(gate.is_open());
    }
}
