//! Logs progress while a large database is loaded, so that a slow start does not look like a hang.

use std::time::{Duration, Instant};

use crate::log;

/// The interval between two progress records. Most starts finish sooner and log none.
const PAUSE: Duration = Duration::from_secs(5);

/// Returns a callback that takes the fraction loaded so far and logs it every few seconds.
pub fn logger() -> impl FnMut(f64) {
    let begun = Instant::now();
    let mut next = begun + PAUSE;
    move |part| {
        let now = Instant::now();
        if now >= next {
            next = now + PAUSE;
            log::info!("still reading the database", "done" => percent(part), "took" => now - begun);
        }
    }
}

fn percent(part: f64) -> String {
    format!("{:.0}%", 100.0 * part)
}
