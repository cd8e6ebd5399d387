//! Collects the evidence for the verdicts of [`crate::state`].

use std::sync::Arc;
use std::time::Duration;

use client::Client;
use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::StateReportRequest;
use client::tls::inspect::Chain;
use tokio::time::Instant;
use types::Version;

use super::{Access, Scope, first_pass, http, sample_again};
use crate::observed::{Endpoint, Observed, is_refusal};
use crate::state::{MemberReport, Product, State};

/// After this time, the metrics of a retcd member without a report show a write that does not complete.
const STALL_DELAY: Duration = Duration::from_secs(1);

/// Observes the cluster before an action on a member. Unlike [`super::glance`], it commits Raft entries that change no data,
/// because a hung disk shows only when something is written.
pub async fn probe(access: &Access) -> Observed {
    let before = first_pass(&Arc::new(access.clone()), Scope::Survey).await;
    let cluster = before.cluster();
    if cluster.members.is_empty() {
        return before;
    }

    let serves =
        |endpoint: &&Endpoint| endpoint.read_seconds.known().is_some() || endpoint.readiness == Some(Ok(()));
    let has_no_fault = |endpoint: &&Endpoint| {
        cluster
            .member(endpoint.member_id)
            .is_some_and(|member| matches!(member.state(), State::Sound | State::Unknown))
    };
    let url =
        before.endpoints.iter().filter(serves).max_by_key(has_no_fault).map(|endpoint| endpoint.url.as_str());
    let committed = commit_test_entry(access, url).await;

    // etcd 3.4 cannot apply the request for the authentication status.
    let must_ask = cluster.is_auth_enabled.is_none() && cluster.version() >= Some(Version::new(3, 5, 0));
    let is_auth_enabled = match &committed {
        Ok(client) if must_ask => is_auth_enabled(&client.with_timeout(access.patience)).await,
        _ => None,
    };
    let test_entry = committed.map(drop).into();

    let with_token = match url {
        Some(url) if cluster.members.iter().any(|member| member.is_learner) => access.with_token(url).await,
        _ => None,
    };
    let access = Arc::new(with_token.unwrap_or_else(|| access.clone()));
    let mut observed = Observed { test_entry, is_auth_enabled, ..first_pass(&access, Scope::Probe).await };

    let is_older_retcd =
        |endpoint: &Endpoint| endpoint.report.is_none() && endpoint.product() == Product::Retcd;
    let older = observed.endpoints.iter().enumerate().filter(|(_, endpoint)| is_older_retcd(endpoint));
    let older: Vec<_> = older.map(|(index, endpoint)| (index, endpoint.url.clone())).collect();
    if !older.is_empty() {
        for (index, samples) in sample_again(&access, &observed, older, Instant::now() + STALL_DELAY).await {
            observed.endpoints[index].metrics = samples;
        }
    }
    observed
}

/// Lists the alarms, which goes through Raft. Returns the client for further requests.
async fn commit_test_entry(access: &Access, url: Option<&str>) -> Result<Client, String> {
    let url = url.ok_or("no member serves requests")?;
    let client =
        access.client(url, access.options.credentials.clone()).await.map_err(|error| error.to_string())?;

    client.call(pb::AlarmRequest::default()).await.map_err(|error| error.to_string())?;
    Ok(client)
}

async fn is_auth_enabled(client: &Client) -> Option<bool> {
    match client.call(pb::AuthStatusRequest::default()).await {
        Ok(status) => Some(status.enabled),
        Err(error) => is_refusal(&error.to_string()).then_some(true),
    }
}

/// Asks a member for its report. Without one, the adapter uses the member's status and metrics.
pub(super) async fn report(access: &Access, client: &Client, with_rollback: bool) -> Option<MemberReport> {
    client.with_timeout(access.patience).call(StateReportRequest { with_rollback }).await.ok()?.report
}

/// Adds a problem to the member's report if it accepts this client only through a CA that has left its CA file.
pub(super) fn check_own_certificate(access: &Access, endpoint: &mut Endpoint) {
    let Some(tls) = endpoint.report.as_mut().and_then(|report| report.tls.as_mut()) else { return };
    let cas = std::mem::take(&mut tls.client_cas);
    let file = &access.tls.cert_file;

    // Behind a proxy that terminates TLS, the member never sees this client's certificate.
    let is_direct =
        endpoint.certificate.known().is_some_and(|shown| tls.in_use.iter().any(|own| shown.is(own)));
    if is_direct && !cas.is_empty() && Chain::of_file(file).is_ok_and(|chain| chain.is_unknown_to(&cas)) {
        tls.problems.push(format!(
            "its CA file {} lacks the CA of this client's certificate {file}",
            tls.client_ca_file
        ));
    }
}

/// Runs the health checks that need no login. Returns `None` if the port does not serve them.
pub(super) async fn readiness(access: &Access, endpoint: &Endpoint) -> Option<Result<(), String>> {
    let parsed = client::internal::Endpoint::parse(&endpoint.url);
    let get = |path| http::get(access, &parsed, endpoint.encrypted, path);

    // Only /health covers the NOSPACE alarm, and reports a missing leader without a delay.
    let (health, ready) = tokio::join!(get("/health"), get("/readyz"));
    let health: serde_json::Value = serde_json::from_str(&health.ok()?.body).ok()?;
    if health["health"].as_str()? != "true" {
        return Some(Err(format!(
            "/readyz or /health fails: {}",
            health["reason"].as_str().unwrap_or_default()
        )));
    }

    let ready = ready.ok()?;
    match ready.body.lines().find(|line| line.starts_with("[-]")) {
        Some(failure) => Some(Err(format!("/readyz fails: {failure}"))),
        None => ready.is_ok.then_some(Ok(())),
    }
}
