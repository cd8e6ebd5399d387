//! Detects that a peer's process is gone, so that a dead leader can be replaced without waiting for a timeout.
//!
//! When a process ends on a machine that keeps running, the kernel closes its connections and refuses new ones. A peer
//! is reported down when both are observed:
//! - All streams with the peer have ended, in both directions.
//! - Each of the peer's URLs refused the latest connection attempt.
//!
//! A reset connection, a timeout, a failed TLS handshake or an HTTP error is not evidence. Neither is a refusal by an
//! HTTP proxy. The detector opens no connections: it uses the attempts of the stream readers. It reports each outage
//! once, and only after the messages of the ended streams have been delivered.

use std::sync::Arc;

use parking_lot::Mutex;
use types::MemberId;

use crate::context::Shared;
use crate::url::{PeerUrl, UrlPicker};

/// What has been observed about one peer.
#[derive(Default)]
struct Evidence {
    open_streams: usize,
    /// Whether a stream has been opened since the last report.
    was_up: bool,
    /// The URLs that refused the latest attempt, since the last stream was opened.
    refused: Vec<PeerUrl>,
    /// Whether the peer has been found down since the last stream was opened. Later timeouts do not change that,
    /// because the address of a stopped process often disappears too.
    was_down: bool,
}

impl Evidence {
    fn stream_opened(&mut self) {
        *self = Self { open_streams: self.open_streams + 1, was_up: true, ..Self::default() };
    }

    fn dial_failed(&mut self, url: &PeerUrl, is_refused: bool) {
        self.refused.retain(|refused| refused != url);
        self.refused.extend(is_refused.then(|| url.clone()));
    }

    /// Returns whether a peer with these URLs must be reported down now.
    fn take_report(&mut self, urls: &[PeerUrl]) -> bool {
        let is_down = self.open_streams == 0 && urls.iter().all(|url| self.refused.contains(url));
        self.was_down |= is_down;
        is_down && std::mem::take(&mut self.was_up)
    }
}

/// Collects the evidence about one peer, and calls [`crate::Handler::report_down`].
pub(crate) struct DownDetector {
    peer: MemberId,
    shared: Arc<Shared>,
    picker: Arc<UrlPicker>,
    evidence: Mutex<Evidence>,
}

/// Counts a stream as open until it is dropped.
pub(crate) struct OpenStream(Arc<DownDetector>);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.observe(|evidence| evidence.open_streams -= 1);
    }
}

impl DownDetector {
    pub(crate) fn new(peer: MemberId, shared: Arc<Shared>, picker: Arc<UrlPicker>) -> Arc<Self> {
        Arc::new(Self { peer, shared, picker, evidence: Mutex::default() })
    }

    /// Records that a stream to or from the peer has been established.
    pub(crate) fn stream_opened(self: &Arc<Self>) -> OpenStream {
        self.evidence.lock().stream_opened();
        OpenStream(self.clone())
    }

    /// Records a failed attempt to open a stream. `is_refused` says whether the TCP connection was refused.
    pub(crate) fn dial_failed(&self, url: &PeerUrl, is_refused: bool) {
        let is_refused_by_peer = is_refused && self.shared.config.dialer.is_direct(url);
        self.observe(|evidence| evidence.dial_failed(url, is_refused_by_peer));
    }

    /// Returns whether the peer's process was gone, and the peer has not been reached since.
    pub(crate) fn was_down(&self) -> bool {
        self.evidence.lock().was_down
    }

    fn observe(&self, record: impl FnOnce(&mut Evidence)) {
        let urls = self.picker.all();
        let mut evidence = self.evidence.lock();
        record(&mut evidence);
        if evidence.take_report(&urls) {
            drop(evidence);
            self.shared.handler().report_down(self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls() -> [PeerUrl; 2] {
        ["http://127.0.0.1:1", "http://127.0.0.1:2"].map(|url| PeerUrl::parse(url).unwrap())
    }

    #[test]
    fn a_report_needs_closed_streams_and_a_refusal_from_every_url() {
        let (mut evidence, urls) = (Evidence::default(), urls());
        evidence.stream_opened();
        urls.iter().for_each(|url| evidence.dial_failed(url, true));
        assert!(!evidence.take_report(&urls), "a stream is open");
        evidence.dial_failed(&urls[1], false);
        evidence.open_streams -= 1;
        assert!(!evidence.take_report(&urls), "one URL failed for another reason");
        evidence.dial_failed(&urls[1], true);
        assert!(evidence.take_report(&urls));
        assert!(!evidence.take_report(&urls), "an outage is reported once");
    }

    #[test]
    fn refusals_from_before_the_peer_was_up_do_not_count() {
        let (mut evidence, urls) = (Evidence::default(), urls());
        urls.iter().for_each(|url| evidence.dial_failed(url, true));
        assert!(!evidence.take_report(&urls), "the peer has not started yet");
        evidence.stream_opened();
        evidence.open_streams -= 1;
        assert!(!evidence.take_report(&urls), "the connection was only reset");
    }
}
