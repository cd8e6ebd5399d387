//! The flags that select keys and a period for the `history` and `undo` commands.

use backup::Moment;
use bytes::Bytes;
use cli::text::shell_word;
use cli::{FlagSpec, Flags, Kind};
use gotext::GoDuration;
use history::{Query, Selection, Selector};

use crate::failure::Failure;

/// In etcdctl, `--key` is the private key for TLS.
pub const SINGLE_KEY: FlagSpec = FlagSpec::new("single-key", Kind::Text, "select this key; may be repeated");
pub const EXACT_KEY: FlagSpec = FlagSpec::new(
    "exact-key",
    Kind::Text,
    "like --single-key, but an undo changes the key even if it is a lock",
);
pub const PREFIX: FlagSpec =
    FlagSpec::new("prefix", Kind::Text, "select the keys with this prefix; may be repeated");
pub const KUBE_NAMESPACE: FlagSpec = FlagSpec::new(
    "kube-namespace",
    Kind::Text,
    "select this Kubernetes namespace and its objects, except Events; may be repeated",
);
pub const TIMELINE: FlagSpec =
    FlagSpec::new("timeline", Kind::Uint, "timeline of the archive (default: the newest)");
pub const ALL_KEYS: FlagSpec = FlagSpec::new("all-keys", Kind::Bool, "select all keys");
pub const SINCE: FlagSpec = FlagSpec::new(
    "since",
    Kind::Text,
    "search from this time, such as 10m (ago), 10:42 or 2026-12-20T09:42:07Z; local time if it has no zone",
);
pub const UNTIL: FlagSpec = FlagSpec::new("until", Kind::Text, "search up to this time");
pub const REVISIONS: FlagSpec = FlagSpec::new(
    "revisions",
    Kind::Text,
    "search these revisions, such as 19404 or 19404-19450; 1- searches the whole timeline",
);
pub const BY_USER: FlagSpec = FlagSpec::new("by-user", Kind::Text, "show only the changes of this etcd user");
pub const DELETES_ONLY: FlagSpec = FlagSpec::new(
    "deletes-only",
    Kind::Bool,
    "show only deletions, and requests to delete Kubernetes objects",
);

/// Reads the flags other than those of [`selectors`].
pub fn query(flags: &Flags, selectors: Vec<Selector>) -> Result<Query, Failure> {
    let given = |name: &str| flags.is_given(name).then(|| flags.text(name));

    let selection = match (flags.bool(ALL_KEYS.name), selectors.is_empty()) {
        (false, _) => Selection::new(selectors).map_err(Failure::arguments)?,
        (true, true) => Selection(vec![Selector::Prefix(Bytes::new())]),
        (true, false) => {
            return Err(Failure::arguments("--all-keys cannot be combined with another selection"));
        }
    };
    let query = Query {
        selection,
        revisions: given("revisions").map(|text| text.parse()).transpose().map_err(Failure::arguments)?,
        since: time(flags, "since")?,
        until: time(flags, "until")?,
        user: given("by-user"),
        deletes_only: flags.bool("deletes-only"),
    };

    if query.user.as_deref() == Some("") {
        return Err(Failure::arguments("--by-user must not be empty"));
    }
    if query.until.is_some() && query.since > query.until {
        return Err(Failure::arguments("--since must not be later than --until"));
    }
    Ok(query)
}

/// Reads the flag `name`, if it is given.
fn time(flags: &Flags, name: &str) -> Result<Option<Moment>, Failure> {
    let time = flags.is_given(name).then(|| moment(&flags.text(name)));
    time.transpose().map_err(|reason| Failure::arguments(format!("--{name} {reason}")))
}

/// Reads a time, or a duration before now.
fn moment(text: &str) -> Result<Moment, String> {
    match text.trim().to_lowercase().parse::<GoDuration>() {
        Ok(ago) if ago.as_nanos() > 0 => {
            Ok(Moment(super::now().0.saturating_sub(ago.to_std().as_millis() as u64)))
        }
        _ => cli::time::millis(text).map(Moment),
    }
}

/// Repeats those of these flags that were given, for a shell. Each begins with a space.
pub fn repeat(flags: &Flags, names: &[&str]) -> String {
    let values = names.iter().flat_map(|name| flags.repeated(name).iter().map(move |value| (name, value)));
    let words = values.map(|(name, value)| {
        if flags.is_bool(name) && flags.bool(name) {
            format!(" --{name}")
        } else {
            format!(" --{name}={}", shell_word(value))
        }
    });
    words.collect()
}

/// Only an undo passes [`Selector::Key`] for `exact_key`, so that no `history` prints a command that changes a lock.
pub fn selectors(flags: &Flags, exact_key: fn(Bytes) -> Selector) -> Vec<Selector> {
    let values = |flag: FlagSpec| flags.repeated(flag.name).iter().cloned();
    let keys = values(EXACT_KEY).map(exact_key).chain(values(SINGLE_KEY).map(Selector::Single));
    keys.chain(values(PREFIX).map(Selector::Prefix))
        .chain(values(KUBE_NAMESPACE).map(Selector::Namespace))
        .collect()
}

pub fn timeline(flags: &Flags) -> Option<u64> {
    flags.is_given(TIMELINE.name).then(|| flags.uint(TIMELINE.name))
}

/// Formats a selection as flags for a shell. Returns `None` if it has a zero byte, at which a shell would cut the word.
pub fn shell_words(selection: &Selection) -> Option<String> {
    if selection.has_zero_byte() { None } else { Some(covering_words(selection)) }
}

/// Like [`shell_words`], but selects a key with a zero byte by the prefix before it. Use it only for a search, or for
/// a selection that came from a command line.
pub fn covering_words(selection: &Selection) -> String {
    let mut flags = Vec::new();
    for selector in &selection.0 {
        let (flag, value) = selector.flag();
        let (flag, value) = match value.iter().position(|byte| *byte == 0) {
            Some(zero) => ("--prefix", &value[..zero]),
            None => (flag, &value[..]),
        };
        if value.is_empty() {
            return format!("--{}", ALL_KEYS.name);
        }

        flags.push(format!("{flag} {}", shell_word(value)));
    }
    flags.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_byte_is_never_printed_as_an_exact_selection() {
        for (selector, covering) in [
            (Selector::Key("/app/user\0\0\x07".into()), "--exact-key a --prefix /app/user"),
            (Selector::Prefix("/dir\0file/".into()), "--exact-key a --prefix /dir"),
            (Selector::Key("\0first".into()), "--all-keys"),
        ] {
            let selection = Selection(vec![Selector::Key("a".into()), selector]);
            assert_eq!((shell_words(&selection), &*covering_words(&selection)), (None, covering));
        }
    }
}
