//! Lessons are scripts that act on real members. A lesson polls for each expected effect instead of sleeping for a
//! fixed time, and fails if the effect does not occur.
//!
//! - [`elections`]: leader elections and quorum.
//! - [`operations`]: slow disks, lagging followers, damaged and lost disks, backups, upgrades.
//! - [`clients`]: revisions, watches, leases, locks, transactions, quotas.
//! - [`undo`]: finding a deletion and reversing it.

mod clients;
mod elections;
mod operations;
mod undo;

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use client::proto::etcdserverpb as pb;
use futures_util::future::LocalBoxFuture;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::command;
use crate::events::Kind;
use crate::playground::Playground;
use crate::terminal::print;

/// The timeout of requests in lessons. It is short because some are expected to time out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum line length in the terminal, in characters.
const MAX_LINE_LENGTH: usize = 100;

pub struct Lesson {
    /// The name for `--lesson` and the command `lesson`.
    pub name: &'static str,
    /// The title in the list of lessons.
    pub title: &'static str,
    /// The number of members.
    pub size: usize,
    /// Additional flags for the members.
    args: &'static [&'static str],
    /// Additional flags that only retcd understands. They are omitted if `--program` selects another binary.
    own_args: &'static [&'static str],
    script: Script,
}

type Script = for<'a> fn(&'a Stage) -> LocalBoxFuture<'a, anyhow::Result<()>>;

const fn lesson(name: &'static str, title: &'static str, size: usize, script: Script) -> Lesson {
    Lesson { name, title, size, args: &[], own_args: &[], script }
}

/// All lessons, in the order in which newcomers tend to need them.
pub static LESSONS: &[Lesson] = &[
    lesson("leader", "Leader failure and election", 3, |stage| Box::pin(elections::leader(stage))),
    lesson("majority", "Losing quorum", 3, |stage| Box::pin(elections::majority(stage))),
    lesson("four", "Why not four members", 4, |stage| Box::pin(elections::four(stage))),
    lesson("split", "A network partition", 5, |stage| Box::pin(elections::split(stage))),
    lesson("stale", "Linearizable and serializable reads", 3, |stage| Box::pin(elections::stale(stage))),
    lesson("timeout", "A timeout is not a failure", 3, |stage| Box::pin(elections::timeout(stage))),
    lesson("slow-disk", "A slow disk on a follower or the leader", 3, |stage| {
        Box::pin(operations::slow_disk(stage))
    }),
    lesson("slow-follower", "A lagging follower catches up", 3, |stage| {
        Box::pin(operations::slow_follower(stage))
    }),
    lesson("watch", "Revisions, watches and compaction", 1, |stage| Box::pin(clients::watch(stage))),
    lesson("lock", "Leases, and a lock whose holder crashes", 3, |stage| Box::pin(clients::lock(stage))),
    lesson("transaction", "Lost updates and transactions", 1, |stage| Box::pin(clients::transaction(stage))),
    Lesson {
        args: &["--quota-backend-bytes=8388608"],
        own_args: &["--space-recovery=off"],
        ..lesson("full", "A full database (NOSPACE)", 3, |stage| Box::pin(clients::full(stage)))
    },
    lesson("replace", "Replacing a failed member", 3, |stage| Box::pin(operations::replace(stage))),
    Lesson {
        own_args: &["--scrub-interval=1s"],
        ..lesson("damage", "A damaged member repairs itself", 3, |stage| Box::pin(operations::damage(stage)))
    },
    lesson("restore", "Restoring from a snapshot", 3, |stage| Box::pin(operations::restore(stage))),
    lesson("undo", "Finding and undoing a deletion", 1, |stage| Box::pin(undo::undo(stage))),
    Lesson {
        own_args: &["--compat-version=3.6"],
        ..lesson("upgrade", "A rolling upgrade", 3, |stage| Box::pin(operations::upgrade(stage)))
    },
];

/// Formats the list of lessons.
pub fn list() -> String {
    let width = LESSONS.iter().map(|lesson| lesson.name.len()).max().unwrap_or(0);
    let mut out = String::new();
    for Lesson { name, title, .. } in LESSONS {
        let _ = writeln!(out, "  {name:width$}  {title}");
    }
    out.trim_end().to_owned()
}

/// Returns the lesson with this name.
pub fn find(name: &str) -> anyhow::Result<&'static Lesson> {
    let found = LESSONS.iter().find(|lesson| lesson.name == name);
    found.with_context(|| format!("there is no lesson {name:?}. Available lessons:\n{}", list()))
}

/// Starts a lesson in the background, and aborts the current one.
pub fn begin(play: &Rc<Playground>, name: &str) -> anyhow::Result<String> {
    let lesson = find(name)?;
    play.lesson_state.leave();
    let learner = play.clone();
    let task = tokio::task::spawn_local(async move {
        if let Err(error) = run(&learner, lesson, false).await {
            learner.lesson_state.note(Tone::Failed, &format!("{error:#}"));
        }
    });
    play.lesson_state.task.replace(Some(task.abort_handle()));
    Ok(String::new())
}

/// Runs a lesson to its end on a new cluster. If `unattended` is set, it does not wait for the user.
///
/// # Errors
/// An expected effect did not occur.
pub async fn run(play: &Rc<Playground>, lesson: &'static Lesson, unattended: bool) -> anyhow::Result<()> {
    play.lesson_state.open(lesson);
    let own_args = if play.options.program.is_none() { lesson.own_args } else { &[] };
    let args: Vec<_> = lesson.args.iter().chain(own_args).map(|arg| (*arg).to_owned()).collect();
    play.begin(lesson.size, &args).await?;
    let stage = Stage { play: play.clone(), unattended };
    (lesson.script)(&stage).await?;
    play.load.stop();
    play.lesson_state.note(Tone::Over, "The lesson is over. Type \"lessons\" to list the other lessons.");
    Ok(())
}

/// The kind of a line in a lesson, which determines how it is displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Text,
    /// A command that the user could also have typed.
    Command,
    /// An expected effect that was observed.
    Seen,
    /// The announcement of the next step, after which the lesson waits for the user.
    Next,
    Over,
    /// The error that ended the lesson early.
    Failed,
}

impl Tone {
    /// Returns the name that the page uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Command => "command",
            Self::Seen => "seen",
            Self::Next => "next",
            Self::Over => "over",
            Self::Failed => "failed",
        }
    }
}

/// The state of the current lesson. Only one runs at a time.
#[derive(Default)]
pub struct LessonState {
    /// The current or most recent lesson.
    pub lesson: Cell<Option<&'static Lesson>>,
    /// The lines of the lesson so far.
    pub said: RefCell<Vec<(Tone, String)>>,
    /// Whether the lesson is waiting for the user.
    pub waits: Cell<bool>,
    resume: Notify,
    /// Whether the lesson started by `--lesson` is over, and the playground is staying open for the user to explore.
    /// The playground exits when `enough` is notified.
    lingers: Cell<bool>,
    enough: Notify,
    task: RefCell<Option<AbortHandle>>,
}

impl LessonState {
    fn open(&self, lesson: &'static Lesson) {
        self.lesson.set(Some(lesson));
        self.said.take();
        print(format_args!("\nLesson: {}\n", lesson.title));
    }

    /// Aborts the current lesson.
    fn leave(&self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
        self.lingers.set(false);
        self.waits.set(false);
    }

    /// Keeps the members running after a lesson until the user presses Enter. If the user starts another lesson
    /// instead, this function never returns.
    pub async fn linger(&self) {
        self.note(
            Tone::Next,
            "Explore the cluster for as long as you like. When you continue, the playground exits.",
        );
        print("[Enter]");
        self.lingers.set(true);
        self.waits.set(true);
        self.enough.notified().await;
    }

    /// Continues with the next step.
    pub fn next(&self) -> anyhow::Result<()> {
        let lesson = self.lesson.get().filter(|_| self.waits.get());
        ensure!(
            lesson.is_some(),
            "there is no lesson step to continue with: \"lessons\" lists the lessons, and \"help\" lists the commands"
        );
        let awaited = if self.lingers.get() { &self.enough } else { &self.resume };
        awaited.notify_one();
        Ok(())
    }

    fn note(&self, tone: Tone, text: &str) {
        match tone {
            Tone::Text | Tone::Next | Tone::Over => print(wrapped(text)),
            Tone::Command => print(format_args!("  > {text}")),
            Tone::Seen => print(wrapped(&format!("  result: {text}"))),
            Tone::Failed => print(format_args!("The lesson failed: {text}")),
        }
        self.said.borrow_mut().push((tone, text.to_owned()));
    }

    async fn wait(&self) {
        print("[Enter]");
        self.waits.set(true);
        self.resume.notified().await;
        self.waits.set(false);
    }
}

/// Wraps text at word boundaries if the output is a terminal.
fn wrapped(text: &str) -> String {
    let Some(width) = cli::terminal::columns() else { return text.to_owned() };
    let width = width.min(MAX_LINE_LENGTH);
    let mut out = String::new();
    let mut column = 0;
    for word in text.split(' ') {
        let length = word.chars().count();
        if column > 0 && column + 1 + length > width {
            out.push('\n');
            column = 0;
        } else if !out.is_empty() {
            out.push(' ');
            column += 1;
        }
        out.push_str(word);
        column += length;
    }
    out
}

/// The interface through which a lesson's script acts and reports.
pub struct Stage {
    play: Rc<Playground>,
    unattended: bool,
}

impl Stage {
    fn say(&self, text: impl AsRef<str>) {
        self.play.lesson_state.note(Tone::Text, text.as_ref());
    }

    /// Reports an observed result.
    fn seen(&self, text: impl AsRef<str>) {
        self.play.lesson_state.note(Tone::Seen, text.as_ref());
    }

    /// Announces the next step and waits for the user.
    async fn next(&self, text: impl AsRef<str>) {
        self.play.lesson_state.note(Tone::Next, text.as_ref());
        if !self.unattended {
            self.play.lesson_state.wait().await;
        }
    }

    /// Shows a command and executes it as if the user had typed it.
    async fn act(&self, line: impl AsRef<str>) -> anyhow::Result<String> {
        let line = line.as_ref();
        self.play.lesson_state.note(Tone::Command, line);
        self.play.events.record(Kind::Act, line);
        let command = command::parse(line).map_err(anyhow::Error::msg)?;
        self.play.execute_on_cluster(command).await.with_context(|| line.to_owned())
    }

    fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT * self.play.options.slowness
    }

    /// Returns a client for one member, with a short timeout.
    fn client(&self, number: usize) -> anyhow::Result<client::Client> {
        Ok(self.play.client(number)?.with_timeout(self.request_timeout()))
    }

    /// Writes a key through any member, retrying until it succeeds.
    async fn write(&self, key: &str, value: &str) -> anyhow::Result<()> {
        let wrote = async || {
            for number in self.play.running() {
                if self.client(number).ok()?.kv().put(key, value).await.is_ok() {
                    return Some(());
                }
            }
            None
        };
        self.play.until("a write succeeds", wrote).await
    }

    /// Writes a key through one member, retrying until it succeeds.
    async fn write_at(&self, number: usize, key: &str, value: &str) -> anyhow::Result<()> {
        let client = self.client(number)?;
        let wrote = async || {
            let client = client.with_timeout(self.request_timeout());
            client.kv().put(key, value).await.ok().map(|_| ())
        };
        self.play.until("a write succeeds", wrote).await
    }

    /// Reads a key from one member, with a serializable or a linearizable read.
    async fn read(
        &self,
        number: usize,
        key: &str,
        serializable: bool,
    ) -> anyhow::Result<Result<Option<String>, client::Error>> {
        let request = pb::RangeRequest { serializable, ..client::Op::get(key) };
        let answer = self.client(number)?.call(request).await;
        Ok(answer.map(|answer| answer.kvs.first().map(|found| cli::text::lossy(&found.value))))
    }

    /// Waits until a member's local data has this value.
    async fn arrives(&self, number: usize, key: &str, value: &str) -> anyhow::Result<()> {
        let arrived = async || {
            let found = self.read(number, key, true).await.ok()?.ok()??;
            (found == value).then_some(())
        };
        self.play.until("the write reaches a member", arrived).await
    }

    /// Returns the running members other than the leader.
    async fn followers(&self) -> anyhow::Result<Vec<usize>> {
        let leader = self.play.some_leader().await?.number;
        Ok(self.play.running().into_iter().filter(|number| *number != leader).collect())
    }
}
