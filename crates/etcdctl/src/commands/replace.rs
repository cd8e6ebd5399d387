//! `member replace`: removes a lost member and adds a replacement with the same name.
//!
//! All checks run before anything is changed. The lost member counts towards the quorum until it is removed, and the
//! new one counts as soon as it is added. So the remaining members must form a quorum on their own; see
//! [`Situation::refusal`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cli::progress::Watched;
use cli::text::{printable, shell_word};
use client::internal::CREDENTIALS_WITHHELD;
use client::proto::etcdserverpb as pb;
use client::{Client, Code};
use tokio::task::JoinSet;

use super::liveness::{Reply, probe};
use super::member::{check_urls, member_argument, named, print_start_variables, start_keys};
use crate::failure::{ERROR, Failure};
use crate::print::{Answer, Format, say};
use crate::session::{Session, Settings};

/// How long to retry a membership change. The cluster rejects changes until all members have been connected for five
/// seconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub async fn replace(session: &mut Session) -> Result<(), Failure> {
    let argument = member_argument(session)?;
    let given = session.flags().text("peer-urls");
    let given: Vec<String> = given.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect();
    let is_learner = session.flags().bool("learner");
    let force = session.flags().bool("force");
    let (settings, client) = session.open().await?;
    check_urls(&given)?;
    let members = settings.limited(&client).call(pb::MemberListRequest { linearizable: true }).await?.members;
    let old = find(&members, &argument)?.clone();
    // If the lost member is a learner, its replacement is added as a learner too.
    let is_learner = is_learner || old.is_learner;
    let peer_ur_ls = if given.is_empty() { old.peer_ur_ls.clone() } else { given };
    if !force {
        let responses = ask_members(&settings, &members).await?;
        let situation = Situation { members: &members, old: &old, responses, is_learner };
        situation.refusal().map_or(Ok(()), |text| Err(Failure::new(ERROR, text)))?;
    }
    let urls = peer_ur_ls.join(",");
    let name = &old.name;
    let learner = if is_learner { " --learner" } else { "" };
    let command = format!("etcdctl member add {} --peer-urls={urls}{learner}", shell_word(name));
    let request = pb::MemberRemoveRequest { id: old.id };
    let removed =
        call_with_retries(&settings, &client, request).await.map_err(|error| match error.code() {
            // The removal may have been applied despite the error, unless the cluster explicitly rejected it.
            Some(Code::Unavailable | Code::DeadlineExceeded) if !error.is_server("unhealthy cluster") => {
                Failure::new(
                    ERROR,
                    format!("{error}. The member may have been removed despite this error. If `etcdctl member list` no \
                        longer shows {name}, run: {command}"),
                )
            }
            _ => error.into(),
        })?;
    await_leader(&settings, &client, &removed.members).await;
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner };
    let added = call_with_retries(&settings, &client, request).await.map_err(|error| {
        let text = format!(
            "{name} was removed, but adding its replacement failed: {error}. To try again, run: {command}"
        );
        Failure::new(ERROR, text)
    })?;
    if settings.printer.format == Format::Simple {
        session.print(&settings, Answer::MemberRemove(old.id, &removed))?;
    }
    session.print(&settings, Answer::MemberAdd(&added))?;
    print_start_variables(&settings, &old.name, &urls, &added);
    if settings.printer.format == Format::Simple {
        say(format!(
            "\nStart the new member with these variables and an empty data directory. For all other settings, use the values that {} had.",
            printable(&old.name)
        ));
        say(start_keys(&old.name, &urls, &added));
    }
    Ok(())
}

/// Returns the member with this name or ID.
fn find<'a>(members: &'a [pb::Member], argument: &str) -> Result<&'a pb::Member, Failure> {
    let found = named(members, argument)?
        .or_else(|| members.iter().find(|member| format!("{:x}", member.id) == argument));
    let names = || members.iter().map(|member| printable(&member.name)).collect::<Vec<_>>().join(", ");
    match found {
        None => {
            Err(Failure::arguments(format!("no member is called {argument:?}; the members are: {}", names())))
        }
        Some(member) if member.name.is_empty() => Err(Failure::arguments(format!(
            "member {argument} has never been started: start it, or remove it"
        ))),
        Some(member) => Ok(member),
    }
}

/// What the members answer at their client URLs. A member that is in neither list is down.
#[derive(Default)]
struct Responses {
    /// The IDs of the members that respond.
    answering: BTreeSet<u64>,
    /// By member ID, the URL and the error of a server that is running, but does not say which member it is.
    refusals: BTreeMap<u64, String>,
}

async fn ask_members(settings: &Settings, members: &[pb::Member]) -> Result<Responses, Failure> {
    let is_withheld = |member: &&pb::Member| {
        settings.options.safe_urls(&member.client_ur_ls).is_err_and(|reason| reason == CREDENTIALS_WITHHELD)
    };
    settings.name_unasked(&Vec::from_iter(
        members.iter().filter(is_withheld).map(|member| printable(&member.name)),
    ));

    let mut asked = JoinSet::new();
    for member in members {
        let urls = settings.options.safe_urls(&member.client_ur_ls).map_err(|reason| {
            Failure::new(
                ERROR,
                format!("cannot check whether {} is running: {reason}", printable(&member.name)),
            )
        })?;
        for url in urls {
            let id = member.id;
            let reply = probe(settings.only(&url).options, settings.command_timeout);
            asked.spawn(async move { (id, url, reply.await) });
        }
    }

    let mut responses = Responses::default();
    for (id, url, reply) in asked.join_all().await {
        match reply {
            Reply::Member(responder) if responder == id => drop(responses.answering.insert(id)),
            Reply::Refusal(reason) => {
                responses.refusals.insert(id, printable(&format!("{url}: {reason}")));
            }
            // A different member may be listening at this URL by now.
            Reply::Member(_) | Reply::Silence => {}
        }
    }
    Ok(responses)
}

/// Waits until the leader has applied the removal, because it silently drops another membership change until then.
/// Errors are ignored: the leader may be unreachable from here, and the next change usually succeeds anyway.
async fn await_leader(settings: &Settings, client: &Client, members: &[pb::Member]) {
    let start = Instant::now();
    let _progress = Watched::start("waiting until the leader has applied the removal", 0, || 0);
    // If the removed member was the leader, another one has to be elected first.
    let leader = loop {
        let Ok(status) = settings.limited(client).call(pb::StatusRequest::default()).await else { return };
        match members.iter().find(|member| member.id == status.leader) {
            Some(leader) => break leader,
            None if start.elapsed() < RETRY_TIMEOUT => tokio::time::sleep(RETRY_INTERVAL).await,
            None => return,
        }
    };
    for url in &settings.options.safe_urls(&leader.client_ur_ls).unwrap_or_default() {
        let settings = settings.only(url);
        // Check the member ID in the response, because the URL may lead to a load balancer.
        if let Ok(client) = settings.connect().await
            && let Ok(list) =
                settings.limited(&client).call(pb::MemberListRequest { linearizable: true }).await
            && list.header.is_some_and(|header| header.member_id == leader.id)
        {
            return;
        }
    }
}

/// The state of the cluster before the replacement.
struct Situation<'a> {
    members: &'a [pb::Member],
    old: &'a pb::Member,
    responses: Responses,
    /// Whether the replacement is added as a learner.
    is_learner: bool,
}

impl Situation<'_> {
    /// Returns the reason why the member must not be replaced now, if there is one.
    fn refusal(&self) -> Option<String> {
        let Self { members, old, responses: Responses { answering, refusals }, is_learner } = self;
        if answering.contains(&old.id) {
            return Some(format!(
                "{} answers at {}, so it is still running: stop it before you replace it, or pass --force",
                printable(&old.name),
                old.client_ur_ls.join(", ")
            ));
        }

        let others = members.iter().filter(|member| !member.is_learner && member.id != old.id);
        let (voting, silent): (Vec<_>, Vec<_>) = others.partition(|member| answering.contains(&member.id));
        let others = voting.len() + silent.len();
        let before = others + usize::from(!old.is_learner);
        let after = others + usize::from(!is_learner);
        let has_quorum = |all: usize| types::quorum::is_reached(voting.len(), all);
        if has_quorum(before) && has_quorum(after) {
            // This advice comes last, because --force also skips the check of the quorum.
            let refusal = refusals.get(&old.id)?;
            return Some(format!(
                "cannot check whether {} is running: {refusal}. Stop it before you replace it, or pass --force",
                printable(&old.name)
            ));
        }

        // Advice to start a member would be wrong if it may be running.
        for member in &silent {
            if let Some(refusal) = refusals.get(&member.id) {
                return Some(format!(
                    "cannot check whether {} is running, which the quorum needs: {refusal}",
                    printable(&member.name)
                ));
            }
        }

        let silent: Vec<_> = silent.iter().map(|member| printable(&member.name)).collect();
        let remedy = match silent.is_empty() {
            true if has_quorum(before) => {
                "pass --learner, and promote the new member when it has caught up".to_owned()
            }
            true => "restart that member, or, if it is permanently lost, restart one of the other members with --force-new-cluster (in a configuration file, force-new-cluster: true)".to_owned(),
            false => format!(
                "start {} first, or pass --force if the other members can reach it",
                silent.join(", ")
            ),
        };
        let left = voting.len();
        let all = before.max(after);
        Some(format!(
            "without {}, only {left} of {all} members would be available, which is not a quorum: {remedy}",
            printable(&old.name)
        ))
    }
}

/// Sends a membership change, and retries while the cluster reports that its members have not been connected for long
/// enough.
async fn call_with_retries<R: client::Rpc>(
    settings: &Settings,
    client: &Client,
    request: R,
) -> Result<R::Response, client::Error> {
    let start = Instant::now();
    let _progress = Watched::start("waiting until all other members are connected", 0, || 0);
    loop {
        match settings.limited(client).call(request.clone()).await {
            Err(error) if error.is_server("unhealthy cluster") && start.elapsed() < RETRY_TIMEOUT => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(names: &[&str]) -> Vec<pb::Member> {
        let member = |(index, name): (usize, &&str)| pb::Member {
            id: index as u64 + 1,
            name: (*name).to_owned(),
            client_ur_ls: vec![format!("http://{name}:2379")],
            ..Default::default()
        };
        names.iter().enumerate().map(member).collect()
    }

    /// Returns the refusal to replace the last member when only the members with these IDs respond.
    fn refusal(names: &[&str], answering: &[u64], is_learner: bool) -> String {
        let members = members(names);
        let old = members.last().unwrap();
        let responses = Responses { answering: answering.iter().copied().collect(), ..Responses::default() };
        Situation { members: &members, old, responses, is_learner }.refusal().unwrap_or_default()
    }

    #[test]
    fn a_member_that_refuses_the_check_is_not_taken_for_down() {
        let members = members(&["a", "b", "c"]);
        let refusal = |answering: &[u64], refusing: u64| {
            let refusals = BTreeMap::from([(refusing, "URL: permission denied".to_owned())]);
            let responses = Responses { answering: answering.iter().copied().collect(), refusals };
            Situation { members: &members, old: &members[2], responses, is_learner: false }.refusal()
        };

        assert_eq!(
            refusal(&[1, 2], 3).unwrap(),
            "cannot check whether c is running: URL: permission denied. Stop it before you replace it, or pass --force"
        );
        assert_eq!(
            refusal(&[1], 2).unwrap(),
            "cannot check whether b is running, which the quorum needs: URL: permission denied"
        );
        assert!(refusal(&[1], 3).unwrap().contains("which is not a quorum"));
        assert_eq!(refusal(&[1, 2], 2), None, "b answers at another URL");
    }

    #[test]
    fn the_other_members_must_have_a_quorum() {
        assert_eq!(refusal(&["a", "b", "c"], &[1, 2], false), "");
        assert_eq!(refusal(&["a", "b", "c", "d", "e"], &[1, 2, 3], false), "");
        assert!(refusal(&["a", "b", "c"], &[1, 2, 3], false).starts_with("c answers at http://c:2379"));
        assert_eq!(
            refusal(&["a", "b", "c"], &[1], false),
            "without c, only 1 of 3 members would be available, which is not a quorum: start b first, or pass --force if the other members can reach it"
        );
        for is_learner in [true, false] {
            assert!(refusal(&["a", "b"], &[1], is_learner).contains("with --force-new-cluster"));
        }
    }

    #[test]
    fn members_go_by_name_or_id() {
        let mut members = members(&["a", "1", ""]);
        members[0].id = 0xfe;
        assert_eq!(find(&members, "fe").unwrap().name, "a");
        assert_eq!(find(&members, "1").unwrap().id, 2);
        let text = |argument| find(&members, argument).unwrap_err().text.unwrap();
        assert_eq!(text("c"), "no member is called \"c\"; the members are: a, 1, ");
        assert_eq!(text("3"), "member 3 has never been started: start it, or remove it");
        members[1].name = "a".to_owned();
        assert!(find(&members, "a").unwrap_err().text.unwrap().starts_with("several members are called"));
        assert_eq!(find(&members, "2").unwrap().id, 2);
    }
}
