//! Collects observations from a running cluster and, on request, from this machine. All requests are read-only, and
//! only logins and [`probe`] add entries to the Raft log.
//!
//! Every member in a member list is queried as soon as that list arrives, so a hung member does not delay the others.
//! Each request has a deadline. A request that misses it is recorded as [`Seen::Unseen`].

mod backup;
mod endpoint;
mod host;
mod http;
mod keys;
mod peers;
mod prefixes;
mod state;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::internal::CREDENTIALS_WITHHELD;
use client::proto::etcdserverpb as pb;
use client::{Client, Credentials, Options};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cause::Section;
use crate::metrics::{Metrics, Samples};
use crate::observed::{
    Certificate, Endpoint, HASH_ON_REQUEST, Hash, Member, Observed, PeerPort, Seen, is_from_learner,
    same_address,
};
use crate::report::Choice;

pub use endpoint::metrics;
pub use state::probe;

/// The default time between the two metrics samples. `--for` overrides it.
pub const WINDOW: Duration = Duration::from_secs(2);
/// The minimum time between the two metrics samples. It applies even if taking the first sample used up the planned
/// interval.
const MIN_WINDOW: Duration = Duration::from_millis(100);
/// The default timeout of each request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest database, in bytes, whose hash is compared by default. A member reads all its data to compute the hash,
/// so larger databases are hashed only with `--only data`.
pub(crate) const HASHED_BYTES: u64 = 64 << 20;

/// The settings for connecting to a cluster.
#[derive(Clone)]
pub struct Access {
    /// The client options, including the initial endpoints.
    pub options: Options,
    /// The files from which `options.tls` was built.
    pub tls: client::tls::Settings,
    /// The timeout of each request.
    pub patience: Duration,
}

/// The checks to run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The causes to check for.
    pub choice: Choice,
    /// The time between the two metrics samples, from `--for`. If it is `None`, the doctor uses [`WINDOW`] and skips
    /// the checks that need a longer observation.
    pub long: Option<Duration>,
    /// Whether to inspect this machine too.
    pub host: bool,
    pub sizes: bool,
    pub writes: bool,
    /// See [`Observed::upgrade_to`].
    pub upgrade_to: Option<String>,
}

/// How much to query from each endpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Full,
    /// Skips the requests that are expensive for a member or that show up in its log.
    Glance,
    /// Like `Glance`, and also asks what a rollback must change.
    Probe,
    /// Only finds the members that serve, without their metrics.
    Survey,
}

impl Access {
    /// Returns the URLs that may receive the user's credentials. Without credentials, any URL may be examined.
    fn safe_urls(&self, urls: &[String]) -> Result<Vec<String>, String> {
        match self.options.credentials {
            Credentials::None => Ok(urls.to_vec()),
            _ => self.options.safe_urls(urls),
        }
    }

    fn must_not_ask(&self, member: &Member) -> bool {
        self.safe_urls(&member.client_urls).is_err_and(|reason| reason == CREDENTIALS_WITHHELD)
    }

    /// Returns a client for one endpoint. A learner accepts no password, so it gets a token from the other given endpoints.
    async fn client(&self, url: &str, credentials: Credentials) -> Result<Client, client::Error> {
        let refusal = match self.connect(&[url.to_owned()], credentials).await {
            Err(error) if is_from_learner(&error.to_string()) => error,
            result => return result,
        };

        let mut others = self.options.endpoints.clone();
        others.retain(|other| !same_address(other, url));
        if others.is_empty() {
            return Err(refusal);
        }

        let token = Box::pin(self.log_in(&others)).await.ok_or(refusal)?;
        self.connect(&[url.to_owned()], token).await
    }

    /// Returns a client that does not log failed attempts.
    async fn connect(&self, urls: &[String], credentials: Credentials) -> Result<Client, client::Error> {
        let refused = |message| client::Error::Rpc { code: client::Code::FailedPrecondition, message };
        let options = Options {
            endpoints: self.safe_urls(urls).map_err(refused)?,
            on_failure: None,
            dial_timeout: self.dial_timeout(),
            credentials,
            ..self.options.clone()
        };
        Ok(Client::connect(options).await?.with_timeout(self.patience))
    }

    /// Exchanges a password for a token at this endpoint. A learner accepts only the token.
    pub(crate) async fn with_token(&self, url: &str) -> Option<Self> {
        let options = Options { credentials: self.log_in(&[url.to_owned()]).await?, ..self.options.clone() };
        Some(Self { options, ..self.clone() })
    }

    async fn log_in(&self, urls: &[String]) -> Option<Credentials> {
        let Credentials::Password { name, password } = self.options.credentials.clone() else { return None };
        let client = self.connect(urls, Credentials::None).await.ok()?;

        match client.call(pb::AuthenticateRequest { name, password }).await {
            Ok(answer) => Some(Credentials::Token(answer.token)),
            Err(error) => error.is_server("authentication is not enabled").then_some(Credentials::None),
        }
    }

    /// Returns the timeout for connecting. A dial timeout of zero means that only the request timeout applies.
    fn dial_timeout(&self) -> Duration {
        match self.options.dial_timeout {
            Duration::ZERO => self.patience,
            limit => limit.min(self.patience),
        }
    }
}

/// Collects everything that the plan asks for.
pub async fn gather(access: Access, plan: &Plan) -> Observed {
    let access = Arc::new(access);
    let plan = &Plan { long: plan.long.map(|long| long.max(MIN_WINDOW)), ..plan.clone() };
    let window = plan.long.unwrap_or(WINDOW);
    let inspect_host = async {
        match plan.host {
            true => host::inspect(window).await,
            false => Seen::default(),
        }
    };
    let (host, mut observed) = tokio::join!(inspect_host, cluster(&access, plan, window));
    observed.host = host;
    observed.upgrade_to.clone_from(&plan.upgrade_to);
    observed
}

/// Asks every member once for its status, metrics and backup status. Unlike [`gather`] it takes no second sample,
/// hashes no data and probes no peer ports, so a page can repeat it every few seconds.
pub async fn glance(access: Access) -> Observed {
    first_pass(&Arc::new(access), Scope::Glance).await
}

async fn first_pass(access: &Arc<Access>, scope: Scope) -> Observed {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
    let endpoints = probe_endpoints(access, scope).await;
    let own_certificate = match access.tls.cert_file.as_str() {
        "" => Seen::default(),
        file => client::tls::CertificateInfo::of_file(file).map(Certificate::from).into(),
    };
    let observed =
        Observed { now, endpoints, own_certificate, keeper: host::service_manager(), ..Observed::default() };

    let is_unasked = |member: &&Member| {
        access.must_not_ask(member) && !observed.endpoints.iter().any(|endpoint| member.is_at(endpoint))
    };
    let unasked = observed.roster().iter().filter(is_unasked).map(|member| member.id).collect();
    Observed { unasked, ..observed }
}

impl From<client::tls::CertificateInfo> for Certificate {
    fn from(facts: client::tls::CertificateInfo) -> Self {
        Self {
            title: facts.title,
            not_before: facts.not_before,
            not_after: facts.not_after,
            names: facts.names,
        }
    }
}

async fn cluster(access: &Arc<Access>, plan: &Plan, window: Duration) -> Observed {
    let start = Instant::now();
    let mut observed = first_pass(access, Scope::Full).await;
    let servers = observed.servers();
    // Prefer a member that has a leader. A member without one may be far behind.
    let Some(one) = servers.iter().find(|server| server.status.leader != 0).or(servers.first()) else {
        return Observed { peer_ports: peer_ports(access, plan, &observed).await, ..observed };
    };
    let (url, newest) = (one.endpoint.url.clone(), one.status.revision);
    let revision = servers.iter().map(|server| server.status.revision).min().unwrap_or_default();
    let sizes = async {
        match plan.sizes {
            true => keys::sizes(access, &url, newest).await.into(),
            false => Seen::default(),
        }
    };
    let writes = async {
        match plan.writes {
            true => keys::writes(access, &url, newest + 1, window.max(keys::MIN_WATCHED)).await.into(),
            false => Seen::default(),
        }
    };
    let wants = |code| crate::cause::cause(code).is_some_and(|cause| plan.choice.wants(cause));
    let quota_rules = async {
        match wants("prefix-quota-ignored") && !servers.iter().all(crate::judge::prefixes::enforces) {
            true => prefixes::count_rules(access, &url).await.into(),
            false => Seen::default(),
        }
    };
    let large_prefix = async {
        match wants("large-prefix") {
            true => prefixes::large(access, &observed).await,
            false => Seen::default(),
        }
    };
    let (peer_ports, hashes, samples, cuts, sizes, writes, quota_rules, large_prefix) = tokio::join!(
        peer_ports(access, plan, &observed),
        hashes(access, plan, &observed, revision),
        second_samples(access, plan, &observed, start + window),
        idle_watches(access, plan, &observed),
        sizes,
        writes,
        quota_rules,
        large_prefix,
    );
    for (index, report) in second_reports(access, &observed).await {
        let endpoint = &mut observed.endpoints[index];
        // Without any report, the member would be judged by its metrics, which omit some faults.
        let unconfirmed = endpoint.report.take().map(crate::state::unconfirmed);
        endpoint.report = report.filter(|report| report.member_id == endpoint.member_id).or(unconfirmed);
        state::check_own_certificate(access, endpoint);
    }
    for (index, hash) in hashes {
        observed.endpoints[index].hash = hash;
    }
    for (index, page) in samples {
        observed.endpoints[index].metrics = page;
    }
    for (index, cut) in cuts {
        observed.endpoints[index].watch_cut_after_seconds = cut;
    }
    Observed { peer_ports, sizes, writes, quota_rules, large_prefix, ..observed }
}

async fn peer_ports(access: &Arc<Access>, plan: &Plan, observed: &Observed) -> Vec<PeerPort> {
    let mut causes = [Section::Certificates, Section::Network].into_iter().flat_map(Section::causes);
    match causes.any(|cause| plan.choice.wants(cause)) {
        true => peers::inspect(access, observed).await,
        false => Vec::new(),
    }
}

/// Probes the given endpoints and then those in the member lists, and returns them in that order.
async fn probe_endpoints(access: &Arc<Access>, scope: Scope) -> Vec<Endpoint> {
    let inspect = |url, advertised_by| {
        let access = access.clone();
        async move { endpoint::inspect(&access, url, advertised_by, scope).await }
    };
    discover(access, inspect).await
}

/// Runs `inspect` once for each URL, with the ID of the member that advertises it. As in [`each`], a panic in `inspect`
/// is passed on: a verdict that silently lacked that member could be wrong.
async fn discover<F>(access: &Access, inspect: impl Fn(String, Option<u64>) -> F) -> Vec<Endpoint>
where
    F: Future<Output = Endpoint> + Send + 'static,
{
    let mut asked: Vec<String> = Vec::new();
    let mut probes = JoinSet::new();
    let mut found = Vec::new();
    let mut ask = |probes: &mut JoinSet<(usize, Endpoint)>, url: &str, advertised_by: Option<u64>| {
        let known = |other: &String| {
            same_address(other, url) && (advertised_by.is_none() || has_same_scheme(access, other, url))
        };
        if asked.iter().any(known) {
            return;
        }
        let index = asked.len();
        asked.push(url.to_owned());
        let endpoint = inspect(url.to_owned(), advertised_by);
        probes.spawn(async move { (index, endpoint.await) });
    };
    for url in &access.options.endpoints {
        ask(&mut probes, url, None);
    }
    while let Some(probed) = probes.join_next().await {
        let (index, endpoint) = probed.expect("the probe of an endpoint has failed");
        for member in
            endpoint.members.known().into_iter().flatten().filter(|member| !access.must_not_ask(member))
        {
            // If a member has no safe URL, its other URLs are probed without credentials, and the report says why.
            let urls = access.safe_urls(&member.client_urls).unwrap_or_else(|_| member.client_urls.clone());
            urls.iter().for_each(|url| ask(&mut probes, url, Some(member.id)));
        }
        found.push((index, endpoint));
    }
    found.sort_by_key(|(index, _)| *index);
    found.into_iter().map(|(_, endpoint)| endpoint).collect()
}

fn has_same_scheme(access: &Access, one: &str, other: &str) -> bool {
    endpoint::is_encrypted(access, one) == endpoint::is_encrypted(access, other)
}

/// Returns the index and URL of one endpoint per member.
pub(crate) fn member_endpoints(observed: &Observed) -> Vec<(usize, String)> {
    let stands = |url: &String| observed.servers().iter().any(|server| server.endpoint.url == *url);
    let urls = observed.endpoints.iter().map(|endpoint| endpoint.url.clone()).enumerate();
    urls.filter(|(_, url)| stands(url)).collect()
}

/// Runs `ask` for all URLs concurrently and waits for all results.
async fn each<T, F>(targets: Vec<(usize, String)>, ask: impl Fn(String) -> F) -> Vec<(usize, T)>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let mut asked = JoinSet::new();
    for (index, url) in targets {
        let answer = ask(url);
        asked.spawn(async move { (index, answer.await) });
    }
    asked.join_all().await
}

async fn hashes(
    access: &Arc<Access>,
    plan: &Plan,
    observed: &Observed,
    revision: i64,
) -> Vec<(usize, Seen<Hash>)> {
    let wanted = crate::cause::cause("data-differ").is_some_and(|cause| plan.choice.wants(cause));
    let targets = member_endpoints(observed);
    if !wanted || targets.len() < 2 {
        return Vec::new();
    }
    let largest =
        observed.servers().iter().map(|server| server.status.in_use_bytes).max().unwrap_or_default();
    let is_asked = plan.choice.names("data-differ");
    if largest > HASHED_BYTES && !is_asked {
        let reason = |index: usize| {
            let last = crate::comparisons::last_of(observed, observed.endpoints[index].member_id);
            let last = last.map(|last| format!(" ({last})")).unwrap_or_default();
            format!("hashing {} takes a while{last}; {HASH_ON_REQUEST}", gotext::size(largest))
        };
        return targets.into_iter().map(|(index, _)| (index, Seen::Unseen(reason(index)))).collect();
    }
    ask_hashes(access, targets, revision, is_asked).await
}

/// Returns each member's revision after a linearizable read.
pub(crate) async fn settled_revisions(
    access: &Arc<Access>,
    targets: Vec<(usize, String)>,
) -> Vec<(usize, Result<i64, client::Error>)> {
    each(targets, |url| {
        let access = access.clone();
        async move {
            let client = access.client(&url, access.options.credentials.clone()).await?;
            endpoint::read(&client).await?;
            Ok(client.call(pb::StatusRequest {}).await?.header.unwrap_or_default().revision)
        }
    })
    .await
}

/// Asks for the hash at `revision`, or at the current revision if that is 0. Upstream etcd blocks its writes while it computes one.
pub(crate) async fn ask_hashes(
    access: &Arc<Access>,
    targets: Vec<(usize, String)>,
    revision: i64,
    has_no_timeout: bool,
) -> Vec<(usize, Seen<Hash>)> {
    each(targets, |url| {
        let access = access.clone();
        async move {
            let hash = async {
                let client = access.client(&url, access.options.credentials.clone()).await?;
                let client = if has_no_timeout { client.without_timeout() } else { client };
                let answer = match client.call(pb::HashKvRequest { revision }).await {
                    Err(error) if error.to_string().contains("future revision") => {
                        // After a linearizable read, the member has caught up.
                        endpoint::read(&client).await?;
                        client.call(pb::HashKvRequest { revision }).await?
                    }
                    answer => answer?,
                };
                Ok::<_, client::Error>(Hash {
                    revision: answer
                        .header
                        .filter(|_| revision == 0)
                        .map_or(revision, |header| header.revision),
                    compact_revision: answer.compact_revision,
                    hash: answer.hash,
                })
            };
            hash.await.into()
        }
    })
    .await
}

/// Asks for the reports again, so that they cover the whole observation. This time the members check their TLS files.
async fn second_reports(
    access: &Arc<Access>,
    observed: &Observed,
) -> Vec<(usize, Option<crate::state::MemberReport>)> {
    let mut targets = member_endpoints(observed);
    targets.retain(|(index, _)| observed.endpoints[*index].report.is_some());

    each(targets, |url| {
        let access = access.clone();
        async move {
            let client = access.client(&url, access.options.credentials.clone()).await.ok()?;
            state::report(&access, &client, true).await
        }
    })
    .await
}

async fn second_samples(
    access: &Arc<Access>,
    plan: &Plan,
    observed: &Observed,
    at: Instant,
) -> Vec<(usize, Seen<Samples>)> {
    if !plan.choice.wants_counters() {
        return Vec::new();
    }
    sample_again(access, observed, member_endpoints(observed), at).await
}

async fn sample_again(
    access: &Arc<Access>,
    observed: &Observed,
    targets: Vec<(usize, String)>,
    at: Instant,
) -> Vec<(usize, Seen<Samples>)> {
    tokio::time::sleep_until(at.max(Instant::now() + MIN_WINDOW)).await;
    let probed = each(targets, |url| {
        let access = access.clone();
        async move { endpoint::metrics(&access, &url).await }
    });
    let pair = |(index, last): (usize, Result<Metrics, String>)| {
        let first = observed.endpoints[index].metrics.known()?;
        let last = last.map(|last| first.complete(last));
        Some((index, last.into()))
    };
    probed.await.into_iter().filter_map(pair).collect()
}

async fn idle_watches(
    access: &Arc<Access>,
    plan: &Plan,
    observed: &Observed,
) -> Vec<(usize, Seen<Option<f64>>)> {
    let Some(window) = plan.long else { return Vec::new() };
    each(member_endpoints(observed), |url| {
        let access = access.clone();
        async move { keys::idle_watch(&access, &url, window).await.into() }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[should_panic(expected = "the probe of an endpoint has failed")]
    async fn an_endpoint_whose_probe_panics_is_not_left_out() {
        let access = Access {
            options: Options::new(["http://127.0.0.1:1", "http://127.0.0.1:2"]),
            tls: client::tls::Settings::default(),
            patience: REQUEST_TIMEOUT,
        };
        let inspect = |url: String, _| async move {
            assert!(url.ends_with(":1"), "a bug in the probe");
            Endpoint { url, ..Endpoint::default() }
        };
        discover(&access, inspect).await;
    }
}
