//! Builds the page's state as JSON; `page/state.d.ts` has the matching types. Revisions are sent as strings.

use client::proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::hashes::Hashes;
use crate::links::Link;
use crate::load::Outcome;
use crate::logs::Tail;
use crate::playground::{Playground, ProcessState, name};
use crate::raft_messages::MessageKind;

pub fn member(
    play: &Playground,
    number: usize,
    status: Option<&pb::StatusResponse>,
    last_revision: i64,
    log: &Tail,
    vote: &str,
) -> Value {
    let life = match play.life(number) {
        ProcessState::Running => "running",
        ProcessState::Paused => "paused",
        ProcessState::Down => "down",
    };
    let header = status.and_then(|status| status.header).unwrap_or_default();
    let role = match status {
        None => "",
        Some(status) if status.is_learner => "learner",
        Some(status) if status.leader == 0 => "alone",
        Some(status) if status.leader == header.member_id => "leader",
        Some(_) => "follower",
    };
    let status = status.cloned().unwrap_or_default();
    let delay = std::fs::read_to_string(play.delay_file(number)).unwrap_or_default();
    // Keep only the alarms. `status.errors` may also contain "no leader", which the page shows as the member's role.
    let alarms: Vec<_> = status.errors.iter().filter(|error| error.contains("alarm")).collect();
    let cells: Vec<_> = log.cells.iter().map(|cell| (cell.index, cell.term, cell.is_change)).collect();
    json!({
        "number": number,
        "name": name(number),
        "life": life,
        "answers": !role.is_empty(),
        "role": role,
        "term": status.raft_term.max(log.state.term),
        "vote": vote,
        "committed": status.raft_index.max(log.state.commit),
        "revision": last_revision.to_string(),
        "bytes": status.db_size,
        "version": status.version,
        "alarms": alarms,
        "url": play.client_url(number),
        "delay": delay.trim().parse().unwrap_or(0),
        "log": cells,
        "election": play.election_timeout(number),
        "silence": (role == "follower").then(|| silence(play, number)).flatten(),
    })
}

/// Returns the milliseconds since a follower last heard from its leader.
fn silence(play: &Playground, number: usize) -> Option<u64> {
    let heard =
        play.numbers().into_iter().filter_map(|other| play.net.sent_messages(other, number).led).max()?;
    Some(Instant::now().duration_since(heard).as_millis() as u64)
}

/// Builds the whole state. `messages` are those that arrived since the previous state.
pub fn all(play: &Playground, members: Vec<Value>, messages: &[(usize, usize, MessageKind)]) -> Value {
    let messages: Vec<_> = messages.iter().map(|(from, to, word)| json!([from, to, word.name()])).collect();
    json!({
        "members": members,
        "messages": messages,
        "hashes": hashes(play),
        "links": links(play),
        "load": load(play),
        "story": story(play),
        "lesson": lesson(play),
    })
}

/// Returns the links that have a fault.
fn links(play: &Playground) -> Vec<Value> {
    let numbers = play.numbers();
    let pairs = numbers.iter().flat_map(|from| numbers.iter().map(move |to| (*from, *to)));
    let links = pairs.map(|(from, to)| (from, to, play.net.link(from, to)));
    let faulty = links.filter(|(_, _, link)| *link != Link::GOOD);
    faulty
        .map(|(from, to, link)| {
            json!({
                "from": from,
                "to": to,
                "open": link.open,
                "delay": link.delay.as_millis() as u64,
                "loss": link.loss_percent,
            })
        })
        .collect()
}

fn hashes(play: &Playground) -> Option<Value> {
    let hashes = play.hashes.borrow();
    let Hashes { revision, members } = hashes.as_ref()?;
    let members = members.iter().map(|(number, hash)| json!([name(*number), format!("{hash:08x}")]));
    Some(json!({ "revision": revision.to_string(), "members": members.collect::<Vec<_>>() }))
}

fn load(play: &Playground) -> Value {
    let stats = play.load.stats.borrow();
    let last = stats.last.iter().map(|(_, outcome, took)| {
        let outcome = outcome.map(|outcome| match outcome {
            Outcome::Ok => "ok",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        });
        json!([outcome, took.as_millis() as u64])
    });
    json!({
        "on": play.load.is_on(),
        "ok": stats.ok,
        "failed": stats.failed,
        "unknown": stats.unknown,
        "last": last.collect::<Vec<_>>(),
        "checked": play.load.checked.borrow().as_ref().map(|(is_well, text)| json!([is_well, text])),
    })
}

fn story(play: &Playground) -> Vec<Value> {
    let mut lines = Vec::new();
    play.events.each(|line| {
        let seconds = (line.seconds * 10.0).round() / 10.0;
        lines.push(
            json!({ "number": line.number, "seconds": seconds, "kind": line.kind.name(), "text": line.text }),
        );
    });
    lines
}

fn lesson(play: &Playground) -> Option<Value> {
    let lesson = play.lesson_state.lesson.get()?;
    let said = play.lesson_state.said.borrow();
    let said: Vec<_> = said.iter().map(|(tone, text)| (tone.name(), text)).collect();
    Some(json!({
        "name": lesson.name,
        "title": lesson.title,
        "waits": play.lesson_state.waits.get(),
        "said": said,
    }))
}
