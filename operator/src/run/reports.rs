//! Collects the evidence for the verdicts of [`doctor::state`].
//!
//! It asks what `doctor::gather::probe` asks, but over the operator's open connections. The doctor would log in each time,
//! and would dial DNS names, which lead to a restarted pod's old address for as long as they are cached.
//!
//! The reasons for missing facts are fixed texts, because they appear in the status, which must not change with each error.

use std::time::Instant;

use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::StateReportRequest;
use client::{Client, Code};
use doctor::state::{Cluster, Contact};
use doctor::{Endpoint, Metrics, Observed, Samples, Seen};
use futures_util::future::join_all;

use super::members::{Link, REQUEST_TIMEOUT, Responses};
use crate::plan::versions::minor;

/// Examines the members that have returned their status.
pub async fn collect(link: &Link, responses: &Responses) -> Cluster {
    // etcd 3.4, which an adopted StatefulSet may still run, cannot apply the next request.
    let is_supported = responses.answers.values().all(|status| minor(&status.version) >= Some(5));

    // A hung disk shows only when something is written. This request goes through Raft, and changes no data.
    let auth = match responses.list.is_some() && is_supported {
        true => link.client().with_timeout(REQUEST_TIMEOUT).call(pb::AuthStatusRequest::default()).await.ok(),
        false => None,
    };

    // A removed member keeps its old member list until it stops.
    let is_listed = |status: &pb::StatusResponse| {
        let id = status.header.unwrap_or_default().member_id;
        responses.list.as_ref().is_none_or(|list| list.members.iter().any(|member| member.id == id))
    };
    let listed = responses.answers.iter().filter(|(_, status)| is_listed(status));
    let endpoints = join_all(listed.map(|(name, status)| examine(link, name, status))).await;

    let observed = Observed {
        endpoints: endpoints.into_iter().flatten().collect(),
        is_auth_enabled: auth.as_ref().map(|auth| auth.enabled),
        test_entry: auth.map(drop).ok_or("the request failed").into(),
        ..Observed::default()
    };
    let mut cluster = observed.cluster();
    for member in &mut cluster.members {
        if let Contact::Silent(reason) | Contact::Hidden(reason) = &mut member.contact {
            *reason = "the operator gets no status from its pod".to_owned();
        }
    }
    cluster
}

async fn examine(link: &Link, name: &str, status: &pb::StatusResponse) -> Option<Endpoint> {
    let (client, header) = (link.member(name)?, status.header?);
    let read_seconds = read(&client, status).await.ok_or("it is refused or times out").into();

    // After the read, the member has applied the test entry, and reports whether its WAL has it too.
    let client = client.with_timeout(REQUEST_TIMEOUT);
    let (report, list) = tokio::join!(
        client.call(StateReportRequest { with_rollback: false }),
        client.call(pb::MemberListRequest { linearizable: false }),
    );
    let page = match &report {
        Err(error) if error.code() == Some(Code::Unimplemented) => link.page(name, "/metrics").await,
        _ => None,
    };

    Some(Endpoint {
        url: name.to_owned(),
        member_id: header.member_id,
        cluster_id: header.cluster_id,
        status: Seen::Known(status.clone().into()),
        members: list.map(|list| list.members.into_iter().map(Into::into).collect::<Vec<_>>()).into(),
        read_seconds,
        report: report.ok().and_then(|answer| answer.report),
        metrics: page.map(|page| Samples::begin(Metrics::parse(&page))).ok_or("no metrics").into(),
        ..Endpoint::default()
    })
}

/// Returns the duration of a linearizable read, in seconds.
async fn read(client: &Client, status: &pb::StatusResponse) -> Option<f64> {
    // The client would repeat these members' refusals until the timeout.
    if status.is_learner
        || status.leader == 0
        || status.errors.iter().any(|error| error.contains("quarantined"))
    {
        return None;
    }

    let started = Instant::now();
    let request = pb::RangeRequest { count_only: true, ..client::get("doctor") };
    client.with_timeout(REQUEST_TIMEOUT).call(request).await.ok()?;
    Some(started.elapsed().as_secs_f64())
}
