//! The scenario that measures how the startup time grows with the number of keys.
//!
//! Each server is filled with `--large-keys` keys and restarted, and then filled up to ten times as many and restarted
//! again. The database is in the page cache, as it is after a restart of the process.

use anyhow::Context;

use super::{Bench, Metric, Results, STOP_TIMEOUT, large};
use crate::load::fill::{self, FillPlan};

/// The multiples of `--large-keys` at which the startup time is measured.
const SIZES: [(u64, Metric); 2] = [(1, "start.small_ms"), (10, "start.large_ms")];
/// Ten million keys do not fit reliably into the default quota.
const QUOTA: &str = "--quota-backend-bytes=8589934592";

pub(super) fn run(bench: &Bench<'_>, results: &mut Results) -> anyhow::Result<()> {
    let mut plan = bench.plan.clone();
    plan.programs.iter_mut().for_each(|(_, arguments)| arguments.insert(0, QUOTA.to_owned()));
    let bench = Bench { plan: &plan, placement: bench.placement, tls: bench.tls.clone() };
    let dirs = [bench.fresh_dir(0, "start")?, bench.fresh_dir(1, "start")?];
    let mut first = 0;
    for (multiple, metric) in SIZES {
        let keys = multiple * plan.large_keys;
        for (which, dir) in dirs.iter().enumerate() {
            let (server, _) = bench.start(which, dir)?;
            let endpoint = format!("{}://{}", crate::wire::scheme(), server.address);
            let space = large::space(keys - first);
            fill::run(&FillPlan { endpoint, space, first, connections: 100, in_flight: 1000 })
                .with_context(|| format!("{}, writing {keys} keys", plan.labels[which]))?;
            server.stop(STOP_TIMEOUT)?;
        }
        first = keys;
        for (which, dir) in std::iter::repeat_n(dirs.iter().enumerate(), plan.rounds).flatten() {
            let (server, took) = bench.start(which, dir)?;
            server.stop(STOP_TIMEOUT)?;
            eprintln!(
                "{:<10} start with {keys} keys {:<10} {took:.2?}",
                bench.placement.name(),
                plan.labels[which]
            );
            results.add(bench.placement, which, vec![(metric, took.as_secs_f64() * 1e3)]);
        }
    }
    Ok(dirs.iter().try_for_each(std::fs::remove_dir_all)?)
}
