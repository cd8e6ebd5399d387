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
use crate::member_texts::QUARANTINED;
use crate::plan::versions::minor;
use crate::plan::{Answer, Member};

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
        metrics: page.map(|page| Samples::begin(parse(&page))).ok_or("no metrics").into(),
        ..Endpoint::default()
    })
}

/// Skips the call counters and histograms, which are most of the page, and which no verdict uses.
fn parse(page: &str) -> Metrics {
    let lines =
        page.split_inclusive('\n').filter(|line| !line.starts_with("grpc_") && !line.contains("_bucket{"));
    Metrics::parse(&lines.collect::<String>())
}

/// Returns the duration of a linearizable read, in seconds.
async fn read(client: &Client, status: &pb::StatusResponse) -> Option<f64> {
    // The client would repeat these members' refusals until the timeout.
    if status.is_learner
        || status.leader == 0
        || status.errors.iter().any(|error| error.contains(QUARANTINED))
    {
        return None;
    }

    let started = Instant::now();
    let request = pb::RangeRequest { count_only: true, ..client::Op::get("doctor") };
    client.with_timeout(REQUEST_TIMEOUT).call(request).await.ok()?;
    Some(started.elapsed().as_secs_f64())
}

/// Finds out how recent the data of the voters without a status is, so that a user can choose one to promote. Without a
/// quorum, a member that has restarted serves no clients, and no member accepts a password.
pub async fn add_positions(link: &Link, members: &mut [Member]) {
    let silent =
        members.iter_mut().filter(|member| member.voted && !member.is_ready() && member.answer.is_none());
    let requests = silent.map(|member| async {
        member.answer = link.metrics(&member.name).await.and_then(|page| position(&page, member.id?));
    });
    join_all(requests).await;
}

fn position(page: &str, id: u64) -> Option<Answer> {
    let metrics = Metrics::parse(page);
    metrics.by("etcd_server_id", "server_id").get(format!("{id:x}").as_str())?;

    Some(Answer {
        id,
        leader: 0,
        revision: metrics.value("etcd_debugging_mvcc_current_revision")? as i64,
        raft_index: metrics.value("etcd_server_proposals_applied_total")? as u64,
        version: metrics.by("etcd_server_version", "server_version").into_keys().next()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::position;

    #[test]
    fn a_position_comes_only_from_the_metrics_of_that_member() {
        let page = "etcd_server_id{server_id=\"a1\"} 1\netcd_server_version{server_version=\"3.7.1\"} 1\n\
                    etcd_debugging_mvcc_current_revision 1.000008e+06\netcd_server_proposals_applied_total 6\n";

        assert_eq!(
            position(page, 0xa1).map(|answer| (answer.revision, answer.raft_index)),
            Some((1_000_008, 6))
        );
        assert_eq!(position(page, 0xa2), None);
    }
}
