//! Reads the configuration file, in YAML or JSON (which is a subset of YAML).
//!
//! As in etcd, keys are case-insensitive, null keeps the default, and a duration without a unit is in nanoseconds.
//! Unlike etcd, a value of a different YAML type is parsed like the value of the corresponding flag. So `10m` and
//! `"100"` are accepted, as are a string in place of a list and a list in place of a comma-separated string.
//!
//! Everything that is ignored causes a warning with its line number: unknown keys, duplicate keys and a second
//! document. The error about an invalid value names the file, the line and the key.

use std::collections::BTreeSet;
use std::fmt::Display;

use gotext::{GoDuration, quote};
use types::CompatVersion;

use super::Config;
use super::load::{Failure, Notice, with_advice};
use super::removed::{self, Removed};
use super::rollback::LenientValue;
use super::table::{SETTINGS, Setting, Slot, flag};
use super::url::Url;
use super::yaml::{self, Entry, Node, ScalarType, SyntaxError, Value};
use super::{advice, decode, encryption, suggest};

/// The paths of keys whose value is a mapping of further keys.
const MAPPINGS: [&str; 9] = [
    "client-transport-security",
    "peer-transport-security",
    "discovery-config",
    "discovery-config.client",
    "discovery-config.client.secure",
    "discovery-config.client.auth",
    "socket-options",
    "ClientTLSInfo",
    "PeerTLSInfo",
];

/// A key that appears in etcd's sample configuration file, although etcd ignores it in a file. retcd ignores it too,
/// and does not warn that it is unknown.
const WITHOUT_EFFECT: &str = "discovery-fallback";

/// A duration without a unit that is shorter than this was probably meant as seconds, and causes a warning.
const SUSPICIOUSLY_SHORT: GoDuration = GoDuration::from_millis(1);

const BOOLEAN_FORM: &str = "true or false, without quotes";
const INTEGER_FORM: &str = "an integer without quotes";
const TEXT_FORM: &str = "one quoted string";

/// Reads `bytes`, the content of the file `path`, into `config`, which must hold the defaults. Returns the warnings to
/// log.
pub(super) fn read(path: &str, bytes: &[u8], config: &mut Config) -> Result<Vec<Notice>, Failure> {
    let file = FilePath(path);
    let text = decode::text(bytes).map_err(|fault| file.refuse(fault.line, fault.problem))?;
    let document = yaml::parse(&text).map_err(|fault| file.refuse(fault.line, explain(&fault, &text)))?;
    if !decode::is_readable_by_etcd(bytes) {
        let text = "save the configuration file as UTF-8 without byte order marks";
        config.lenient_values.push(LenientValue::new("config-file", text.to_owned()));
    }

    let mut reader = Reader { file, config, notices: Vec::new(), removed: Vec::new(), set: BTreeSet::new() };
    match &document.root.value {
        // Warn about an empty file. It often results from a failed template or copy, and the member would start with
        // default settings instead of the intended ones.
        Value::Null => {
            reader
                .notices
                .push(file.warn(1, "the configuration file sets nothing: all settings have their defaults"));
        }
        Value::Map(entries) => reader.read_mapping("", entries)?,
        Value::Scalar(..) | Value::List(_) => {
            let text = "no key found: write each setting as in \"name: m1\", with a space after the colon";
            return Err(file.refuse(document.root.line, text));
        }
    }
    reader.apply_removed()?;
    reader.note_missing_compaction_mode();
    let mut notices = reader.notices;
    if let Some(line) = document.ignored_from {
        notices.push(file.warn(line, "only the first document of the configuration file is read"));
        if text.lines().skip(line - 1).any(|line| line.trim_start().starts_with(encryption::SETTING)) {
            let problem = format!("{} is in a second document, which is ignored", encryption::SETTING);
            config.backup.refusal = Some(format!("{path}, line {line}: {problem}"));
        }
    }
    apply_dependent_defaults(config);
    Ok(notices)
}

/// Returns whether an entry is meant to be no setting: it defines a YAML anchor, or is an `x-` extension key.
fn is_extension(block: &str, entry: &Entry) -> bool {
    (block.is_empty() && entry.node.has_anchor) || entry.key.starts_with("x-")
}

/// Applies the defaults that depend on other keys.
fn apply_dependent_defaults(config: &mut Config) {
    let discovers = !config.discovery_srv.is_empty() || !config.discovery.endpoints.is_empty();
    if discovers && config.initial_cluster == Config::default().initial_cluster {
        config.initial_cluster.clear();
    }
    if config.initial_cluster_state.is_empty() {
        "new".clone_into(&mut config.initial_cluster_state);
    }
    if config.self_signed_cert_validity_years == 0 {
        config.self_signed_cert_validity_years = 1;
    }
}

/// Returns libyaml's error message, followed by its usual cause.
fn explain(fault: &SyntaxError, text: &str) -> String {
    let line = text.lines().nth(fault.line - 1).unwrap_or_default();
    let advice = match fault.problem.as_str() {
        "did not find expected <document start>" => {
            return "this line is indented less than the first key, so it would be ignored: start all top-level keys in the same column"
                .to_owned();
        }
        "found character that cannot start any token" if line.trim_start_matches(' ').starts_with('\t') => {
            "; the line begins with a tab: indent it with spaces"
        }
        "found a tab character that violates indentation" => "; indent the line with spaces",
        "found character that cannot start any token" => "; put the value in quotes",
        "mapping values are not allowed in this context" => {
            "; the line is indented too far, or its value contains \": \" and needs quotes"
        }
        "could not find expected ':'" => "; a key must be followed by a colon and a space",
        "a key must be a string" => "; a value that begins with a bracket or a brace needs quotes",
        _ => "",
    };
    let advice = match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(before) => {
            &format!("; line {} contains a no-break space: replace it with a normal space", before + 1)
        }
        None => advice,
    };
    let context = match &fault.context {
        Some((context, begun)) if *begun != fault.line => format!(" {context} that begins on line {begun}"),
        _ => String::new(),
    };
    format!("{}{context}{advice}", fault.problem)
}

/// The path of the configuration file, for use in errors and warnings.
#[derive(Clone, Copy)]
struct FilePath<'p>(&'p str);

impl FilePath<'_> {
    fn refuse(self, line: usize, text: impl Display) -> Failure {
        Failure::Invalid(format!("{}, line {line}: {text}", self.0))
    }

    fn warn(self, line: usize, msg: &str) -> Notice {
        self.add_to(Notice::warn(msg), line)
    }

    fn add_to(self, notice: Notice, line: usize) -> Notice {
        notice.field("file", self.0.to_owned()).field("line", line as u64)
    }
}

struct Reader<'r> {
    file: FilePath<'r>,
    config: &'r mut Config,
    notices: Vec<Notice>,
    /// Keys that etcd has removed. They are applied last, so that their replacements take precedence regardless of
    /// order.
    removed: Vec<(&'static Removed, &'r Entry)>,
    /// The flags whose values were set by this file.
    set: BTreeSet<&'static str>,
}

impl<'r> Reader<'r> {
    fn read_mapping(&mut self, block: &str, entries: &'r [Entry]) -> Result<(), Failure> {
        for (position, entry) in entries.iter().enumerate() {
            let rest = &entries[position + 1..];
            match rest.iter().rfind(|later| later.key.eq_ignore_ascii_case(&entry.key)) {
                // A later key overrides one that was merged in with YAML's `<<`. That is the purpose of merging, so
                // do not warn about a duplicate key.
                Some(_) if entry.is_merged => {}
                Some(last) => self.notices.push(
                    self.file
                        .warn(
                            entry.line,
                            "duplicate key in the configuration file; only the last occurrence is used",
                        )
                        .field("key", path_of(block, &entry.key))
                        .field("counting-line", last.line as u64),
                ),
                None => self.read_entry(block, entry)?,
            }
        }
        Ok(())
    }

    fn read_entry(&mut self, block: &str, entry: &'r Entry) -> Result<(), Failure> {
        let Entry { key, node, .. } = entry;
        let path = path_of(block, key);
        if block.is_empty() {
            self.config.given.insert(key.to_lowercase());
        }
        if setting_at(&path).is_none() && !MAPPINGS.iter().any(|known| known.eq_ignore_ascii_case(&path)) {
            self.check_unknown_backup_key(block, entry);
        }
        if node.value == Value::Null {
            // etcd 3.6 panics on some experimental keys without a value.
            let removed = removed::find(&path.to_lowercase());
            if let Some(removed) = removed.filter(|removed| removed.name.starts_with("experimental-")) {
                removed.note_removal(self.config);
            }
            return Ok(());
        }
        if let Some(setting) = setting_at(&path) {
            self.set.insert(setting.name);
            if !setting.is_retcd_only() {
                self.note_form(setting.name, &path, form_for_etcd(&setting.slot, &node.value));
            }
            return self.set(&path, setting, node);
        }
        if let Some(block) = MAPPINGS.into_iter().find(|block| block.eq_ignore_ascii_case(&path)) {
            return match &node.value {
                Value::Map(entries) => self.read_mapping(block, entries),
                other => Err(self.file.refuse(node.line, mismatch(&path, "a mapping", other))),
            };
        }
        match removed::find(&path.to_lowercase()) {
            Some(removed) => {
                self.note_removed(removed, &path, node);
                self.removed.push((removed, entry));
            }
            None if path == WITHOUT_EFFECT => {
                self.note_form(WITHOUT_EFFECT, &path, (!is_text(&node.value)).then_some(TEXT_FORM));
            }
            None => self.warn_unknown_key(block, entry),
        }
        Ok(())
    }

    /// Records that etcd needs the value at `path` in another form.
    fn note_form(&mut self, setting: &'static str, path: &str, form: Option<&str>) {
        let text = form.map(|form| form_advice(path, form));
        self.config.lenient_values.extend(text.map(|text| LenientValue::new(setting, text)));
    }

    /// Records what the releases that have a removed key need changed about its value.
    fn note_removed(&mut self, removed: &Removed, path: &str, node: &Node) {
        let value = &node.value;
        let form = match removed.successor() {
            Some(successor) => form_for_etcd(&successor.slot, value),
            None if removed.is_bool => (!is_boolean(value)).then_some(BOOLEAN_FORM),
            None if removed.is_integer() => (!is_integer(value)).then_some(INTEGER_FORM),
            None => (!is_text(value)).then_some(TEXT_FORM),
        };

        if let Some(form) = form {
            let lenient = LenientValue::of_removed(removed, form_advice(path, form), self.config);
            self.config.lenient_values.extend(lenient);
        } else if let (Value::Scalar(text, _), None) = (value, removed.successor())
            && !removed.is_bool
        {
            removed.note_value(text, self.config);
        }
    }

    /// In a file, etcd 3.5 has no default mode. It then exits if the retention has a unit, and otherwise never compacts.
    fn note_missing_compaction_mode(&mut self) {
        let compacts = !matches!(self.config.auto_compaction_retention.as_str(), "" | "0");
        if compacts && !self.set.contains("auto-compaction-mode") {
            let text = "add `auto-compaction-mode: periodic` to the configuration file".to_owned();
            let missing = LenientValue::new("auto-compaction-mode", text);
            self.config.lenient_values.push(missing.until(CompatVersion::V3_5));
        }
    }

    /// Stops uploads if an unknown key may have been meant to encrypt them.
    fn check_unknown_backup_key(&mut self, block: &str, entry: &Entry) {
        if encryption::resembles_backup_setting(entry) && !is_extension(block, entry) {
            let (file, line, key) = (self.file.0, entry.line, path_of(block, &entry.key));
            self.config.backup.refusal =
                Some(format!("{file}, line {line}: the key {key} is unknown: correct it or remove it"));
        }
    }

    fn warn_unknown_key(&mut self, block: &str, entry: &Entry) {
        let Entry { key, line, node, .. } = entry;
        if is_extension(block, entry) || key == WITHOUT_EFFECT {
            return;
        }
        let notice = self.file.warn(*line, "unknown key in the configuration file is ignored");
        let mut notice = notice.field("key", path_of(block, key));
        if let Some(character) = key.chars().find(|character| is_invisible(*character)) {
            notice = notice.field("invisible-character", format!("U+{:04X}", u32::from(character)));
        }
        self.notices.push(match (suggest_key(block, key), first_setting(&node.value)) {
            (Some(path), _) => notice.field("did-you-mean", path),
            (None, Some(first)) => notice.field("did-you-mean", format!("{first}, at the top level")),
            (None, None) => notice,
        });
    }

    fn set(&mut self, path: &str, setting: &'static Setting, node: &Node) -> Result<(), Failure> {
        let file = self.file;
        let refuse = || file.refuse(node.line, mismatch(path, &expected_type(&setting.slot), &node.value));
        if let (Value::List(items), Some(field)) = (&node.value, setting.list_field(self.config)) {
            let words: Option<Vec<String>> = items.iter().map(word).collect();
            *field = words.ok_or_else(refuse)?;
            return Ok(());
        }
        let text = flag_text(setting, &node.value).ok_or_else(refuse)?;
        if (text.is_empty() && means_nothing_when_empty(&setting.slot))
            || matches!(setting.slot, Slot::Choices(..))
        {
            return Ok(());
        }
        let explain = |reason: String| {
            let fault = format!("{path}: {reason}");
            file.refuse(node.line, with_advice(fault, advice::about(setting, &text)))
        };
        if let Some(field) = setting.urls_field(self.config) {
            // Parse the URLs here instead of with the flag parser, because etcd keeps duplicate URLs from a file and
            // the flag parser removes them. As in etcd, an invalid URL is reported as a plain line on stderr, not as
            // a log record.
            let urls = Url::parse_list(&text);
            *field = urls.map_err(|error| Failure::Plain(explain(error.to_string()).to_string()))?;
            return Ok(());
        }
        if removed::was_default(setting.name, &text) {
            self.config.lenient_values.push(LenientValue::old_default(setting.name, path));
            self.notices.push(file.add_to(removed::old_default(path, &text), node.line));
            return Ok(());
        }
        setting.set(self.config, &text).map_err(|reason| match &setting.slot {
            Slot::Gates(_) | Slot::Compat(_) | Slot::Origins(_) => explain(reason),
            slot if setting.is_number() => {
                let fault = mismatch(path, &expected_type(slot), &node.value);
                file.refuse(node.line, with_advice(fault, advice::about(setting, &text)))
            }
            _ => refuse(),
        })?;
        self.warn_short_duration(path, setting, node);
        Ok(())
    }

    fn warn_short_duration(&mut self, path: &str, setting: &Setting, node: &Node) {
        let is_bare = matches!(node.value, Value::Scalar(_, ScalarType::Integer(_)));
        let Some(duration) = setting.duration_field(self.config).filter(|_| is_bare) else { return };
        if (GoDuration::ZERO..SUSPICIOUSLY_SHORT).contains(duration) && !duration.is_zero() {
            let notice = self.file.warn(
                node.line,
                "a duration without a unit in the configuration file means nanoseconds; add a unit, as in 20s",
            );
            self.notices.push(notice.field("key", path.to_owned()).field("value", *duration));
        }
    }

    fn apply_removed(&mut self) -> Result<(), Failure> {
        for (removed, entry) in std::mem::take(&mut self.removed) {
            let Entry { line, node, .. } = entry;
            let used_as = match removed.successor() {
                Some(successor) if self.set.contains(successor.name) => {
                    self.config.lenient_values.push(LenientValue::superseded(removed, successor.name));
                    Ok(format!("--{}", successor.name))
                }
                Some(successor) => self
                    .set(removed.name, successor, node)
                    .map(|()| format!("--{}", successor.name))
                    .map_err(|failure| failure.to_string()),
                None => {
                    let text = word(node).unwrap_or_default();
                    removed.check(&text).and_then(|()| removed.apply(self.config, &text))
                }
            };
            match used_as {
                Ok(used_as) if used_as == removed::NOTHING => {}
                Ok(used_as) => {
                    self.notices.push(self.file.add_to(removed::notice(removed.name, &used_as), *line))
                }
                Err(reason) if removed.changes_the_role() => {
                    return Err(self.file.refuse(*line, format!("{}: {reason}", removed.name)));
                }
                Err(reason) => {
                    self.notices.push(self.file.add_to(removed::ignored(removed.name, reason), *line))
                }
            }
        }
        Ok(())
    }
}

/// Returns how etcd needs a value to be written, unless it is written that way.
fn form_for_etcd(slot: &Slot, value: &Value) -> Option<&'static str> {
    let (fits, form) = match slot {
        Slot::Bool(_) => (is_boolean(value), BOOLEAN_FORM),
        Slot::Duration(_) => (is_integer(value), "a number of nanoseconds"),
        Slot::Uint(_) | Slot::Uint64(_) | Slot::Uint32(_) | Slot::Int(_) | Slot::Int64(_) => {
            (is_integer(value), INTEGER_FORM)
        }
        Slot::List(_) | Slot::SortedList(_) => (
            matches!(value, Value::List(items) if items.iter().all(|item| is_text(&item.value))),
            "a list of quoted strings",
        ),
        Slot::Text(_)
        | Slot::Urls(_)
        | Slot::Origins(_)
        | Slot::Names(_)
        | Slot::Choice(..)
        | Slot::Choices(..)
        | Slot::Gates(_)
        | Slot::Compat(_) => (is_text(value), TEXT_FORM),
    };
    (!fits).then_some(form)
}

fn form_advice(path: &str, form: &str) -> String {
    format!("write {path} in the configuration file as {form}")
}

fn is_text(value: &Value) -> bool {
    matches!(value, Value::Scalar(_, ScalarType::Text) | Value::Null)
}

fn is_integer(value: &Value) -> bool {
    matches!(value, Value::Scalar(_, ScalarType::Integer(_)))
}

fn is_boolean(value: &Value) -> bool {
    matches!(value, Value::Scalar(_, ScalarType::Bool(_)))
}

fn mismatch(path: &str, expected_type: &str, value: &Value) -> String {
    format!("{path} takes {expected_type}, not {}", shown(value))
}

fn path_of(block: &str, key: &str) -> String {
    match block {
        "" => key.to_owned(),
        block => format!("{block}.{key}"),
    }
}

fn setting_at(path: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.file_key.is_some_and(|key| key.eq_ignore_ascii_case(path)))
}

/// Whether the character is invisible in an editor.
fn is_invisible(character: char) -> bool {
    matches!(character, '\u{a0}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202f}' | '\u{2060}')
}

/// Returns the first known key inside an unknown mapping.
fn first_setting(value: &Value) -> Option<&str> {
    let Value::Map(entries) = value else { return None };
    entries.iter().map(|entry| &*entry.key).find(|key| setting_at(key).is_some())
}

/// Returns the path of the key that the user probably meant. The user may have written a flag name instead of its
/// nested key, written the name of an environment variable, or misspelled the key.
fn suggest_key(block: &str, key: &str) -> Option<&'static str> {
    let key = key.strip_prefix("ETCD_").unwrap_or(key);
    if let Some(path) = flag(key).and_then(|setting| setting.file_key) {
        return Some(path);
    }
    let own = |path: &&'static str| match block {
        "" => !path.contains('.'),
        block => {
            path.strip_prefix(block).is_some_and(|rest| rest.starts_with('.') && !rest[1..].contains('.'))
        }
    };
    let paths: Vec<&'static str> =
        SETTINGS.iter().filter_map(|setting| setting.file_key).chain(MAPPINGS).filter(own).collect();
    let last = |path: &'static str| path.rsplit('.').next().unwrap_or(path);
    let name = suggest::nearest(key, paths.iter().map(|path| last(path)));
    let flags = || suggest::nearest(key, SETTINGS.iter().filter(|s| s.file_key.is_some()).map(|s| s.name));
    match name {
        Some(name) => paths.into_iter().find(|path| last(path) == name),
        None => flags().and_then(flag).and_then(|setting| setting.file_key),
    }
}

/// Converts a YAML value to the text that the flag would take. Returns `None` if the setting cannot take such a value.
fn flag_text(setting: &Setting, value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Scalar(word, scalar_type) => Some(match (&setting.slot, scalar_type) {
            (Slot::Duration(_), ScalarType::Integer(nanos)) => format!("{nanos}ns"),
            (Slot::Bool(_), _) => yaml::parse_boolean(word).map_or_else(|| word.clone(), |on| on.to_string()),
            (_, ScalarType::Integer(number)) if setting.is_number() => number.to_string(),
            _ => word.clone(),
        }),
        Value::List(items) if holds_several(setting) => {
            Some(items.iter().map(word).collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::Map(entries) if holds_pairs(setting) => {
            let pair = |entry: &Entry| Some(format!("{}={}", entry.key, word(&entry.node)?));
            Some(entries.iter().map(pair).collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::List(_) | Value::Map(_) => None,
    }
}

/// Whether an empty string in the configuration file is ignored for this type of setting, so that the default
/// applies. This is true for types for which etcd ignores an empty string, and for types for which it is not a valid
/// value.
fn means_nothing_when_empty(slot: &Slot) -> bool {
    use Slot::{Choice, Compat, Gates, List, Names, Origins, SortedList, Urls};
    matches!(
        slot,
        Urls(_) | Origins(_) | Names(_) | Gates(_) | Compat(_) | Choice(..) | List(_) | SortedList(_)
    )
}

/// Whether the flag takes a comma-separated list.
fn holds_several(setting: &Setting) -> bool {
    matches!(setting.slot, Slot::Urls(_) | Slot::Origins(_) | Slot::Names(_)) || holds_pairs(setting)
}

/// Whether the flag takes a comma-separated list of `name=value` pairs.
fn holds_pairs(setting: &Setting) -> bool {
    matches!(setting.slot, Slot::Gates(_)) || setting.name == "initial-cluster"
}

fn word(node: &Node) -> Option<String> {
    match &node.value {
        Value::Null => Some(String::new()),
        Value::Scalar(word, _) => Some(word.clone()),
        Value::List(_) | Value::Map(_) => None,
    }
}

/// Describes the values that a setting accepts, for error messages.
fn expected_type(slot: &Slot) -> String {
    match slot {
        Slot::Text(_) => "a string",
        Slot::Bool(_) => "true or false",
        Slot::Uint(_) | Slot::Uint64(_) | Slot::Uint32(_) => "a non-negative integer",
        Slot::Int(_) | Slot::Int64(_) => "an integer",
        Slot::Duration(_) => "a duration such as 10s",
        Slot::Choice(_, words) | Slot::Choices(_, words) => return words.join(" or "),
        Slot::Gates(_) => "a string such as Name=true",
        Slot::Urls(_) | Slot::Origins(_) => "comma-separated URLs",
        Slot::Names(_) | Slot::SortedList(_) | Slot::List(_) => "a list of strings",
        Slot::Compat(_) => "a version such as 3.6",
    }
    .to_owned()
}

fn shown(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::Scalar(word, _) => quote(word),
        Value::List(_) => "a list".to_owned(),
        Value::Map(_) => "a mapping".to_owned(),
    }
}
