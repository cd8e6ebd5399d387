//! Finds the flags and environment variables that a configuration file overrides, and translates flags into its keys.
//!
//! No text of this module contains a value, because any value may hold a secret.

use std::collections::BTreeSet;

use super::Config;
use super::environment::{self, Variables};
use super::flags;
use super::load::Notice;
use super::removed::{self, REMOVED, Removed};
use super::table::{self, SETTINGS, Section, Setting, variable_name};

/// The `ETCD_DATA_DIR` of the packaged systemd unit, which also sets `ETCD_NAME` to the host name.
const UNIT_DATA_DIR: &str = "/var/lib/etcd/default";

/// A flag or environment variable that asks for another value than the member has from its configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ignored {
    /// The flag with its dashes, or the variable.
    pub source: String,
    /// The path of the setting's key in the file, if it has one.
    pub key: Option<&'static str>,
}

impl Ignored {
    pub(super) fn notice(&self, file: &str) -> Notice {
        let remedy = match self.key {
            Some(key) => format!("remove it, or set {} in the file", describe_key(key)),
            None => "the file has no key for it".to_owned(),
        };
        Notice::warn(format!("{} is ignored with a configuration file; {remedy}", self.source))
            .field("file", file.to_owned())
    }
}

/// Compares the flags, whose values are in `from_flags`, with the settings in use.
pub(super) fn flags(given: &flags::Read, from_flags: &Config, used: &Config) -> Vec<Ignored> {
    let current = settings()
        .filter(|setting| {
            given.given.contains(setting.name) && setting.text(from_flags) != setting.text(used)
        })
        .map(|setting| (setting.name, setting));
    let former = given
        .removed
        .iter()
        .filter_map(|(removed, value)| Some((removed.name, changed_by(removed, value, used)?)));

    current
        .chain(former)
        .map(|(name, setting)| Ignored { source: format!("--{name}"), key: setting.file_key })
        .collect()
}

/// Compares the environment variables with the settings in use.
pub(super) fn variables(variables: &Variables, host_name: &str, used: &Config) -> Vec<Ignored> {
    let value_of = |name: &str| {
        let value = environment::strip_quotes(environment::get(variables, &variable_name(name))?);
        let is_unit_default = [("name", host_name), ("data-dir", UNIT_DATA_DIR)].contains(&(name, value));
        (!value.is_empty() && !is_unit_default && !removed::was_default(name, value)).then_some(value)
    };

    let current = settings()
        .filter(|setting| value_of(setting.name).is_some_and(|value| differs(setting, value, used)))
        .map(|setting| (setting.name, setting));
    let former = REMOVED
        .iter()
        .filter_map(|removed| Some((removed.name, changed_by(removed, value_of(removed.name)?, used)?)));

    current
        .chain(former)
        .map(|(name, setting)| Ignored { source: variable_name(name), key: setting.file_key })
        .collect()
}

fn settings() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|setting| setting.is_flag() && setting.section != Section::Hidden)
}

/// Compares parsed values, so that `60s` equals `1m`. An invalid value differs from every other.
fn differs(setting: &Setting, value: &str, used: &Config) -> bool {
    let mut requested = Config::default();
    setting.set(&mut requested, value).is_err() || setting.text(&requested) != setting.text(used)
}

/// Returns the current setting that a removed flag would change.
fn changed_by(removed: &Removed, value: &str, used: &Config) -> Option<&'static Setting> {
    let mut requested = Config { given: BTreeSet::new(), ..used.clone() };
    removed.apply(&mut requested, value).ok()?;
    settings().find(|setting| setting.text(&requested) != setting.text(used))
}

/// Spells out a nested key, because etcd would not understand its path as a key.
fn describe_key(path: &str) -> String {
    path.rsplit('.').collect::<Vec<_>>().join(" under ")
}

/// Returns a sentence with the file keys of the server flags that `advice` mentions, if it mentions any. The flags in a
/// command of etcdctl or etcdutl are left out.
pub fn keys_for(advice: &str) -> Option<String> {
    let clauses = advice.split(['\n', '#', '`', '"', ';']).flat_map(|part| part.split(". "));
    let words = clauses.flat_map(|clause| {
        let words = clause.split(|symbol: char| !symbol.is_ascii_alphanumeric() && symbol != '-');
        words.take_while(|word| !["etcdctl", "etcdutl"].contains(word))
    });

    let keys: BTreeSet<_> =
        words.filter_map(|word| table::flag(word.strip_prefix("--")?)?.file_key).collect();
    let keys: Vec<_> = keys.into_iter().map(describe_key).collect();
    (!keys.is_empty()).then(|| {
        format!(
            "A member with --config-file ignores flags. In that file, use these keys: {}.",
            keys.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::load::HOST_NAME_FILE;
    use crate::{Outcome, load};

    const FILE: &str = "name: m1\ndata-dir: /srv/m1\nscrub-interval: 1m\n";

    /// Returns the warnings of a start with [`FILE`] on the machine `node-1`.
    fn warnings(flags: &[&str], variables: &[(&str, &str)]) -> Vec<String> {
        let words: Vec<_> = ["--config-file=f"].iter().chain(flags).map(ToString::to_string).collect();
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let read = |path: &Path| Ok(if path == HOST_NAME_FILE { "node-1\n" } else { FILE }.into());
        let Outcome::Start(loaded) = load(&words, &variables, &read) else { panic!("{words:?}") };

        assert_eq!(loaded.failure, None);
        assert!(!format!("{:?}", loaded.late).contains("hunter2"));
        let messages = loaded.late.into_iter().map(|notice| notice.msg);
        messages.filter(|message| message.contains("is ignored with a configuration file")).collect()
    }

    #[test]
    fn each_overridden_flag_and_variable_is_named_with_its_key() {
        for (name, value, remedy) in [
            ("data-dir", "/srv/restored", "set data-dir in"),
            ("name", "m2", "set name in"),
            ("force-new-cluster", "true", "set force-new-cluster in"),
            ("client-crl-file", "ca.crl", "set CRLFile under ClientTLSInfo in"),
            ("discovery-password", "hunter2", "set password under auth under"),
            ("backup-url", "s3://key:hunter2@bucket", "set backup-url in"),
            ("experimental-compaction-batch-limit", "3", "set compaction-batch-limit in"),
            ("experimental-initial-corrupt-check", "true", "set feature-gates in"),
            ("raft-read-timeout", "9s", "no key"),
        ] {
            let flag = format!("--{name}");
            let variable = variable_name(name);
            for (source, found) in [
                (&flag, warnings(&[&format!("{flag}={value}")], &[])),
                (&variable, warnings(&[], &[(&variable, value)])),
            ] {
                let [warning] = &found[..] else { panic!("{source}: {found:?}") };
                assert!(warning.starts_with(source) && warning.contains(remedy), "{warning}");
            }
        }
    }

    #[test]
    fn an_invalid_variable_is_named_but_does_not_stop_the_member() {
        assert_eq!(warnings(&[], &[("ETCD_QUOTA_BACKEND_BYTES", "8GB")]).len(), 1);
    }

    #[test]
    fn equal_values_and_the_defaults_of_the_unit_are_not_reported() {
        let equal = [("ETCD_NAME", "\"m1\"\r"), ("ETCD_SCRUB_INTERVAL", "60s"), ("ETCD_WAL_DIR", "")];
        assert_eq!(warnings(&["--data-dir=/srv/m1", "--pre-vote"], &equal), [""; 0]);
        assert_eq!(warnings(&[], &[("ETCD_NAME", "node-1"), ("ETCD_DATA_DIR", UNIT_DATA_DIR)]), [""; 0]);

        let unit = include_str!("../../../packaging/etcd.service");
        let of_unit: Vec<_> =
            unit.lines().filter_map(|line| line.strip_prefix("Environment=ETCD_")).collect();
        assert_eq!(of_unit, ["NAME=%H", &format!("DATA_DIR={UNIT_DATA_DIR}")]);
    }

    #[test]
    fn advice_gets_the_keys_of_the_server_flags_only() {
        for (advice, keys) in [
            ("start it with --initial-cluster-state=existing", Some("initial-cluster-state.")),
            (
                "Check --data-dir, `--peer-key-file`.",
                Some("data-dir, key-file under peer-transport-security."),
            ),
            ("etcdutl check --data-dir DIR # then set --wal-dir", Some("wal-dir.")),
            ("etcdctl --cert x doctor\netcdutl snapshot restore --name m1", None),
        ] {
            let sentence = keys_for(advice);
            assert_eq!(sentence.as_deref().and_then(|text| text.split("keys: ").nth(1)), keys, "{advice}");
        }
    }
}
