//! `endpoint health`, `endpoint status`, `endpoint hashkv` and `defrag`, which contact each endpoint separately.

use std::time::Instant;

use client::Code;
use client::proto::etcdserverpb as pb;
use gotext::GoDuration;
use tokio::task::JoinSet;

use crate::advice;
use crate::failure::{BAD_CONNECTION, ERROR, Failure};
use crate::print::{Answer, Format, Health, OutputVersion, say};
use crate::session::{Session, Settings};
use cli::progress::Watched;

pub async fn health(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    let mut asked = JoinSet::new();
    for endpoint in endpoints(session, &settings).await? {
        asked.spawn(health_of(settings.only(&endpoint).logging_as("client"), endpoint));
    }
    let mut list = Vec::new();
    while let Some(health) = asked.join_next().await {
        list.push(health.map_err(|error| Failure::new(ERROR, error))?);
    }
    let unhealthy = list.iter().filter(|health| !health.error.is_empty());
    if settings.printer.format == Format::Simple {
        unhealthy.clone().for_each(|Health { endpoint, error, .. }| {
            eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
        });
    }
    session.print(&settings, Answer::EndpointHealth(&list))?;
    match unhealthy.count() {
        0 => Ok(()),
        _ => Err(Failure::new(ERROR, "unhealthy cluster")),
    }
}

async fn health_of(settings: Settings, endpoint: String) -> Health {
    let client = match settings.connect().await {
        Ok(client) => settings.limited(&client),
        Err(failure) => {
            let error = failure.text.unwrap_or_default();
            return Health { endpoint, health: false, took: String::new(), error };
        }
    };
    let start = Instant::now();
    let read = client.kv().get("health").await;
    let took = GoDuration::from(start.elapsed()).to_string();
    // A read that is denied has still passed through consensus, so the member is healthy.
    let refused = |error: &client::Error| error.code() == Some(Code::PermissionDenied);
    let error = match read {
        Err(error) if !refused(&error) => error.to_string(),
        _ => match client.call(alarm_list()).await {
            Err(_) => "Unable to fetch the alarm list".to_owned(),
            Ok(response) if response.alarms.is_empty() => String::new(),
            Ok(response) => active_alarms(&response),
        },
    };
    Health { endpoint, health: error.is_empty(), took, error }
}

fn alarm_list() -> pb::AlarmRequest {
    pb::AlarmRequest::default()
}

fn active_alarms(response: &pb::AlarmResponse) -> String {
    let name = |member: &pb::AlarmMember| match member.alarm() {
        pb::AlarmType::Nospace => "NOSPACE ",
        pb::AlarmType::Corrupt => "CORRUPT ",
        pb::AlarmType::None => "UNKNOWN ",
    };
    format!("Active Alarm(s): {}", response.alarms.iter().map(name).collect::<String>())
}

pub async fn status(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    let answers =
        ask_each(&settings, endpoints(session, &settings).await?, pb::StatusRequest::default()).await?;
    let (list, failed) = answers;
    for (endpoint, error) in &failed {
        eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
    }
    session.print(&settings, Answer::EndpointStatus(&list))?;
    if failed.is_empty() { Ok(()) } else { Err(Failure::silent(ERROR)) }
}

pub async fn hashkv(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    let request = pb::HashKvRequest { revision: session.flags().int("rev") };
    let (list, failed) = ask_each(&settings, endpoints(session, &settings).await?, request).await?;
    for (endpoint, error) in &failed {
        eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
    }
    session.print(&settings, Answer::EndpointHashKv(&list))?;
    failed.into_iter().last().map_or(Ok(()), |(_, error)| Err(Failure::new(ERROR, error)))
}

/// The responses of the endpoints that answered and the errors of those that did not, both in endpoint order.
pub type Answers<A> = (Vec<(String, A)>, Vec<(String, String)>);

/// Sends a request to all endpoints concurrently, and returns their responses and errors. An error of one endpoint is
/// part of the result. The function returns `Err` only if no endpoint answered and, for at least one endpoint, the
/// client could not even be created.
pub async fn ask_each<R: client::Rpc>(
    settings: &Settings,
    endpoints: Vec<String>,
    request: R,
) -> Result<Answers<R::Response>, Failure> {
    let mut asked = JoinSet::new();
    for (index, endpoint) in endpoints.into_iter().enumerate() {
        let (settings, request) = (settings.only(&endpoint), request.clone());
        asked.spawn(async move {
            let answer = match settings.connect().await {
                Ok(client) => settings.limited(&client).call(request).await.map_err(Failure::from),
                Err(failure) => Err(failure),
            };
            (index, endpoint, answer)
        });
    }
    let mut answers = asked.join_all().await;
    answers.sort_by_key(|(index, ..)| *index);
    let (mut list, mut failed, mut connect_failure) = (Vec::new(), Vec::new(), None);
    for (_, endpoint, answer) in answers {
        match answer {
            Ok(answer) => list.push((endpoint, answer)),
            Err(failure) => {
                failed.push((endpoint, failure.text.clone().unwrap_or_default()));
                connect_failure = connect_failure.or((failure.code == BAD_CONNECTION).then_some(failure));
            }
        }
    }
    match connect_failure {
        Some(failure) if list.is_empty() => Err(failure),
        _ => Ok((list, failed)),
    }
}

pub async fn defrag(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    let mut failed = false;
    for endpoint in endpoints(session, &settings).await? {
        let start = Instant::now();
        let progress = Watched::start("defragmenting", 0, || 0);
        let result = defragment(&settings.only(&endpoint)).await?;
        drop(progress);
        let took = GoDuration::from(start.elapsed()).to_string();

        failed |= result.is_err();
        let member = format!("etcd member[{endpoint}]");
        match (result, settings.printer.version) {
            (Ok(()), OutputVersion::V3_5) => say(format!("Finished defragmenting {member}")),
            (Ok(()), OutputVersion::V3_7) => say(format!("Finished defragmenting {member}. took {took}")),
            (Err(error), OutputVersion::V3_5) => {
                eprintln!("Failed to defragment {member} ({error})");
            }
            (Err(error), OutputVersion::V3_7) => {
                eprintln!("Failed to defragment {member}. took {took}. ({error})");
            }
        }
    }
    if failed { Err(Failure::silent(ERROR)) } else { Ok(()) }
}

/// Defragments one member. That can take a long time, so there is no timeout unless `--command-timeout` is given.
async fn defragment(settings: &Settings) -> Result<Result<(), client::Error>, Failure> {
    let client = settings.connect().await?;
    if let Err(error) = settings.reach(&client).await {
        return Ok(Err(error));
    }
    let result = settings.limited_if_asked(&client).call(pb::DefragmentRequest::default()).await;
    if matches!(result, Err(client::Error::DeadlineExceeded)) {
        advice::say(
            "The member continues to defragment; etcdctl only stopped waiting after --command-timeout.",
        );
    }
    Ok(result.map(drop))
}

/// Returns the endpoints from the flags or, with `--cluster`, from the member list. If the cluster has no leader, the
/// contacted member's local list is used.
pub async fn endpoints(session: &Session, settings: &Settings) -> Result<Vec<String>, Failure> {
    if !session.flags().bool("cluster") {
        return Ok(session.given_endpoints());
    }
    let client = settings.connect().await.map_err(|failure| Failure { code: ERROR, ..failure })?;
    let client = settings.limited(&client);
    let list = |linearizable| client.call(pb::MemberListRequest { linearizable });
    let (newest, own) = tokio::join!(list(true), list(false));
    let response = newest.or_else(|error| own.map_err(|_| error)).map_err(|error| {
        Failure::new(ERROR, format!("failed to fetch endpoints from etcd cluster member list: {error}"))
    })?;
    Ok(response.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}
