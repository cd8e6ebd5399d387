//! A profile from `~/.aws/config` and `~/.aws/credentials`.
//!
//! `rust-ini` 0.21 would lose credentials in files that the AWS tools accept. It takes an indented comment for the
//! start of the next key, so that this key, or the next section's header, disappears.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use super::{Credentials, access_key};
use crate::store::OpenError;
use crate::store::settings::Settings;
use crate::store::values::{Format, read_file};

/// Profile settings that select a source of credentials which only the AWS tools support.
const NEEDS_AWS_CLI: [&str; 4] = ["role_arn", "sso_session", "sso_start_url", "credential_process"];

type Entries = BTreeMap<String, String>;

pub(super) struct Profile<'a> {
    settings: &'a Settings<'a>,
    name: String,
    entries: Entries,
}

impl<'a> Profile<'a> {
    /// Loads the profile that `AWS_PROFILE` names. The default profile is loaded only if it is needed for credentials, so that
    /// a file in a home directory cannot redirect a member that is configured through its environment.
    pub fn load(settings: &'a Settings<'a>, needs_credentials: bool) -> Result<Self, OpenError> {
        let chosen = settings.first_variable(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"], Format::Text)?;
        let name = chosen.clone().unwrap_or_else(|| "default".to_owned());
        let mut entries = Entries::new();
        if chosen.is_none() && !needs_credentials {
            return Ok(Self { settings, name, entries });
        }
        let home = settings.variable("HOME", Format::Text)?;
        // The credentials file takes precedence.
        for (variable, file) in
            [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
        {
            let path = settings.variable(variable, Format::Text)?.unwrap_or_else(|| format!("~/.aws/{file}"));
            let path = match (path.strip_prefix("~/"), &home) {
                (Some(rest), Some(home)) => format!("{home}/{rest}"),
                (Some(_), None) => continue,
                (None, _) => path,
            };
            match read_file(&path) {
                Ok(text) => entries.extend(section(&text, &name)),
                Err(error) if error.kind() == ErrorKind::NotFound || !needs_credentials => {}
                Err(error) => {
                    let reason = types::os_reason(&error);
                    return Err(settings.invalid(format!(
                        "cannot read the AWS {file} file {path}: {reason}; correct {variable}, or set \
                         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                    )));
                }
            }
        }
        if chosen.is_some() && needs_credentials && entries.is_empty() {
            return Err(settings.invalid(format!(
                "AWS_PROFILE names the profile {name}, which is in neither the AWS config file nor the credentials file"
            )));
        }
        Ok(Self { settings, name, entries })
    }

    /// The validated value of a key.
    pub fn get(&self, key: &str, format: Format) -> Result<Option<String>, OpenError> {
        let Some(value) = self.entries.get(key) else { return Ok(None) };
        let invalid =
            |problem| self.settings.invalid(format!("{key} in the AWS profile {} {problem}", self.name));
        format.check(value).map_err(invalid)
    }

    pub fn credentials(&self) -> Result<Option<Credentials>, OpenError> {
        let name = &self.name;
        let id = self.get("aws_access_key_id", Format::Ascii)?;
        // Ignore the access keys of a profile that has `role_arn`, because they are meant only for assuming that role.
        let id = id.filter(|_| !self.entries.contains_key("role_arn"));
        if let (Some(id), Some(secret)) = (id, self.get("aws_secret_access_key", Format::Secret)?) {
            return Ok(Some(access_key(id, secret, self.get("aws_session_token", Format::Token)?)));
        }
        match NEEDS_AWS_CLI.iter().find(|key| self.entries.contains_key(**key)) {
            Some(key) if !self.settings.url.is_set("instance-credentials") => Err(self.settings.invalid(format!(
                "the AWS profile {name} uses {key}, which is not supported; export its credentials first: \
                 eval \"$(aws configure export-credentials --profile {name} --format env)\""
            ))),
            _ => Ok(None),
        }
    }
}

/// The entries under `[name]` or `[profile name]`, with keys in lower case.
fn section(text: &str, name: &str) -> Entries {
    let mut entries = Entries::new();
    let mut is_selected = false;
    // The indentation of the last key that had no value, such as `s3 =`. The lines that are indented further are nested
    // under that key, and are skipped.
    let mut nested_below = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let indentation = line.len() - line.trim_start().len();
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let header = header.trim();
            is_selected = header.strip_prefix("profile ").unwrap_or(header).trim().trim_matches('"') == name;
            nested_below = None;
        } else if let Some((key, value)) = line.split_once('=')
            && nested_below.is_none_or(|parent| indentation <= parent)
        {
            nested_below = value.is_empty().then_some(indentation);
            if is_selected {
                entries.insert(key.trim().to_ascii_lowercase(), without_comment(value).trim().to_owned());
            }
        }
    }
    entries
}

fn without_comment(value: &str) -> &str {
    [" #", " ;", "\t#", "\t;"]
        .iter()
        .fold(value.trim(), |value, start| value.split(start).next().unwrap_or(value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn sections_are_read_as_editors_save_them() {
        let text = "\u{feff}[default]\r\nregion=a\r\n\r\n[ profile prod ] # ours\r\n; note\r\n  AWS_Access_Key_Id = k ; old\r\n\
                    s3 =\r\n  region = nested\r\nsecret = a#b=\r\n[production]\r\nregion = c\r\n";
        let entries = |name| {
            section(text, name).iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(entries("default"), ["region=a"]);
        assert_eq!(entries("prod"), ["aws_access_key_id=k", "s3=", "secret=a#b="]);
        assert!(entries("other").is_empty());
    }

    #[test]
    fn an_indented_comment_hides_neither_a_key_nor_a_section() {
        let text = "[a]\nid = 1\n  # old\nsecret = 2\n  ; next\n[b]\nid = 3\nsecret = 4\n";
        assert_eq!(Vec::from_iter(section(text, "a").into_values()), ["1", "2"]);
        assert_eq!(Vec::from_iter(section(text, "b").into_values()), ["3", "4"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn other_sections_have_no_influence(other in "(\\[|\\]|profile |a|=| |\t|\n|#|é){0,40}") {
            let entries = section(&format!("{other}\n[wanted]\nkey = value\n[next]\n{other}"), "wanted");
            prop_assert_eq!(entries, Entries::from([("key".to_owned(), "value".to_owned())]));
        }
    }
}
