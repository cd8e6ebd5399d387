//! Endpoint discovery through DNS SRV records, for the `--discovery-srv` flag of the gateway and the gRPC proxy.
//!
//! Unless insecure discovery is enabled, only HTTPS endpoints that accept a TCP connection are used, so the result can
//! be empty. As in etcd, discovery performs no TLS handshake. The client that later uses an endpoint verifies its
//! certificate.
//!
//! **Source**: etcd `server/etcdmain/util.go`, `client/pkg/srv`, `client/pkg/transport/tls.go`.

use std::sync::Arc;
use std::time::Duration;

use client::DiscoverError;
use dns::Srv;
use gotext::quote;
use telemetry::log;
use tokio::net::TcpStream;

/// The timeout for the test connection to each endpoint.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings for SRV discovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SrvQuery {
    /// The domain to query (`--discovery-srv`). Discovery is disabled if it is empty.
    pub domain: String,
    /// The suffix of the service name (`--discovery-srv-name`).
    pub service_name: String,
    /// Whether to use the records without validating the endpoints (`--insecure-discovery`).
    pub insecure: bool,
    /// The CA file for the discovered endpoints. Validation fails if the file cannot be loaded.
    pub ca_file: String,
}

/// A discovered endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The URL, `https://host:port` or `http://host:port`.
    pub url: String,
    /// The SRV record from which the URL was built.
    pub record: Srv,
}

/// Queries the SRV records and returns the endpoints that pass validation.
///
/// # Errors
/// Fails if the queries for both HTTPS and HTTP endpoints fail.
pub async fn discover(query: &SrvQuery) -> Result<Vec<Found>, DiscoverError> {
    if query.domain.is_empty() {
        return Ok(Vec::new());
    }
    let domain = &query.domain;
    let found = client::discover_records(domain, &query.service_name).await?;
    let found: Vec<Found> = found.into_iter().map(|(url, record)| Found { url, record }).collect();
    let urls: Vec<String> = found.iter().map(|found| found.url.clone()).collect();
    log::info!("discovered cluster from SRV", "srv-server" => domain, "endpoints" => &urls);
    if query.insecure {
        return Ok(found);
    }
    log::info!("validating discovered SRV endpoints", "srv-server" => domain, "endpoints" => &urls);
    let (good, faults) = validate(query, found).await;
    let urls: Vec<String> = good.iter().map(|found| found.url.clone()).collect();
    if faults.is_empty() {
        log::info!("using validated discovered SRV endpoints", "srv-server" => domain, "endpoints" => &urls);
    } else {
        log::warn!(
            "failed to validate discovered endpoints",
            "srv-server" => domain,
            "endpoints" => &urls,
            "error" => faults.join(",")
        );
    }
    Ok(good)
}

async fn validate(query: &SrvQuery, found: Vec<Found>) -> (Vec<Found>, Vec<String>) {
    let settings = tls::Settings { trusted_ca_file: query.ca_file.clone(), ..tls::Settings::default() };
    if let Err(error) = tls::Connector::new(&settings, &[], Arc::new(|_| {})) {
        return (Vec::new(), vec![error.to_string()]);
    }
    let (mut good, mut faults) = (Vec::new(), Vec::new());
    for found in found {
        let Some(address) = found.url.strip_prefix("https://") else {
            faults.push(format!("{} is insecure", quote(&found.url)));
            continue;
        };
        let fault =
            |reason: &str| format!("{} failed to dial (dial tcp {address}: {reason})", quote(&found.url));
        match tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => good.push(found),
            Ok(Err(error)) => faults.push(fault(&format!("connect: {}", tls::explain(&error)))),
            Err(_) => faults.push(fault("i/o timeout")),
        }
    }
    (good, faults)
}
