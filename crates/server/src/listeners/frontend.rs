//! Serves the client services and the monitoring endpoints on a member's listeners.

use std::sync::Arc;
use std::time::Duration;

use api::grpc::{Observation, Options as ListenOptions, Protocols};
use api::http::{AccessControl, Allowed, HealthCounters, HttpSide};
use api::services::EtcdService;

use super::{Bound, RESERVED_DESCRIPTORS, descriptor_limit, scrape};
use crate::config::Config;
use crate::log;
use crate::node::Node;
use crate::observe::CallObserver;
use crate::otlp::Tracer;
use crate::security::Security;
use crate::start::run_error::RunError;
use crate::start::{Running, StartError};

/// The purpose of a listener.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Client requests. The string names the kind of traffic in the server log.
    Clients(&'static str),
    /// Only metrics and health checks.
    Monitoring,
}

/// The state that all client and metrics listeners of a member share.
pub(crate) struct Frontend<'a> {
    config: &'a Config,
    running: &'a Running,
    security: &'a Security,
    member: Arc<Node>,
    counters: api::grpc::Metrics,
    observation: Observation,
    health: Arc<HealthCounters>,
}

impl<'a> Frontend<'a> {
    pub(crate) fn new(
        config: &'a Config,
        running: &'a Running,
        security: &'a Security,
        tracer: Option<Arc<Tracer>>,
    ) -> Self {
        let counters = api::grpc::Metrics::new(EtcdService::<Node>::methods());
        Self {
            config,
            running,
            security,
            member: Arc::new(running.node.clone()),
            counters: counters.timed(config.metrics == "extensive"),
            observation: CallObserver::new(config.warning_unary_request_duration.to_std(), tracer)
                .observation(),
            health: Arc::default(),
        }
    }

    fn side(&self, purpose: Purpose) -> Arc<HttpSide> {
        let config = self.config;
        let (node, calls, checks) = (self.running.node.clone(), self.counters.clone(), self.health.clone());
        let metrics = Box::new(move || scrape::metrics(&node, &calls, &checks));
        let node = self.running.node.clone();
        let debug_vars = Box::new(move || scrape::debug_vars(&node));
        let mut side = HttpSide::new(metrics, debug_vars);
        side.access = AccessControl {
            hosts: Allowed::from_list(config.host_whitelist.clone()),
            origins: Allowed::from_list(config.cors.clone()),
        };
        side.health = self.health.clone();
        side.json_gateway = config.enable_grpc_gateway;
        side.metrics_and_health_only = purpose == Purpose::Monitoring;
        // etcd also serves the debug pages at log level `debug`.
        if config.enable_pprof || log::enabled(log::Level::Debug) {
            side.debug_pages = Some(Arc::new(crate::profile::answer));
        }
        Arc::new(side)
    }

    pub(super) fn serve(
        &self,
        listeners: Vec<Bound>,
        protocols: Protocols,
        purpose: Purpose,
    ) -> Result<Vec<api::grpc::Serving>, RunError> {
        let http = self.side(purpose);
        let mut serving = Vec::new();
        for bound in listeners {
            let mut options = listen_options(self.config, protocols);
            options.observation = Some(self.observation.clone());
            options.security = match (bound.secure, purpose) {
                (false, _) => None,
                (true, Purpose::Monitoring) => self.security.of_metrics()?,
                (true, Purpose::Clients(_)) => {
                    self.security.of_clients(protocols != Protocols::Grpc, bound.plain)?
                }
            };
            let service = EtcdService::new(self.member.clone(), http.clone());
            let counters = self.counters.clone();
            let workers = &self.running.workers;
            let served = api::grpc::serve_counted(workers, bound.listener, options, service, counters);
            serving.push(served.map_err(StartError::Thread)?);
            let Purpose::Clients(traffic) = purpose else { continue };
            log::info!("ready to serve client requests");
            let address = bound.url.host();
            if bound.plain {
                log::info!(
                    "serving client traffic insecurely; this is strongly discouraged!",
                    "traffic" => traffic,
                    "address" => address
                );
            }
            if bound.secure {
                log::info!("serving client traffic securely", "traffic" => traffic, "address" => address);
            }
        }
        Ok(serving)
    }
}

fn listen_options(config: &Config, protocols: Protocols) -> ListenOptions {
    let limit = descriptor_limit().saturating_sub(RESERVED_DESCRIPTORS);
    // As in etcd, if either the keepalive interval or the keepalive timeout is 0, both are replaced by gRPC's
    // defaults of 2 hours and 20 seconds.
    let given = (config.grpc_keepalive_interval.to_std(), config.grpc_keepalive_timeout.to_std());
    let (keepalive_interval, keepalive_timeout) = match given.0.min(given.1) {
        Duration::ZERO => (Duration::from_secs(2 * 60 * 60), Duration::from_secs(20)),
        _ => given,
    };
    ListenOptions {
        max_receive_bytes: usize::try_from(config.max_request_bytes).unwrap_or(usize::MAX / 2) + 512 * 1024,
        max_concurrent_streams: config.max_concurrent_streams,
        max_connections: usize::try_from(limit).unwrap_or(usize::MAX),
        keepalive_interval,
        keepalive_timeout,
        keepalive_min_time: config.grpc_keepalive_min_time.to_std(),
        protocols,
        security: None,
        observation: None,
    }
}
