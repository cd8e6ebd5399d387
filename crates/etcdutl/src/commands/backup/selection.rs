//! The flags that select keys for `etcdutl backup history` and `etcdctl backup undo`.

use cli::text::shell_word;
use cli::{FlagSpec, Flags, Kind};
use history::{Selection, Selector};

/// In etcdctl, `--key` is the private key for TLS.
pub const EXACT_KEY: FlagSpec = FlagSpec::new("exact-key", Kind::Text, "select this key; may be repeated");
pub const PREFIX: FlagSpec =
    FlagSpec::new("prefix", Kind::Text, "select the keys with this prefix; may be repeated");
pub const KUBE_NAMESPACE: FlagSpec = FlagSpec::new(
    "kube-namespace",
    Kind::Text,
    "select this Kubernetes namespace and its objects, except Events; may be repeated",
);
pub const TIMELINE: FlagSpec =
    FlagSpec::new("timeline", Kind::Uint, "timeline of the archive; required if it has several");

pub fn selectors(flags: &Flags) -> Vec<Selector> {
    let values = |flag: FlagSpec| flags.repeated(flag.name).iter().cloned();
    let keys = values(EXACT_KEY).map(Selector::Key);
    keys.chain(values(PREFIX).map(Selector::Prefix))
        .chain(values(KUBE_NAMESPACE).map(Selector::Namespace))
        .collect()
}

pub fn timeline(flags: &Flags) -> Option<u64> {
    flags.is_given(TIMELINE.name).then(|| flags.uint(TIMELINE.name))
}

/// Formats a selection as flags for a shell.
pub fn shell_words(selection: &Selection) -> String {
    let flags =
        selection.0.iter().map(Selector::flag).map(|(flag, value)| format!("{flag} {}", shell_word(value)));
    flags.collect::<Vec<_>>().join(" ")
}
