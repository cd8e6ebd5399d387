//! The inputs for building an object storage client: the archive URL, the environment variables and the retry settings.

use std::sync::Arc;

use object_store::RetryConfig;
use object_store::client::HttpClient;
use types::ProxyRules;

use super::OpenError;
use super::dial::Access;
use super::http::Http;
use super::location::BucketUrl;
use super::retry::Retries;
use super::values::{self, Format};

/// Reads an environment variable.
pub(super) type Variable<'a> = &'a dyn Fn(&str) -> Option<String>;
/// Creates the client that sends requests over the network.
pub(super) type Connect<'a> = &'a dyn Fn(Access) -> HttpClient;

pub(super) struct Settings<'a> {
    pub url: &'a BucketUrl,
    pub variable: Variable<'a>,
    pub retries: Retries,
    pub connect: Connect<'a>,
}

impl Settings<'_> {
    /// The validated value of an environment variable, unless it is unset or empty.
    pub fn variable(&self, name: &str, format: Format) -> Result<Option<String>, OpenError> {
        let Some(value) = (self.variable)(name) else { return Ok(None) };
        format.check(&value).map_err(|problem| self.invalid(format!("{name} {problem}")))
    }

    /// The first of these environment variables that is set.
    pub fn first_variable(&self, names: &[&str], format: Format) -> Result<Option<String>, OpenError> {
        names.iter().find_map(|name| self.variable(name, format).transpose()).transpose()
    }

    /// A URL parameter, or else the first of these environment variables that is set.
    pub fn parameter_or_variable(
        &self,
        parameter: &str,
        names: &[&str],
        format: Format,
    ) -> Result<Option<String>, OpenError> {
        match self.url.get(parameter) {
            None => self.first_variable(names, format),
            value => Ok(value),
        }
    }

    /// Reads the file at `path`. `setting` is the name of the setting that holds the path, for the error message.
    pub fn read_file(&self, setting: &str, path: &str) -> Result<Vec<u8>, OpenError> {
        // The error omits the path, because users sometimes set the variable to the content of a key file instead of
        // its path.
        values::read_bytes(path).map_err(|error| {
            self.invalid(format!("cannot read the file named by {setting}: {}", types::os_reason(&error)))
        })
    }

    /// Reads a token as `object_store` does, which sends it unchanged.
    pub fn read_token(&self, setting: &str, path: &str) -> Result<String, OpenError> {
        String::from_utf8(self.read_file(setting, path)?)
            .map_err(|_| self.invalid(format!("the file named by {setting} is not UTF-8: save it as UTF-8")))
    }

    /// Creates the HTTP client. If the URL has `ca-file`, the client trusts only the CAs in that file. Otherwise it
    /// trusts the CA file `bundle` and also the system's CAs, so that a bundle that is configured for other software
    /// cannot break backups.
    pub fn transport(&self, bundle: Option<String>) -> Result<HttpClient, OpenError> {
        let trusting = |file: String| {
            let settings = tls::Settings {
                trusted_ca_file: file,
                insecure_skip_verify: self.url.is_set("insecure-skip-verify"),
                ..tls::Settings::default()
            };
            tls::Connector::new(&settings, &["http/1.1"], Arc::new(|_| {}))
                .map_err(|source| OpenError::Tls { url: self.url.shown.clone(), source })
        };
        let (tls, fallback_tls) = match (self.url.get("ca-file"), bundle) {
            (None, Some(bundle)) => (trusting(bundle)?, Some(trusting(String::new())?)),
            (file, _) => (trusting(file.unwrap_or_default())?, None),
        };
        let trimmed = |name: &str| (self.variable)(name).map(|value| values::trim(&value).to_owned());
        Ok((self.connect)(Access {
            tls,
            fallback_tls,
            proxies: ProxyRules::from_variables(trimmed),
            instance_credentials: self.url.is_set("instance-credentials"),
        }))
    }

    /// Wraps `client` in the layer that `object_store` sends its requests through.
    pub fn http(&self, client: HttpClient) -> Http {
        Http::new(client, self.retries)
    }

    pub fn retry(&self) -> RetryConfig {
        self.retries.config()
    }

    /// Validates a URL that was assembled from several settings. `made_from` names those settings for the error
    /// message.
    pub fn usable_url(&self, url: String, made_from: &str) -> Result<String, OpenError> {
        match values::is_usable_url(&url) {
            true => Ok(url),
            false => Err(self.invalid(format!("{url} is not a valid address; check {made_from}"))),
        }
    }

    pub fn invalid(&self, reason: String) -> OpenError {
        OpenError::Other { url: self.url.shown.clone(), reason }
    }

    pub fn without_credentials(&self, variables: &'static str) -> OpenError {
        OpenError::Credentials { url: self.url.shown.clone(), variables }
    }

    pub fn refused(&self, error: &object_store::Error) -> OpenError {
        self.invalid(types::error_chain(error))
    }
}
