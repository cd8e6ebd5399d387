//! Reads a member's configuration file as the member would, and names its keys.

use std::path::Path;

pub use config::ignored::keys_for;
use config::{Config, Outcome, startup};

use crate::failure::Failure;

/// Returns the settings in `bytes`. Errors name the file `path`.
pub fn parse(path: &str, bytes: &[u8]) -> Result<Config, Failure> {
    let mut config = parse_as_written(path, bytes)?;
    startup::resolve_default_host(&mut config, startup::default_host());
    Ok(config)
}

/// Like [`parse`], but without the defaults that depend on the member's name and machine.
pub fn parse_as_written(path: &str, bytes: &[u8]) -> Result<Config, Failure> {
    let words = [format!("--config-file={path}")];
    let Outcome::Start(loaded) = config::load(&words, &[], &|_: &Path| Ok(bytes.to_vec())) else {
        unreachable!("the only flag is valid")
    };
    if let Some(failure) = loaded.failure {
        return Err(Failure::error(format!("a member would not start with {path}: {failure}")));
    }
    Ok(loaded.config)
}

/// Returns the key with which the member finds its peers in place of `initial-cluster`.
pub fn discovery_key(config: &Config) -> Option<&'static str> {
    if !config.join.is_empty() {
        Some("join")
    } else if !config.discovery_srv.is_empty() {
        Some("discovery-srv")
    } else if !config.discovery.endpoints.is_empty() {
        Some("discovery-config")
    } else {
        None
    }
}

/// Formats the setting with this flag name.
pub fn text(config: &Config, name: &str) -> String {
    config::table::flag(name).expect("the name is that of a flag").text(config)
}

/// Adds a line with the file keys of the server flags that the doctor's text mentions.
pub fn with_file_keys(text: String) -> String {
    match keys_for(&text) {
        Some(keys) => format!("{text}{keys}\n"),
        None => text,
    }
}
