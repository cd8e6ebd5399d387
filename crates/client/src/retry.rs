//! Repeats the requests of sessions, locks, elections and lists for as long as a failure of the cluster lasts.

use std::time::Duration;

use proto::etcdserverpb as pb;

use crate::backoff::Backoff;
use crate::call::Rpc;
use crate::client::Client;
use crate::error::Error;
use crate::timeouts::Timeouts;

const TIMEOUTS: Timeouts = Timeouts::new(Duration::from_secs(2));
const DELAYS: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

impl Client {
    /// Sends `request` to one member after the other, while it fails temporarily and `should_retry` agrees.
    ///
    /// Each attempt may be applied, even after this method has returned.
    pub(crate) async fn call_while<R: Rpc>(
        &self,
        request: R,
        mut should_retry: impl FnMut(&Error) -> bool,
    ) -> Result<R::Response, Error> {
        let client = self.for_background(true);
        let mut timeouts = TIMEOUTS;
        let mut delays = DELAYS;

        loop {
            let limited = client.with_timeout(timeouts.current());
            let attempt = async {
                limited.resume_login().await?;
                limited.call(request.clone()).await
            };
            let error = match attempt.await {
                Err(error) if error.is_temporary() && should_retry(&error) => error,
                result => return result,
            };

            tracing::debug!(method = R::PATH, %error, "repeating a request");
            if error.code() == Some(crate::Code::DeadlineExceeded) {
                timeouts.advance();
            }
            tokio::time::sleep(delays.step()).await;
        }
    }

    /// Repeats a read until a member answers or refuses it.
    pub(crate) async fn read_with_retries(
        &self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Error> {
        self.call_while(request, |_| true).await
    }
}
