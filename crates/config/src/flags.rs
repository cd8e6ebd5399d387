//! Parses the command line as Go's `flag` package does.
//!
//! Flags have one or two dashes, and are written as `--flag value` or `--flag=value`. A boolean flag takes a value only
//! after `=`. The first argument that is not a flag ends the flags, and so does `--`. Parsing stops at the first error.

use std::collections::BTreeSet;

use gotext::{parse_bool, quote};

use super::removed::{self, REMOVED, Removed};
use super::table::{self, SETTINGS, Setting};
use super::{Config, advice, suggest};

/// Flags of the earliest etcd releases. They are accepted silently and have no effect.
pub(super) const IGNORED: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// The subcommands, which the binary handles before it loads a configuration.
pub(super) const COMMANDS: [&str; 4] = ["gateway", "grpc-proxy", "play", "preflight"];

/// The reason why parsing stopped early.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The user asked for help.
    Help,
    /// An error in Go's wording, and an optional suggestion.
    Error(String, Option<String>),
}

impl Stop {
    fn fault(text: String) -> Self {
        Self::Error(text, None)
    }
}

/// The results of parsing the command line, other than the values stored in the configuration.
#[derive(Debug, Default)]
pub(super) struct Read {
    /// The names of all flags that were given, including removed and ignored ones.
    pub given: BTreeSet<&'static str>,
    /// Flags that etcd has removed, with their values, in command-line order.
    pub removed: Vec<(&'static Removed, String)>,
    /// The first argument that is not a flag, and the likely mistake if one is recognized.
    pub stray: Option<(String, Option<String>)>,
}

enum Known {
    Setting(&'static Setting),
    Removed(&'static Removed),
    Ignored(&'static str),
}

impl Known {
    fn find(name: &str) -> Option<Self> {
        if let Some(setting) = table::flag(name) {
            return Some(Self::Setting(setting));
        }
        if let Some(removed) = removed::find(name) {
            return Some(Self::Removed(removed));
        }
        IGNORED.into_iter().find(|ignored| *ignored == name).map(Self::Ignored)
    }

    fn is_bool(&self) -> bool {
        match self {
            Self::Setting(setting) => setting.is_bool(),
            Self::Removed(removed) => removed.is_bool,
            Self::Ignored(_) => true,
        }
    }

    fn advice(&self, value: &str) -> Option<String> {
        match self {
            Self::Setting(setting) => advice::about(setting, value),
            Self::Removed(removed) => advice::about(removed.successor()?, value),
            Self::Ignored(_) => None,
        }
    }

    fn apply(&self, config: &mut Config, read: &mut Read, value: &str) -> Result<(), String> {
        match self {
            Self::Setting(setting) => {
                setting.set(config, value)?;
                read.given.insert(setting.name);
            }
            Self::Removed(removed) => {
                if removed.is_bool && parse_bool(value).is_none() {
                    return Err("parse error".to_owned());
                }
                removed.check(value)?;
                removed.note_value(value, config);
                read.given.insert(removed.name);
                read.removed.push((removed, value.to_owned()));
            }
            Self::Ignored(name) => {
                read.given.insert(name);
            }
        }
        Ok(())
    }
}

/// Parses the arguments after the program name into `config`.
pub(super) fn read(words: &[String], config: &mut Config) -> Result<Read, Stop> {
    let mut read = Read::default();
    let all = words;
    let mut words = words.iter();
    while let Some(word) = words.as_slice().first() {
        let Some(name) = word.strip_prefix('-').filter(|name| !name.is_empty()) else { break };
        words.next();
        if name == "-" {
            break;
        }
        let name = name.strip_prefix('-').unwrap_or(name);
        if name.starts_with(['-', '=']) {
            return Err(Stop::fault(format!("bad flag syntax: {word}")));
        }
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };
        let Some(known) = Known::find(name) else {
            return Err(match name {
                "help" | "h" => Stop::Help,
                name => Stop::Error(format!("flag provided but not defined: -{name}"), suggest_flag(name)),
            });
        };
        if known.is_bool() {
            let value = value.unwrap_or("true");
            known.apply(config, &mut read, value).map_err(|reason| {
                let fault = format!("invalid boolean value {} for -{name}: {reason}", quote(value));
                Stop::Error(fault, known.advice(value))
            })?;
            continue;
        }
        let Some(value) = value.or_else(|| words.next().map(String::as_str)) else {
            return Err(Stop::fault(format!("flag needs an argument: -{name}")));
        };
        known.apply(config, &mut read, value).map_err(|reason| {
            let fault = format!("invalid value {} for flag -{name}: {reason}", quote(value));
            Stop::Error(fault, known.advice(value).map(|advice| format!("--{name}: {advice}")))
        })?;
    }
    let before = all[..all.len() - words.len()].last();
    read.stray = words.next().map(|word| (word.clone(), explain_stray(before, word)));
    Ok(read)
}

/// Returns a suggestion for a command line that has a usage error.
pub fn what_was_meant(words: &[String]) -> Option<String> {
    match read(words, &mut Config::default()) {
        Err(Stop::Error(_, advice)) => advice,
        _ => None,
    }
}

/// Suggests the flag that is most similar to an unknown name.
fn suggest_flag(name: &str) -> Option<String> {
    let flags = SETTINGS.iter().filter(|setting| setting.is_flag()).map(|setting| setting.name);
    let removed = REMOVED.iter().map(|removed| removed.name);
    let name = suggest::nearest(name, flags.chain(removed).chain(["help"]))?;
    let name = removed::find(name).and_then(Removed::successor).map_or(name, |successor| successor.name);
    Some(format!("did you mean --{name}?"))
}

/// Explains the likely mistake behind an argument that appears where a flag was expected.
fn explain_stray(before: Option<&String>, word: &str) -> Option<String> {
    if let Some(name) = word.strip_prefix(['\u{2013}', '\u{2014}', '\u{2212}']) {
        return Some(format!("it begins with a typographic dash: write --{}", name.trim_start_matches('-')));
    }
    let Some(before) = before else {
        let name = word.split('=').next().unwrap_or_default();
        let advice =
            "remove it: etcd takes only flags to start a member. To send a command to a member, use etcdctl";
        let command = suggest::nearest(word, COMMANDS.into_iter())
            .or_else(|| COMMANDS.into_iter().find(|name| word.starts_with(name)))
            .map(|name| format!("did you mean `etcd {name}`?"));
        return command.or_else(|| suggest_flag(name)).or_else(|| Some(advice.to_owned()));
    };
    if COMMANDS.contains(&word) {
        return Some(format!("the command comes before its flags: etcd {word} [flags]"));
    }
    if before.ends_with(',') || word.starts_with(',') {
        return Some("remove the space next to the comma, because a space ends the list".to_owned());
    }
    let name = before.trim_start_matches('-');
    let is_switch = before.starts_with('-') && table::flag(name).is_some_and(Setting::is_bool);
    (is_switch && parse_bool(word).is_some()).then(|| format!("write --{name}={word}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(words: &[&str]) -> (Config, Result<Read, Stop>) {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let mut config = Config::default();
        let read = read(&words, &mut config);
        (config, read)
    }

    #[track_caller]
    fn fault(words: &[&str], want: &str) {
        assert!(matches!(run(words).1.unwrap_err(), Stop::Error(text, _) if text == want), "{words:?}");
    }

    #[test]
    fn forms_of_a_flag() {
        for words in
            [&["--name", "x"][..], &["-name", "x"], &["--name=x"], &["-name=x"], &["--name", "y", "--name=x"]]
        {
            assert_eq!(run(words).0.name, "x", "{words:?}");
        }
        assert_eq!(run(&["--name="]).0.name, "");
        assert_eq!(run(&["--name", "--data-dir"]).0.name, "--data-dir");
        assert!(!run(&["--pre-vote=f"]).0.pre_vote);
        assert!(run(&["--enable-pprof"]).0.enable_pprof);
    }

    #[test]
    fn the_first_plain_word_ends_the_flags() {
        for (words, stray) in [
            (&["x", "--name=a"][..], Some("x")),
            (&["--pre-vote", "false"], Some("false")),
            (&["-"], Some("-")),
            (&["--", "--name=a"], Some("--name=a")),
            (&["--"], None),
            (&["--force", "y"], Some("y")),
            (&[""], Some("")),
        ] {
            let (config, read) = run(words);
            assert_eq!(read.unwrap().stray.as_ref().map(|(word, _)| word.as_str()), stray, "{words:?}");
            assert_eq!(config.name, "default");
        }
    }

    #[test]
    fn mistakes_come_with_a_suggestion() {
        for (words, want) in [
            (&["--data-dri=x"][..], Some("did you mean --data-dir?")),
            (&["-listen_client_urls", "x"], Some("did you mean --listen-client-urls?")),
            (&["--experimental-corrupt-checktime=1m"], Some("did you mean --corrupt-check-time?")),
            (&["--ca-file=x"], Some("did you mean --trusted-ca-file?")),
            (&["--bogus"], None),
            (
                &["--listen-client-urls=localhost:2379"],
                Some("--listen-client-urls: write http://localhost:2379"),
            ),
            (
                &["--election-timeout", "5s"],
                Some("--election-timeout: write the number of milliseconds: 5000"),
            ),
            (&["--name=x"], None),
        ] {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(what_was_meant(&words).as_deref(), want, "{words:?}");
        }
        for (words, want) in [
            (&["--pre-vote", "false"][..], Some("write --pre-vote=false")),
            (
                &["--initial-cluster", "a=http://a:1,", "b=http://b:1"],
                Some("remove the space next to the comma, because a space ends the list"),
            ),
            (&["\u{2013}name=x"], Some("it begins with a typographic dash: write --name=x")),
            (
                &["start"],
                Some(
                    "remove it: etcd takes only flags to start a member. To send a command to a member, use etcdctl",
                ),
            ),
            (&["playground"], Some("did you mean `etcd play`?")),
            (&["preflight-check"], Some("did you mean `etcd preflight`?")),
            (&["grpcproxy"], Some("did you mean `etcd grpc-proxy`?")),
            (&["--name=m1", "preflight"], Some("the command comes before its flags: etcd preflight [flags]")),
            (&["help"], Some("did you mean --help?")),
            (&["name=m1"], Some("did you mean --name?")),
            (&["--name", "m1", "start"], None),
        ] {
            let (_, why) = run(words).1.unwrap().stray.unwrap();
            assert_eq!(why.as_deref(), want, "{words:?}");
        }
    }

    #[test]
    fn errors_use_go_wording() {
        fault(&["--bogus"], "flag provided but not defined: -bogus");
        fault(&["--bogus=1", "--help"], "flag provided but not defined: -bogus");
        fault(&["-=x"], "bad flag syntax: -=x");
        fault(&["---x"], "bad flag syntax: ---x");
        fault(&["--heartbeat-interval"], "flag needs an argument: -heartbeat-interval");
        fault(
            &["--heartbeat-interval=abc"],
            "invalid value \"abc\" for flag -heartbeat-interval: parse error",
        );
        fault(&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error");
        assert_eq!(run(&["-h", "--bogus"]).1.unwrap_err(), Stop::Help);
        assert_eq!(run(&["--help"]).1.unwrap_err(), Stop::Help);
    }
}
