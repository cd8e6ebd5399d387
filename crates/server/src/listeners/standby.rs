//! Answers liveness probes while a member restarts within its process to install a repaired database.
//!
//! The TCP sockets that serve HTTP stay open from one run of the member to the next. In between they speak only HTTP/1,
//! so gRPC clients fail to connect, and use another member or wait.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{Listener, Options, Protocols, Serving, Workers};
use api::http::Repairing;

use super::{Bound, address_of};
use crate::config::Config;
use crate::config::url::Url;
use crate::log;
use crate::security::Security;

/// How long a probe that has arrived gets to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A second handle to a listening socket.
pub(crate) struct Spare {
    address: String,
    plain: bool,
    secure: bool,
    is_for_metrics: bool,
    socket: TcpListener,
}

impl Spare {
    pub(super) fn of(bound: &Bound, is_for_metrics: bool) -> Option<Self> {
        let Listener::Tcp(socket) = &bound.listener else { return None };
        Some(Self {
            address: address_of(&bound.url),
            plain: bound.plain,
            secure: bound.secure,
            is_for_metrics,
            socket: socket.try_clone().ok()?,
        })
    }
}

/// Serves the spare sockets until the next run of the member takes over. The default serves none.
#[derive(Default)]
pub struct Standby {
    follows_repair: bool,
    spares: Vec<Spare>,
    for_clients: Vec<Serving>,
    for_metrics: Vec<Serving>,
    workers: Option<Arc<Workers>>,
}

impl Standby {
    /// Returns whether the next run of the member installs a repaired database.
    pub(crate) fn follows_repair(&self) -> bool {
        self.follows_repair
    }

    /// A failure is only logged, because it must not prevent the repair.
    pub(crate) fn start(config: &Config, spares: Vec<Spare>) -> Self {
        let mut standby = Self { follows_repair: true, spares, ..Self::default() };
        if let Err(error) = standby.serve(config) {
            log::warn!("cannot answer liveness probes during the restart", "error" => error.to_string());
        }
        standby
    }

    fn serve(&mut self, config: &Config) -> Result<(), Box<dyn std::error::Error>> {
        let security = Security::new(config)?;
        let workers = self.workers.insert(Arc::new(Workers::start(1, "standby")?));

        for spare in &self.spares {
            let security = if spare.secure { security.of_standby(spare.plain)? } else { None };
            let options = Options { protocols: Protocols::Http, security, ..Options::default() };
            let serving =
                api::grpc::serve(workers, Listener::Tcp(spare.socket.try_clone()?), options, Repairing)?;

            if spare.is_for_metrics { self.for_metrics.push(serving) } else { self.for_clients.push(serving) }
        }
        Ok(())
    }

    /// Takes the socket that is still bound for `url`.
    pub(super) fn take(&mut self, url: &Url) -> Option<Listener> {
        let position = self.spares.iter().position(|spare| spare.address == address_of(url))?;
        Some(Listener::Tcp(self.spares.remove(position).socket))
    }

    pub(crate) async fn leave_metrics_ports(&self) {
        leave(&self.for_metrics).await;
    }

    pub(crate) async fn leave_client_ports(&self) {
        leave(&self.for_clients).await;
    }
}

async fn leave(ports: &[Serving]) {
    futures_util::future::join_all(ports.iter().map(|port| port.shutdown(DRAIN_TIMEOUT))).await;
}
