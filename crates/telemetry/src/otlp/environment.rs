//! Reads the span export settings from the `OTEL_*` environment variables. An explicitly set flag takes precedence.
//!
//! In etcd, the defaults of `--distributed-tracing-address` and the related flags override the environment variables
//! for the endpoint, service name and sampler. In retcd, those variables apply unless the flag is set.
//!
//! **Source**: the variable names and formats of the OpenTelemetry SDK for Go, 1.43.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use super::Tracing;
use crate::log;

/// The default port of an OTLP collector without TLS.
const PLAIN_PORT: u16 = 4317;
const HTTPS_PORT: u16 = 443;

/// The export settings that come only from environment variables and have no flag.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Environment {
    /// The headers sent with every batch. Names are lowercase.
    pub(super) headers: Vec<(String, String)>,
    /// The resource attributes other than the service name and instance ID.
    pub(super) attributes: Vec<(String, String)>,
    /// The TLS settings, if the collector's endpoint uses HTTPS.
    pub(super) tls: Option<tls::Settings>,
    /// Whether the caller's sampling decision is ignored.
    pub(super) ignores_parents: bool,
}

/// Looks up one environment variable. An empty value is treated as unset.
type Lookup<'l> = &'l dyn Fn(&str) -> Option<String>;

impl Environment {
    /// Reads the `OTEL_*` environment variables. If a variable corresponds to a flag that was not given, its value is
    /// written to `config`. The settings that have no corresponding flag are returned.
    pub fn read(config: &mut Tracing, is_given: impl Fn(&str) -> bool, get: Lookup<'_>) -> Self {
        let get =
            |name: &str| get(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        // The trace-specific variable takes precedence over the general one.
        let of_traces = |name: &str| {
            get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
                .or_else(|| get(&format!("OTEL_EXPORTER_OTLP_{name}")))
        };
        let mut found = Self::default();
        let mut attributes = get("OTEL_RESOURCE_ATTRIBUTES").map(|text| pairs(&text)).unwrap_or_default();
        let mut take = |name: &str| {
            let position = attributes.iter().position(|(key, _)| key == name)?;
            Some(attributes.remove(position).1)
        };
        let (named, instance) = (take("service.name"), take("service.instance.id"));
        found.attributes = attributes;
        if let Some(name) =
            get("OTEL_SERVICE_NAME").or(named).filter(|_| !is_given("distributed-tracing-service-name"))
        {
            config.service_name = name;
        }
        if config.instance_id.is_empty() {
            config.instance_id = instance.unwrap_or_default();
        }
        let is_header =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        found.headers = of_traces("HEADERS").map(|text| pairs(&text)).unwrap_or_default();
        found.headers.retain(|(name, _)| !name.is_empty() && is_header(name));
        found.headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
        if let Some(endpoint) = of_traces("ENDPOINT").filter(|_| !is_given("distributed-tracing-address")) {
            let (scheme, rest) = endpoint.split_once("://").unwrap_or(("http", &endpoint));
            let host = rest.split('/').next().unwrap_or_default();
            let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
            let is_https = scheme.eq_ignore_ascii_case("https");
            let port = if is_https { HTTPS_PORT } else { PLAIN_PORT };
            config.address = if has_port { host.to_owned() } else { format!("{host}:{port}") };
            let file = |name| of_traces(name).unwrap_or_default();
            found.tls = is_https.then(|| tls::Settings {
                trusted_ca_file: file("CERTIFICATE"),
                cert_file: file("CLIENT_CERTIFICATE"),
                key_file: file("CLIENT_KEY"),
                ..tls::Settings::default()
            });
        }
        if let Some(sampler) =
            get("OTEL_TRACES_SAMPLER").filter(|_| !is_given("distributed-tracing-sampling-rate"))
        {
            found.sample(config, &sampler.to_lowercase(), get("OTEL_TRACES_SAMPLER_ARG"));
        }
        found
    }

    fn sample(&mut self, config: &mut Tracing, sampler: &str, share: Option<String>) {
        let (root, follows) = match sampler.strip_prefix("parentbased_") {
            Some(root) => (root, true),
            None => (sampler, false),
        };
        let share = match root {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => match share.map(|share| share.parse::<f64>()) {
                None => 1.0,
                Some(Ok(share)) if (0.0..=1.0).contains(&share) => share,
                Some(_) => {
                    log::warn!(
                        "OTEL_TRACES_SAMPLER_ARG is not a number between 0 and 1; using a sampling ratio of 1"
                    );
                    1.0
                }
            },
            _ => {
                log::warn!("ignoring an unknown OTEL_TRACES_SAMPLER value", "sampler" => sampler);
                return;
            }
        };
        config.sampling_rate_per_million = (share * 1e6).round() as i64;
        self.ignores_parents = !follows;
    }
}

/// Parses a `name=value,…` list with percent-encoded values.
fn pairs(text: &str) -> Vec<(String, String)> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        Some((name.trim().to_owned(), unescaped(value.trim())))
    };
    text.split(',').filter_map(pair).collect()
}

/// Decodes percent-encoding. Invalid escapes are kept. If the result is not valid UTF-8, the input is returned
/// unchanged.
fn unescaped(text: &str) -> String {
    percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), Cow::into_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)], given: &[&str]) -> (Tracing, Environment) {
        let mut config = Tracing::default();
        let get =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        let found = Environment::read(&mut config, |flag| given.contains(&flag), &get);
        (config, found)
    }

    #[test]
    fn variables_fill_in_for_flags() {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:5/"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "Api-Key=a%20b%+5, x-team=t,broken"),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=from-attributes,deployment.environment=prod"),
            ("OTEL_SERVICE_NAME", "store"),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
        ];
        let (config, found) = read(&variables, &[]);
        assert_eq!((config.address.as_str(), config.service_name.as_str()), ("collector:5", "store"));
        assert_eq!((config.sampling_rate_per_million, found.ignores_parents), (250_000, false));
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(found.headers, [pair("api-key", "a b%+5"), pair("x-team", "t")]);
        assert_eq!(found.attributes, [pair("deployment.environment", "prod")]);
        let flags = [
            "distributed-tracing-address",
            "distributed-tracing-service-name",
            "distributed-tracing-sampling-rate",
        ];
        assert_eq!(read(&variables, &flags).0, Tracing::default());
    }

    #[test]
    fn trace_variables_take_precedence_and_https_enables_tls() {
        let (config, found) = read(
            &[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:5"),
                ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "HTTPS://traces"),
                ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/ca.pem"),
                ("OTEL_TRACES_SAMPLER", "always_on"),
            ],
            &[],
        );
        assert_eq!(config.address, "traces:443");
        assert_eq!(found.tls.map(|tls| tls.trusted_ca_file).as_deref(), Some("/ca.pem"));
        assert_eq!((config.sampling_rate_per_million, found.ignores_parents), (1_000_000, true));
        assert_eq!(read(&[("OTEL_TRACES_SAMPLER", "sometimes")], &[]).0, Tracing::default());
    }

    #[test]
    fn the_default_port_depends_on_the_scheme() {
        for (endpoint, address) in [
            ("https://collector/v1/traces", "collector:443"),
            ("https://[::1]", "[::1]:443"),
            ("https://collector:4317", "collector:4317"),
            ("http://collector", "collector:4317"),
            ("collector", "collector:4317"),
        ] {
            assert_eq!(read(&[("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint)], &[]).0.address, address);
        }
    }
}
