//! Executes the user's commands ([`crate::command`]) and describes each result in a sentence.

use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use client::proto::etcdserverpb as pb;
use gotext::GoDuration;

use crate::command::{self, Act, COMMANDS, Command, Fault, Target};
use crate::events::Kind;
use crate::lessons;
use crate::links::Link;
use crate::playground::{Playground, ProcessState, name};

/// The timeout of the user's own reads and writes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl Playground {
    /// Executes one command line. Returns `None` if the user wants to quit.
    pub async fn execute(self: &Rc<Self>, line: &str) -> anyhow::Result<Option<String>> {
        let command = command::parse(line).map_err(anyhow::Error::msg)?;
        if !matches!(
            command,
            Command::Next | Command::Show | Command::Help | Command::Lessons | Command::Quit
        ) {
            self.events.record(Kind::Act, line.trim());
        }
        Ok(Some(match command {
            Command::Quit => return Ok(None),
            Command::Help => help(),
            Command::Lessons => lessons::list(),
            Command::Lesson(name) => lessons::begin(self, &name)?,
            Command::Next => {
                self.lesson_state.next()?;
                String::new()
            }
            command => self.execute_on_cluster(command).await?,
        }))
    }

    /// Executes a command that acts on the cluster. Lessons use it too.
    pub async fn execute_on_cluster(&self, command: Command) -> anyhow::Result<String> {
        match command {
            Command::Member(act, target, flags) => {
                let mut members = self.resolve(target).await?;
                if target == Target::All {
                    members.retain(|number| can(act, self.life(*number)));
                    ensure!(!members.is_empty(), "no member is in a state in which this command can be used");
                }
                let mut said = Vec::new();
                for number in members {
                    said.push(self.act(act, number, &flags).await?);
                }
                Ok(said.join("\n"))
            }
            Command::Add { is_learner } => {
                let number = self.add(is_learner).await?;
                let what = if is_learner {
                    "a learner. Use \"promote\" to make it a voting member"
                } else {
                    "a voting member"
                };
                Ok(format!("{} joined as {what}.", name(number)))
            }
            Command::Heal => {
                self.net.heal();
                Ok("All links are healed.".to_owned())
            }
            Command::Link { fault, from, to, one_way } => self.fault(fault, from, to, one_way).await,
            Command::Split(members) => self.split(&members).await,
            Command::Disk(target, delay) => self.slow_disks(target, delay).await,
            Command::Load(false) => {
                self.load.stop();
                Ok("The test client has stopped.".to_owned())
            }
            Command::Load(true) => {
                let revisions = self.statuses().await.into_iter().map(|(_, status)| revision(status.header));
                let since = revisions.max().unwrap_or_default();
                self.load.start(self.endpoints(), self.options.slowness, since).await?;
                Ok("A test client now writes 20 times per second to any available member.".to_owned())
            }
            Command::Check => {
                let is_new = self.load.stats.borrow().last.is_empty();
                ensure!(
                    !is_new || !self.load.is_on(),
                    "the test client has only just started: try again in a moment"
                );
                ensure!(!is_new, "the test client has not written anything: start it with \"load on\"");
                self.load.check(self.endpoints(), REQUEST_TIMEOUT * self.options.slowness).await
            }
            Command::Put(key, value, at) => {
                let answer = self.asked(at).await?.kv().put(key, value).await.map_err(unknown)?;
                Ok(format!("Written at revision {}.", revision(answer.header)))
            }
            Command::Get { key, at, serializable } => {
                let request = pb::RangeRequest { serializable, ..client::Op::get(key) };
                let answer = self.asked(at).await?.call(request).await?;
                let value = answer.kvs.first().map(|found| cli::text::lossy(&found.value));
                Ok(value.unwrap_or_else(|| "Key not found.".to_owned()))
            }
            Command::Delete(key, at) => {
                let answer = self.asked(at).await?.kv().delete(key).await.map_err(unknown)?;
                Ok(format!("{} deleted at revision {}.", answer.deleted, revision(answer.header)))
            }
            Command::Show => Ok(self.show().await),
            _ => bail!("this command cannot be used in a lesson"),
        }
    }

    /// Returns the numbers of the members that `target` selects.
    async fn resolve(&self, target: Target) -> anyhow::Result<Vec<usize>> {
        let numbers = self.numbers();
        Ok(match target {
            Target::All => numbers,
            Target::Number(number) => {
                ensure!(numbers.contains(&number), "there is no member {}", name(number));
                vec![number]
            }
            Target::Leader => vec![self.some_leader().await?.number],
            Target::Follower => {
                let leader = self.some_leader().await?.number;
                let follower = self.running().into_iter().find(|number| *number != leader);
                vec![follower.context("no follower is running")?]
            }
        })
    }

    async fn act(&self, act: Act, number: usize, flags: &[String]) -> anyhow::Result<String> {
        let name = name(number);
        Ok(match act {
            Act::Kill => {
                self.take_process(number)?.kill();
                format!("{name} was killed. Its data is still on disk.")
            }
            Act::Crash => {
                let process = self.take_process(number)?;
                self.close_proxy(number);
                process.kill();
                self.await_closed_proxy(number).await?;
                format!("{name} has crashed, and its peer port refuses connections.")
            }
            Act::Log => self.log_end(number),
            Act::Stop => {
                self.take_process(number)?.stop().await;
                format!("{name} has stopped.")
            }
            Act::Start => {
                self.start(number)?;
                format!("{name} is starting with its existing data.")
            }
            Act::Restart => {
                self.add_args(number, flags)?;
                if self.life(number) != ProcessState::Down {
                    self.take_process(number)?.stop().await;
                }
                self.start(number)?;
                self.until("the member has rejoined", async || {
                    self.status(number).await.filter(|status| status.leader != 0).map(|_| ())
                })
                .await?;
                format!("{name} has restarted.")
            }
            Act::Pause => {
                self.with_process(number, |process| process.pause())?;
                format!("{name} is paused. Its connections stay open, but it does not respond.")
            }
            Act::Resume => {
                self.with_process(number, |process| process.resume())?;
                format!("{name} has resumed.")
            }
            Act::Lead => {
                self.lead(number).await?;
                format!("{name} is now the leader.")
            }
            Act::Wipe => {
                self.wipe(number).await?;
                format!(
                    "{name} was wiped. It rejoined as a new member and received the data from the others."
                )
            }
            Act::Promote => {
                self.promote(number).await?;
                format!("{name} is now a voting member.")
            }
            Act::Remove => {
                self.expel(number).await?;
                if let Ok(process) = self.take_process(number) {
                    process.kill();
                }
                self.empty(number)?;
                self.forget(number);
                format!("{name} was removed from the cluster.")
            }
        })
    }

    /// Simulates a lost disk and replaces the member as an operator would: remove it, add it as a learner, and promote
    /// it.
    async fn wipe(&self, number: usize) -> anyhow::Result<()> {
        ensure!(
            self.numbers().len() > 1,
            "{} is the only member, so no other member could restore its data",
            name(number)
        );
        if let Ok(process) = self.take_process(number) {
            process.kill();
        }
        self.empty(number)?;
        self.expel(number).await?;
        self.admit(number, true).await?;
        self.promote(number).await
    }

    async fn fault(
        &self,
        fault: Fault,
        from: Target,
        to: Option<Target>,
        one_way: bool,
    ) -> anyhow::Result<String> {
        let from = self.resolve(from).await?;
        let to = match to {
            Some(to) => self.resolve(to).await?,
            None => self.numbers(),
        };
        let pairs: Vec<_> = from
            .iter()
            .flat_map(|from| to.iter().map(move |to| (*from, *to)))
            .filter(|(from, to)| from != to)
            .collect();
        ensure!(!pairs.is_empty(), "a network link needs two different members");
        for (from, to) in &pairs {
            self.make(fault, *from, *to);
            if !one_way {
                self.make(fault, *to, *from);
            }
        }
        let what = match fault {
            Fault::Cut => "is cut".to_owned(),
            Fault::Delay(delay) => format!("has a delay of {}", GoDuration::from(delay)),
            Fault::Lose(percent) => format!("drops {percent} % of packets, which are then retransmitted"),
            Fault::None => "is healed".to_owned(),
        };
        let names =
            |numbers: &[usize]| numbers.iter().map(|number| name(*number)).collect::<Vec<_>>().join(", ");
        if from.len() > 1 {
            return Ok(format!("Every link {what}."));
        }
        let others: Vec<_> = to.iter().copied().filter(|to| !from.contains(to)).collect();
        let (begin, way) = if one_way { ("from", "to") } else { ("between", "and") };
        Ok(format!("The link {begin} {} {way} {} {what}.", names(&from), names(&others)))
    }

    fn make(&self, fault: Fault, from: usize, to: usize) {
        let now = self.net.link(from, to);
        self.net.set(
            from,
            to,
            match fault {
                Fault::Cut => Link { open: false, ..now },
                Fault::Delay(delay) => Link { delay, jitter: delay / 4, ..now },
                Fault::Lose(loss_percent) => Link { loss_percent, ..now },
                Fault::None => Link::GOOD,
            },
        );
    }

    async fn split(&self, members: &[Target]) -> anyhow::Result<String> {
        let mut side = Vec::new();
        for target in members {
            side.extend(self.resolve(*target).await?);
        }
        let rest: Vec<_> = self.numbers().into_iter().filter(|number| !side.contains(number)).collect();
        ensure!(!rest.is_empty(), "at least one member must remain on the other side of the partition");
        self.net.split(&side, &rest);
        let names = |side: &[usize]| side.iter().map(|number| name(*number)).collect::<Vec<_>>().join(", ");
        Ok(format!("The network is partitioned between {} and {}.", names(&side), names(&rest)))
    }

    async fn slow_disks(&self, target: Target, delay: Duration) -> anyhow::Result<String> {
        let numbers = self.resolve(target).await?;
        for number in &numbers {
            ensure!(
                self.runs_own_program(*number),
                "{} runs a different binary (--program), so its disk cannot be slowed down",
                name(*number)
            );
            std::fs::write(self.delay_file(*number), delay.as_millis().to_string())?;
        }
        let names: Vec<_> = numbers.into_iter().map(name).collect();
        Ok(match delay {
            Duration::ZERO => format!("The disk of {} is back to normal speed.", names.join(", ")),
            delay => {
                let delay = GoDuration::from(delay);
                format!("Each fsync on {} now takes {delay} longer.", names.join(", "))
            }
        })
    }

    /// Returns a client for the given member, or for the first running member.
    async fn asked(&self, at: Option<Target>) -> anyhow::Result<client::Client> {
        let number = match at {
            Some(target) => self.resolve(target).await?.first().copied(),
            None => self.running().first().copied(),
        };
        Ok(self
            .client(number.context("no member is running")?)?
            .with_timeout(REQUEST_TIMEOUT * self.options.slowness))
    }

    /// Formats the status of all members, one per line.
    pub async fn show(&self) -> String {
        let statuses = self.statuses().await;
        let mut out = String::new();
        for number in self.numbers() {
            let status = statuses.iter().find(|(answered, _)| *answered == number).map(|(_, status)| status);
            let role = match (self.life(number), status) {
                (ProcessState::Down, _) => "down".to_owned(),
                (ProcessState::Paused, _) => "paused".to_owned(),
                (ProcessState::Running, None) => "not responding".to_owned(),
                (ProcessState::Running, Some(status)) => describe(status),
            };
            let _ = writeln!(out, "  {}  {}  {role}", name(number), self.client_url(number));
        }
        if self.load.is_on() {
            let stats = self.load.stats.borrow();
            let (ok, failed, unknown) = (stats.ok, stats.failed, stats.unknown);
            let _ = writeln!(out, "  Test client writes: {ok} succeeded, {failed} failed, {unknown} unknown");
        }
        out.trim_end().to_owned()
    }
}

/// Returns whether an action applies to a member in this state.
fn can(act: Act, life: ProcessState) -> bool {
    match act {
        Act::Start => life == ProcessState::Down,
        Act::Kill | Act::Crash | Act::Stop => life != ProcessState::Down,
        Act::Pause => life == ProcessState::Running,
        Act::Resume => life == ProcessState::Paused,
        Act::Log | Act::Restart | Act::Lead | Act::Wipe | Act::Promote | Act::Remove => true,
    }
}

fn describe(status: &pb::StatusResponse) -> String {
    let id = status.header.as_ref().map_or(0, |header| header.member_id);
    let role = match status.leader {
        _ if status.is_learner => "learner",
        0 => "no leader",
        leader if leader == id => "leader",
        _ => "follower",
    };
    let alarms: String = status.errors.iter().map(|error| format!(", {error}")).collect();
    format!("{role}, term {}, revision {}{alarms}", status.raft_term, revision(status.header))
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Adds a note to the error of a write whose outcome is unknown.
fn unknown(error: client::Error) -> anyhow::Error {
    match crate::load::Outcome::of::<()>(&Err(error.clone())) {
        crate::load::Outcome::Unknown => {
            anyhow::anyhow!("{error}: the write may or may not have been applied")
        }
        _ => error.into(),
    }
}

fn help() -> String {
    let width = COMMANDS.iter().map(|(usage, _)| usage.len()).max().unwrap_or(0);
    let lines = COMMANDS.iter().map(|(usage, what)| format!("  {usage:width$}  {what}"));
    let lines: Vec<_> = lines.collect();
    format!(
        "{}\nMEMBER is a name such as m1, or leader, follower or all. Quote keys and values that contain spaces.",
        lines.join("\n")
    )
}
