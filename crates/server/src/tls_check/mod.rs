//! Finds out whether a member's TLS would work after a restart.
//!
//! Established connections, the last valid key pair and removed CAs all last until then, so a wrong file shows no
//! symptom. The check loads the files again, and connects to the peers with them. It reports only what it has proved: a
//! timeout or an unreachable peer is no problem, and is listed as unchecked. It changes nothing in the running member.

mod files;
mod peers;
pub(crate) mod scheme;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use membership::Member;
use peer::net::{Dialer, Security};
use proto::retcdpb::member_report::{Tls, Validity};
use tls::CipherSuites;
use tls::expiry::Tracker;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use self::peers::Verdict;
use crate::config::Config;
use crate::config::url::Url;
use crate::tls_settings;

/// The limit of a whole check. The tools wait two seconds for a report.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1200);

pub(crate) struct TlsCheck {
    /// The settings with which the member has started.
    config: Config,
    /// Reaches peers by the transport's route, but leaves the handshake to the caller.
    dialer: Dialer,
    pub(crate) expiry: Tracker,
}

impl TlsCheck {
    pub(crate) fn new(config: &Config, dialer: impl FnOnce(Arc<dyn Security>) -> Dialer) -> Self {
        let client = tls_settings::uses_client_files(config).then_some(&config.client_tls);
        let peer = config.listen_peer_urls.iter().any(Url::is_tls).then_some(&config.peer_tls);
        // Without a certificate file, the member generates and renews its own, and ignores the other files.
        let given = client.into_iter().chain(peer).filter(|files| !files.cert_file.is_empty());
        let settings: Vec<_> =
            given.map(|files| tls_settings::new(config, files.clone(), &CipherSuites::default())).collect();

        Self {
            config: config.clone(),
            dialer: dialer(Arc::new(peers::NoHandshake)),
            expiry: Tracker::new(&settings),
        }
    }

    /// `own_urls` are the stored peer URLs at which other members reach this one.
    pub(crate) async fn run(self: Arc<Self>, own_urls: Vec<String>, peers: Vec<Member>) -> Tls {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        let check = self.clone();
        let reading = spawn_blocking(move || (files::load(&check.config, &own_urls), check.expiry.current()));
        let Ok(Ok((files::Loaded { mut report, probe }, in_use))) = timeout_at(deadline, reading).await
        else {
            let unchecked = vec![format!("its TLS files, which it could not read within {CHECK_TIMEOUT:?}")];
            return Tls { unchecked, ..Tls::default() };
        };

        if let Some(probe) = probe {
            let attempts = peers.iter().map(|peer| probe.check(peer, &self.dialer, deadline));
            for verdict in join_all(attempts).await {
                match verdict {
                    Verdict::Works => {}
                    Verdict::Unchecked(text) => report.unchecked.push(text),
                    Verdict::Fails(problem) => report.problems.push(problem),
                }
            }
        }

        report.in_use.extend(in_use.into_iter().map(|period| Validity {
            file: period.file,
            kind: period.kind.name().to_owned(),
            subject: period.subject,
            not_before: period.not_before,
            not_after: period.not_after,
        }));
        report
    }
}
