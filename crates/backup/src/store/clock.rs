//! Reads the storage's clock from the `Date` header of its responses, which costs no request.

use std::sync::Mutex;
use std::time::Instant;

use http::HeaderMap;
use http::header::DATE;
use jiff::fmt::rfc2822::DateTimeParser;

use crate::Moment;

/// The resolution of the header, in milliseconds.
const RESOLUTION_MS: u64 = 1000;
/// A response that took longer says too little about the clock.
const LONGEST_REQUEST_MS: u64 = 1000;

/// What another machine's clock showed at an instant.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    pub at: Instant,
    pub earliest: Moment,
    pub latest: Moment,
}

impl ClockReading {
    /// Returns the reading from a response that states `time`, unless the request has taken too long.
    pub fn of_response(time: Moment, sent: Instant, received: Instant) -> Option<Self> {
        let took = received.duration_since(sent).as_millis() as u64;
        (took <= LONGEST_REQUEST_MS).then_some(Self {
            at: received,
            earliest: time,
            latest: Moment(time.0 + took),
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct StorageClock(Mutex<Option<ClockReading>>);

impl StorageClock {
    /// Call this as soon as the headers of a response have arrived.
    pub fn observe(&self, headers: &HeaderMap, sent: Instant) {
        if let Some(reading) = read(headers, sent) {
            *self.0.lock().expect("no thread panics with the lock") = Some(reading);
        }
    }

    pub fn last(&self) -> Option<ClockReading> {
        *self.0.lock().expect("no thread panics with the lock")
    }
}

fn read(headers: &HeaderMap, sent: Instant) -> Option<ClockReading> {
    let time = DateTimeParser::new().parse_timestamp(headers.get(DATE)?.as_bytes()).ok()?;
    let time = Moment(u64::try_from(time.as_millisecond()).ok()?);

    let reading = ClockReading::of_response(time, sent, Instant::now())?;
    Some(ClockReading { latest: Moment(reading.latest.0 + RESOLUTION_MS), ..reading })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_prompt_response_with_a_date_is_a_reading() {
        let dated = |date: &str| HeaderMap::from_iter([(DATE, date.parse().unwrap())]);
        let headers = dated("Sun, 20 Dec 2026 07:25:03 GMT");

        let reading = read(&headers, Instant::now() + Duration::from_secs(3600)).unwrap();
        assert_eq!(
            (reading.earliest, reading.latest),
            (Moment(1_797_751_503_000), Moment(1_797_751_504_000))
        );

        assert!(read(&headers, Instant::now() - Duration::from_secs(2)).is_none());
        assert!(read(&dated("yesterday"), Instant::now()).is_none());
        assert!(read(&HeaderMap::new(), Instant::now()).is_none());
    }
}
