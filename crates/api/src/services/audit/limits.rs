//! Limits how many `client action` records a caller can cause, and reports how many were dropped.
//!
//! | Class | Counted per | Burst | Then |
//! |---|---|---|---|
//! | Action | IP address, user and method | 1,000 | One per second |
//! | Deletion by root | IP address, user and method | 1,000 | One per second |
//! | Failure | IP address, user and method | 1,000 | One per second |
//! | Interruption | IP address, user and method | 1,000 | One per second |
//! | Refusal | IP address | 1 | One per minute |
//!
//! So an application that deletes ranges all the time hides neither another user's or machine's deletions nor its
//! own snapshot. Each class tracks at most 64 sources, and further ones share one limit. Like the log, the limits belong to the process.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use telemetry::log::{self, Field, Level};

/// The address of a caller that has none.
pub(super) const UNIX_SOCKET: &str = "unix socket";

const MAX_SOURCES: usize = 64;
/// The time from the first dropped record to the report of their number.
const REPORT_DELAY: Duration = Duration::from_secs(60);

static ACTIONS: Mutex<Limiter> = Mutex::new(Limiter::new(1000, Duration::from_secs(1)));
static ROOT_DELETIONS: Mutex<Limiter> = Mutex::new(Limiter::new(1000, Duration::from_secs(1)));
static FAILURES: Mutex<Limiter> = Mutex::new(Limiter::new(1000, Duration::from_secs(1)));
static INTERRUPTIONS: Mutex<Limiter> = Mutex::new(Limiter::new(1000, Duration::from_secs(1)));
static REFUSALS: Mutex<Limiter> = Mutex::new(Limiter::new(1, Duration::from_secs(60)));

#[derive(Clone, Copy)]
pub(super) enum Class {
    Unlimited,
    Action,
    /// Root has or may have deleted a range. No other user can use up this limit.
    RootDeletion,
    /// The action has certainly had no effect. Such calls must not use up the limit of those that had one.
    Failure,
    /// The action may have had an effect. Any user can cause such calls with a short deadline, even without permission.
    Interruption,
    Refusal,
}

/// Returns whether to write a record. If not, it is counted.
pub(super) fn admit(class: Class, address: Option<SocketAddr>, user: &str, method: &str) -> bool {
    let (limiter, message) = match class {
        Class::Unlimited => return true,
        Class::Action => (&ACTIONS, "dropped records of client actions"),
        Class::RootDeletion => (&ROOT_DELETIONS, "dropped records of deletions by root"),
        Class::Failure => (&FAILURES, "dropped records of failed client actions"),
        Class::Interruption => (&INTERRUPTIONS, "dropped records of interrupted client actions"),
        Class::Refusal => (&REFUSALS, "dropped records of refused client actions"),
    };
    let call = match class {
        // A refused caller can claim any name.
        Class::Refusal => None,
        _ => Some(Call { user: user.to_owned(), method: method.to_owned() }),
    };

    let address = address.map(|address| address.ip().to_canonical());
    let verdict = limiter.lock().admit(Source::Known { address, call }, Instant::now());
    if verdict == Verdict::FirstDropped {
        Report { limiter, message }.write_later();
    }
    verdict == Verdict::Admitted
}

/// Logs the numbers of dropped records when it is dropped itself, so also when the member stops.
struct Report {
    limiter: &'static Mutex<Limiter>,
    message: &'static str,
}

impl Report {
    fn write_later(self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            tokio::time::sleep(REPORT_DELAY).await;
            drop(self);
        });
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let dropped = self.limiter.lock().take_dropped();

        for (source, count) in dropped {
            let (remote, call) = match source {
                Source::Known { address: Some(address), call } => (address.to_string(), call),
                Source::Known { address: None, call } => (UNIX_SOCKET.to_owned(), call),
                Source::Others => ("others".to_owned(), None),
            };

            let mut fields: Vec<Field<'_>> = vec![("remote", remote.into()), ("dropped", count.into())];
            if let Some(Call { user, method }) = call {
                fields.extend([("method", method.into()), ("user", super::text(&user))]);
            }
            log::unsampled(Level::Warn, self.message, &fields);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Known { address: Option<IpAddr>, call: Option<Call> },
    Others,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Call {
    user: String,
    method: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Admitted,
    /// The record is the first that was dropped since the last report.
    FirstDropped,
    Dropped,
}

/// A token bucket for each source.
struct Limiter {
    burst: u32,
    interval: Duration,
    buckets: BTreeMap<Source, Bucket>,
    has_dropped: bool,
}

struct Bucket {
    /// When a whole burst is available again. Each admitted record moves this by one interval.
    full_at: Instant,
    dropped: u64,
}

impl Limiter {
    const fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval, buckets: BTreeMap::new(), has_dropped: false }
    }

    fn admit(&mut self, source: Source, now: Instant) -> Verdict {
        let source = if self.make_room_for(&source, now) { source } else { Source::Others };
        let bucket = self.buckets.entry(source).or_insert(Bucket { full_at: now, dropped: 0 });

        let full_at = bucket.full_at.max(now) + self.interval;
        if full_at <= now + self.interval * self.burst {
            bucket.full_at = full_at;
            return Verdict::Admitted;
        }

        bucket.dropped += 1;
        if std::mem::replace(&mut self.has_dropped, true) { Verdict::Dropped } else { Verdict::FirstDropped }
    }

    /// Returns whether the source can have a bucket of its own.
    fn make_room_for(&mut self, source: &Source, now: Instant) -> bool {
        if self.buckets.contains_key(source) {
            return true;
        }

        self.buckets.retain(|_, bucket| bucket.full_at > now || bucket.dropped > 0);
        self.buckets.len() < MAX_SOURCES
    }

    fn take_dropped(&mut self) -> Vec<(Source, u64)> {
        self.has_dropped = false;

        let with_drops = self.buckets.iter_mut().filter(|(_, bucket)| bucket.dropped > 0);
        with_drops.map(|(source, bucket)| (source.clone(), std::mem::take(&mut bucket.dropped))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn source(number: u8) -> Source {
        Source::Known { address: Some(IpAddr::from([192, 0, 2, number])), call: None }
    }

    fn admitted(limiter: &mut Limiter, sources: impl IntoIterator<Item = u8>, now: Instant) -> usize {
        sources.into_iter().filter(|number| limiter.admit(source(*number), now) == Verdict::Admitted).count()
    }

    #[test]
    fn a_burst_is_followed_by_one_record_per_interval() {
        let mut limiter = Limiter::new(10, SECOND);
        let start = Instant::now();

        assert_eq!(admitted(&mut limiter, [1; 15], start), 10);
        assert_eq!(admitted(&mut limiter, [2], start), 1, "another source has its own limit");
        assert_eq!(admitted(&mut limiter, [1; 15], start + 3 * SECOND), 3);
        assert_eq!(admitted(&mut limiter, [1; 15], start + 3600 * SECOND), 10);
        assert_eq!(limiter.take_dropped(), [(source(1), 5 + 12 + 5)]);
    }

    #[test]
    fn each_report_is_requested_once() {
        let mut limiter = Limiter::new(1, SECOND);
        let now = Instant::now();

        let verdicts = [(); 3].map(|()| limiter.admit(source(1), now));
        assert_eq!(verdicts, [Verdict::Admitted, Verdict::FirstDropped, Verdict::Dropped]);

        assert_eq!(limiter.take_dropped(), [(source(1), 2)]);
        assert_eq!(limiter.admit(source(1), now), Verdict::FirstDropped);
    }

    #[test]
    fn further_sources_share_a_limit_until_the_first_ones_are_idle() {
        let mut limiter = Limiter::new(1, SECOND);
        let start = Instant::now();

        assert_eq!(admitted(&mut limiter, 0..200, start), MAX_SOURCES + 1);
        assert_eq!(admitted(&mut limiter, 200..210, start + SECOND), 10);
        assert_eq!(limiter.take_dropped(), [(Source::Others, 200 - 65)]);
    }
}
