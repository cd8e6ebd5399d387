//! Parses a command line into an [`Invocation`]: the command, its flags and its arguments.
//!
//! As in cobra, there are two passes. The first finds the command, skipping any flags before it. The second parses all
//! flags of that command, wherever they appear. `--` ends the flags.
//!
//! **Source**: `spf13/cobra` `command.go` (Find, legacyArgs), `spf13/pflag` `flag.go` (parseArgs).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use gotext::duration::ParseDurationError;
use gotext::{GoDuration, quote};

use crate::mistyped;
use crate::spec::{Arguments, CommandSpec, FlagSpec, Kind};
use crate::text::lossy;

/// The prefix of the error about an unknown long flag.
const UNKNOWN_FLAG: &str = "unknown flag: --";
/// The prefix of the error about an unknown short flag.
const UNKNOWN_SHORT: &str = "unknown shorthand flag: ";

static HELP: FlagSpec = FlagSpec::new("help", Kind::Bool, "help for this command").short('h');

/// The value of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Value {
    Bool(bool),
    Int(i64),
    Uint(u64),
    Text(Bytes),
    List(Vec<String>),
    Duration(Duration),
}

fn wrong_type(name: &str, wanted: Kind) -> ! {
    panic!("flag {name} is not of type {wanted:?} in the table")
}

/// The flags of a command, with their values.
#[derive(Clone, Debug)]
pub struct Flags {
    known: BTreeMap<&'static str, (&'static FlagSpec, Value)>,
    /// The texts of each flag that was given, in order.
    changed: BTreeMap<&'static str, Vec<Bytes>>,
}

impl Flags {
    /// Creates a flag set in which every flag has its default value.
    pub fn new(specs: impl IntoIterator<Item = &'static FlagSpec>) -> Self {
        let known = specs
            .into_iter()
            .map(|spec| {
                let value = parse_value(spec.kind, spec.default.as_bytes())
                    .expect("a test checks that all defaults in the table are valid");
                (spec.name, (spec, value))
            })
            .collect();
        Self { known, changed: BTreeMap::new() }
    }

    /// Returns the flags of the last command in `path`, including inherited flags and `--help`.
    pub fn of<R>(path: &[&'static CommandSpec<R>]) -> Self {
        let (last, parents) = path.split_last().expect("a path begins with the root");
        let inherited = parents.iter().flat_map(|parent| parent.persistent);
        Self::new(inherited.chain(last.persistent).chain(last.flags).chain([&HELP]))
    }

    fn value(&self, name: &str) -> &Value {
        &self.known.get(name).unwrap_or_else(|| panic!("flag {name} is not in the table")).1
    }

    /// Returns the value of a boolean flag. Like the other lookups, it panics if the table gives the flag another type.
    pub fn bool(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Bool(value) => *value,
            _ => wrong_type(name, Kind::Bool),
        }
    }

    pub fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Int(number) => *number,
            _ => wrong_type(name, Kind::Int),
        }
    }

    pub fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Uint(number) => *number,
            _ => wrong_type(name, Kind::Uint),
        }
    }

    /// Returns the raw bytes of a string flag.
    pub fn bytes(&self, name: &str) -> Bytes {
        match self.value(name) {
            Value::Text(bytes) => bytes.clone(),
            _ => wrong_type(name, Kind::Text),
        }
    }

    pub fn text(&self, name: &str) -> String {
        lossy(&self.bytes(name))
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(items) => items.clone(),
            _ => wrong_type(name, Kind::List),
        }
    }

    /// Returns every value of a flag that may be repeated. Unlike the items of a list, they may hold any bytes.
    pub fn repeated(&self, name: &str) -> &[Bytes] {
        self.changed.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the required flags that were not given, sorted by name.
    pub fn missing(&self) -> Vec<&'static str> {
        let required = self.specs().filter(|spec| spec.required);
        required.map(|spec| spec.name).filter(|name| !self.is_given(name)).collect()
    }

    pub fn duration(&self, name: &str) -> Duration {
        match self.value(name) {
            Value::Duration(duration) => *duration,
            _ => wrong_type(name, Kind::Duration),
        }
    }

    /// Whether the flag, or its environment variable, was given.
    pub fn is_given(&self, name: &str) -> bool {
        self.changed.contains_key(name)
    }

    /// Returns the value of a boolean flag, or `None` if it was not given.
    pub fn given_bool(&self, name: &str) -> Option<bool> {
        self.is_given(name).then(|| self.bool(name))
    }

    /// Sets a flag from its text. The error contains only the reason, without the flag name.
    pub fn set(&mut self, name: &str, text: &[u8]) -> Result<(), String> {
        let Some((spec, value)) = self.known.get_mut(name) else {
            return Err(format!("no such flag -{name}"));
        };
        let mut new = parse_value(spec.kind, text)?;
        // When a list flag is first given, its value replaces the default. When it is repeated, the new items are
        // appended.
        if let (Value::List(old), Value::List(items), true) =
            (&value, &mut new, self.changed.contains_key(spec.name))
        {
            items.splice(..0, old.iter().cloned());
        }
        *value = new;
        self.changed.entry(spec.name).or_default().push(Bytes::copy_from_slice(text));
        Ok(())
    }

    /// Formats the value of a flag as `--debug` prints it.
    pub fn shown(&self, name: &str) -> String {
        match self.value(name) {
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Uint(value) => value.to_string(),
            Value::Text(value) => lossy(value),
            Value::List(items) => format!("[{}]", items.join(",")),
            Value::Duration(value) => GoDuration::from(*value).to_string(),
        }
    }

    fn specs(&self) -> impl Iterator<Item = &'static FlagSpec> {
        self.known.values().map(|(spec, _)| *spec)
    }

    fn by_short(&self, short: char) -> Option<&'static FlagSpec> {
        self.specs().find(|spec| spec.short == Some(short))
    }

    /// Whether the command has a boolean flag of this name.
    pub fn is_bool(&self, name: &str) -> bool {
        self.known.get(name).is_some_and(|(spec, _)| spec.kind == Kind::Bool)
    }

    fn short_is_bool(&self, text: &str) -> bool {
        text.chars().next().and_then(|short| self.by_short(short)).is_some_and(|spec| spec.kind == Kind::Bool)
    }

    /// Whether the word is a flag whose value is the next word.
    fn takes_next(&self, word: &str) -> bool {
        match word.strip_prefix("--") {
            Some(_) if word.contains('=') => false,
            Some(name) => !self.is_bool(name),
            None => word.len() == 2 && word.starts_with('-') && !self.short_is_bool(&word[1..]),
        }
    }

    fn set_reported(&mut self, spec: &'static FlagSpec, text: &[u8]) -> Result<(), String> {
        self.set(spec.name, text).map_err(|cause| {
            let name = match spec.short {
                Some(short) => format!("-{short}, --{}", spec.name),
                None => format!("--{}", spec.name),
            };
            format!("invalid argument {} for {} flag: {cause}", quote(text), quote(name))
        })
    }

    /// Parses the flags in `words`. Returns the positional arguments and, if there was a `--`, how many of them
    /// preceded it.
    pub fn parse(&mut self, words: &[Bytes]) -> Result<(Vec<Bytes>, Option<usize>), String> {
        let mut rest = Vec::new();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match &word[..] {
                [] | [b'-'] => rest.push(word.clone()),
                b"--" => {
                    let before = rest.len();
                    rest.extend(words.cloned());
                    return Ok((rest, Some(before)));
                }
                [b'-', b'-', ..] => self.parse_long(word, &mut words)?,
                [b'-', ..] => self.parse_short(word, &mut words)?,
                _ => rest.push(word.clone()),
            }
        }
        Ok((rest, None))
    }

    fn parse_long(&mut self, word: &Bytes, words: &mut std::slice::Iter<'_, Bytes>) -> Result<(), String> {
        let body = word.slice(2..);
        if matches!(body.first(), None | Some(b'-' | b'=')) {
            return Err(format!("bad flag syntax: {}", lossy(word)));
        }
        let (name, value) = split_value(&body);
        let name = lossy(&name);
        let Some((spec, _)) = self.known.get(&name[..]) else {
            return Err(format!("{UNKNOWN_FLAG}{name}"));
        };
        let spec = *spec;
        let value = match value {
            Some(value) => value,
            None if spec.kind == Kind::Bool => Bytes::from_static(b"true"),
            None => words.next().cloned().ok_or_else(|| format!("flag needs an argument: --{name}"))?,
        };
        self.set_reported(spec, &value)
    }

    fn parse_short(&mut self, word: &Bytes, words: &mut std::slice::Iter<'_, Bytes>) -> Result<(), String> {
        let mut shorts = word.slice(1..);
        while let Some(&short) = shorts.first() {
            let short = char::from(short);
            let Some(spec) = self.by_short(short) else {
                return Err(format!("{UNKNOWN_SHORT}'{short}' in -{}", lossy(&shorts)));
            };
            let after = shorts.slice(1..);
            match &after[..] {
                [b'=', _, ..] => return self.set_reported(spec, &after[1..]),
                _ if spec.kind == Kind::Bool => {
                    self.set_reported(spec, b"true")?;
                    shorts = after;
                }
                [] => {
                    let missing = || format!("flag needs an argument: '{short}' in -{}", lossy(&shorts));
                    let value = words.next().cloned().ok_or_else(missing)?;
                    return self.set_reported(spec, &value);
                }
                value => return self.set_reported(spec, value),
            }
        }
        Ok(())
    }
}

fn split_value(body: &Bytes) -> (Bytes, Option<Bytes>) {
    match body.iter().position(|&byte| byte == b'=') {
        Some(index) => (body.slice(..index), Some(body.slice(index + 1..))),
        None => (body.clone(), None),
    }
}

fn parse_value(kind: Kind, bytes: &[u8]) -> Result<Value, String> {
    let text = lossy(bytes);
    match kind {
        Kind::Bool => gotext::boolean(&text).map(Value::Bool),
        Kind::Int => gotext::int(&text, 0).map(Value::Int),
        Kind::Uint => gotext::uint(&text, 0, 64).map(Value::Uint),
        Kind::Uint32 => gotext::uint(&text, 0, 32).map(Value::Uint),
        Kind::Text => Ok(Value::Text(Bytes::copy_from_slice(bytes))),
        Kind::List => comma_separated(&text).map(Value::List),
        Kind::Duration => duration(&text).map(Value::Duration),
    }
}

/// Parses a duration. A negative duration becomes zero, because every caller treats it as an expired timeout.
fn duration(text: &str) -> Result<Duration, String> {
    text.parse().map(GoDuration::to_std).map_err(|error: ParseDurationError| error.to_string())
}

/// Parses one line of CSV. A field may be quoted, and a quote inside a quoted field is doubled.
fn comma_separated(line: &str) -> Result<Vec<String>, String> {
    let mut fields = Vec::new();
    let mut rest = line;
    if line.is_empty() {
        return Ok(fields);
    }
    loop {
        let mut field = String::new();
        match rest.strip_prefix('"') {
            None => {
                let end = rest.find(',').unwrap_or(rest.len());
                if let Some(index) = rest[..end].find('"') {
                    let column = line.len() - rest.len() + index + 1;
                    return Err(format!(
                        "parse error on line 1, column {column}: bare \" in non-quoted-field"
                    ));
                }
                field.push_str(&rest[..end]);
                rest = &rest[end..];
            }
            Some(mut inside) => loop {
                let Some(end) = inside.find('"') else {
                    let column = line.len() + 1;
                    return Err(format!(
                        "parse error on line 1, column {column}: extraneous or missing \" in quoted-field"
                    ));
                };
                field.push_str(&inside[..end]);
                rest = &inside[end + 1..];
                match rest.strip_prefix('"') {
                    Some(more) => {
                        field.push('"');
                        inside = more;
                    }
                    None => break,
                }
            },
        }
        fields.push(field);
        match rest.strip_prefix(',') {
            Some(more) => rest = more,
            None if rest.is_empty() => return Ok(fields),
            None => {
                let column = line.len() - rest.len();
                return Err(format!(
                    "parse error on line 1, column {column}: extraneous or missing \" in quoted-field"
                ));
            }
        }
    }
}

/// A parsed command line.
#[derive(Debug)]
pub struct Invocation<R: 'static> {
    /// The commands from the root to the one to run.
    pub path: Vec<&'static CommandSpec<R>>,
    pub flags: Flags,
    pub args: Vec<Bytes>,
    /// The number of arguments before `--`, if there was one.
    pub before_dash: Option<usize>,
}

impl<R> Invocation<R> {
    pub fn command(&self) -> &'static CommandSpec<R> {
        self.path.last().expect("a path begins with the root")
    }

    /// Returns an argument as a string, or an empty string if it is missing.
    pub fn arg_text(&self, index: usize) -> String {
        self.args.get(index).map(|arg| lossy(arg)).unwrap_or_default()
    }
}

/// The result of parsing a command line.
#[derive(Debug)]
pub enum Outcome<R: 'static> {
    /// Run this command.
    Run(Invocation<R>),
    /// Print the help of the last command in this path.
    Help(Vec<&'static CommandSpec<R>>),
    /// The command is unknown, or a flag is unknown and a replacement can be suggested. Holds the error message, and
    /// the path of the command whose `--help` the user should read.
    Unknown(String, Vec<&'static CommandSpec<R>>),
    /// A flag is invalid. Holds the error and the command whose usage to print.
    Usage(String, Vec<&'static CommandSpec<R>>),
}

/// Finds the command that `words` names. Returns its path and the remaining words.
pub fn find<R>(root: &'static CommandSpec<R>, words: &[Bytes]) -> (Vec<&'static CommandSpec<R>>, Vec<Bytes>) {
    let mut path = vec![root];
    let mut words = words.to_vec();
    loop {
        let flags = Flags::of(&path);
        let Some(index) = first_bare_word(&flags, &words) else { break };
        let here = path.last().expect("a path begins with the root");
        let Some(child) = here.child(&words[index]) else { break };
        words.remove(index);
        path.push(child);
    }
    (path, words)
}

/// Returns the index of the first word that is neither a flag nor a flag's value.
fn first_bare_word(flags: &Flags, words: &[Bytes]) -> Option<usize> {
    let mut index = 0;
    while let Some(word) = words.get(index) {
        let text = lossy(word);
        if text == "--" {
            return None;
        }
        if text.starts_with('-') {
            index += if flags.takes_next(&text) { 2 } else { 1 };
        } else if text.is_empty() {
            index += 1;
        } else {
            return Some(index);
        }
    }
    None
}

/// Returns whether the command line, without the program name, is just `--version`.
pub fn is_version_flag(words: &[Bytes]) -> bool {
    matches!(words, [only] if &only[..] == b"--version")
}

/// Parses a command line without the program name. `--version` by itself runs the command `version`.
pub fn parse<R>(root: &'static CommandSpec<R>, words: &[Bytes]) -> Outcome<R> {
    let (path, words) = match is_version_flag(words) {
        true => find(root, &[Bytes::from_static(b"version")]),
        false => find(root, words),
    };
    let mut flags = Flags::of(&path);
    let is_group = path.last().is_some_and(|command| !command.children.is_empty());
    if is_group
        && (path.len() == 1 || !asks_for_help(&words))
        && let Some(index) = first_bare_word(&flags, &words)
    {
        if &words[index][..] == b"help" {
            return Outcome::Help(path);
        }
        let text = mistyped::one_dash(flags.specs(), &words[..index]);
        let text = text.unwrap_or_else(|| mistyped::command(&path, &lossy(&words[index])));
        return Outcome::Unknown(text, path);
    }
    let (args, before_dash) = match flags.parse(&words) {
        Ok(parsed) => parsed,
        Err(text) => {
            let meant = match text.strip_prefix(UNKNOWN_FLAG) {
                Some(name) => mistyped::flag(&path, flags.specs(), name),
                None if text.starts_with(UNKNOWN_SHORT) => mistyped::one_dash(flags.specs(), &words),
                None => None,
            };
            return match meant {
                Some(text) => Outcome::Unknown(text, path),
                None => Outcome::Usage(text, path),
            };
        }
    };
    let invocation = Invocation { path, flags, args, before_dash };
    match invocation.command().run {
        Some(_) if !invocation.flags.bool("help") => Outcome::Run(invocation),
        _ => Outcome::Help(invocation.path),
    }
}

fn asks_for_help(words: &[Bytes]) -> bool {
    let flags = words.iter().take_while(|word| &word[..] != b"--");
    flags.into_iter().any(|word| matches!(&word[..], b"--help" | b"-h"))
}

/// Returns a warning if there are more arguments than the command uses.
pub fn ignored_arguments<R>(invocation: &Invocation<R>) -> Option<String> {
    let most = invocation.command().at_most?;
    let ignored: Vec<_> = invocation.args.iter().skip(most).map(quote).collect();
    let name = mistyped::full_name(&invocation.path);
    (!ignored.is_empty()).then(|| format!("ignoring {}: see '{name} --help'", ignored.join(" ")))
}

/// Checks the constraints in the table: the number of arguments, their allowed values, and required flags. Returns a
/// usage error if one is violated.
pub fn check_arguments<R>(invocation: &Invocation<R>, program: &str) -> Result<(), String> {
    let (command, count) = (invocation.command(), invocation.args.len());
    if let Some(exactly) = command.exactly.filter(|exactly| *exactly != count) {
        return Err(format!("accepts {exactly} arg(s), received {count}"));
    }
    if let Arguments::Words(words) = command.offers
        && let Some(other) =
            invocation.args.iter().find(|arg| !words.iter().any(|word| word.as_bytes() == &arg[..]))
    {
        return Err(format!(
            "invalid argument {} for {}",
            quote(other),
            quote(format!("{program} {}", command.name))
        ));
    }
    let missing: Vec<_> = invocation.flags.missing().into_iter().map(quote).collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!("required flag(s) {} not set", missing.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_comma_separated_values() {
        assert_eq!(
            comma_separated("a,\"b,c\",\"d\"\"e\""),
            Ok(vec!["a".into(), "b,c".into(), "d\"e".into()])
        );
        assert_eq!(comma_separated("a,"), Ok(vec!["a".into(), String::new()]));
        assert_eq!(comma_separated(""), Ok(vec![]));
        assert!(comma_separated("a\"b").is_err());
        assert!(comma_separated("\"open").is_err());
    }

    #[test]
    #[should_panic(expected = "flag prefix is not of type Bool")]
    fn a_lookup_of_the_wrong_type_panics() {
        static PREFIX: FlagSpec = FlagSpec::new("prefix", Kind::Text, "");
        Flags::new([&PREFIX]).bool("prefix");
    }
}
