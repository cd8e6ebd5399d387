//! Probes one endpoint: the connection, the TLS handshake, and the member's responses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use client::internal::{Address, Encryption};
use client::proto::etcdserverpb as pb;
use client::{Client, Code, Credentials};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::{Instant, timeout};

use super::{Access, Scope, backup, each, http, state};
use crate::metrics::{Metrics, Samples};
use crate::observed::{Alarm, Certificate, Endpoint, Member, Seen, Status, is_refusal};
use crate::state::Quarantine;

const LOGIN_FAILED: &str = "login failed";

/// Returns whether connections to this endpoint use TLS.
pub fn is_encrypted(access: &Access, url: &str) -> bool {
    match client::internal::Endpoint::parse(url).encryption {
        Encryption::Always => true,
        Encryption::Never => false,
        Encryption::IfAsked => access.options.tls.is_some(),
    }
}

/// Collects everything that can be observed through one endpoint.
pub async fn inspect(
    access: &Arc<Access>,
    url: String,
    advertised_by: Option<u64>,
    scope: Scope,
) -> Endpoint {
    let encrypted = is_encrypted(access, &url);
    let mut endpoint = Endpoint { advertised_by, encrypted, url, ..Endpoint::default() };
    let parsed = client::internal::Endpoint::parse(&endpoint.url);
    endpoint.addresses = dial(&parsed.address, access.dial_timeout()).await;
    let addresses = endpoint.addresses.known().into_iter().flatten();
    endpoint.is_here = addresses.into_iter().any(|(address, _)| is_here(address));
    if !endpoint.is_open() {
        return endpoint;
    }
    let shown = async {
        match encrypted {
            true => certificate(access, &parsed).await.into(),
            false => Seen::default(),
        }
    };
    let (shown, version) = tokio::join!(shown, http::get(access, &parsed, encrypted, "/version"));
    endpoint.certificate = shown;
    match version {
        Ok(page) => {
            endpoint.handshake = Seen::Known(());
            let versions: serde_json::Value = serde_json::from_str(&page.body).unwrap_or_default();
            endpoint.cluster_version = versions["etcdcluster"].as_str().unwrap_or_default().to_owned();
            let ahead = page.date.map(|date| seconds_between(page.halfway, date));
            endpoint.clock_ahead_seconds = ahead.ok_or("the response has no Date header").into();
        }
        Err(reason) if reason.starts_with(http::TIMED_OUT) => {
            endpoint.status = Seen::Unseen(reason);
            return endpoint;
        }
        Err(reason) => {
            endpoint.speaks_otherwise = speaks_otherwise(access, &parsed, encrypted).await;
            // The HTTP request failed. Give up only if the scheme is wrong or the TLS handshake failed. Otherwise
            // continue, because the port may serve only gRPC.
            let is_handshake = encrypted && (reason.contains("tls:") || reason.contains("x509:"));
            endpoint.handshake = if is_handshake { Seen::Unseen(reason) } else { Seen::Known(()) };
            if endpoint.speaks_otherwise || is_handshake {
                return endpoint;
            }
        }
    }
    ask(access, &mut endpoint, scope).await;
    let lacks_login = |reason: &str| is_refusal(reason) || reason.starts_with(LOGIN_FAILED);
    if [endpoint.status.unseen(), endpoint.read_seconds.unseen()].into_iter().flatten().any(lacks_login) {
        endpoint.readiness = state::readiness(access, &endpoint).await;
    }
    if !endpoint.answers() {
        endpoint.client_urls = client_urls(access, &parsed, encrypted).await;
    }
    endpoint
}

/// Returns the client URLs from `/members`. Only peer ports serve that path, so other ports yield an empty list.
async fn client_urls(access: &Access, endpoint: &client::internal::Endpoint, encrypted: bool) -> Vec<String> {
    let page = http::get(access, endpoint, encrypted, "/members").await;
    let body = page.ok().filter(|page| page.is_ok).map(|page| page.body).unwrap_or_default();
    let members: Vec<serde_json::Value> = serde_json::from_str(&body).unwrap_or_default();
    let urls = members.iter().filter_map(|member| member["clientURLs"].as_array()).flatten();
    urls.filter_map(|url| url.as_str()).map(str::to_owned).collect()
}

/// Connects to every address that the host name resolves to. If a proxy is configured, only the proxy resolves the
/// name.
pub async fn dial(address: &Address, limit: Duration) -> Seen<Vec<(String, Seen<()>)>> {
    let explain = |error: std::io::Error| client::tls::explain(&error);
    let host = match address {
        Address::Unix(path) => {
            let dialled = UnixStream::connect(path).await.map(drop).map_err(explain);
            return Seen::Known(vec![(path.display().to_string(), dialled.into())]);
        }
        Address::Tcp(host) => host,
    };
    let late = move |_| format!("no connection within {limit:?}");
    if http::is_proxied(host) {
        let dialled = timeout(limit, client::internal::dial(host)).await.map_err(late).flatten();
        return Seen::Known(vec![(host.clone(), dialled.map(drop).into())]);
    }
    let resolved = match timeout(limit, lookup_host(host)).await {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(error)) => return Seen::Unseen(format!("{host}: {}", explain(error))),
        Err(_) => return Seen::Unseen(format!("{host}: the DNS lookup timed out")),
    };
    let addresses: Vec<_> = resolved.map(|address| address.to_string()).collect();
    // Connect concurrently, so that an address that times out does not delay the others.
    let mut tried = each(addresses.iter().cloned().enumerate().collect(), move |address| async move {
        match timeout(limit, TcpStream::connect(address)).await {
            Ok(tried) => tried.map(drop).map_err(explain),
            Err(elapsed) => Err(late(elapsed)),
        }
    })
    .await;
    tried.sort_by_key(|(index, _)| *index);
    let tried = tried.into_iter().map(|(_, tried)| tried.into());
    Seen::Known(addresses.into_iter().zip(tried).collect())
}

/// Returns whether an address belongs to this machine. The test is to connect a UDP socket to the address, which sends
/// no packet. For a local address, the kernel picks that same address as the socket's source.
fn is_here(address: &str) -> bool {
    let Ok(address) = address.parse::<SocketAddr>() else { return address.starts_with('/') };
    let begin = || {
        let any = match address {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback() || begin().is_ok_and(|own| own.ip() == address.ip())
}

/// Fetches the server's certificate without verifying it, so that the checks can explain why verification fails.
async fn certificate(access: &Access, endpoint: &client::internal::Endpoint) -> Result<Certificate, String> {
    let settings = client::tls::Settings { insecure_skip_verify: true, ..access.tls.clone() };
    let shown = http::connect_encrypted(&settings, endpoint, access.patience).await?;
    let certificates = shown.get_ref().1.peer_certificates().unwrap_or_default();
    let first = certificates.first().ok_or("the server presented no certificate")?;
    client::tls::CertificateInfo::of(first).map(Certificate::from).map_err(|error| error.to_string())
}

pub async fn speaks_otherwise(
    access: &Access,
    endpoint: &client::internal::Endpoint,
    encrypted: bool,
) -> bool {
    match encrypted {
        true => http::get(access, endpoint, false, "/version").await.is_ok_and(|page| page.is_ok),
        false => certificate(access, endpoint).await.is_ok(),
    }
}

fn seconds_between(here: SystemTime, there: SystemTime) -> f64 {
    match there.duration_since(here) {
        Ok(ahead) => ahead.as_secs_f64(),
        // The server's time comes from the HTTP Date header, which is rounded down to whole seconds. Ignore the first
        // second by which it appears to be behind.
        Err(error) => -(error.duration().as_secs_f64() - 1.0).max(0.0),
    }
}

async fn ask(access: &Arc<Access>, endpoint: &mut Endpoint, scope: Scope) {
    let url = endpoint.url.clone();
    let client = match access.client(&url, access.options.credentials.clone()).await {
        Ok(client) => client,
        Err(error) => {
            endpoint.status = Seen::Unseen(format!("{LOGIN_FAILED}: {error}"));
            return;
        }
    };
    let metrics_and_backup = async {
        if scope == Scope::Survey {
            return (Seen::default(), Seen::default());
        }
        let metrics = metrics(access, &url).await;
        let backup = backup::inspect(&client.with_timeout(access.patience), metrics.as_ref().ok()).await;
        (metrics.map(Samples::begin).into(), backup.into())
    };
    let data = async {
        let report = state::report(access, &client, false).await;
        let health = report.as_ref().and_then(|report| report.health.as_ref());
        if health.is_some_and(|health| health.is_blocked_by_wal || health.quarantine() != Quarantine::None) {
            return (
                report,
                Seen::Unseen("the member refuses requests for data".to_owned()),
                Default::default(),
            );
        }

        let client = client.with_timeout(access.patience);
        let leases_and_access = async {
            if scope != Scope::Full {
                return (Seen::default(), Seen::default());
            }
            let (leases, open) =
                tokio::join!(client.call(pb::LeaseLeasesRequest {}), open_to_all(access, &url));
            (leases.map(|answer| answer.leases.len() as u64).into(), open.into())
        };
        let (read, leases_and_access) = tokio::join!(read(&client), leases_and_access);

        // After the read, the member has applied the test entry, and reports whether its WAL has it too.
        let report = match report {
            Some(first) if scope == Scope::Probe => {
                let second = state::report(access, &client, true).await;
                second.or(Some(crate::state::unconfirmed(first)))
            }
            report => report,
        };
        (report, read.into(), leases_and_access)
    };
    let (status, members, (metrics, backup), (report, read, (leases, open))) = tokio::join!(
        client.call(pb::StatusRequest::default()),
        client.call(pb::MemberListRequest { linearizable: false }),
        metrics_and_backup,
        data,
    );
    let headers = [
        status.as_ref().ok().and_then(|answer| answer.header.as_ref()),
        members.as_ref().ok().and_then(|answer| answer.header.as_ref()),
    ];
    if let Some(header) = headers.into_iter().flatten().next() {
        (endpoint.member_id, endpoint.cluster_id) = (header.member_id, header.cluster_id);
    }
    endpoint.status = status.map(Status::from).into();
    let rows =
        |answer: pb::MemberListResponse| answer.members.into_iter().map(Member::from).collect::<Vec<_>>();
    endpoint.members = members.map(rows).into();
    endpoint.read_seconds = read;
    endpoint.report = report.filter(|report| report.member_id == endpoint.member_id);
    state::check_own_certificate(access, endpoint);
    endpoint.leases = leases;
    endpoint.metrics = metrics;
    endpoint.backup = backup;
    endpoint.open_to_all = open;
}

/// Measures the duration of a linearizable read. "Permission denied" counts as success, because the member checks
/// permissions only after it has confirmed the read with a quorum.
pub async fn read(client: &Client) -> Result<f64, client::Error> {
    let start = Instant::now();
    let request = pb::RangeRequest { count_only: true, ..client::Op::get("doctor") };
    match client.call(request).await {
        Err(error) if error.code() != Some(Code::PermissionDenied) => Err(error),
        _ => Ok(start.elapsed().as_secs_f64()),
    }
}

/// Returns whether a client without a certificate or password can read a key.
async fn open_to_all(access: &Arc<Access>, url: &str) -> Result<bool, String> {
    let parsed = client::internal::Endpoint::parse(url);
    let mut options = access.options.clone();
    let bare =
        client::tls::Settings { cert_file: String::new(), key_file: String::new(), ..access.tls.clone() };
    if is_encrypted(access, url) {
        let stranger = Access { tls: bare.clone(), ..(**access).clone() };
        if http::get(&stranger, &parsed, true, "/version").await.is_err() {
            return Ok(false);
        }
        let connector = client::tls::Connector::new(&bare, &["h2"], Arc::new(|_| {}));
        options.tls = Some(connector.map_err(|error| error.to_string())?);
    }
    let stranger = Access { options, tls: bare, patience: access.patience };
    let client = stranger.client(url, Credentials::None).await.map_err(|error| error.to_string())?;
    let request = pb::RangeRequest { count_only: true, serializable: true, ..client::Op::get("doctor") };
    match client.call(request).await {
        Ok(_) => Ok(true),
        Err(error) if is_refusal(&error.to_string()) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

/// Fetches one sample of a member's metrics.
pub async fn metrics(access: &Access, url: &str) -> Result<Metrics, String> {
    let page =
        http::get(access, &client::internal::Endpoint::parse(url), is_encrypted(access, url), "/metrics")
            .await?;
    match page.is_ok {
        // On a busy machine, parsing could make the concurrent requests miss their deadlines.
        true => tokio::task::spawn_blocking(move || Metrics::parse(&page.body))
            .await
            .map_err(|error| error.to_string()),
        false => Err("this port does not serve /metrics; see --listen-metrics-urls".to_owned()),
    }
}

impl From<pb::StatusResponse> for Status {
    fn from(answer: pb::StatusResponse) -> Self {
        let bytes = |bytes: i64| u64::try_from(bytes).unwrap_or_default();
        let downgrade = answer.downgrade_info.filter(|info| info.enabled);
        let has_quota = !answer.storage_version.is_empty() || answer.db_size_quota != 0;
        Self {
            revision: answer.header.map_or(0, |header| header.revision),
            version: answer.version,
            storage_version: answer.storage_version,
            leader: answer.leader,
            term: answer.raft_term,
            index: answer.raft_index,
            applied: answer.raft_applied_index,
            is_learner: answer.is_learner,
            size_bytes: bytes(answer.db_size),
            in_use_bytes: bytes(answer.db_size_in_use),
            quota_bytes: has_quota.then(|| u64::try_from(answer.db_size_quota).unwrap_or(u64::MAX)),
            downgrade_to: downgrade.map(|info| info.target_version),
            alarms: answer.errors.iter().filter_map(|text| alarm(text)).collect(),
        }
    }
}

/// Parses an alarm from the errors in a Status response, where it appears in protobuf text format: `memberID:42
/// alarm:NOSPACE`. The Alarm RPC is not used because it adds an entry to the Raft log.
fn alarm(text: &str) -> Option<Alarm> {
    let field =
        |name: &str| text.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix(':'));
    let member_id = field("memberID").and_then(|id| id.parse().ok()).unwrap_or_default();
    Some(Alarm { member_id, kind: field("alarm")?.to_owned() })
}

impl From<pb::Member> for Member {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_found_among_errors() {
        let expected = Alarm { member_id: 42, kind: "NOSPACE".to_owned() };
        assert_eq!(alarm("memberID:42 alarm:NOSPACE "), Some(expected));
        assert_eq!(alarm("etcdserver: no leader"), None);
    }

    #[test]
    fn a_quota_is_unknown_or_the_default_or_none() {
        let check = |storage_version: &str, db_size_quota, expected| {
            let storage_version = storage_version.to_owned();
            let answer =
                pb::StatusResponse { storage_version, db_size_quota, ..pb::StatusResponse::default() };
            assert_eq!(Status::from(answer).quota_bytes, expected, "{db_size_quota}");
        };
        check("", 0, None);
        check("3.6.0", 0, Some(0));
        check("3.6.0", 9, Some(9));
        check("3.6.0", -1, Some(u64::MAX));
    }

    #[test]
    fn a_date_without_fractions_is_not_behind() {
        let here = SystemTime::UNIX_EPOCH + Duration::from_millis(10_900);
        let check = |there: u64, expected: f64| {
            let seconds = seconds_between(here, SystemTime::UNIX_EPOCH + Duration::from_secs(there));
            assert!((seconds - expected).abs() < 0.01, "{there}: {seconds}");
        };
        check(10, 0.0);
        check(14, 3.1);
        check(5, -4.9);
    }
}
