//! Error messages for unknown commands and flags, with suggestions of similar names and of replacements.
//!
//! The layout is cobra's. Cobra prints the help for an unknown subcommand. Here it is an error instead, so that a
//! script does not assume that the command has succeeded.

use bytes::Bytes;
use gotext::quote;

use crate::spec::{CommandSpec, FlagSpec};

/// The names that commands use for deleting something.
const DELETING: [&str; 4] = ["del", "delete", "remove", "rm"];

/// Returns the full name of the last command in `path`, such as `etcdctl member add`.
pub fn full_name<R>(path: &[&'static CommandSpec<R>]) -> String {
    path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ")
}

/// Returns the error for `word`, which is not a subcommand of the last command in `path`.
pub(crate) fn command<R>(path: &[&'static CommandSpec<R>], word: &str) -> String {
    let here = path.last().expect("a path begins with the root");
    let text = format!("unknown command {} for {}", quote(word), quote(full_name(path)));
    if let Some((_, instead)) = here.moved.iter().find(|(was, _)| *was == word) {
        return format!("{text}, use: {instead}");
    }
    let names = here.children.iter().map(|child| child.name);
    let mut similar: Vec<_> = names.filter(|name| is_like(word, name)).map(str::to_owned).collect();
    if similar.is_empty() && DELETING.contains(&word) {
        let names = here.children.iter().map(|child| child.name);
        similar.extend(names.filter(|name| DELETING.contains(name)).map(str::to_owned));
    }
    if similar.is_empty() {
        // A command outside this group would act on another kind of object.
        find_below(here, "", word, &mut similar);
    }
    if similar.is_empty() {
        // Added commands come last, so that upstream's suggestions stay as they are.
        let is_close = |name: &&str| distance(word, name) <= (name.len() / 2).min(2);
        similar.extend(here.children.iter().map(|child| child.name).filter(is_close).map(str::to_owned));
    }
    text + &did_you_mean(&similar)
}

/// Returns an error message with a suggestion for the unknown flag `name`. Returns `None` if there is nothing to
/// suggest: the flag has no replacement and resembles no known flag.
pub(crate) fn flag<R>(
    path: &[&'static CommandSpec<R>],
    known: impl Iterator<Item = &'static FlagSpec>,
    name: &str,
) -> Option<String> {
    let text = format!("unknown flag: --{name}");
    let moved = path.iter().rev().flat_map(|command| command.moved_flags);
    if let Some((_, instead)) = moved.into_iter().find(|(was, _)| *was == name) {
        return Some(format!("{text}, use: {instead}"));
    }
    let written = name.replace('_', "-");
    let similar: Vec<_> =
        known.filter(|spec| is_like(&written, spec.name)).map(|spec| format!("--{}", spec.name)).collect();
    (!similar.is_empty()).then(|| text + &did_you_mean(&similar))
}

/// If `words` contains a long flag written with one dash, returns an error that suggests two dashes. This is an easy
/// mistake, because the `etcd` server accepts `-name`.
pub(crate) fn one_dash(
    mut known: impl Iterator<Item = &'static FlagSpec>,
    words: &[Bytes],
) -> Option<String> {
    let spec = known.find(|spec| {
        words.iter().any(|word| {
            let name = word.strip_prefix(b"-").and_then(|rest| rest.split(|byte| *byte == b'=').next());
            name == Some(spec.name.as_bytes()) && spec.name.len() > 1
        })
    })?;
    let text = format!("unknown shorthand flag in -{}", spec.name);
    Some(text + &did_you_mean(&[format!("--{}", spec.name)]))
}

/// Returns whether `word` is probably meant to be `name`: it is a prefix of `name` (`mem` for `member`), starts with
/// `name` (`delete` for `del`), or differs by at most two edits (`lsit` for `list`).
fn is_like(word: &str, name: &str) -> bool {
    let word = word.to_lowercase();
    name.starts_with(&word) || word.starts_with(name) || distance(&word, name) <= 2
}

/// Collects the commands with exactly this name at any depth under `group`.
fn find_below<R>(group: &'static CommandSpec<R>, above: &str, word: &str, found: &mut Vec<String>) {
    for child in group.children {
        let name = format!("{above}{}", child.name);
        if child.name == word {
            found.push(name.clone());
        }
        find_below(child, &format!("{name} "), word, found);
    }
}

fn did_you_mean(similar: &[String]) -> String {
    if similar.is_empty() {
        return String::new();
    }
    let lines: String = similar.iter().map(|name| format!("\t{name}\n")).collect();
    format!("\n\nDid you mean this?\n{lines}")
}

/// Returns the case-insensitive Levenshtein distance.
fn distance(left: &str, right: &str) -> usize {
    strsim::levenshtein(&left.to_lowercase(), &right.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Outcome, parse};
    use crate::spec::Kind;

    static ROOT: CommandSpec<()> = CommandSpec::group(
        "tool",
        "",
        &[
            CommandSpec::group("file", "", &[CommandSpec::command("save", " <file>", (), "")])
                .moved(&[("restore", "othertool restore")]),
            CommandSpec::command("show", "", (), "").flags(&[FlagSpec::new("keys-only", Kind::Bool, "")]),
        ],
    )
    .persistent(&[FlagSpec::new("endpoints", Kind::List, "")])
    .moved_flags(&[("peers", "--endpoints")]);

    fn unknown(line: &'static str) -> String {
        let words: Vec<_> = line.split(' ').map(|word| Bytes::from_static(word.as_bytes())).collect();
        match parse(&ROOT, &words) {
            Outcome::Unknown(text, path) => format!("{}: {text}", full_name(&path)),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn commands() {
        let moved = "tool file: unknown command \"restore\" for \"tool file\", use: othertool restore";
        assert_eq!(unknown("file restore x.db --data-dir d"), moved);
        assert_eq!(unknown("file --endpoints a:1 restore"), moved);
        let like = "tool file: unknown command \"svae\" for \"tool file\"\n\nDid you mean this?\n\tsave\n";
        assert_eq!(unknown("file svae x.db"), like);
        assert!(unknown("save x.db").ends_with("Did you mean this?\n\tfile save\n"));
        assert!(unknown("showing").ends_with("Did you mean this?\n\tshow\n"));
        assert_eq!(
            unknown("file nothing-like-it"),
            "tool file: unknown command \"nothing-like-it\" for \"tool file\""
        );
    }

    #[test]
    fn flags() {
        assert_eq!(unknown("show --peers a:1"), "tool show: unknown flag: --peers, use: --endpoints");
        let like = "tool show: unknown flag: --endpoint\n\nDid you mean this?\n\t--endpoints\n";
        assert_eq!(unknown("show --endpoint=a:1"), like);
        assert!(unknown("show --keys_only").ends_with("\t--keys-only\n"));
        for one_dash in ["show -endpoints=a:1", "show -endpoints a:1", "-endpoints a:1 show"] {
            assert!(unknown(one_dash).ends_with("\t--endpoints\n"), "{one_dash}");
        }
        let words = [Bytes::from_static(b"show"), Bytes::from_static(b"--colour")];
        assert!(matches!(parse(&ROOT, &words), Outcome::Usage(text, _) if text == "unknown flag: --colour"));
    }
}
