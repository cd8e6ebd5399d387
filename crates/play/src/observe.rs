//! Polls the members three times a second, logs what has changed, and updates the page's state.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::proto::etcdserverpb as pb;
use serde_json::Value;

use crate::events::Kind;
use crate::logs::Tail;
use crate::playground::{Leader, Playground, leader_of, name};
use crate::raft_messages::MessageKind;
use crate::view;

const INTERVAL: Duration = Duration::from_millis(300);

/// The results of the previous poll.
#[derive(Default)]
struct Observer {
    members: BTreeMap<usize, Seen>,
    /// Member names by ID, including members that no longer respond.
    names: BTreeMap<u64, String>,
    leader: Option<Leader>,
    /// The message counts for each sender and receiver.
    said: BTreeMap<(usize, usize), BTreeMap<MessageKind, u64>>,
    alarms: BTreeSet<(usize, String)>,
}

#[derive(Default)]
struct Seen {
    disk: u32,
    log: Tail,
    status: Option<pb::StatusResponse>,
    /// The last revision that the member reported.
    revision: i64,
}

/// Polls until the playground exits.
pub async fn observe(play: Rc<Playground>) {
    let mut observer = Observer::default();
    loop {
        observer.poll(&play).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Observer {
    async fn poll(&mut self, play: &Playground) {
        play.detect_exits();
        let statuses = play.statuses().await;
        self.members.retain(|number, _| play.numbers().contains(number));
        for number in play.numbers() {
            let seen = self.members.entry(number).or_default();
            if seen.disk != play.disk(number) {
                *seen = Seen { disk: play.disk(number), ..Seen::default() };
            }
            let answered = statuses.iter().find(|(answered, _)| *answered == number);
            seen.status = answered.map(|(_, status)| status.clone());
            if let Some(header) = seen.status.as_ref().and_then(|status| status.header) {
                seen.revision = header.revision;
                self.names.insert(header.member_id, name(number));
            }
        }
        self.log_votes(play);
        self.log_leader_change(play, leader_of(&statuses));
        self.log_alarms(play, &statuses);
        let messages = self.listen(play);
        let view = view::all(play, self.view(play), &messages);
        play.view.send_if_modified(|shown| {
            let has_changed = **shown != view;
            if has_changed {
                *shown = Arc::new(view);
            }
            has_changed
        });
    }

    fn view(&self, play: &Playground) -> Vec<Value> {
        let vote = |seen: &Seen| self.names.get(&seen.log.state.vote).map_or("", String::as_str);
        let members = self.members.iter();
        members
            .map(|(number, seen)| {
                view::member(play, *number, seen.status.as_ref(), seen.revision, &seen.log, vote(seen))
            })
            .collect()
    }

    /// Returns the sender, receiver and kind of the messages since the previous poll.
    fn listen(&mut self, play: &Playground) -> Vec<(usize, usize, MessageKind)> {
        let numbers = play.numbers();
        let mut news = Vec::new();
        for (from, to) in numbers.iter().flat_map(|from| numbers.iter().map(move |to| (*from, *to))) {
            let words = play.net.sent_messages(from, to).words;
            let before = self.said.insert((from, to), words.clone()).unwrap_or_default();
            let new = words.into_iter().filter(|(word, count)| before.get(word) != Some(count));
            news.extend(new.map(|(word, _)| (from, to, word)));
        }
        news
    }

    fn log_votes(&mut self, play: &Playground) {
        for (number, seen) in &mut self.members {
            let before = seen.log.state;
            seen.log.read(&play.data_dir(*number).join("member/wal"));
            let now = seen.log.state;
            if now.vote == 0 || (now.term, now.vote) == (before.term, before.vote) {
                continue;
            }
            if let Some(candidate) = self.names.get(&now.vote) {
                let whom = if *candidate == name(*number) { "itself" } else { candidate };
                play.events
                    .record(Kind::Event, format!("{} votes for {whom} in term {}.", name(*number), now.term));
            }
        }
    }

    fn log_leader_change(&mut self, play: &Playground, leader: Option<Leader>) {
        match leader {
            _ if leader == self.leader => return,
            Some(Leader { number, term }) => {
                play.events.record(Kind::Event, format!("{} is the leader in term {term}.", name(number)));
            }
            None => play.events.record(Kind::Problem, "There is no leader, so writes are blocked."),
        }
        self.leader = leader;
    }

    fn log_alarms(&mut self, play: &Playground, statuses: &[(usize, pb::StatusResponse)]) {
        let now: BTreeSet<_> = statuses
            .iter()
            .flat_map(|(number, status)| status.errors.iter().map(|error| (*number, error.clone())))
            .filter(|(_, error)| error.contains("alarm"))
            .collect();
        for (number, alarm) in now.difference(&self.alarms) {
            play.events.record(Kind::Problem, format!("{} reports: {alarm}", name(*number)));
        }
        self.alarms = now;
    }
}
