//! Reads settings from environment variables, whose names are `ETCD_` followed by the flag name.
//!
//! An empty variable is treated as unset, except by `encryption`.
//! Giving both a flag and its variable is an error, even if the variable is empty.
//! An unknown `ETCD_*` variable causes a warning.
//!
//! Environment files that were written for a shell or on Windows leave quotes, spaces and carriage returns around
//! values. These are stripped, except from the settings in `VERBATIM`: a member that already runs with such a value
//! would no longer find its data.

use std::collections::BTreeSet;

use gotext::quote;

use super::flags::IGNORED;
use super::load::{Notice, with_advice};
use super::removed::{self, REMOVED, Removed};
use super::rollback::LenientValue;
use super::table::{SETTINGS, flag, variable_name};
use super::{Config, advice, secrets, suggest};

/// Environment variables as (name, value) pairs, in the order of the process environment.
pub type Variables = [(String, String)];

/// The settings whose values are used exactly as given, without removing surrounding quotes or whitespace. Changing
/// such a value would select another directory, change the member and cluster IDs, or alter a password. `name` is
/// included because the default data directory is derived from it.
const VERBATIM: [&str; 5] = ["name", "data-dir", "wal-dir", "initial-cluster-token", "discovery-password"];

/// The results of reading the environment, other than the values stored in the configuration.
#[derive(Default)]
pub(super) struct Read {
    pub notices: Vec<Notice>,
    pub removed: Vec<(&'static Removed, String)>,
    /// The names of the flags that were set through a variable.
    pub given: BTreeSet<&'static str>,
    /// The error about the last rejected value.
    pub error: Option<String>,
    /// A variable whose flag was also given on the command line.
    pub conflict: Option<String>,
}

/// Returns the value of the first variable with this name.
pub(super) fn get<'v>(variables: &'v Variables, name: &str) -> Option<&'v str> {
    variables.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

/// Strips surrounding whitespace and one pair of quotes from a value.
pub(super) fn strip_quotes(value: &str) -> &str {
    let value = value.trim();
    let inner = ['"', '\''].into_iter().find_map(|mark| value.strip_prefix(mark)?.strip_suffix(mark));
    inner.map_or(value, str::trim)
}

/// Reads the variables of all flags that were not `given` on the command line.
pub(super) fn read(variables: &Variables, given: &BTreeSet<&'static str>, config: &mut Config) -> Read {
    let mut read = Read::default();
    let mut variables = variables.to_vec();
    if let Some(value) = get(&variables, "ETCD_VERSION").filter(|value| !value.is_empty()) {
        read.notices.push(
            Notice::warn("cannot set special environment variable")
                .field("key", "ETCD_VERSION")
                .field("value", value.to_owned()),
        );
        variables.retain(|(key, _)| key != "ETCD_VERSION");
    }
    if config.backup.url.is_empty()
        && get(&variables, "ETCD_BACKUP_URL").is_none_or(|url| strip_quotes(url).is_empty())
    {
        ignore_backup(&mut variables, &mut read);
    }
    let mut used = BTreeSet::new();
    for name in names() {
        let variable = variable_name(name);
        let Some(value) = get(&variables, &variable).filter(|value| !value.is_empty()) else { continue };
        if given.contains(name) || !used.insert(variable.clone()) {
            continue;
        }
        let written = value;
        let value = read.clean_value(name, &variable, written);
        if value != written && !flag(name).is_some_and(|setting| setting.is_retcd_only()) {
            let text = format!("remove the quotes or whitespace around the value of {variable}");
            config.lenient_values.push(LenientValue::new(name, text));
        }
        if value.is_empty() {
            continue;
        }
        match apply_variable(name, value, config, &mut read) {
            Ok(false) => {}
            Ok(true) => {
                let shown = secrets::shown(&variable, value).to_owned();
                read.notices.push(
                    Notice::info("recognized and used environment variable")
                        .field("variable-name", variable)
                        .field("variable-value", shown),
                );
            }
            Err(reason) => {
                let error = format!("invalid value {} for {variable}: {reason}", quote(value));
                read.error =
                    Some(with_advice(error, flag(name).and_then(|setting| advice::about(setting, value))));
            }
        }
    }
    check_unused_variables(&variables, &used, given, &mut read);
    read
}

/// Removes the `ETCD_BACKUP_*` variables from the list, with a warning for each. This is called if no backup URL is
/// set.
///
/// Upstream etcd has no settings with these names, so users' backup scripts often use them for their own purposes.
/// The member must not interpret those values.
fn ignore_backup(variables: &mut Vec<(String, String)>, read: &mut Read) {
    let is_backup = |(key, _): &mut (String, String)| key.starts_with("ETCD_BACKUP_");
    for (key, _) in variables.extract_if(.., is_backup) {
        let notice = Notice::warn("environment variable is ignored because --backup-url is not set");
        let meant = suggest::nearest(&key["ETCD_".len()..], names().into_iter()).map(variable_name);
        let notice = notice.field("variable-name", key.clone());
        read.notices.push(match meant.filter(|meant| *meant != key) {
            Some(meant) => notice.field("did-you-mean", meant),
            None => notice,
        });
    }
}

/// Returns the sorted names of all current, ignored and removed flags.
fn names() -> Vec<&'static str> {
    let flags = SETTINGS.iter().filter(|setting| setting.is_flag()).map(|setting| setting.name);
    let mut names: Vec<_> = flags.chain(IGNORED).chain(REMOVED.iter().map(|removed| removed.name)).collect();
    names.sort_unstable();
    names
}

impl Read {
    /// Returns the value to use. Adds a warning if it is surrounded by quotes or whitespace.
    fn clean_value<'v>(&mut self, name: &str, variable: &str, value: &'v str) -> &'v str {
        let stripped = strip_quotes(value);
        if stripped == value {
            return value;
        }
        let is_verbatim = VERBATIM.contains(&name);
        let msg = match is_verbatim {
            true => {
                "quotes or whitespace around the environment variable's value are kept as part of the value"
            }
            false => "quotes or whitespace around the environment variable's value are removed",
        };
        self.notices.push(Notice::warn(msg).field("variable-name", variable.to_owned()));
        if is_verbatim { value } else { stripped }
    }
}

/// Applies the value of one variable. Returns `false` if the value is ignored.
fn apply_variable(
    name: &'static str,
    value: &str,
    config: &mut Config,
    read: &mut Read,
) -> Result<bool, String> {
    if let Some(setting) = flag(name) {
        if removed::was_default(name, value) {
            config.lenient_values.push(LenientValue::old_default(name, &variable_name(name)));
            read.notices.push(removed::old_default(&variable_name(name), value));
            return Ok(false);
        }
        setting.set(config, value)?;
        read.given.insert(name);
    } else if let Some(removed) = removed::find(name) {
        removed.note_value(value, config);
        match removed.check(value) {
            Err(reason) if !removed.changes_the_role() => {
                read.notices.push(removed::ignored(&variable_name(name), reason));
                return Ok(false);
            }
            result => {
                result?;
                read.given.insert(name);
                read.removed.push((removed, value.to_owned()));
            }
        }
    }
    Ok(true)
}

fn check_unused_variables(
    variables: &Variables,
    used: &BTreeSet<String>,
    given: &BTreeSet<&'static str>,
    read: &mut Read,
) {
    let shadowed: BTreeSet<String> = given.iter().map(|name| variable_name(name)).collect();
    for (key, value) in variables {
        if used.contains(key) {
            continue;
        }
        if shadowed.contains(key) {
            read.conflict = Some(key.clone());
            return;
        }
        // A byte order mark at the start of an environment file becomes part of the first variable's name.
        if let Some(name) = key.trim_start_matches('\u{feff}').strip_prefix("ETCD_") {
            let notice = Notice::warn("unrecognized environment variable")
                .field("environment-variable", format!("{key}={}", secrets::shown(key, value)));
            read.notices.push(match suggest::nearest(name, names().into_iter()) {
                Some(name) if !value.is_empty() => notice.field("did-you-mean", variable_name(name)),
                _ => notice,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(variables: &[(&str, &str)]) -> (Config, Read) {
        let variables: Vec<_> =
            variables.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let mut config = Config::default();
        let read = read(&variables, &BTreeSet::new(), &mut config);
        (config, read)
    }

    #[test]
    fn quotes_and_whitespace_are_stripped() {
        let (config, read) = with(&[
            ("ETCD_NAME", "m1\r"),
            ("ETCD_HEARTBEAT_INTERVAL", " 250 "),
            ("ETCD_ELECTION_TIMEOUT", "\"5000\""),
            ("ETCD_ENABLE_PPROF", "'true'\r"),
            ("ETCD_LISTEN_CLIENT_URLS", "\"http://127.0.0.1:5\""),
            ("ETCD_PRE_VOTE", "\"\""),
            ("ETCD_DATA_DIR", "/data\r"),
        ]);
        assert_eq!(read.error, None);
        assert_eq!((config.name.as_str(), config.data_dir.as_str()), ("m1\r", "/data\r"));
        assert_eq!((config.heartbeat_interval_millis, config.election_timeout_millis), (250, 5000));
        assert!(config.enable_pprof && config.pre_vote);
        assert_eq!(config.listen_client_urls[0].as_str(), "http://127.0.0.1:5");
        assert_eq!(
            read.notices.iter().filter(|notice| notice.msg.starts_with("quotes or whitespace")).count(),
            7
        );
    }

    #[test]
    fn backup_variables_need_a_backup_url() {
        for variable in
            [("ETCD_BACKUP_INTERVAL", "60"), ("ETCD_BACKUP_SPOOL_BYTES", "1 GB"), ("ETCD_BACKUP_KEEP", "7")]
        {
            for url in [None, Some(("ETCD_BACKUP_URL", "\"\""))] {
                let (config, read) = with(&[variable].into_iter().chain(url).collect::<Vec<_>>());
                assert_eq!((read.error, config.backup), (None, Config::default().backup));
                assert!(read.notices[0].msg.contains("--backup-url is not set"));
            }
            let (config, read) = with(&[variable, ("ETCD_BACKUP_URL", "/archive")]);
            assert!(read.error.is_some_and(|error| error.contains(variable.0)) || config.backup.keep == "7");
        }
    }

    #[test]
    fn removed_settings_do_not_prevent_startup() {
        for (key, value) in [
            ("ETCD_ENABLE_V2", "true"),
            ("ETCD_DEBUG", "\"\""),
            ("ETCD_DEBUG", "maybe"),
            ("ETCD_DISCOVERY", "http://127.0.0.1:1/x"),
            ("ETCD_PROXY", "off"),
            ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "often"),
            ("ETCD_DISCOVERY_FALLBACK", "proxy"),
            ("ETCD_LOGGER", "capnslog"),
            ("ETCD_V2_DEPRECATION", "not-yet"),
            ("\u{feff}ETCD_NAME", "m1"),
        ] {
            let (_, read) = with(&[(key, value)]);
            assert_eq!(read.error, None, "{key}={value}");
            let has_warning = read.notices.iter().any(|notice| notice.level == telemetry::log::Level::Warn);
            assert!(has_warning || !read.removed.is_empty(), "{key}={value}");
        }
        assert!(with(&[("ETCD_PROXY", "on")]).1.error.is_some_and(|error| error.contains("etcd gateway")));
    }
}
