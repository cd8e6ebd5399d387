//! `--cautious`, which changes the defaults of the settings that turn off retcd's automatic actions.

use super::Config;
use super::load::Notice;
use super::table::{Setting, flag};

/// Each setting with its cautious value. `etcd preflight` describes what they turn off.
const VALUES: [(&str, &str); 9] = [
    ("space-recovery", "off"),
    ("self-repair", "off"),
    ("backend-checksums", "off"),
    ("scrub-interval", "0s"),
    ("fast-failover", "false"),
    ("redirect-clients", "false"),
    ("max-unsynced-bytes", "0"),
    ("memory-limit", "off"),
    ("auth-recovery", "off"),
];

fn settings() -> impl Iterator<Item = (&'static Setting, &'static str)> {
    VALUES.into_iter().map(|(name, value)| (flag(name).expect("each cautious setting is a flag"), value))
}

impl Config {
    /// With `--cautious`, gives the cautious value to each setting that was neither given nor changed.
    #[doc(hidden)]
    pub fn apply_cautious_defaults(&mut self) {
        if !self.cautious {
            return;
        }

        let defaults = Self::default();
        for (setting, value) in settings() {
            if !self.is_given(setting.name) && setting.text(self) == setting.text(&defaults) {
                setting.set(self, value).expect("each cautious value is valid");
            }
        }
    }
}

/// Returns the log record with the values that are in effect.
pub(super) fn notice(config: &Config) -> Option<Notice> {
    let add = |notice: Notice, (setting, _): (&Setting, _)| notice.field(setting.name, setting.text(config));
    config.cautious.then(|| settings().fold(Notice::info("using cautious defaults"), add))
}

#[cfg(test)]
mod tests {
    use types::CompatVersion;

    use super::*;
    use crate::{Loaded, Outcome, load, rollback};

    fn start(words: &str, variables: &[(&str, &str)], file: &str) -> Loaded {
        let words: Vec<_> = words.split_whitespace().map(str::to_owned).collect();
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let Outcome::Start(loaded) = load(&words, &variables, &|_| Ok(file.into())) else {
            panic!("{words:?}")
        };

        assert_eq!(loaded.failure, None);
        *loaded
    }

    /// Returns the settings that do not have their cautious value.
    fn active(loaded: &Loaded) -> Vec<&'static str> {
        let active = settings().filter(|(setting, value)| setting.text(&loaded.config) != *value);
        active.map(|(setting, _)| setting.name).collect()
    }

    #[test]
    fn each_source_turns_off_all_actions_and_only_the_flag_blocks_a_rollback() {
        for (loaded, rollback_changes) in [
            (start("--cautious", &[], ""), &["remove --cautious"][..]),
            (start("", &[("ETCD_CAUTIOUS", "true")], ""), &[]),
            (start("--config-file=f", &[], "cautious: true"), &[]),
        ] {
            assert_eq!(active(&loaded), [""; 0]);
            assert!(loaded.late.iter().any(|notice| notice.msg == "using cautious defaults"));

            let changes = rollback::changes_for(&loaded.config, CompatVersion::V3_5);
            assert_eq!(changes.iter().map(|change| &change.text).collect::<Vec<_>>(), rollback_changes);
        }
    }

    #[test]
    fn an_explicit_setting_outranks_it_even_with_the_default_value() {
        for (setting, _) in settings() {
            let (name, value) = (setting.name, setting.text(&Config::default()));
            for loaded in [
                start(&format!("--cautious --{name}={value}"), &[], ""),
                start(&format!("--{name}={value}"), &[("ETCD_CAUTIOUS", "true")], ""),
                start("--cautious", &[(&setting.variable(), &value)], ""),
                start("--config-file=f", &[], &format!("{name}: \"{value}\"\ncautious: true")),
            ] {
                assert_eq!(active(&loaded), [name]);
            }
        }
    }

    #[test]
    fn an_empty_value_is_not_an_explicit_setting() {
        let file = "cautious: true\nself-repair:\nspace-recovery: \"\"";
        assert_eq!(active(&start("--config-file=f", &[], file)), [""; 0]);
        assert_eq!(active(&start("--cautious", &[("ETCD_SELF_REPAIR", "")], "")), [""; 0]);
    }

    #[test]
    fn without_it_no_default_changes() {
        for words in ["", "--cautious=false"] {
            assert_eq!(active(&start(words, &[], "")).len(), VALUES.len());
        }
    }

    #[test]
    fn a_configuration_file_makes_it_ignored_with_a_warning() {
        for loaded in [
            start("--config-file=f --cautious", &[], "name: m1"),
            start("--config-file=f", &[("ETCD_CAUTIOUS", "true")], "name: m1"),
        ] {
            assert_eq!(active(&loaded).len(), VALUES.len());
            assert!(loaded.late.iter().any(|notice| notice.msg.contains("set cautious in the file")));
        }
    }

    #[test]
    fn the_help_names_every_setting() {
        let help = flag("cautious").unwrap().help;
        assert!(VALUES.iter().all(|(name, value)| help.contains(&format!("--{name}={value}"))), "{help}");
    }
}
