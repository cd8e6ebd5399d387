//! Distributed tracing: decides which calls are traced and exports their spans to a collector.
//!
//! If a caller sends a `traceparent` header, its sampling decision applies. Other calls are sampled at the configured
//! rate. No span is created for a call that is not traced, so the decision costs one header lookup, plus one random
//! number for a root span.
//!
//! The contents of the spans are defined by the code that uses this module.
//!
//! The SDK's propagator is not used, because it accepts a `traceparent` with IDs that are too short, which etcd ignores.
//!
//! **Source**: etcd `server/embed/config_tracing.go`; W3C Trace Context.

mod collector;
mod environment;
mod export;
mod settings;

use std::cell::RefCell;

use env::real::OsRandom;
use env::{Random, SeededRandom};
use opentelemetry::KeyValue;
use opentelemetry_sdk::trace::SpanData;

use crate::log;
use collector::Target;
use export::Exporter;

pub use environment::Environment;
pub use settings::Tracing;

/// The trace context of a call that is being traced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace ID.
    pub trace: [u8; 16],
    /// The ID of the call's span.
    pub id: [u8; 8],
    /// The ID of the caller's span, if the caller sent one.
    pub parent: Option<[u8; 8]>,
    /// The caller's `tracestate` header, to be propagated.
    pub state: String,
}

/// Decides which calls are traced, and passes their spans to the exporter.
#[derive(Debug)]
pub struct Tracer {
    sampler: Sampler,
    /// Whether the sampler decides for every call, ignoring the caller's sampling decision.
    ignores_parents: bool,
    exporter: Exporter,
}

/// Decides from a trace's ID whether the trace is sampled. It takes a 63-bit number from the ID, and samples the trace
/// if that number is less than `below`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sampler {
    below: u64,
}

impl Sampler {
    fn new(per_million: i64) -> Self {
        let share = per_million.clamp(0, 1_000_000) as f64 / 1e6;
        Self { below: (share * (1_u64 << 63) as f64) as u64 }
    }

    fn takes(self, trace: &[u8; 16]) -> bool {
        let (_, low) = trace.split_at(8);
        let number = low.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        number >> 1 < self.below
    }

    /// Returns whether the sampling rate is greater than zero.
    fn takes_any(self) -> bool {
        self.below > 0
    }
}

thread_local! {
    /// IDs must be unique but need not be unpredictable, so a fast generator is enough.
    static IDS: RefCell<SeededRandom> = RefCell::new(SeededRandom::new(OsRandom.next_u64()));
}

fn new_trace() -> [u8; 16] {
    IDS.with_borrow_mut(|ids| {
        let (high, low) = (ids.next_u64(), ids.next_u64() | 1);
        (u128::from(high) << 64 | u128::from(low)).to_be_bytes()
    })
}

/// Generates a new span ID.
pub fn new_span() -> [u8; 8] {
    // Set the lowest bit, because zero is not a valid ID.
    IDS.with_borrow_mut(|ids| ids.next_u64() | 1).to_be_bytes()
}

/// A parsed `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Parent {
    trace: [u8; 16],
    span: [u8; 8],
    is_sampled: bool,
}

impl Parent {
    /// Parses `version-trace-span-flags` in hexadecimal. Returns `None` for a malformed header.
    fn parse(header: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(header).ok()?;
        let mut parts = text.split('-');
        let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let [version] = hex::<1>(version)?;
        // Version 0xff is invalid. Only versions after 0 can have additional fields.
        if version == 0xff || (version == 0 && parts.next().is_some()) {
            return None;
        }
        let (trace, span, [flags]) = (hex::<16>(trace)?, hex::<8>(span)?, hex::<1>(flags)?);
        let is_valid = trace != [0; 16] && span != [0; 8];
        is_valid.then_some(Self { trace, span, is_sampled: flags & 1 == 1 })
    }
}

fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if text.len() != 2 * N || !text.bytes().all(is_hex) {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, digits) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    }
    Some(bytes)
}

impl Tracer {
    /// Starts the exporter, with the settings from environment variables too. Returns `None` if tracing is disabled.
    /// If the TLS files of those settings cannot be loaded, it logs a warning and returns `None`.
    ///
    /// # Errors
    /// Fails if the exporter's runtime cannot be created.
    pub fn start(config: &Tracing, environment: Environment) -> std::io::Result<Option<Self>> {
        if !config.enabled {
            return Ok(None);
        }
        let mut attributes = Vec::new();
        if !config.instance_id.is_empty() {
            attributes.push(KeyValue::new("service.instance.id", config.instance_id.clone()));
        }
        attributes.push(KeyValue::new("service.name", config.service_name.clone()));
        let more = environment.attributes.into_iter().map(|(name, value)| KeyValue::new(name, value));
        attributes.extend(more);
        let connector = |settings| tls::Connector::new(&settings, &["h2"], log::tls_report());
        let tls = match environment.tls.map(connector).transpose() {
            Ok(tls) => tls,
            Err(error) => {
                log::warn!("tracing is disabled: failed to load the TLS files for the connection to the collector",
                    "error" => error.to_string());
                return Ok(None);
            }
        };
        let target = Target {
            address: config.address.clone(),
            resource: attributes,
            headers: environment.headers,
            tls,
        };
        let exporter = Exporter::start(target)?;
        let sampler = Sampler::new(config.sampling_rate_per_million);
        Ok(Some(Self { sampler, ignores_parents: environment.ignores_parents, exporter }))
    }

    /// Exports the queued spans and stops the exporter. Waits at most a few seconds.
    pub fn stop(&self) {
        self.exporter.stop();
    }

    /// Returns the trace context for a call, or `None` if the call is not traced. `header` looks up a request header.
    pub fn begin<'h>(&self, header: impl Fn(&str) -> Option<&'h [u8]>) -> Option<Box<Span>> {
        let parent = header("traceparent").and_then(Parent::parse);
        let (trace, span) = match parent {
            Some(parent) if self.ignores_parents => {
                if !self.sampler.takes(&parent.trace) {
                    return None;
                }
                (parent.trace, Some(parent.span))
            }
            Some(parent) if parent.is_sampled => (parent.trace, Some(parent.span)),
            Some(_) => return None,
            None if self.sampler.takes_any() => {
                let trace = new_trace();
                if !self.sampler.takes(&trace) {
                    return None;
                }
                (trace, None)
            }
            None => return None,
        };
        let state = match span {
            Some(_) => header("tracestate").unwrap_or_default(),
            None => b"",
        };
        let state = String::from_utf8_lossy(state).into_owned();
        Some(Box::new(Span { trace, id: new_span(), parent: span, state }))
    }

    /// Queues a finished span for export.
    pub fn send(&self, span: SpanData) {
        self.exporter.send(span);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traceparent_headers_are_parsed_and_validated() {
        let parent = Parent::parse(b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
            .expect("the header is valid");
        assert!(parent.is_sampled && parent.trace[0] == 0x0a && parent.span[7] == 0x31);
        assert!(
            !Parent::parse(b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00").unwrap().is_sampled
        );
        let later = b"cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more";
        assert!(Parent::parse(later).is_some());
        for junk in [
            &b""[..],
            b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
            b"ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
            b"00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            b"00-00000000000000000000000000000000-b7ad6b7169203331-01",
            b"00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            b"00-\xff\xff",
        ] {
            assert_eq!(Parent::parse(junk), None, "{}", String::from_utf8_lossy(junk));
        }
    }

    #[test]
    fn the_sampler_takes_its_share() {
        let taken = |per_million| {
            let sampler = Sampler::new(per_million);
            (0..4000).filter(|_| sampler.takes(&new_trace())).count()
        };
        assert_eq!((taken(0), taken(1_000_000)), (0, 4000));
        assert!((700..1300).contains(&taken(250_000)), "{}", taken(250_000));
        assert!(!Sampler::new(0).takes_any());
    }
}
