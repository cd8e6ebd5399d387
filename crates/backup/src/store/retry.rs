//! How long requests are retried.

use std::time::Duration;

use backon::{Backoff, BackoffBuilder as _, ExponentialBuilder};
use http::StatusCode;
use object_store::client::HttpErrorKind;
use object_store::retry::{RetryContext, RetryFailure, RetryPolicy};
use object_store::{BackoffConfig, RetryConfig};
use tokio::time::Instant;

/// How many times the upload of one part of a multipart upload is restarted after the normal request retries are
/// exhausted.
const PART_RESTARTS: usize = 4;

/// The pause before a throttled write is repeated. Google Cloud Storage and R2 allow one write per second to a name,
/// and [`Retries::Brief`] gives up sooner.
pub(super) const THROTTLED_WRITE_PAUSE: Duration = Duration::from_millis(1100);

/// How long failed requests are retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retries {
    /// Retry for seconds. Members use this, because they report a failure and try again later.
    Brief,
    /// Retry for minutes. Command-line tools use this, because one failed request would abort a whole restore.
    Patient,
    /// Retry as often as a member, but without a pause. Tests that inject many faults use this.
    Immediate,
}

impl Retries {
    /// How long a response may take to begin, and how long its body may stall.
    pub(super) fn response_timeout(self) -> Duration {
        match self {
            Self::Brief | Self::Immediate => Duration::from_secs(20),
            Self::Patient => Duration::from_secs(30),
        }
    }

    /// Returns the retry settings for `object_store`. Their `retry_timeout` must be longer than
    /// [`Self::response_timeout`], or a request that timed out would never be retried.
    pub(super) fn config(self) -> RetryConfig {
        let (init_backoff, max_backoff, max_retries, timeout_seconds) = match self {
            Self::Brief => (Duration::from_millis(50), Duration::from_secs(1), 3, 30),
            Self::Patient => (Duration::from_millis(250), Duration::from_secs(15), 40, 300),
            // `object_store` draws its pauses from a range, which must not be empty.
            Self::Immediate => (Duration::from_micros(1), Duration::from_micros(10), 3, 30),
        };
        let backoff = BackoffConfig { init_backoff, max_backoff, base: 3.0 };
        RetryConfig { backoff, max_retries, retry_timeout: Duration::from_secs(timeout_seconds) }
    }

    /// Returns the pauses between the attempts of an operation that begins now, and that `object_store` cannot retry.
    pub(super) fn pauses(self) -> impl Backoff {
        let RetryConfig { backoff, max_retries, retry_timeout } = self.config();
        let deadline = Instant::now() + retry_timeout;
        let pauses = ExponentialBuilder::new()
            .with_min_delay(backoff.init_backoff)
            .with_max_delay(backoff.max_backoff)
            .with_factor(backoff.base as f32)
            .with_max_times(max_retries);
        pauses.build().take_while(move |_| Instant::now() <= deadline)
    }
}

/// Whether a request that got this status may succeed when it is sent again.
pub(super) fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
}

/// The error codes that come with status 400, although the request may succeed when it is sent again.
pub(super) const TRANSIENT_CODES: [&str; 6] = [
    "RequestTimeout",
    "RequestThrottled",
    "Throttling",
    "ThrottlingException",
    "KMS.ThrottlingException",
    "PriorRequestNotComplete",
];

/// The retry policy for the parts of a multipart upload. Without it, a short outage would abort a full backup and
/// discard the parts that are already uploaded.
#[derive(Debug)]
pub(super) struct PartRetries;

#[async_trait::async_trait]
impl RetryPolicy for PartRetries {
    async fn retry(&self, context: RetryContext) -> bool {
        let may_succeed = match context.failure {
            RetryFailure::Status(status) => is_transient(status),
            RetryFailure::Transport(kind) => kind != HttpErrorKind::Unknown,
            _ => false,
        };
        if !may_succeed || context.attempt > PART_RESTARTS {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(500 << context.attempt)).await;
        true
    }
}
