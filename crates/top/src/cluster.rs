//! Finds the members of a cluster and asks each for its report.
//!
//! The member list names the members. A member is asked at a given endpoint that leads to it, or else at its advertised
//! client URLs. Every response carries the member's ID, so no member is counted twice or mistaken for another.
//! Connections are kept between reports, because each login costs a password check.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::proto::etcdserverpb::MemberListRequest;
use client::proto::retcdpb::{
    QuotaListRequest, TopReportRequest, TopSpaceRequest, TopSpaceResponse, TopTrafficRequest,
};
use client::{Client, Code, Credentials, Error, Options, Rpc};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::merge::{Traffic, merge};
use crate::quotas;
use crate::report::{Column, Grouping, Missing, Report, Space, escape};

/// How long a member list is used before it is fetched again.
const MEMBER_LIST_TTL: Duration = Duration::from_secs(30);
/// After one endpoint has returned the member list, how long to wait for each of the others to identify itself.
const OTHER_ENDPOINTS_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a waiting request checks whether its connection has failed.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// About how long a member may wait for its current second to end, if the query asks for that.
const FLUSH_WAIT: Duration = Duration::from_millis(1_100);
/// How long a member may wait for a scan, with and without [`Query::is_final`].
const FINAL_SCAN_WAIT: Duration = Duration::from_secs(30);
const SCAN_WAIT: Duration = Duration::from_millis(500);

/// What to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Query {
    pub by: Grouping,
    /// The length of the window that ends now.
    pub seconds: u32,
    /// Whether to fill in [`Row::load_history`](crate::Row::load_history).
    pub history: bool,
    /// Whether no further report follows. The members then wait for the current second to end, and for a running scan.
    pub is_final: bool,
}

/// The connections to the members of a cluster.
pub struct Cluster {
    options: Options,
    timeout: Duration,
    clients: Mutex<HashMap<String, Client>>,
    /// The members, and the time at which they were listed.
    members: Mutex<Option<(Vec<Member>, Instant)>>,
}

#[derive(Clone)]
struct Member {
    /// `None` for an endpoint whose member is not known.
    id: Option<u64>,
    name: String,
    urls: Vec<String>,
}

/// A member's traffic, and the URL at which the member answered.
struct Answer<'a> {
    member: &'a Member,
    url: &'a str,
    traffic: Traffic,
}

/// Why a request failed.
enum Problem {
    /// The reason why there is no connection.
    Unreachable(String),
    Failed(Error),
}

impl Problem {
    /// Returns whether the member has rejected the credentials, as it would at each of its URLs.
    fn is_rejection(&self) -> bool {
        let Self::Failed(error) = self else { return false };
        matches!(error.code(), Some(Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated))
    }

    fn describe(&self, url: &str) -> String {
        escape(match self {
            Self::Unreachable(reason) => {
                let reason = reason.strip_prefix("transport: ").unwrap_or(reason);
                format!(
                    "cannot connect to {url}: {}",
                    reason.strip_prefix("Error while dialing: ").unwrap_or(reason)
                )
            }
            Self::Failed(error) => match error.code() {
                Some(Code::Unimplemented) => format!("{url} runs etcd, a proxy, or retcd before 0.3"),
                Some(Code::DeadlineExceeded) => format!("{url} did not answer in time"),
                _ => error.to_string(),
            },
        })
    }
}

impl Cluster {
    /// Prepares to connect with these options. `timeout` limits each request, apart from the waits that it asks for.
    pub fn new(options: Options, timeout: Duration) -> Self {
        let options = Options { on_failure: None, on_peer_url: None, ..options };
        Self { options, timeout, clients: Mutex::default(), members: Mutex::default() }
    }

    /// Asks all members. If none of them reports, [`Report::members`] is empty and [`Report::missing`] has the reasons.
    pub async fn report(&self, query: Query) -> Report {
        let members = self.members().await;
        let mut report = Report { by: query.by, ..Report::default() };
        let mut answers: Vec<Answer<'_>> = Vec::new();
        for (member, answer) in
            members.iter().zip(join_all(members.iter().map(|member| self.traffic(member, query))).await)
        {
            match answer {
                Ok(answer)
                    if answers.iter().any(|known| {
                        known.traffic.response.member_id == answer.traffic.response.member_id
                    }) => {}
                Ok(answer) => answers.push(answer),
                Err(reason) => report.missing.push(Missing { member: member.name.clone(), reason }),
            }
        }
        if answers.iter().any(|answer| answer.member.id.is_none()) {
            report
                .warnings
                .push("The member list is not available, so only the given endpoints were asked.".to_owned());
        }
        for Answer { member, traffic, .. } in &answers {
            report.members.push(member.name.clone());
            report.seconds = report.seconds.max(traffic.response.seconds);
            if traffic.response.watches_missing {
                report.warnings.push(format!("{} was too busy to count its watches.", member.name));
            }
        }
        // A member without a leader may be far behind.
        let source = answers.iter().find(|answer| answer.traffic.response.has_leader).or(answers.first());
        let source = source.filter(|_| query.by.is_by_key());
        let space = match source {
            Some(source) => self.space(source, query, &mut report).await,
            None => None,
        };
        let traffic: Vec<_> = answers.iter().map(|answer| &answer.traffic).collect();
        (report.rows, report.total) = merge(query.by, &traffic, space.as_ref());
        if let Some(source) = source {
            self.add_quotas(source.url, &mut report).await;
        }

        report.sort_by(Column::Weight);
        report
    }

    /// Asks a member at each of its URLs in turn. Fails with the problem at the first URL.
    async fn traffic<'a>(&self, member: &'a Member, query: Query) -> Result<Answer<'a>, String> {
        let Query { by, seconds, history, is_final } = query;
        let request = TopTrafficRequest { by: by.on_wire().into(), seconds, history, wait: is_final };
        let mut first_problem = None;
        let safe_urls = self.options.safe_urls(&member.urls)?;
        for url in member.urls.iter().filter(|url| safe_urls.contains(url)) {
            let problem = match self
                .ask_traffic(url, request, if is_final { FLUSH_WAIT } else { Duration::ZERO })
                .await
            {
                Ok(traffic) if member.id.is_none_or(|id| id == traffic.response.member_id) => {
                    return Ok(Answer { member, url, traffic });
                }
                Ok(_) => format!("{} leads to another member; add this member to --endpoints", escape(url)),
                Err(problem) if problem.is_rejection() => {
                    return Err(first_problem.unwrap_or_else(|| problem.describe(url)));
                }
                Err(problem) => problem.describe(url),
            };
            first_problem.get_or_insert(problem);
        }
        Err(first_problem.unwrap_or_else(|| "it has not started yet".to_owned()))
    }

    async fn ask_traffic(
        &self,
        url: &str,
        request: TopTrafficRequest,
        wait: Duration,
    ) -> Result<Traffic, Problem> {
        match self.ask(url, TopReportRequest { traffic: Some(request) }, wait).await {
            Ok(report) => Ok(Traffic { response: report.traffic.unwrap_or_default(), errors: report.errors }),
            Err(Problem::Failed(error)) if error.code() == Some(Code::Unimplemented) => {
                Ok(Traffic { response: self.ask(url, request, wait).await?, errors: Vec::new() })
            }
            Err(problem) => Err(problem),
        }
    }

    async fn add_quotas(&self, url: &str, report: &mut Report) {
        let request = QuotaListRequest { max_children: u32::MAX, serializable: true };
        match self.ask(url, request, Duration::ZERO).await {
            Ok(list) => quotas::add_use(&mut report.rows, &list.rules),
            Err(problem) => {
                report.warnings.push(format!("The quota rules are not known: {}.", problem.describe(url)))
            }
        }
    }

    /// Returns a member's scan, and records in `report` where it comes from or why there is none.
    async fn space(
        &self,
        source: &Answer<'_>,
        query: Query,
        report: &mut Report,
    ) -> Option<TopSpaceResponse> {
        let member = source.member.name.clone();
        let wait = if query.is_final { FINAL_SCAN_WAIT } else { SCAN_WAIT };
        let reason =
            match self.ask(source.url, TopSpaceRequest { wait_ms: wait.as_millis() as u32 }, wait).await {
                Ok(space) if space.scanned => {
                    let TopSpaceResponse { revision, age_ms, quota_bytes, .. } = space;
                    report.space = Some(Space { member, revision, age_ms, quota_bytes });
                    return Some(space);
                }
                Ok(_) => format!("{member} is still scanning its keys"),
                Err(problem) => problem.describe(source.url),
            };
        report.warnings.push(format!("The space is not known: {reason}."));
        None
    }

    /// Returns the members. If no endpoint returns a member list, returns the previous list or else the endpoints.
    async fn members(&self) -> Vec<Member> {
        let known = lock(&self.members).clone();
        if let Some((members, listed)) = &known
            && listed.elapsed() < MEMBER_LIST_TTL
        {
            return members.clone();
        }
        let Some(members) = self.list_members().await.or(known.map(|(members, _)| members)) else {
            let unknown = |url: &String| Member { id: None, name: escape(url), urls: vec![url.clone()] };
            return self.options.endpoints.iter().map(unknown).collect();
        };
        *lock(&self.members) = Some((members.clone(), Instant::now()));
        members
    }

    async fn list_members(&self) -> Option<Vec<Member>> {
        let request = MemberListRequest { linearizable: false };
        let ask = |url| async move {
            Some((url, self.ask(String::as_str(url), request, Duration::ZERO).await.ok()?))
        };
        let mut asked: FuturesUnordered<_> = self.options.endpoints.iter().map(ask).collect();
        let mut lists = Vec::new();
        while lists.is_empty() {
            lists.extend(asked.next().await?);
        }
        while let Ok(Some(list)) = timeout(OTHER_ENDPOINTS_TIMEOUT, asked.next()).await {
            lists.extend(list);
        }
        let members = lists[0].1.members.iter().map(|member| {
            let given = lists
                .iter()
                .filter(|(_, list)| list.header.is_some_and(|header| header.member_id == member.id));
            let mut urls: Vec<_> = given.map(|(url, _)| *url).chain(&member.client_ur_ls).cloned().collect();
            urls.dedup();
            let name = if member.name.is_empty() { format!("{:x}", member.id) } else { escape(&member.name) };
            Member { id: Some(member.id), name, urls }
        });
        let mut members: Vec<_> = members.collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        Some(members)
    }

    /// Sends a request to one URL.
    async fn ask<R: Rpc>(&self, url: &str, request: R, wait: Duration) -> Result<R::Response, Problem> {
        let client = self.client(url).await?.with_timeout(self.timeout.saturating_add(wait));
        while_reachable(&client, client.call(request)).await
    }

    async fn client(&self, url: &str) -> Result<Client, Problem> {
        if let Some(client) = lock(&self.clients).get(url) {
            return Ok(client.clone());
        }
        // The dial timeout also limits the login.
        let dial_timeout = self.options.dial_timeout.max(self.timeout);
        let options = Options { endpoints: vec![url.to_owned()], dial_timeout, ..self.options.clone() };
        let client = if matches!(options.credentials, Credentials::Password { .. }) {
            // A client that is still logging in cannot be asked about its connection, so a second client checks that.
            let probe = Client::connect(Options { credentials: Credentials::None, ..options.clone() }).await;
            while_reachable(&probe.map_err(Problem::Failed)?, Client::connect(options)).await?
        } else {
            Client::connect(options).await.map_err(Problem::Failed)?
        };
        lock(&self.clients).insert(url.to_owned(), client.clone());
        Ok(client)
    }
}

/// Runs `work`, but fails as soon as `client` cannot connect, instead of waiting for the member to come back.
async fn while_reachable<T>(
    client: &Client,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Problem> {
    let unreachable = async {
        loop {
            sleep(CONNECTION_CHECK_INTERVAL).await;
            if let Some((_, reason)) = client.unreachable() {
                return reason;
            }
        }
    };
    tokio::select! {
        outcome = work => outcome.map_err(Problem::Failed),
        reason = unreachable => Err(Problem::Unreachable(reason)),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
