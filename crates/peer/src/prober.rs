//! Probes that measure the round-trip time to a peer and detect clock drift.
//!
//! As in etcd, each peer has two probers, one for each kind of connection. With the default read timeout, each sends a
//! probe every 4 s. The results are first reported after 5 s, and then every 30 s while the peer is healthy. Each
//! report adds one sample to the round-trip histogram.
//!
//! Unlike in etcd, one more probe is sent as soon as a new peer is connected, because the backup waits for its clock.
//!
//! **Source**: etcd `server/etcdserver/api/rafthttp/probing_status.go`, module `probing`.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use jiff::Timestamp;
use telemetry::log::Field;
use types::MemberId;

use crate::context::Shared;
use crate::identity::bare_request;
use crate::link::{Link, LinkError, LinkLimits, full, read_body};
use crate::metrics::PeerMetrics;
use crate::status::{PeerClock, PeerStatus};
use crate::url::{PeerUrl, UrlPicker};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

/// The HTTP path at which a member responds to probes.
pub(crate) const PATH: &str = "/raft/probing";
/// The name of the prober for streams and the pipeline.
pub(crate) const RAFT_MESSAGES: &str = "ROUND_TRIPPER_RAFT_MESSAGE";
/// The name of the prober for snapshots.
pub(crate) const SNAPSHOTS: &str = "ROUND_TRIPPER_SNAPSHOT";

const HEALTHY_REPORT_INTERVAL: Duration = Duration::from_secs(30);
const UNHEALTHY_REPORT_INTERVAL: Duration = Duration::from_secs(5);
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(1);
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size limit for a response body.
const MAX_RESPONSE_BYTES: usize = 4096;

/// Returns the body of a response to a probe.
pub(crate) fn response_body() -> String {
    format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", Timestamp::now())
}

/// The reason why a probe failed.
#[derive(Clone, Debug, thiserror::Error)]
enum ProbeError {
    #[error("{0}")]
    Link(Arc<LinkError>),
    #[error("got unexpected HTTP status code {status} from {url}")]
    Status { status: StatusCode, url: String },
    #[error("the response is not a valid etcd probe response")]
    InvalidResponse,
}

impl From<LinkError> for ProbeError {
    fn from(error: LinkError) -> Self {
        Self::Link(Arc::new(error))
    }
}

/// The accumulated results of the probes.
#[derive(Default)]
struct ProbeResults {
    /// A moving average that gives the newest sample a weight of 1/8.
    round_trip: Duration,
    clock_difference: Duration,
    healthy: bool,
    error: Option<ProbeError>,
}

impl ProbeResults {
    fn record(&mut self, took: Duration, their_now: Timestamp) {
        let last = if self.round_trip.is_zero() { took } else { self.round_trip };
        self.round_trip = (last * 7 + took) / 8;
        let behind = Timestamp::now().duration_since(their_now).as_nanos();
        let expected = i128::try_from(self.round_trip.as_nanos() / 2).unwrap_or_default();
        // Drift is reported whether the peer's clock is ahead or behind.
        let difference = u64::try_from((behind - expected).unsigned_abs()).unwrap_or(u64::MAX);
        self.clock_difference = Duration::from_nanos(difference);
        self.healthy = true;
        self.error = None;
    }

    fn record_failure(&mut self, error: ProbeError) {
        self.healthy = false;
        self.error = Some(error);
    }
}

/// A task that probes one peer until it is dropped.
pub(crate) struct Prober {
    pub(crate) name: &'static str,
    pub(crate) peer: MemberId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) picker: Arc<UrlPicker>,
    pub(crate) metrics: Arc<PeerMetrics>,
    pub(crate) status: Arc<PeerStatus>,
}

impl Prober {
    pub(crate) async fn run(self) {
        let limits =
            LinkLimits { write: self.shared.config.write_timeout, response: self.shared.config.read_timeout };
        let mut link = Link::new(self.shared.config.dialer.clone(), limits);
        // The peer closes a connection that is idle for the read timeout. Probe one second sooner than that, so that
        // the connection stays open.
        let period = self.shared.config.read_timeout.saturating_sub(Duration::from_secs(1));
        let period = period.max(Duration::from_millis(100));
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut results = ProbeResults::default();
        let mut next_report = Box::pin(sleep(UNHEALTHY_REPORT_INTERVAL));

        if self.name == RAFT_MESSAGES && timeout(period, self.connected()).await.is_ok() {
            self.probe(&mut link, &mut results).await;
        }

        loop {
            tokio::select! {
                _ = ticks.tick() => self.probe(&mut link, &mut results).await,
                () = &mut next_report => {
                    let pause = self.report(&results);
                    next_report.as_mut().reset(Instant::now() + pause);
                }
            }
        }
    }

    async fn connected(&self) {
        while !self.status.is_active() {
            sleep(CONNECTION_POLL_INTERVAL).await;
        }
    }

    async fn probe(&self, link: &mut Link, results: &mut ProbeResults) {
        let url = self.picker.pick();
        let started = Instant::now();
        match self.send_probe(link, &url).await {
            Ok(time) => {
                results.record(started.elapsed(), time);
                self.status.set_clock(PeerClock {
                    time,
                    sent: started.into_std(),
                    received: Instant::now().into_std(),
                });
            }
            Err(error) => {
                link.close();
                results.record_failure(error);
            }
        }
    }

    async fn send_probe(&self, link: &mut Link, url: &PeerUrl) -> Result<Timestamp, ProbeError> {
        let request = || {
            bare_request(Method::GET, url, PATH)
                .body(full(""))
                .expect("the URL and headers were validated earlier")
        };
        let response = link.send(url, request).await?;
        let status = response.status();
        let read_timeout = self.shared.config.read_timeout;
        let body = read_body(response.into_body(), MAX_RESPONSE_BYTES, read_timeout, url).await?;
        if status != StatusCode::OK {
            return Err(ProbeError::Status { status, url: format!("{url}{PATH}") });
        }
        parse_response(&body).ok_or(ProbeError::InvalidResponse)
    }

    /// Logs any problems and records the round-trip time. Returns the delay until the next report.
    fn report(&self, results: &ProbeResults) -> Duration {
        if !results.healthy {
            self.shared.log().warn("prober detected unhealthy status", &self.fields(results));
        }
        if results.clock_difference > MAX_CLOCK_DIFFERENCE {
            let mut fields = self.fields(results);
            fields.insert(2, ("clock-drift", results.clock_difference.into()));
            self.shared.log().warn("prober found high clock drift", &fields);
        }
        self.metrics.round_trip.observe(results.round_trip);
        if results.healthy { HEALTHY_REPORT_INTERVAL } else { UNHEALTHY_REPORT_INTERVAL }
    }

    fn fields(&self, results: &ProbeResults) -> Vec<Field<'static>> {
        let mut fields = vec![
            ("round-tripper-name", self.name.into()),
            ("remote-peer-id", self.peer.into()),
            ("rtt", results.round_trip.into()),
        ];
        if let Some(error) = &results.error {
            fields.push(("error", error.to_string().into()));
        }
        fields
    }
}

/// Parses a probe response and returns the peer's time from it.
fn parse_response(body: &[u8]) -> Option<Timestamp> {
    let answer: serde_json::Value = serde_json::from_slice(body).ok()?;
    if answer.get("OK")?.as_bool() != Some(true) {
        return None;
    }
    answer.get("Now")?.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_responses_of_retcd_and_etcd_are_parsed() {
        assert!(parse_response(response_body().as_bytes()).is_some());
        let with_zone = br#"{"OK":true,"Now":"2026-11-21T08:38:39.123456789+01:00"}"#;
        assert_eq!(parse_response(with_zone), "2026-11-21T07:38:39.123456789Z".parse().ok());
        assert_eq!(parse_response(br#"{"OK":false,"Now":"2026-11-21T07:38:39Z"}"#), None);
        assert_eq!(parse_response(b"<html>"), None);
    }

    #[test]
    fn clocks_are_compared_in_both_directions() {
        let mut results = ProbeResults::default();
        let now = Timestamp::now();
        results.record(Duration::from_millis(8), now);
        assert!(results.healthy && results.clock_difference < MAX_CLOCK_DIFFERENCE);
        assert_eq!(results.round_trip, Duration::from_millis(8));
        results.record(Duration::from_millis(16), now + jiff::SignedDuration::from_secs(5));
        assert_eq!(results.round_trip, Duration::from_millis(9));
        assert!(results.clock_difference > Duration::from_secs(4));
        results.record_failure(ProbeError::InvalidResponse);
        assert!(!results.healthy);
    }
}
