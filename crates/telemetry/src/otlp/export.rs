//! Exports spans in batches, with the `BatchSpanProcessor` of the OpenTelemetry SDK.
//!
//! Spans wait in a queue of 2,048 and are sent in batches of up to 512, at the latest after 5 s. If the queue is full, new
//! spans are dropped and counted, so a request never waits for the collector. The processor has its own thread, which also
//! runs the runtime of the connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanExporter, SpanProcessor,
};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::Instant;

use super::collector::{Collector, Target};
use crate::log;

const QUEUE: usize = 2048;
const BATCH: usize = 512;
const BATCH_WAIT: Duration = Duration::from_secs(5);
/// The total time allowed for exporting the remaining spans at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle to the exporter thread.
#[derive(Debug)]
pub(super) struct Exporter {
    processor: BatchSpanProcessor,
    counts: Arc<Counts>,
    shutdown_deadline: watch::Sender<Option<Instant>>,
}

/// The processor does not tell its caller about dropped spans, so the limit of its queue is applied here first.
#[derive(Debug, Default)]
struct Counts {
    queued: AtomicUsize,
    dropped: AtomicUsize,
}

impl Exporter {
    pub fn start(target: Target) -> io::Result<Self> {
        let (shutdown_deadline, deadline) = watch::channel(None);
        let counts = Arc::<Counts>::default();
        let sender = BatchSender {
            runtime: Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?),
            collector: Collector::new(target, deadline),
            counts: counts.clone(),
        };

        // These override the `OTEL_BSP_*` variables, whose values the SDK does not check.
        let config = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE)
            .with_max_export_batch_size(BATCH)
            .with_scheduled_delay(BATCH_WAIT);
        Ok(Self { processor: BatchSpanProcessor::new(sender, config.build()), counts, shutdown_deadline })
    }

    /// Queues a span. If the queue is full, the span is dropped and counted.
    pub fn send(&self, span: SpanData) {
        if self
            .counts
            .queued
            .try_update(Relaxed, Relaxed, |count| (count < QUEUE).then_some(count + 1))
            .is_ok()
        {
            self.processor.on_end(span);
        } else {
            self.counts.dropped.fetch_add(1, Relaxed);
        }
    }

    /// Exports the queued spans and stops the thread, which gives up after [`SHUTDOWN_TIMEOUT`].
    pub fn stop(&self) {
        self.shutdown_deadline.send_replace(Some(Instant::now() + SHUTDOWN_TIMEOUT));
        // The thread logs what it could not export. The longer wait leaves it time for that.
        let _ = self.processor.shutdown_with_timeout(2 * SHUTDOWN_TIMEOUT);
    }
}

/// Sends the processor's batches, on the processor's thread.
#[derive(Debug)]
struct BatchSender {
    /// It is `None` only while this value is dropped.
    runtime: Option<Runtime>,
    collector: Collector,
    counts: Arc<Counts>,
}

impl SpanExporter for BatchSender {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        self.counts.queued.fetch_sub(count, Relaxed);

        if let Some(runtime) = &self.runtime
            && let Err(reason) = runtime.block_on(self.collector.deliver(batch))
        {
            log::warn!("failed to export traces", "address" => self.collector.address(), "spans" => count as u64, "error" => reason);
        }
        match self.counts.dropped.swap(0, Relaxed) {
            0 => {}
            dropped => {
                log::warn!("dropped trace spans because the export queue was full", "spans" => dropped as u64)
            }
        }
        Ok(())
    }
}

impl Drop for BatchSender {
    fn drop(&mut self) {
        // Do not wait for a DNS lookup that is still in progress.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Regression test with a collector that accepts connections but never responds. At shutdown, each queued batch
    /// used to get its own timeout, and the batch in progress got the full 30 s.
    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_collector_delays_shutdown_only_once() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (shutdown_deadline, deadline) = watch::channel(None);
        let target = Target { address, resource: Vec::new(), headers: Vec::new(), tls: None };
        let collector = Collector::new(target, deadline);

        let sending = async {
            for _ in 0..QUEUE / BATCH {
                collector.deliver(Vec::new()).await.unwrap_err();
            }
        };
        let before_stop = Duration::from_secs(1);
        let stopping = async {
            sleep(before_stop).await;
            shutdown_deadline.send_replace(Some(Instant::now() + SHUTDOWN_TIMEOUT));
        };
        let begun = Instant::now();
        tokio::join!(sending, stopping);

        let took = begun.elapsed() - before_stop;
        assert!(took <= SHUTDOWN_TIMEOUT + Duration::from_millis(100), "{took:?}");
    }
}
