//! Names the `ETCD_*` variables that match no setting, for a member with a configuration file. Such a member does not
//! read its environment, and `config` reports only the variables that it knows.
//!
//! No value is logged, because a misspelled variable may hold a secret.

use server::config::Config;
use server::config::table::SETTINGS;
use server::log;

/// This variable takes effect with a configuration file too.
const UNSUPPORTED_ARCH: &str = "ETCD_UNSUPPORTED_ARCH";

pub fn warn(variables: &[(String, String)], config: &Config) {
    for name in unknown(variables, config) {
        log::warn!("unrecognized environment variable is ignored; write settings in the configuration file",
            "variable-name" => name, "file" => &config.config_file);
    }
}

fn unknown<'v>(variables: &'v [(String, String)], config: &Config) -> Vec<&'v str> {
    let is_known = |name: &str| {
        name == UNSUPPORTED_ARCH
            || SETTINGS.iter().any(|setting| setting.is_flag() && setting.variable() == name)
            || config.ignored.iter().any(|ignored| ignored.source == name)
    };

    let names = variables.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name.as_str());
    names.filter(|name| name.trim_start_matches('\u{feff}').starts_with("ETCD_") && !is_known(name)).collect()
}

#[cfg(test)]
mod tests {
    use server::config::{Outcome, load};

    use super::*;

    #[test]
    fn only_variables_that_get_no_other_warning_and_match_no_setting_are_named() {
        let variables = [
            ("ETCD_DATADIR", "/restored"),
            ("ETCD_DISCOVERY_PASWORD", "secret"),
            ("\u{feff}ETCD_NAME", "m2"),
            ("ETCD_EMPTY", ""),
            ("ETCD_CONFIG_FILE", "etcd.conf.yml"),
            ("ETCD_DATA_DIR", "/var/lib/etcd/default"),
            ("ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "3"),
            ("ETCDCTL_ENDPOINTS", "m1"),
            (UNSUPPORTED_ARCH, "riscv64"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let Outcome::Start(loaded) = load(&[], &variables, &|_| Ok("name: m1".into())) else {
            panic!("the member would not start")
        };

        assert_eq!(
            unknown(&variables, &loaded.config),
            ["ETCD_DATADIR", "ETCD_DISCOVERY_PASWORD", "\u{feff}ETCD_NAME"]
        );
    }
}
