//! Puts at rates that can exhaust a volume's limit on writes per second. Its fsyncs are not delayed.

use super::members::Members;
use super::volume::Volume;
use crate::compare::{Bench, Figures, Metric};
use crate::load::LoadPlan;
use crate::process::Server;

struct Load {
    puts_per_second: f64,
    value_bytes: usize,
    /// The names of p50, p99, bytes per put and writes per second.
    metrics: [Metric; 4],
}

const LOADS: [Load; 2] = [
    Load {
        puts_per_second: 4000.0,
        value_bytes: 256,
        metrics: ["small.p50_us", "small.p99_us", "small.bytes", "small.writes"],
    },
    Load {
        puts_per_second: 1500.0,
        value_bytes: 10_000,
        metrics: ["medium.p50_us", "medium.p99_us", "medium.bytes", "medium.writes"],
    },
];

/// Runs each load on a new member.
pub(super) fn round(bench: &Bench<'_>, which: usize, volumes: &[Volume]) -> anyhow::Result<Figures> {
    let window = bench.plan.window;
    let mut figures = Figures::new();

    for load in LOADS {
        let member = Members::start_with(bench, which, volumes, &[], Server::start)?;
        let rate = Some(load.puts_per_second * bench.plan.scale.load);
        let mut plan =
            LoadPlan { duration: window, connections: 16, clients: 256, rate, ..Default::default() };
        plan.space.value_bytes = load.value_bytes;

        let measured = member.measure(&plan)?;
        let put = measured.class("put")?;
        let written = measured.written;
        let values =
            [put.p50_us, put.p99_us, written.bytes / put.count as f64, written.writes / window.as_secs_f64()];
        figures.extend(load.metrics.into_iter().zip(values));
    }
    Ok(figures)
}
