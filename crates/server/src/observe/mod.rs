//! Per-request diagnostics: log records for slow requests and for changes of members and users, and tracing spans.
//!
//! None of this code runs for any other request that is not traced. The callers (`api::grpc::observe` and the
//! apply thread) only compare two durations.

pub(crate) mod changes;
pub mod slow;
mod spans;
mod text;

use std::sync::Arc;
use std::time::Duration;

use api::grpc::{CallContext, Ended, Observation, Observer, Span, TRACE_THRESHOLD};
use api::services::Isolation;

use crate::log::{self, Level};
use crate::otlp::Tracer;

/// Logs and traces the gRPC calls on a member's listeners.
#[derive(Debug)]
pub(crate) struct CallObserver {
    slow_unary: Duration,
    tracer: Option<Arc<Tracer>>,
}

impl CallObserver {
    /// Creates an observer that warns about unary calls slower than `slow_unary`.
    pub fn new(slow_unary: Duration, tracer: Option<Arc<Tracer>>) -> Self {
        Self { slow_unary, tracer }
    }

    /// Converts this observer into the form that a listener takes.
    pub fn observation(self) -> Observation {
        Observation {
            slow: self.slow_unary.min(TRACE_THRESHOLD),
            traced: self.tracer.is_some(),
            observer: Arc::new(self),
        }
    }
}

impl Observer for CallObserver {
    fn wants_all(&self) -> bool {
        log::enabled(Level::Debug)
    }

    fn begin(&self, context: &CallContext) -> Option<Box<Span>> {
        self.tracer.as_ref()?.begin(|name| context.metadata(name))
    }

    fn ended(&self, mut call: Ended<'_>) {
        if let (Some(span), Some(tracer)) = (call.span.take(), &self.tracer) {
            spans::finish(tracer, *span, &call);
        }
        if !call.unary || Isolation::is_refusal(call.message) {
            return;
        }
        if call.took > TRACE_THRESHOLD {
            slow::report_trace(&call);
        }
        if log::enabled(Level::Debug) {
            slow::report_call(&call, Level::Debug);
        } else if call.took > self.slow_unary {
            slow::report_call(&call, Level::Warn);
        }
    }
}
