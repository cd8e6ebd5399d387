//! Turns observations into findings. Each section has a file with its causes, their thresholds and their checks.
//!
//! All checks are pure functions. They use only what was observed: missing data is never taken as evidence of a fault.

pub mod backup;
pub mod certificates;
pub mod clients;
pub mod data;
pub mod disk;
pub mod leader;
mod machine;
pub mod members;
pub mod network;
mod peers;
pub(crate) mod prefixes;
pub mod reach;
pub mod space;
pub(crate) mod tls_files;
pub mod versions;

#[cfg(test)]
pub(crate) mod examples;

use crate::finding::Finding;
use crate::metrics::Latency;
use crate::observed::Observed;

/// Runs all checks and returns the findings in the order of the sections.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let sections: [fn(&Observed) -> Vec<Finding>; 11] = [
        reach::judge,
        certificates::judge,
        members::judge,
        leader::judge,
        network::judge,
        disk::judge,
        space::judge,
        clients::judge,
        data::judge,
        versions::judge,
        backup::judge,
    ];
    sections.into_iter().flat_map(|judge| judge(observed)).collect()
}

/// Formats a fraction, such as `83 %`.
pub(crate) fn percent(part: f64) -> String {
    format!("{:.0} %", part * 100.0)
}

/// Formats seconds, such as `2.5 ms`.
fn milliseconds(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{:.1} ms", seconds * 1e3),
        ..1.0 => format!("{:.0} ms", seconds * 1e3),
        _ => format!("{seconds:.1} s"),
    }
}

/// Formats a latency with the period that it covers, such as `2.5 ms since it started`.
fn duration(figure: Latency) -> String {
    milliseconds(figure.seconds) + figure.when
}

/// Formats a list, such as `a, b and c`.
fn list(words: &[String]) -> String {
    match words {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}
