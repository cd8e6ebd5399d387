//! How long requests are retried.

use std::time::Duration;

use http::StatusCode;
use object_store::client::HttpErrorKind;
use object_store::retry::{RetryContext, RetryFailure, RetryPolicy};
use object_store::{BackoffConfig, RetryConfig};

/// How many times the upload of one part of a multipart upload is restarted after the normal request retries are
/// exhausted.
const PART_RESTARTS: usize = 4;

/// The pause before a throttled write is repeated. Google Cloud Storage and R2 allow one write per second to a name,
/// and [`Retries::Brief`] gives up sooner.
pub(super) const THROTTLED_WRITE_PAUSE: Duration = Duration::from_millis(1100);

/// How long failed requests are retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retries {
    /// Retry for seconds. Members use this, because they report a failure and try again later.
    Brief,
    /// Retry for minutes. Command-line tools use this, because one failed request would abort a whole restore.
    Patient,
}

impl Retries {
    /// How long a response may take to begin, and how long its body may stall.
    pub fn response_timeout(self) -> Duration {
        match self {
            Self::Brief => Duration::from_secs(20),
            Self::Patient => Duration::from_secs(30),
        }
    }

    /// Returns the retry settings for `object_store`. Their `retry_timeout` must be longer than
    /// [`Self::response_timeout`], or a request that timed out would never be retried.
    pub fn config(self) -> RetryConfig {
        let (first_millis, longest_seconds, max_retries, timeout_seconds) = match self {
            Self::Brief => (50, 1, 3, 30),
            Self::Patient => (250, 15, 40, 300),
        };
        let backoff = BackoffConfig {
            init_backoff: Duration::from_millis(first_millis),
            max_backoff: Duration::from_secs(longest_seconds),
            base: 3.0,
        };
        RetryConfig { backoff, max_retries, retry_timeout: Duration::from_secs(timeout_seconds) }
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
