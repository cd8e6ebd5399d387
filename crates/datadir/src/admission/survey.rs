//! Asks the peers, and repeats [`decide`] as their answers arrive.
//!
//! That function says whether a starting member may take part in Raft: join, wait or refuse. It needs a [`Survey`] of the
//! member lists that the peers report. A *sole voter* has no peers to ask, so it listens for *callers* instead: members
//! that dial its address, and so expect it to belong to their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use peer::net::Listener;
use peer::{AskError, Caller, Client, RemoteCluster};
use tokio::time::{Instant, sleep, timeout};

use super::local_address::listens_at;
use super::notice::explain;
use super::{Answer, Directory, Notice, Origin, Reason, State, Survey, Verdict, decide};
use crate::log;

/// The pause between two queries to one peer.
const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a new member during its first election timeout, when its peers are probably about to start.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a restarting member gives the others before it opens its directory. Members dial each other twice in that time.
const RESTART_PERIOD: Duration = Duration::from_millis(200);
/// How long an objection must last before it is logged. A peer that is starting can cause one briefly.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Asks the peers that are running, before the member serves on `listeners`. Fails if the verdict is to refuse.
pub async fn check(directory: &Directory, client: &Client, listeners: &[Listener]) -> Result<(), Notice> {
    let mut poller = Poller::new(directory, client);
    if let Some(owner) = directory.other_owner() {
        poller.survey.owner = ask(directory, client, owner.peer_urls.clone()).await;
    }

    match directory.state {
        State::Forced => ask_former_cluster(directory, client, listeners, &mut poller.survey).await,
        State::Continued if directory.is_sole_voter() => {
            // Only a member that is running can delay the restart any further.
            let callers = listen(directory, listeners).await;
            let related = callers.iter().filter(|caller| {
                caller.cluster == directory.cluster && !directory.removed.contains(&caller.id)
            });
            poller.add(related.map(|caller| caller.peer_urls.split(',').map(str::to_owned).collect()));
            poller.complete().await;
        }
        State::New | State::Restored if directory.is_sole_voter() => {
            let is_remote = |urls: &&Vec<String>| !urls.iter().any(|url| listens_at(listeners, url));
            poller.add(directory.configured_elsewhere().filter(is_remote).cloned());
            let (callers, ()) = tokio::join!(listen(directory, listeners), poller.complete());
            poller.survey.callers = callers;
        }
        State::New | State::Restored => {
            poller.add_other_voters();
            poller.complete().await;
        }
        State::Continued => {
            poller.add_other_voters();
            // `await_peers` hears the peers that answer later.
            let _ = timeout(RESTART_PERIOD, poller.complete_or_decide()).await;
        }
    }

    match decide(directory, &poller.survey) {
        Verdict::Refuse(objection) => Err(Notice::new(directory, &objection)),
        Verdict::Join | Verdict::Wait(_) => Ok(()),
    }
}

/// Explains the refusal that a running sole voter would get at its next start from the members at these peer URLs.
pub async fn predict_refusal(
    directory: &Directory,
    client: &Client,
    callers: Vec<Vec<String>>,
) -> Option<String> {
    if !directory.is_sole_voter() {
        return None;
    }

    let answers = join_all(callers.into_iter().map(|urls| ask(directory, client, urls))).await;
    let survey = Survey { answers: answers.into_iter().flatten().collect(), ..Survey::default() };
    decide(directory, &survey).objection().map(|objection| explain(directory, objection))
}

/// Asks the other voters until the verdict is to join or to refuse. `dropping_for` supplies [`Survey::dropping_for`].
pub async fn await_peers(
    directory: &Directory,
    client: &Client,
    dropping_for: impl Fn() -> Duration,
) -> Result<(), Notice> {
    if directory.state == State::Restored {
        log::info!("this member was restored from a backup; waiting for its peers to confirm that they were restored too",
            "local-member-id" => directory.id, "cluster-id" => directory.cluster);
    }

    let mut poller = Poller::new(directory, client);
    poller.add_other_voters();
    let mut last_reason = Reason::Unconfirmed;
    let mut next_warning = Instant::now() + WARNING_INTERVAL;
    loop {
        poller.advance().await;
        poller.survey.dropping_for = dropping_for();
        let objection = match decide(directory, &poller.survey) {
            Verdict::Join => return Ok(()),
            Verdict::Refuse(objection) => return Err(Notice::new(directory, &objection)),
            Verdict::Wait(objection) => objection,
        };
        poller.survey.seemed_left_out |= objection.reason == Reason::LeftOut;

        if objection.reason != last_reason {
            last_reason = objection.reason;
            next_warning = next_warning.min(Instant::now() + FIRST_WARNING_DELAY);
        }
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + WARNING_INTERVAL;
            let errors: Vec<String> = poller.errors().iter().map(ToString::to_string).collect();
            log::warn!("this member takes no part in Raft until enough peers confirm that its data belongs to their cluster",
                "local-member-id" => directory.id, "errors" => &errors);
            Notice::new(directory, &objection).log();
        }
    }
}

/// Returns the members that dial a sole voter. It would otherwise elect itself and acknowledge writes before they reach it.
async fn listen(directory: &Directory, listeners: &[Listener]) -> Vec<Caller> {
    let period = match directory.state {
        State::Continued => RESTART_PERIOD,
        // etcd waits for up to one election timeout before it elects itself, and for half of one on average.
        State::New => (directory.election_timeout / 2).max(2 * RESTART_PERIOD),
        State::Restored | State::Forced => directory.election_timeout.max(2 * RESTART_PERIOD),
    };

    let own = RemoteCluster { id: directory.cluster, members: directory.members.clone() };
    peer::listen_for_callers(listeners, own, period).await.unwrap_or_else(|error| {
        log::warn!("failed to check whether other members expect a peer at this address", "error" => error.to_string());
        Vec::new()
    })
}

/// Asks the members that the directory and `--initial-cluster` name, and then the members that their answers name.
async fn ask_former_cluster(
    directory: &Directory,
    client: &Client,
    listeners: &[Listener],
    survey: &mut Survey,
) {
    let stored = directory.members.iter().filter(|member| member.id != directory.id);
    let mut named: Vec<_> = stored.map(|member| member.peer_urls.clone()).collect();
    named.extend_from_slice(&directory.configured_peers);

    let mut asked = BTreeSet::new();
    // The second round asks the members that the first answers list.
    for _ in 0..2 {
        let is_own =
            |url: &String| directory.advertised_urls.contains(url) || survey.local_urls.contains(url);
        named.retain(|urls| !urls.iter().any(is_own) && asked.insert(urls.clone()));
        let answers = join_all(named.into_iter().map(|urls| ask(directory, client, urls))).await;
        survey.answers.extend(answers.into_iter().flatten());

        let listed = survey.answers.iter().flat_map(|answer| &answer.cluster.members);
        named = listed.map(|member| member.peer_urls.clone()).collect();
        let urls = BTreeSet::from_iter(named.concat());
        survey.local_urls = urls.into_iter().filter(|url| listens_at(listeners, url)).collect();
    }
}

/// Returns a peer's answer. Waits for a peer that is starting as long as for a silent one.
async fn ask(directory: &Directory, client: &Client, urls: Vec<String>) -> Option<Answer> {
    let deadline = Instant::now() + directory.request_timeout;
    loop {
        match query(directory, client, urls.clone()).await {
            Err(AskError::Starting(_)) if Instant::now() < deadline => {}
            result => return result.ok(),
        }
        sleep(QUERY_INTERVAL).await;
    }
}

/// Returns the first answer at any of a peer's URLs, or the last error. A peer that is starting at one URL is not down.
async fn query(directory: &Directory, client: &Client, urls: Vec<String>) -> Result<Answer, AskError> {
    let mut queries: FuturesUnordered<_> =
        urls.iter().map(|url| client.describe(url, directory.request_timeout)).collect();

    let mut last_error = AskError::NoUrl;
    while let Some(result) = queries.next().await {
        match result {
            Ok(peer::Description { cluster, is_retcd, origin, .. }) => {
                let origin = Origin::parse(&origin);
                return Ok(Answer {
                    urls: urls.clone(),
                    cluster,
                    is_retcd,
                    origin,
                    steady_for: Duration::ZERO,
                });
            }
            Err(_) if matches!(last_error, AskError::Starting(_)) => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns whether a member in this state must keep waiting for a peer, given the latest answer or error of each.
///
/// A peer that says that it is starting has no data, but counts as silent. Only a new member need not wait for it, and only
/// if no other peer could still object in that time: one that is down, or an etcd member that may be replaying its WAL.
fn awaits_starting_peer(state: State, answers: &[Answer], errors: &[&AskError]) -> bool {
    let starting = errors.iter().filter(|error| matches!(error, AskError::Starting(_))).count();
    let could_object = starting < errors.len() || answers.iter().any(|answer| !answer.is_retcd);
    starting > 0 && (state != State::New || could_object)
}

/// The outcome of one query.
struct Reply {
    urls: Vec<String>,
    result: Result<Answer, AskError>,
    at: Instant,
}

/// Keeps asking each peer independently, so that a silent one delays no other.
struct Poller<'a> {
    directory: &'a Directory,
    client: &'a Client,
    started: Instant,
    /// One query for each peer.
    queries: FuturesUnordered<BoxFuture<'a, Reply>>,
    latest: BTreeMap<Vec<String>, Reply>,
    survey: Survey,
}

impl<'a> Poller<'a> {
    fn new(directory: &'a Directory, client: &'a Client) -> Self {
        Self {
            directory,
            client,
            started: Instant::now(),
            queries: FuturesUnordered::new(),
            latest: BTreeMap::new(),
            survey: Survey::default(),
        }
    }

    fn add(&mut self, peers: impl Iterator<Item = Vec<String>>) {
        self.started = Instant::now();
        peers.for_each(|urls| self.schedule(urls, Duration::ZERO));
    }

    fn add_other_voters(&mut self) {
        self.add(self.directory.other_voters().map(|voter| voter.peer_urls.clone()));
    }

    fn schedule(&self, urls: Vec<String>, delay: Duration) {
        let Self { directory, client, .. } = *self;
        self.queries.push(Box::pin(async move {
            sleep(delay).await;
            let result = query(directory, client, urls.clone()).await;
            Reply { urls, result, at: Instant::now() }
        }));
    }

    async fn complete(&mut self) {
        while !self.survey.is_complete {
            self.advance().await;
        }
    }

    async fn complete_or_decide(&mut self) {
        while !self.survey.is_complete && matches!(decide(self.directory, &self.survey), Verdict::Wait(_)) {
            self.advance().await;
        }
    }

    /// Updates the survey after the next reply, or after [`QUERY_INTERVAL`].
    async fn advance(&mut self) {
        if let Ok(Some(reply)) = timeout(QUERY_INTERVAL, self.queries.next()).await {
            self.schedule(reply.urls.clone(), self.query_interval());
            self.record(reply);
        }

        let answers = self.latest.values().filter_map(|reply| reply.result.as_ref().ok());
        self.survey.answers = answers.cloned().collect();

        let have_all_replied = self.latest.len() == self.queries.len()
            && !awaits_starting_peer(self.directory.state, &self.survey.answers, &self.errors());
        self.survey.is_complete = have_all_replied || self.has_waited_in_full();
    }

    fn has_waited_in_full(&self) -> bool {
        self.started.elapsed() >= self.directory.election_timeout
    }

    fn query_interval(&self) -> Duration {
        if self.directory.state == State::New && !self.has_waited_in_full() {
            FIRST_QUERY_INTERVAL
        } else {
            QUERY_INTERVAL
        }
    }

    /// Stores a reply, and notes for how long the peer has said the same about this member.
    fn record(&mut self, mut reply: Reply) {
        let gist = |answer: &Answer| (answer.cluster.id, answer.has_seen_run(self.directory.id));
        if let Ok(answer) = &mut reply.result
            && let Some(Reply { result: Ok(earlier), at, .. }) = self.latest.get(&reply.urls)
            && gist(earlier) == gist(answer)
        {
            answer.steady_for = earlier.steady_for + (reply.at - *at);
        }
        self.latest.insert(reply.urls.clone(), reply);
    }

    fn errors(&self) -> Vec<&AskError> {
        self.latest.values().filter_map(|reply| reply.result.as_ref().err()).collect()
    }
}

#[cfg(test)]
mod tests {
    use peer::net::{Dialer, Socket};
    use types::ClusterId;

    use super::*;

    #[tokio::test]
    async fn a_starting_peer_is_not_down_because_its_other_url_fails() {
        const LIMIT: Duration = Duration::from_secs(60);
        let starting = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let failing = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [starting.local_addr(), failing.local_addr()]
            .map(|address| format!("http://{}", address.unwrap()));
        let listeners = [Listener::plain(Socket::Tcp(starting), "peer")];
        let client = Client::new(Dialer::new(LIMIT, None), peer::Log::silent());
        let directory = Directory { request_timeout: LIMIT, ..Directory::default() };

        let fail_last = async {
            let _connection = failing.accept().await.unwrap();
            client.describe(&urls[0], LIMIT).await.unwrap_err();
        };
        let both = async { tokio::join!(query(&directory, &client, urls.to_vec()), fail_last) };
        let (result, ()) = peer::answer_starting_during(&listeners, both).await;

        assert!(matches!(result, Err(AskError::Starting(_))), "{result:?}");
    }

    #[test]
    fn only_a_new_member_to_which_nobody_could_object_does_not_wait_for_a_starting_peer() {
        let starting = AskError::Starting(String::new());
        let down = AskError::Timeout(String::new());
        let cluster = RemoteCluster { id: ClusterId(0xc1), members: Vec::new() };
        let retcd =
            Answer { urls: Vec::new(), cluster, is_retcd: true, origin: None, steady_for: Duration::ZERO };
        let etcd = Answer { is_retcd: false, ..retcd.clone() };

        assert!(!awaits_starting_peer(State::New, &[], &[&starting, &starting]));
        assert!(!awaits_starting_peer(State::New, &[retcd], &[&starting]));
        assert!(!awaits_starting_peer(State::New, &[], &[&down, &down]));

        assert!(awaits_starting_peer(State::New, &[], &[&starting, &down]));
        assert!(awaits_starting_peer(State::New, &[etcd], &[&starting]));
        for state in [State::Restored, State::Continued] {
            assert!(awaits_starting_peer(state, &[], &[&starting]));
            assert!(!awaits_starting_peer(state, &[], &[&down]));
        }
    }
}
