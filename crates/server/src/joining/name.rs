//! Checks the name of a new member, before it registers anywhere.

use env::real::RealDisk;
use gotext::quote;

use crate::config::Config;

/// Refuses a name that cannot be written in `--initial-cluster`. A member that has a WAL need not be listed there.
pub(crate) fn check(config: &Config) -> Result<(), String> {
    if !config.name.contains([',', '=']) || wal::exists(&RealDisk, &config.wal_path()).unwrap_or(true) {
        return Ok(());
    }

    Err(format!(
        "--name {} contains \",\" or \"=\", which are the separators of --initial-cluster: choose another name",
        quote(&config.name)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_new_member_has_no_separator() {
        let dir = tempfile::tempdir().unwrap();
        for (name, is_valid) in [("a,b", false), ("a,", false), ("zone=a", false), ("a b.c-é", true)] {
            let config = Config {
                name: name.to_owned(),
                data_dir: dir.path().display().to_string(),
                ..Config::default()
            };
            assert_eq!(check(&config).is_ok(), is_valid, "{name}");
        }
    }
}
