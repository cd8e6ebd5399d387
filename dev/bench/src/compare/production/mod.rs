//! The production profile: members on cloud volumes, with mutual TLS, and with a round trip of 1 ms between them.

mod control;
mod kubernetes;
mod limit;
mod members;
mod soak;
mod volume;

use std::time::Duration;

use self::members::Members;
use self::volume::Volume;
use super::{Bench, ComparePlan, Figures, Results, Scenario, everyday, upkeep};
use crate::load::LoadPlan;

/// A rate of small puts that etcd sustains too.
const EQUAL_PUTS_PER_SECOND: f64 = 2000.0;

/// Returns why the profile cannot be used, if so.
pub(super) fn obstacle(plan: &ComparePlan) -> Option<String> {
    match plan.tls && plan.separate_http_port {
        true => volume::obstacle(),
        false => Some("it needs --tls and --separate-http-port".to_owned()),
    }
}

/// Runs a scenario. Its rounds share the volumes, and each starts a new cluster on them.
pub(super) fn run(
    bench: &Bench<'_>,
    scenario: Scenario,
    name: &str,
    results: &mut Results,
) -> anyhow::Result<()> {
    let count = if matches!(
        scenario,
        Scenario::Volume | Scenario::VolumeBytes | Scenario::VolumeLimit | Scenario::VolumeUpkeep
    ) {
        1
    } else {
        3
    };
    let mount = |member| Volume::mount(bench.plan.dir.join(format!("volume-{member}")));
    let volumes = (0..count).map(mount).collect::<anyhow::Result<Vec<_>>>()?;
    if scenario == Scenario::Soak {
        return soak::run(bench, &volumes, results);
    }
    if scenario == Scenario::VolumeLimit {
        return bench.rounds(name, bench.plan.rounds, results, |which| limit::round(bench, which, &volumes));
    }

    let puts = LoadPlan { duration: bench.plan.window, connections: 16, clients: 64, ..Default::default() };
    bench.rounds(name, bench.plan.rounds, results, |which| {
        let members = Members::start(bench, which, &volumes, &[])?;
        match scenario {
            Scenario::Production => kubernetes::round(&members, bench.plan.window),
            Scenario::EverydayProduction => everyday_puts(&members, bench.plan.window),
            Scenario::Volume => small_puts(&members, &puts),
            Scenario::VolumeBytes => written_per_put(&members, &puts),
            Scenario::VolumeUpkeep => upkeep::measure(bench, &members.servers[0].address, upkeep::ON_VOLUME),
            _ => unreachable!("{scenario:?} does not use the production profile"),
        }
    })
}

/// The loads of [`everyday`], with their latency, and with the bytes that reach the volumes.
fn everyday_puts(members: &Members<'_>, window: Duration) -> anyhow::Result<Figures> {
    let puts = everyday::prepare(&members.servers, window)?;
    let mut figures = Figures::new();

    for (rate, [p50, p99, kilobytes]) in [
        (20.0, ["light.p50_us", "light.p99_us", "light.volume_kb"]),
        (200.0, ["busy.p50_us", "busy.p99_us", "busy.volume_kb"]),
    ] {
        let plan = LoadPlan { rate: Some(rate), ..puts.clone() };
        let (measured, ()) = members.measure_on_endpoints(&plan, async |_| Ok(()))?;
        let put = measured.class("put")?;
        let all_bytes = measured.written.bytes * members.volumes.len() as f64;
        figures.extend([
            (p50, put.p50_us),
            (p99, put.p99_us),
            (kilobytes, all_bytes / 1e3 / window.as_secs_f64()),
        ]);
    }

    figures.push(("control.p50_us", control::median_us(&members.volumes[0].dir)?));
    Ok(figures)
}

fn small_puts(member: &Members<'_>, puts: &LoadPlan) -> anyhow::Result<Figures> {
    let alone = member.measure(&LoadPlan { connections: 1, clients: 1, ..puts.clone() })?;
    let equal = member.measure(&LoadPlan { rate: Some(EQUAL_PUTS_PER_SECOND), ..puts.clone() })?;
    let saturated = member.measure(puts)?;

    Ok(vec![
        ("volume.alone_p50_us", alone.class("put")?.p50_us),
        ("volume.equal_p99_us", equal.class("put")?.p99_us),
        ("volume.per_second", saturated.class("put")?.per_second),
        ("volume.p99_us", saturated.class("put")?.p99_us),
    ])
}

fn written_per_put(member: &Members<'_>, puts: &LoadPlan) -> anyhow::Result<Figures> {
    let mut plan = LoadPlan { rate: Some(200.0), ..puts.clone() };
    plan.space.value_bytes = 2000;
    let measured = member.measure(&plan)?;

    let count = measured.class("put")?.count as f64;
    Ok(vec![
        ("volume.bytes_per_put", measured.written.bytes / count),
        ("volume.writes_per_put", measured.written.writes / count),
    ])
}
