//! Translates a member's flags into TLS settings.

use tls::{CipherSuites, Settings, Versions};

use crate::config::url::Url;
use crate::config::{Config, TlsFiles};

pub(crate) fn new(config: &Config, files: TlsFiles, suites: &CipherSuites) -> Settings {
    Settings {
        cert_file: files.cert_file,
        key_file: files.key_file,
        client_cert_file: files.client_cert_file,
        client_key_file: files.client_key_file,
        trusted_ca_file: files.trusted_ca_file,
        client_cert_auth: files.client_cert_auth,
        crl_file: files.crl_file,
        allowed_cns: files.allowed_cns,
        allowed_hostnames: files.allowed_hostnames,
        check_client_address: !files.skip_client_san_verification,
        insecure_skip_verify: false,
        suites: suites.clone(),
        versions: Versions::from_names(&config.tls_min_version, &config.tls_max_version),
    }
}

/// The client TLS flags are ignored if no listener uses TLS, because they may be leftovers that name missing files.
pub(crate) fn uses_client_files(config: &Config) -> bool {
    let lists = [&config.listen_client_urls, &config.listen_client_http_urls, &config.listen_metrics_urls];
    lists.into_iter().flatten().any(Url::is_tls)
}
