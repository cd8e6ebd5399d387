//! Parses the commands from standard input, the page and the lessons. Each line is one command.

use std::time::Duration;

use cli::text::{misquoted, words};
use gotext::GoDuration;

/// The syntax and description of every command.
pub const COMMANDS: &[(&str, &str)] = &[
    ("kill MEMBER", "kill the member, as if its machine had failed"),
    ("crash MEMBER", "kill only its process; peers see refused connections, which allows fast failover"),
    ("stop MEMBER", "stop the member gracefully"),
    ("start MEMBER", "start a stopped member"),
    ("restart MEMBER [--flag=value ...]", "restart the member, optionally with additional etcd flags"),
    ("pause MEMBER", "freeze the member with SIGSTOP"),
    ("resume MEMBER", "resume a paused member"),
    ("lead MEMBER", "transfer leadership to the member"),
    ("wipe MEMBER", "delete the member's data, and rejoin it as a new member"),
    ("add [voter]", "add a learner; with \"voter\", add a voting member"),
    ("promote MEMBER", "promote a learner to a voting member"),
    ("remove MEMBER", "remove the member from the cluster, and delete its data"),
    (
        "cut MEMBER [[to] MEMBER]",
        "disconnect two members, or isolate one; with \"to\", cut one direction only",
    ),
    ("delay MEMBER [[to] MEMBER] TIME", "add network latency, such as 150ms"),
    ("lose MEMBER [[to] MEMBER] PERCENT", "simulate packet loss; lost data is retransmitted"),
    ("heal [MEMBER [[to] MEMBER]]", "repair the links of these members, or all links if none is named"),
    ("split MEMBER ...", "partition the network between these members and the rest"),
    ("disk MEMBER TIME", "add latency to each fsync; 0s restores normal speed"),
    ("load on|off", "start or stop a test client that writes 20 times per second"),
    ("check", "verify that no acknowledged write of the test client was lost"),
    ("put KEY VALUE [at MEMBER]", "write a key"),
    ("get KEY [at MEMBER] [serializable]", "read a key; a serializable read is local and may be stale"),
    ("delete KEY [at MEMBER]", "delete a key"),
    ("log MEMBER", "show the end of the member's server log"),
    ("show", "show the status of the members"),
    ("lessons", "list the lessons"),
    ("lesson NAME", "start a lesson; this replaces the current cluster"),
    ("next", "continue the lesson; an empty line does the same"),
    ("help", "show this list"),
    ("quit", "stop the playground"),
];

/// Selects the members that a command applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The member with this number.
    Number(usize),
    /// The current leader.
    Leader,
    /// The first running member that is not the leader.
    Follower,
    All,
}

/// An action on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Kill,
    Crash,
    Log,
    Stop,
    Start,
    Restart,
    Pause,
    Resume,
    Lead,
    Wipe,
    Promote,
    Remove,
}

/// A fault to inject into a link. `None` heals the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Cut,
    Delay(Duration),
    /// Loses this percentage of the data.
    Lose(u8),
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Acts on a member. The strings are additional flags for a restart.
    Member(Act, Target, Vec<String>),
    /// Adds a member.
    Add {
        /// Whether it joins as a learner.
        is_learner: bool,
    },
    /// Injects a fault into links, or heals them.
    Link {
        fault: Fault,
        from: Target,
        /// The other end. `None` means all other members.
        to: Option<Target>,
        /// Whether only the direction from `from` to `to` is affected.
        one_way: bool,
    },
    /// Heals all links.
    Heal,
    /// Partitions these members from the others.
    Split(Vec<Target>),
    /// Adds this latency to each fsync.
    Disk(Target, Duration),
    /// Starts or stops the test client.
    Load(bool),
    /// Verifies the test client's writes against the cluster's history.
    Check,
    /// Writes a key, optionally through a given member.
    Put(String, String, Option<Target>),
    /// Reads a key.
    Get {
        key: String,
        at: Option<Target>,
        /// Whether the member may answer from its local data.
        serializable: bool,
    },
    /// Deletes a key, optionally through a given member.
    Delete(String, Option<Target>),
    /// Shows the status of the members.
    Show,
    /// Lists the lessons.
    Lessons,
    Lesson(String),
    /// Continues the lesson.
    Next,
    /// Lists the commands.
    Help,
    Quit,
}

/// Parses a command line. The error explains the correct syntax.
pub fn parse(line: &str) -> Result<Command, String> {
    if let Some(fault) = misquoted(line.as_bytes()) {
        return Err(fault.to_owned());
    }
    let words = words(line.as_bytes()).ok_or("invalid escape sequence in double quotes")?;
    let words: Vec<String> = words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((name, rest)) = words.split_first() else { return Ok(Command::Next) };
    understand(name, rest)?.ok_or_else(|| {
        match COMMANDS.iter().find(|(usage, _)| first_word(usage) == *name) {
            Some((usage, what)) => format!("usage: {usage}  ({what})"),
            None => format!("there is no command {name:?}: \"help\" lists them"),
        }
    })
}

fn first_word(usage: &str) -> &str {
    usage.split(' ').next().unwrap_or_default()
}

/// Returns `None` if the command is unknown or its arguments do not match its syntax.
fn understand(name: &str, rest: &[&str]) -> Result<Option<Command>, String> {
    let act = match name {
        "kill" => Some(Act::Kill),
        "crash" => Some(Act::Crash),
        "log" => Some(Act::Log),
        "stop" => Some(Act::Stop),
        "start" => Some(Act::Start),
        "restart" => Some(Act::Restart),
        "pause" => Some(Act::Pause),
        "resume" => Some(Act::Resume),
        "lead" => Some(Act::Lead),
        "wipe" => Some(Act::Wipe),
        "promote" => Some(Act::Promote),
        "remove" => Some(Act::Remove),
        _ => None,
    };
    Ok(Some(match (act, name, rest) {
        (Some(Act::Restart), _, [member, flags @ ..]) if flags.iter().all(|flag| flag.starts_with('-')) => {
            Command::Member(
                Act::Restart,
                target(member)?,
                flags.iter().map(|flag| (*flag).to_owned()).collect(),
            )
        }
        (Some(act), _, [member]) => Command::Member(act, target(member)?, Vec::new()),
        (_, "add", []) => Command::Add { is_learner: true },
        (_, "add", ["voter"]) => Command::Add { is_learner: false },
        (_, "heal", []) => Command::Heal,
        (_, "heal", members) => return link(Fault::None, members),
        (_, "cut", members) => return link(Fault::Cut, members),
        (_, "delay", [members @ .., time]) => return link(Fault::Delay(duration(time)?), members),
        (_, "lose", [members @ .., percent]) => {
            let number = percent.trim_end_matches('%').parse().ok().filter(|percent| *percent <= 100);
            let number = number.ok_or_else(|| format!("{percent:?} is not a percentage from 0 to 100"))?;
            return link(Fault::Lose(number), members);
        }
        (_, "split", members @ [_, ..]) => {
            Command::Split(members.iter().map(|member| target(member)).collect::<Result<_, _>>()?)
        }
        (_, "disk", [member, time]) => Command::Disk(target(member)?, duration(time)?),
        (_, "load", ["on"]) => Command::Load(true),
        (_, "load", ["off"]) => Command::Load(false),
        (_, "check", []) => Command::Check,
        (_, "put", [key, value, at @ ..]) => match at_member(at)? {
            Some(at) => Command::Put((*key).to_owned(), (*value).to_owned(), at),
            None => return Ok(None),
        },
        (_, "get", [key, at @ .., "serializable"]) => match at_member(at)? {
            Some(at) => Command::Get { key: (*key).to_owned(), at, serializable: true },
            None => return Ok(None),
        },
        (_, "get", [key, at @ ..]) => match at_member(at)? {
            Some(at) => Command::Get { key: (*key).to_owned(), at, serializable: false },
            None => return Ok(None),
        },
        (_, "delete" | "del", [key, at @ ..]) => match at_member(at)? {
            Some(at) => Command::Delete((*key).to_owned(), at),
            None => return Ok(None),
        },
        (_, "show" | "status", []) => Command::Show,
        (_, "lessons", []) => Command::Lessons,
        (_, "lesson", [name]) => Command::Lesson((*name).to_owned()),
        (_, "next", []) => Command::Next,
        (_, "help" | "?", _) => Command::Help,
        (_, "quit" | "exit", []) => Command::Quit,
        _ => return Ok(None),
    }))
}

fn target(word: &str) -> Result<Target, String> {
    let number = || word.strip_prefix('m').unwrap_or(word).parse().ok().filter(|number| *number > 0);
    match word {
        "leader" => Ok(Target::Leader),
        "follower" => Ok(Target::Follower),
        "all" => Ok(Target::All),
        _ => number().map(Target::Number).ok_or_else(|| {
            format!("{word:?} is not a member: use a name such as m1, or leader, follower or all")
        }),
    }
}

/// Parses an optional `at MEMBER`. Returns `None` for any other words.
fn at_member(words: &[&str]) -> Result<Option<Option<Target>>, String> {
    match words {
        [] => Ok(Some(None)),
        ["at", member] => target(member).map(|target| Some(Some(target))),
        _ => Ok(None),
    }
}

fn link(fault: Fault, members: &[&str]) -> Result<Option<Command>, String> {
    let (from, to, one_way) = match members {
        [from] => (from, None, false),
        [from, "to", to] => (from, Some(target(to)?), true),
        [from, to] => (from, Some(target(to)?), false),
        _ => return Ok(None),
    };
    Ok(Some(Command::Link { fault, from: target(from)?, to, one_way }))
}

fn duration(word: &str) -> Result<Duration, String> {
    let duration = word.parse().map(GoDuration::to_std);
    duration.map_err(|_| format!("{word:?} is not a duration such as 150ms or 2s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_understood() {
        let link = |fault, from, to, one_way| Command::Link { fault, from, to, one_way };
        let (one, two) = (Target::Number(1), Target::Number(2));
        for (line, command) in [
            ("", Command::Next),
            ("kill leader", Command::Member(Act::Kill, Target::Leader, Vec::new())),
            ("restart 2 --quota-backend-bytes=9", {
                Command::Member(Act::Restart, two, vec!["--quota-backend-bytes=9".to_owned()])
            }),
            ("cut m1", link(Fault::Cut, one, None, false)),
            ("cut m1 m2", link(Fault::Cut, one, Some(two), false)),
            ("cut m1 to m2", link(Fault::Cut, one, Some(two), true)),
            ("delay all 150ms", link(Fault::Delay(Duration::from_millis(150)), Target::All, None, false)),
            ("lose m1 m2 10%", link(Fault::Lose(10), one, Some(two), false)),
            ("heal", Command::Heal),
            ("split m1 m2", Command::Split(vec![one, two])),
            ("put 'a key' b at m2", Command::Put("a key".to_owned(), "b".to_owned(), Some(two))),
            ("get a serializable", Command::Get { key: "a".to_owned(), at: None, serializable: true }),
        ] {
            assert_eq!(parse(line), Ok(command), "{line}");
        }
    }

    #[test]
    fn errors_show_the_correct_syntax() {
        for (line, part) in [
            ("kill", "usage: kill MEMBER"),
            ("kil m1", "\"help\" lists them"),
            ("kill m0", "\"m0\" is not a member"),
            ("delay m1 m2 soon", "\"soon\" is not a duration such as 150ms"),
            ("lose m1 m2 200", "not a percentage from 0 to 100"),
            ("put a 'b", "a quote is never closed"),
            ("get a from m1", "usage: get KEY"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    /// Parses each usage line with and without its optional parts.
    #[test]
    fn every_command_is_written_as_it_is_listed() {
        let examples = [("MEMBER", "m1"), ("TIME", "1s"), ("PERCENT", "5"), ("on|off", "on"), (" ...", "")];
        for (usage, _) in COMMANDS {
            let line = examples
                .iter()
                .fold((*usage).to_owned(), |line, (word, example)| line.replace(word, example));
            let mut depth = 0;
            let is_needed = |character: &char| {
                depth += i32::from(*character == '[');
                let is_needed = depth == 0;
                depth -= i32::from(*character == ']');
                is_needed
            };
            let short: String = line.chars().filter(is_needed).collect();
            for line in [short, line.replace(['[', ']'], "")] {
                assert!(parse(&line).is_ok(), "{usage}: {line}: {:?}", parse(&line));
            }
        }
    }
}
