//! The `member`, `alarm`, `move-leader` and `downgrade` commands.
//!
//! Wherever etcd requires a member ID, the member's name is also accepted.

use std::io::IsTerminal as _;
use std::time::Duration;

use client::Client;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::alarm_request::AlarmAction;
use client::proto::etcdserverpb::downgrade_request::DowngradeAction;
use gotext::quote;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::kv::is_serializable;
use crate::advice;
use crate::failure::{ERROR, Failure};
use crate::print::{Answer, Format, say};
use crate::session::{Session, Settings};

pub async fn add(session: &mut Session) -> Result<(), Failure> {
    let args: Vec<_> = (0..session.invocation.args.len()).map(|at| session.invocation.arg_text(at)).collect();
    let [name] = &args[..] else {
        let mut text = match args.is_empty() {
            true => "member name not provided".to_owned(),
            false => "too many arguments".to_owned(),
        };
        for arg in args.iter().filter(|arg| arg.to_lowercase().starts_with("http")) {
            text.push_str(&format!(", did you mean --peer-urls={arg}"));
        }
        return Err(Failure::arguments(text));
    };
    let (urls_text, urls) = peer_urls(session)?;
    let is_learner = session.flags().bool("learner");
    let (settings, client) = session.open().await?;
    check_urls(&urls)?;
    let request = pb::MemberAddRequest { peer_ur_ls: urls, is_learner };
    let response = settings.limited(&client).call(request).await?;
    session.print(&settings, Answer::MemberAdd(&response))?;
    print_start_variables(&settings, name, &urls_text, &response);
    // Scripts evaluate etcd's output, some together with standard error.
    if settings.printer.format == Format::Simple && std::io::stderr().is_terminal() {
        advice::say(&start_keys(name, &urls_text, &response));
    }
    Ok(())
}

/// Prints the environment variables for starting the new member. Also prints a hint if a duplicate or missing member
/// name must be corrected in them first.
pub fn print_start_variables(settings: &Settings, name: &str, urls: &str, response: &pb::MemberAddResponse) {
    if settings.printer.format == Format::Simple {
        say(format!("\n{}", start_variables(name, urls, response)));
    }
    if let Some(text) = unclear_names(name, response) {
        advice::say(&text);
    }
}

/// Returns a hint if the printed `ETCD_INITIAL_CLUSTER` has a duplicate or missing name. URLs with the same name are
/// treated as one member, so the new member could not join.
fn unclear_names(name: &str, response: &pb::MemberAddResponse) -> Option<String> {
    let new = response.member.as_ref().map(|member| member.id);
    let mut others = response.members.iter().filter(|member| Some(member.id) != new);
    if others.clone().any(|member| member.name == name) {
        return Some(format!(
            "another member is called {name} too: give the new member a unique name, in ETCD_NAME and in \
             ETCD_INITIAL_CLUSTER"
        ));
    }
    let unnamed = others.find(|member| member.name.is_empty())?;
    Some(format!(
        "the member at {} was added and has not been started, so its name is missing from ETCD_INITIAL_CLUSTER: \
         start that member first, or insert its name before its URL in that variable (NAME=URL)",
        unnamed.peer_ur_ls.join(",")
    ))
}

/// Returns the environment variables for starting the new member.
fn start_variables(name: &str, urls: &str, response: &pb::MemberAddResponse) -> String {
    let variable = |key: &str| format!("ETCD_{}", key.replace('-', "_").to_uppercase());
    start_settings(name, urls, response).map(|(key, value)| format!("{}={value}", variable(key))).join("\n")
}

/// Returns the same settings as lines of a configuration file, under a sentence that introduces them.
pub fn start_keys(name: &str, urls: &str, response: &pb::MemberAddResponse) -> String {
    let lines = start_settings(name, urls, response).map(|(key, value)| format!("{key}: {value}")).join("\n");
    format!(
        "A member with --config-file ignores variables. Set these keys in its configuration file instead:\n\n{lines}"
    )
}

/// Returns the keys of the new member's settings, with their quoted values.
fn start_settings(name: &str, urls: &str, response: &pb::MemberAddResponse) -> [(&'static str, String); 4] {
    let new = response.member.as_ref().map(|member| member.id);
    let name_of =
        |member: &pb::Member| if Some(member.id) == new { name.to_owned() } else { member.name.clone() };
    let cluster: Vec<_> = response
        .members
        .iter()
        .flat_map(|member| member.peer_ur_ls.iter().map(|url| format!("{}={url}", name_of(member))))
        .collect();

    [
        ("name", quote(name)),
        ("initial-cluster", quote(cluster.join(","))),
        ("initial-advertise-peer-urls", quote(urls)),
        ("initial-cluster-state", quote("existing")),
    ]
}

pub async fn remove(session: &mut Session) -> Result<(), Failure> {
    let member = member_argument(session)?;
    let (settings, client) = session.open().await?;
    let client = settings.limited(&client);
    let id = member_id(&client, &member).await?;
    let response = client.call(pb::MemberRemoveRequest { id }).await?;
    session.print(&settings, Answer::MemberRemove(id, &response))
}

pub async fn update(session: &mut Session) -> Result<(), Failure> {
    let member = member_argument(session)?;
    let (_, peer_ur_ls) = peer_urls(session)?;
    let (settings, client) = session.open().await?;
    check_urls(&peer_ur_ls)?;
    let client = settings.limited(&client);
    let id = member_id(&client, &member).await?;
    let response = client.call(pb::MemberUpdateRequest { id, peer_ur_ls }).await?;
    session.print(&settings, Answer::MemberUpdate(id, &response))
}

pub async fn promote(session: &mut Session) -> Result<(), Failure> {
    let member = member_argument(session)?;
    let (settings, mut client) = session.open().await?;
    let has_certificate = !session.flags().text("cert").is_empty();
    let deadline = Instant::now().checked_add(settings.command_timeout);

    // A follower forwards this request with the caller's token, and a login by certificate has none. The search leaves
    // half of the time for the request, because without authentication any member can take it.
    if has_certificate
        && settings.options.endpoints.len() > 1
        && let Ok(Some(leader)) = timeout(settings.command_timeout / 2, connect_to_leader(&settings)).await
    {
        client = leader;
    }

    let client = client.with_deadline(deadline);
    let id = member_id(&client, &member).await?;
    let response = client.call(pb::MemberPromoteRequest { id }).await.inspect_err(|error| {
        let is_timeout = matches!(error, client::Error::DeadlineExceeded) || error.to_string().contains("timed out");
        if is_timeout && has_certificate && client.unreachable().is_none() {
            advice::say("if the certificate is your login, --endpoints must include the leader: a follower cannot forward it");
        }
    })?;
    session.print(&settings, Answer::MemberPromote(id, &response))
}

/// Returns a client of the endpoint that says it is the leader. All are asked at once, because some may be down.
async fn connect_to_leader(settings: &Settings) -> Option<Client> {
    let mut asked = JoinSet::new();
    for endpoint in &settings.options.endpoints {
        let settings = settings.only(endpoint);
        asked.spawn(async move {
            let client = settings.connect().await.ok()?;
            let status = settings.limited(&client).call(pb::StatusRequest::default()).await.ok()?;
            (status.header?.member_id == status.leader).then_some(client)
        });
    }

    while let Some(answer) = asked.join_next().await {
        if let Ok(Some(leader)) = answer {
            return Some(leader);
        }
    }
    None
}

pub async fn list(session: &mut Session) -> Result<(), Failure> {
    let linearizable = !is_serializable(session.flags())?;
    let (settings, client) = session.open().await?;
    let response = settings.limited(&client).call(pb::MemberListRequest { linearizable }).await?;
    session.print(&settings, Answer::MemberList(&response))
}

pub fn member_argument(session: &Session) -> Result<String, Failure> {
    match session.invocation.args.len() {
        1 => Ok(session.invocation.arg_text(0)),
        _ => Err(Failure::arguments("member ID is not provided")),
    }
}

/// Returns the member with this name. Fails if several members have it.
pub fn named<'m>(members: &'m [pb::Member], name: &str) -> Result<Option<&'m pb::Member>, Failure> {
    let mut same = members.iter().filter(|member| member.name == name && !name.is_empty());
    match (same.next(), same.next()) {
        (found, None) => Ok(found),
        _ => Err(Failure::arguments(format!(
            "several members are called {name:?}: specify the member by its ID, which `etcdctl member list` shows"
        ))),
    }
}

/// The minimum number of hexadecimal digits for an argument to be taken as a member ID without looking up member names.
/// IDs are random 64-bit numbers, so they are rarely shorter. A shorter argument may be a name, such as `b`, `cafe`, or
/// the twelve-digit host name of a container.
const SHORTEST_ID_DIGITS: usize = 13;
/// While a member name is being resolved, etcdctl checks at this interval whether all endpoints are unreachable.
const REACHABILITY_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Resolves a member name or ID to an ID.
async fn member_id(client: &Client, argument: &str) -> Result<u64, Failure> {
    find_id(client, argument)
        .await?
        .map_err(|text| Failure::arguments(format!("bad member ID arg ({text}), expecting ID in Hex")))
}

/// Resolves a member name or ID. The inner error means that the argument is neither a hexadecimal number nor a known
/// name.
async fn find_id(client: &Client, argument: &str) -> Result<Result<u64, String>, Failure> {
    let number = gotext::uint(argument, 16, 64);
    if number.is_ok() && argument.len() >= SHORTEST_ID_DIGITS {
        return Ok(number);
    }
    let list = client.call(pb::MemberListRequest { linearizable: true });
    let members = match number.is_ok() {
        true => list.await?.members,
        // The argument is not hexadecimal, so it must be looked up as a member name. If the member list cannot be read,
        // or as soon as all endpoints are unreachable, report the argument as an invalid ID.
        false => {
            match tokio::select! { answer = list => answer.ok(), () = all_unreachable(client) => None } {
                Some(answer) => answer.members,
                None => return Ok(number),
            }
        }
    };
    let named = named(&members, argument)?;
    if number.is_err() && named.is_none() {
        let names: Vec<_> = members.iter().map(|member| cli::text::printable(&member.name)).collect();
        advice::say(&format!("No member is called {argument:?}. The members are: {}", names.join(", ")));
    }
    Ok(named.map_or(number, |member| Ok(member.id)))
}

/// Completes when no endpoint is reachable.
async fn all_unreachable(client: &Client) {
    while client.unreachable().is_none() {
        tokio::time::sleep(REACHABILITY_POLL_INTERVAL).await;
    }
}

pub fn peer_urls(session: &Session) -> Result<(String, Vec<String>), Failure> {
    let text = session.flags().text("peer-urls");
    match text.is_empty() {
        true => Err(Failure::arguments("member peer urls not provided")),
        false => {
            let urls = text.split(',').map(str::to_owned).collect();
            Ok((text, urls))
        }
    }
}

pub fn check_urls(urls: &[String]) -> Result<(), Failure> {
    let refuse = |text: String| Err(Failure::new(ERROR, text));
    for url in urls {
        let trimmed = url.trim();
        let (scheme, rest) = trimmed.split_once("://").unwrap_or_default();
        // URL schemes are case-insensitive.
        match &scheme.to_lowercase()[..] {
            "http" | "https" => {
                let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let port = host.rsplit_once(':').filter(|(name, _)| {
                    // An IPv6 address must be enclosed in brackets.
                    !name.contains(':') || (name.starts_with('[') && name.ends_with(']'))
                });
                if port.is_none() {
                    return refuse(format!("URL address does not have the form \"host:port\": {trimmed}"));
                }
                if !path.is_empty() {
                    return refuse(format!("URL must not contain a path: {trimmed}"));
                }
            }
            "unix" | "unixs" => {}
            _ => return refuse(format!("URL scheme must be http, https, unix, or unixs: {trimmed}")),
        }
    }
    Ok(())
}

pub async fn alarm_list(session: &mut Session) -> Result<(), Failure> {
    if !session.invocation.args.is_empty() {
        return Err(Failure::arguments("alarm list command accepts no arguments"));
    }
    let (settings, client) = session.open().await?;
    let response = settings.limited(&client).call(pb::AlarmRequest::default()).await?;
    session.print(&settings, Answer::Alarm(&response))
}

pub async fn alarm_disarm(session: &mut Session) -> Result<(), Failure> {
    let too_many = || Failure::arguments("alarm disarm command accepts no arguments");
    let member = match session.invocation.args.len() {
        0 => None,
        1 => Some(session.invocation.arg_text(0)),
        _ => return Err(too_many()),
    };
    let (settings, client) = session.open().await?;
    let client = settings.limited(&client);
    let only = match member {
        Some(member) => Some(find_id(&client, &member).await?.map_err(|_| too_many())?),
        None => None,
    };
    let mut raised = client.call(pb::AlarmRequest::default()).await?;
    raised.alarms.retain(|alarm| only.is_none_or(|only| only == alarm.member_id));
    // The combined response has no header, because it comes from several requests.
    let mut cleared = pb::AlarmResponse::default();
    for pb::AlarmMember { member_id, alarm } in raised.alarms {
        let action = AlarmAction::Deactivate.into();
        cleared.alarms.extend(client.call(pb::AlarmRequest { action, member_id, alarm }).await?.alarms);
    }
    session.print(&settings, Answer::Alarm(&cleared))
}

pub async fn move_leader(session: &mut Session) -> Result<(), Failure> {
    if session.invocation.args.len() != 1 {
        return Err(Failure::arguments("move-leader command needs 1 argument"));
    }
    let target = session.invocation.arg_text(0);
    let settings = session.settings()?;
    let endpoints = settings.options.endpoints.clone();
    if endpoints.is_empty() {
        settings.connect().await?;
    }
    let mut silent = None;
    for endpoint in &endpoints {
        let settings = settings.only(endpoint);
        let client = settings.limited(&settings.connect().await?);
        let status = match client.call(pb::StatusRequest::default()).await {
            Ok(status) => status,
            Err(error) => {
                silent = Some(error);
                continue;
            }
        };
        if status.header.unwrap_or_default().member_id == status.leader {
            let target_id = find_id(&client, &target).await?.map_err(Failure::arguments)?;
            let response = client.call(pb::MoveLeaderRequest { target_id }).await?;
            return session.print(&settings, Answer::MoveLeader(status.leader, target_id, &response));
        }
    }
    match silent {
        Some(error) => Err(error.into()),
        None => Err(Failure::arguments(format!("no leader endpoint given at [{}]", endpoints.join(" ")))),
    }
}

pub async fn downgrade(session: &mut Session, what: &str) -> Result<(), Failure> {
    let version = session.invocation.arg_text(0);
    let action = match what {
        "validate" => DowngradeAction::Validate,
        "enable" => DowngradeAction::Enable,
        _ => DowngradeAction::Cancel,
    };
    let text = match session.invocation.args.len() {
        _ if action == DowngradeAction::Cancel => None,
        0 => Some("TARGET_VERSION not provided"),
        1 if version.is_empty() => Some("target version not provided"),
        1 => None,
        _ => Some("too many arguments"),
    };
    if let Some(text) = text {
        return Err(Failure::arguments(text));
    }
    let version = if action == DowngradeAction::Cancel { String::new() } else { version };
    let (settings, client) = session.open().await?;
    let request = pb::DowngradeRequest { action: action.into(), version };
    let response = settings.limited(&client).call(request).await?;
    session.print(&settings, Answer::Downgrade(what, &response))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members that are all called `default` cannot be told apart in `--initial-cluster`.
    #[test]
    fn names_that_are_not_clear_are_pointed_at() {
        let member = |id, name: &str| pb::Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![format!("http://h{id}:2380")],
            ..Default::default()
        };
        let added = |members: Vec<pb::Member>| pb::MemberAddResponse {
            member: Some(member(3, "")),
            members: [members, vec![member(3, "")]].concat(),
            ..Default::default()
        };
        let says = |members, words: &str| unclear_names("default", &added(members)).unwrap().contains(words);
        assert!(says(vec![member(1, "default")], "another member is called default"));
        assert!(says(
            vec![member(1, "a"), member(2, "")],
            "http://h2:2380 was added and has not been started"
        ));
        assert_eq!(unclear_names("b", &added(vec![member(1, "a")])), None);
    }

    #[test]
    fn urls() {
        let check = |url: &str| check_urls(&[url.to_owned()]).map_err(|failure| failure.text.unwrap());
        assert_eq!(check("http://127.0.0.1:2380"), Ok(()));
        assert_eq!(check("https://[::1]:2380"), Ok(()));
        assert_eq!(check("foo"), Err("URL scheme must be http, https, unix, or unixs: foo".into()));
        assert_eq!(
            check("http://a"),
            Err("URL address does not have the form \"host:port\": http://a".into())
        );
        assert_eq!(check("http://a:1/x"), Err("URL must not contain a path: http://a:1/x".into()));
    }

    #[test]
    fn what_a_new_member_is_started_with() {
        let member = |id, name: &str, url: &str| pb::Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![url.into()],
            ..Default::default()
        };
        let response = pb::MemberAddResponse {
            member: Some(member(2, "", "http://b:1")),
            members: vec![member(2, "", "http://b:1"), member(1, "a", "http://a:1")],
            ..Default::default()
        };
        assert_eq!(
            start_variables("b", "http://b:1", &response),
            "ETCD_NAME=\"b\"\nETCD_INITIAL_CLUSTER=\"b=http://b:1,a=http://a:1\"\nETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://b:1\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\""
        );
    }
}
