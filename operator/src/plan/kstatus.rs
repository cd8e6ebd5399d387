//! Derives the conditions `Reconciling` and `Stalled`. Tools that follow the kstatus convention, such as Flux, use them
//! to decide whether a change is complete.
//!
//! The convention requires that each of these conditions is present only while it is true.

use super::admission::{QUOTA_EXCEEDED, REJECTED};
use super::copies::OTHER_NAMESPACE;
use super::invariants::INTERNAL_ERROR;
use super::moves;
use super::report::{Finding, Problem};
use super::world::World;

/// The reasons of a false `Available` condition from which the cluster cannot recover without the user.
pub(super) const LOST: [&str; 2] = ["QuorumLost", "DataLost"];
/// Reasons of `Degraded` that stop a change until the user acts.
const BLOCKING: [&str; 12] = [
    INTERNAL_ERROR,
    QUOTA_EXCEEDED,
    REJECTED,
    OTHER_NAMESPACE,
    "AdoptionRefused",
    "VolumeCannotGrow",
    "ImageMissing",
    "MembersUnreachable",
    "NameTaken",
    "RestoreFailed",
    "Unreadable",
    "UpgradeBlocked",
];

/// Returns the [`condition`], which is also `Stalled` once a moved member has not served for too long, or was OOM-killed.
pub fn of_cluster(world: &World, conditions: &[Finding]) -> Option<Finding> {
    let found = condition(conditions)?;

    Some(match moves::stall(world) {
        Some(Problem { reason, message }) if found.kind != "Stalled" => {
            Finding { kind: "Stalled", holds: true, reason, message }
        }
        _ => found,
    })
}

/// Derives `Stalled` or `Reconciling` from the other conditions. Returns `None` if no change is in progress.
pub fn condition(conditions: &[Finding]) -> Option<Finding> {
    let of = |kind: &str| conditions.iter().find(|finding| finding.kind == kind);
    let progress = of("Progressing").filter(|finding| finding.holds)?;
    let lost = of("Available").filter(|finding| LOST.contains(&finding.reason));
    let blocked = of("Degraded").filter(|finding| BLOCKING.contains(&finding.reason));
    Some(match lost.or(blocked) {
        Some(cause) => Finding { kind: "Stalled", holds: true, ..cause.clone() },
        None => Finding { kind: "Reconciling", ..progress.clone() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reconciling_until_it_is_complete_or_needs_the_user() {
        let check = |available, progressing, degraded| {
            let finding = |kind, holds, reason| Finding { kind, holds, reason, message: String::new() };
            let found = condition(&[
                finding("Available", available == "Serving", available),
                finding("Progressing", progressing != "Settled", progressing),
                finding("Degraded", degraded != "Healthy", degraded),
            ]);
            found.map(|found| (found.kind, found.holds, found.reason))
        };
        assert_eq!(check("Serving", "Settled", "Healthy"), None);
        assert_eq!(check("Serving", "Upgrading", "Healthy"), Some(("Reconciling", true, "Upgrading")));
        assert_eq!(check("Serving", "Rolling", "Crashing"), Some(("Reconciling", true, "Rolling")));
        assert_eq!(check("Serving", "Rolling", "ImageMissing"), Some(("Stalled", true, "ImageMissing")));
        assert_eq!(check("QuorumLost", "Waiting", "VolumeLost"), Some(("Stalled", true, "QuorumLost")));
    }
}
