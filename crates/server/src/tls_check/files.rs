//! Loads the TLS files of the next start. This blocks.

use peer::PeerUrl;
use proto::retcdpb::member_report::Tls;
use tls::inspect::{self, Chain};
use tls::{CipherSuites, FileError, Settings, SetupError};

use super::peers::Probe;
use super::scheme;
use crate::config::url::Url;
use crate::config::{Config, TlsFiles, of_next_start};
use crate::tls_settings;

#[derive(Default)]
pub(super) struct Loaded {
    pub(super) report: Tls,
    pub(super) probe: Option<Probe>,
}

pub(super) fn load(running: &Config, own_urls: &[String]) -> Loaded {
    let mut loaded = Loaded::default();
    // The member reports a broken configuration file separately.
    let Some(next) = of_next_start(running) else { return loaded };

    for (side, result) in [("client", loaded.add_client(&next)), ("peer", loaded.add_peer(&next, own_urls))] {
        let Err(error) = result else { continue };
        if is_lasting(&error) {
            loaded.report.problems.push(format!("its {side} TLS files cannot be loaded: {error}"));
        } else {
            loaded.report.unchecked.push(format!("its {side} TLS files, which it cannot read now: {error}"));
        }
    }

    // If the running settings have the mismatch too, a restart is how they are corrected.
    if scheme::mismatch(running, own_urls).is_none()
        && let Some(url) = scheme::mismatch(&next, own_urls)
    {
        let file = &running.config_file;
        loaded
            .report
            .problems
            .push(format!("listen-peer-urls in {file} has another scheme than its stored peer URL {url}"));
    }
    loaded
}

impl Loaded {
    fn add_client(&mut self, config: &Config) -> Result<(), SetupError> {
        if !tls_settings::uses_client_files(config) || is_generated(&config.client_tls) {
            return Ok(());
        }
        let settings = settings(config, &config.client_tls)?;
        inspect::check_loading(&settings)?;

        self.report.client_cas = inspect::trusted_cas(&settings)?.into_iter().map(Into::into).collect();
        self.report.client_ca_file = settings.trusted_ca_file;
        Ok(())
    }

    fn add_peer(&mut self, config: &Config, own_urls: &[String]) -> Result<(), SetupError> {
        let settings = settings(config, &config.peer_tls)?;
        let listens = config.listen_peer_urls.iter().any(Url::is_tls);
        if is_generated(&config.peer_tls) || settings.is_empty() && !listens {
            return Ok(());
        }
        inspect::check_loading(&settings)?;
        if own_urls.is_empty() {
            return Ok(());
        }

        let mut doubts_server_certificate = false;
        if listens {
            let cas = inspect::trusted_cas(&settings)?;
            let chain = Chain::of_file(&settings.cert_file)?;
            doubts_server_certificate = !settings.client_cert_file.is_empty() && chain.is_unknown_to(&cas);
            self.report.problems.extend(server_problem(&chain, &settings.cert_file, own_urls));
        }

        self.probe = Some(Probe::new(settings, doubts_server_certificate)?);
        Ok(())
    }
}

/// Returns why peers would reject the certificate at every one of the member's URLs.
fn server_problem(chain: &Chain, file: &str, own_urls: &[String]) -> Option<String> {
    let problem = |url: &String| {
        let url = PeerUrl::parse(url).ok().filter(|url| url.scheme().is_secure())?;
        let error = chain.check_for_host(url.host()).err()?;
        Some(format!("its peer certificate {file} is not valid for {url}: {error}"))
    };
    own_urls.iter().map(problem).collect::<Option<Vec<_>>>()?.pop()
}

fn settings(config: &Config, files: &TlsFiles) -> Result<Settings, SetupError> {
    Ok(tls_settings::new(config, files.clone(), &CipherSuites::from_names(&config.cipher_suites)?))
}

fn is_generated(files: &TlsFiles) -> bool {
    files.auto_tls && files.cert_file.is_empty() && files.key_file.is_empty()
}

/// A shortage in this process says nothing about the next one.
fn is_lasting(error: &SetupError) -> bool {
    let SetupError::File(FileError::Read { reason, .. }) = error else { return true };
    !["too many open files", "memory"].iter().any(|shortage| reason.contains(shortage))
}
