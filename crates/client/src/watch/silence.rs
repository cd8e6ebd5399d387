//! How long a shared watch stream may be silent.
//!
//! A load balancer answers HTTP/2 pings itself, so they do not reveal a member that hangs behind it. A quiet stream
//! therefore sends a heartbeat request, and moves to the next member if a request is not answered.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::timeouts::Timeouts;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// It grows, because the response can be behind events that take long to arrive.
const HEARTBEAT_TIMEOUTS: Backoff = Backoff::new(Duration::from_secs(6), Duration::from_secs(600));
const CREATE_TIMEOUTS: Timeouts = Timeouts::new(Duration::from_secs(3));

/// What a stream is waiting for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// Nothing. A heartbeat is due when this limit expires.
    Idle,
    Heartbeat,
    Creation,
}

pub(super) struct SilenceLimits {
    heartbeat: Backoff,
    creation: Timeouts,
}

impl SilenceLimits {
    pub fn new() -> Self {
        Self { heartbeat: HEARTBEAT_TIMEOUTS, creation: CREATE_TIMEOUTS }
    }

    pub fn of(&self, limit: Limit) -> Duration {
        match limit {
            Limit::Idle => HEARTBEAT_INTERVAL,
            Limit::Heartbeat => self.heartbeat.current(),
            Limit::Creation => self.creation.current(),
        }
    }

    pub fn note_expired(&mut self, limit: Limit) {
        if limit == Limit::Heartbeat {
            self.heartbeat.step();
        } else {
            self.creation.advance();
        }
    }

    pub fn note_all_created(&mut self) {
        self.creation = CREATE_TIMEOUTS;
    }

    /// Records the response to a heartbeat or a progress request, which shows that no events are in transit.
    pub fn note_caught_up(&mut self) {
        self.heartbeat.reset();
    }
}
