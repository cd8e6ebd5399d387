//! Finds settings that ask for encrypted backups, or may have been meant to, but have no effect.
//!
//! The member then serves, but uploads nothing: see [`Backup::refusal`](crate::Backup::refusal). Unknown `ETCD_BACKUP_*`
//! environment variables are no such settings, because users' backup scripts have their own.

use super::Config;
use super::environment::Variables;
use super::table::variable_name;
use super::yaml::{Entry, Value};

pub(super) const SETTING: &str = "backup-encrypt-to";

/// Returns why the requested keys would not be used. `config` has been read from all sources.
pub(super) fn refusal(config: &Config, variables: &Variables) -> Option<String> {
    let variable = variable_name(SETTING);
    // A byte order mark at the start of an environment file becomes part of the first variable's name.
    let has_variable =
        variables.iter().any(|(name, _)| name.trim_start_matches('\u{feff}').trim() == variable);
    let is_requested = has_variable || config.is_given(SETTING) || config.given_as_flags.contains(SETTING);
    let has_key = config.backup.encrypt_to.iter().any(|key| !key.trim().is_empty());
    let file = &config.config_file;

    if let Some(ignored) = config.ignored.iter().find(|ignored| ignored.key == Some(SETTING)) {
        let source = &ignored.source;
        Some(format!(
            "{source} is ignored with a configuration file: move its public keys to {SETTING} in {file}"
        ))
    } else if is_requested && !has_key {
        let source = match (config.is_given(SETTING), file.is_empty()) {
            (true, false) => format!("{SETTING} in {file}"),
            _ if has_variable => variable,
            _ => format!("--{SETTING}"),
        };
        Some(format!(
            "{source} is empty: set it to a public key (age1...), or remove it to store backups without encryption"
        ))
    } else {
        None
    }
}

/// Returns whether an unknown key of the configuration file may be, or contain, a misspelled backup setting.
pub(super) fn resembles_backup_setting(entry: &Entry) -> bool {
    let letters: String = entry.key.to_lowercase().chars().filter(char::is_ascii_alphabetic).collect();
    let contains_one =
        matches!(&entry.node.value, Value::Map(entries) if entries.iter().any(resembles_backup_setting));
    letters.trim_start_matches("etcd").starts_with("backup") || letters.contains("encryptto") || contains_one
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Outcome, load};

    const URL: &str = "--backup-url=/archive";
    const VARIABLE: &str = "ETCD_BACKUP_ENCRYPT_TO";

    /// Returns why a member uploads nothing, or an empty text. `file` is what its configuration file has besides the URL.
    fn refusal(words: &[&str], variables: &[(&str, &str)], file: &str) -> String {
        let words: Vec<_> = words.iter().map(ToString::to_string).collect();
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let read = |_: &Path| Ok(format!("backup-url: /archive\n{file}\n").into_bytes());
        let Outcome::Start(loaded) = load(&words, &variables, &read) else { panic!("{words:?}") };

        assert_eq!(loaded.failure, None, "the member must start");
        loaded.config.backup.refusal.unwrap_or_default()
    }

    fn with_file(file: &str) -> String {
        refusal(&["--config-file=f"], &[], file)
    }

    #[test]
    fn an_empty_key_stops_uploads_in_every_source() {
        for value in ["", " ", ",", "\"\"", "\r"] {
            assert!(refusal(&[URL], &[(VARIABLE, value)], "").starts_with("ETCD_BACKUP_ENCRYPT_TO is empty"));
            assert_ne!(refusal(&["--config-file=f"], &[(VARIABLE, value)], ""), "");
        }
        for value in ["", "[]", "\"\"", "[\"\"]", "null", "[~]", "[A]\nBackup-Encrypt-To:"] {
            let found = with_file(&format!("backup-encrypt-to: {value}"));
            assert!(found.starts_with("backup-encrypt-to in f is empty"), "{value}: {found}");
        }
        assert!(refusal(&[URL, "--backup-encrypt-to="], &[], "").starts_with("--backup-encrypt-to is empty"));
    }

    #[test]
    fn a_key_that_the_file_hides_stops_uploads() {
        for file in ["", "backup-encrypt-to: [B]"] {
            assert!(refusal(&["--config-file=f"], &[(VARIABLE, "A")], file).contains("is ignored"));
            assert!(refusal(&["--config-file=f", "--backup-encrypt-to=A"], &[], file).contains("is ignored"));
        }
    }

    #[test]
    fn a_misspelled_or_misplaced_key_stops_uploads() {
        for file in [
            "backup-encrypt: [A]",
            "backup-encrypt:",
            "backup_encrypt_to: A",
            "bakup-encrypt-to: A",
            "ETCD_BACKUP_KEY: A",
            "backup-encrypt-to: [A]\nbackup-retension: 90d",
            "backup:\n  key: A",
            "etcd:\n  backup-encrypt-to: A",
            "peer-transport-security:\n  backup-encrypt-to: A",
            "---\nbackup-encrypt-to: A",
        ] {
            assert!(with_file(file).starts_with("f, line "), "{file}");
        }
    }

    #[test]
    fn other_settings_stop_nothing() {
        assert_eq!(refusal(&[URL], &[("ETCD_BACKUP_DIR", "/scripts"), ("ETCD_BACKUP_ENCRYPT", "")], ""), "");
        assert_eq!(refusal(&[URL], &[(VARIABLE, "A")], ""), "");
        assert_eq!(refusal(&["--config-file=f"], &[(VARIABLE, "A")], "backup-encrypt-to: [A]"), "");
        for file in
            ["", "backup-keep:", "unknown: 1", "x-backup: 1", "backup-key: &k A\nbackup-encrypt-to: [*k]"]
        {
            assert_eq!(with_file(file), "", "{file}");
        }
    }
}
