//! Checks each claim of loss, removal or rejection in the status against the simulated truth.

use super::Sim;
use super::invariants::{Checked, require};
use super::sequence::Status;

pub(super) fn check(sim: &Sim, status: &Status) -> Checked {
    let available = status.condition("Available");
    let degraded = status.condition("Degraded");

    // The intact volumes of voters that no restore has replaced.
    let epoch = sim
        .volumes
        .values()
        .filter(|disk| disk.memo.voted)
        .map(|disk| disk.memo.epoch)
        .fold(sim.noted.epoch, i32::max);
    let credible = sim.volumes.iter().filter(|(name, _)| !sim.feigns_damage(name)).map(|(_, disk)| disk);
    let credible = credible.filter(|disk| disk.retired != Some(disk.memo.epoch));
    let intact = credible.filter(|disk| disk.memo.voted && disk.memo.epoch == epoch && !disk.leaving);
    let intact = Vec::from_iter(intact.filter_map(|disk| disk.data));

    require(available.reason != "DataLost" || intact.is_empty(), "DataLost although a voter has its data")?;
    let has_all_voters = intact.first().is_some_and(|first| {
        sim.voters(first.cluster).iter().all(|id| intact.iter().any(|data| data.id == *id))
    });
    require(
        available.reason != "QuorumLost" || !has_all_voters,
        "QuorumLost although all voters have their data",
    )?;
    require(degraded.holds || !available.reason.ends_with("Lost"), "Healthy beside a loss")?;
    require(!status.condition("Ready").holds || sim.size == 0 || sim.has_quorum(), "Ready without a quorum")?;

    for (name, disk) in &sim.volumes {
        let is_listed = disk.data.is_some_and(|data| sim.clusters[data.cluster].peers.contains_key(&data.id));
        require(
            !is_listed || !status.says(&format!("{name} was removed")),
            "a listed member is called removed",
        )?;
        require(
            sim.pods.contains_key(name) || !status.says(&format!("{name} is now a voter")),
            "progress of a member without a pod",
        )?;
    }

    let mut namespaces = sim.volumes.values().filter_map(|disk| disk.namespace.or(disk.original));
    let has_copy = namespaces.any(|namespace| namespace != sim.namespace);
    require(degraded.reason != "OtherNamespace" || has_copy, "OtherNamespace without such a volume")?;

    let is_rejected = status.says("API server rejects") && status.condition("Progressing").holds;
    require(!is_rejected || status.stalled().is_some(), "not Stalled by a rejection")
}
