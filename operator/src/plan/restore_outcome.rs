//! Decides when an EtcdRestore has completed, or can never complete.
//!
//! It has two stages. While it is *pending*, the old members still run, and it can be refused or expire without harm.
//! Once a member is *chosen*, because its download is complete or it is marked for promotion, the old members stop. The
//! restore then no longer expires, and ends only with that member's fate. A restore of the newest state becomes pending
//! again if the old members serve before their epoch has ended.

use super::step::{Step, Why, doing};
use super::world::{Member, PodFailure, PodFailureKind, RestoreRequest, Source, World};
use super::{Constraints, Decision, last_copy, old_members};
use crate::api::{Start, names};

/// The final message of an EtcdRestore that has completed or failed.
type Outcome = Result<String, String>;

/// Ends the oldest open EtcdRestore, unless it is to continue.
pub(super) fn finish(world: &World, constraints: &Constraints) -> Option<Decision> {
    let request = world.order.as_ref()?;
    let is_chosen = |member: &&Member| belongs_to(member, request) && !member.filling && !member.leaving;

    let outcome = match world.members.iter().find(is_chosen) {
        Some(member) => outcome_of_chosen(world, request, member)?,
        None => Err(refusal(world, request, constraints)?),
    };

    let (Ok(text) | Err(text)) = outcome.clone();
    Some(Decision::Do(Step::EndRestore { id: request.id.clone(), outcome }, doing(Why::Restoring, text)))
}

fn belongs_to(member: &Member, request: &RestoreRequest) -> bool {
    member.restore.as_ref() == Some(&request.id)
}

/// Returns whether a member was restored to the newest state, and the old members may have accepted writes since.
pub(super) fn is_outdated(world: &World, member: &Member) -> bool {
    world.order.as_ref().is_some_and(|request| belongs_to(member, request) && may_miss_writes(world, request))
}

/// The leader that a voter names does not count, because a voter whose disk hangs names one for ever.
fn may_miss_writes(world: &World, request: &RestoreRequest) -> bool {
    let may_serve = world.roster.is_some() || world.current().any(Member::is_ready);
    request.is_newest && (may_serve || request.has_served_since)
}

/// Returns `None` while the chosen member may still come to serve.
fn outcome_of_chosen(world: &World, request: &RestoreRequest, member: &Member) -> Option<Outcome> {
    if !member.raising && world.is_current(member) && world.serves(member) && !world.holds_clients() {
        return Some(Ok(success(world, member)));
    }
    // A quorum lists it, so its cluster runs.
    if world.peer(member).is_some() {
        return None;
    }

    let name = &member.name;
    if member.is_lost() {
        return Some(Err(format!("{name} lost its data before {} started serving", world.cluster)));
    }

    let does_not_run = member.pod_failure().is_some() || member.is_on_lost_node();
    if does_not_run && request.is_followed {
        let text =
            format!("{name} does not start, so this restore is abandoned in favor of a newer EtcdRestore");
        return Some(Err(text));
    }
    None
}

fn success(world: &World, member: &Member) -> String {
    let text = format!("{} is serving from the data of {}", world.cluster, member.name);
    let backup = "the cluster has a backup, follow its BackedUp condition: the archive may hold writes that this member lacked";

    match &member.raise_failure {
        None if member.start == Start::Recover => format!("{text}. Next: if {backup}"),
        None => text + &old_members::undo_hint(world),
        Some(error) => format!(
            "{text}, but its revision could not be raised ({error}). Next: restart all clients, because their watches and \
             caches may be stale. If {backup}"
        ),
    }
}

/// Returns why a pending restore fails, or `None` if it may continue. The user is told the first reason that applies.
fn refusal(world: &World, request: &RestoreRequest, constraints: &Constraints) -> Option<String> {
    let cluster = &world.cluster;
    if let Some(reason) = last_copy::restore_obstacle(world) {
        return Some(reason);
    }
    if world.wanted.adopt {
        return Some(format!(
            "{cluster} is adopting a StatefulSet. Next: retry after the adoption. If the StatefulSet's members are \
             permanently lost, scale the StatefulSet to 0 and remove spec.adopt"
        ));
    }

    let cannot_start = |member: &Member| member.is_lost() || constraints.origins.contains_key(&member.name);
    let is_still_starting = !world.is_born() && !world.current().any(cannot_start);
    if request.source == Source::Archive && is_still_starting {
        return Some(format!(
            "{cluster} has not served yet, and an EtcdRestore applies only to a cluster that has. Next: create the \
             EtcdCluster with spec.restore"
        ));
    }

    // A cluster whose quorum can never return has no later writes that an old restore could discard.
    if request.is_old && !world.has_lost_quorum() {
        let text = "the restore has expired, because it could not run for ten minutes, or for an hour in a cluster that \
                    is not available. Next: create a new EtcdRestore if it is still needed";
        return Some(text.to_owned());
    }

    if request.may_be_inherited && !needs_recovery(world, request, constraints) {
        return Some(format!(
            "{cluster} is unchanged, because it began with the data of an earlier cluster, for which this EtcdRestore may \
             have run already. Next: if the manifest is old, delete it. Otherwise use `kubectl etcd`, or create an \
             EtcdRestore with a new name, and with the EtcdCluster's metadata.uid in the annotation {}",
            names::CLUSTER_UID
        ));
    }

    match &request.source {
        Source::Archive => archive_refusal(world, request),
        Source::Member { name, .. } => promotion_refusal(world, name),
    }
}

/// Returns whether the cluster is down, and the restore is a way to bring it back that discards no write on purpose.
fn needs_recovery(world: &World, request: &RestoreRequest, constraints: &Constraints) -> bool {
    let is_copy = world.current().any(|member| constraints.origins.contains_key(&member.name));
    let is_stuck = world.is_without_quorum() && (world.has_lost_quorum() || is_copy);
    let keeps_newest_state = match &request.source {
        Source::Archive => request.is_newest,
        Source::Member { name, .. } => world.member(name).is_some_and(|member| world.is_current(member)),
    };

    is_stuck || (keeps_newest_state && !world.noted.is_starting)
}

fn archive_refusal(world: &World, request: &RestoreRequest) -> Option<String> {
    let cluster = &world.cluster;

    // This also ends a download: a quorum that has returned acknowledges writes which the download lacks.
    if may_miss_writes(world, request) {
        let serves = if world.roster.is_some() {
            "is serving"
        } else if world.current().any(Member::is_ready) {
            "may be serving"
        } else {
            "has served since this restore was created"
        };
        return Some(format!(
            "{cluster} {serves}, and the restore has no recovery target, which a serving cluster requires. Next: \
             create an EtcdRestore with toTime, toRevision or toMark. If the quorum is lost, create another one \
             without a target once no pod is ready"
        ));
    }

    let is_downloading = |member: &&Member| belongs_to(member, request) && member.filling && !member.leaving;
    let PodFailure { kind, text } = world.members.iter().find(is_downloading)?.pod_failure()?;
    if is_retried(world, *kind) {
        return None;
    }
    Some(format!(
        "{text}. {cluster} is unchanged, and this restore will not be retried. Next: correct the cause, and start a new \
         restore"
    ))
}

/// Returns whether a download continues after this failure of its pod.
fn is_retried(world: &World, failure: PodFailureKind) -> bool {
    match failure {
        PodFailureKind::RestoreRejected | PodFailureKind::ArchiveEmpty => false,
        // A serving cluster keeps acknowledging writes, and a later attempt would roll them back.
        PodFailureKind::RestoreInterrupted | PodFailureKind::Memory | PodFailureKind::DiskFull => {
            world.is_without_quorum()
        }
        _ => true,
    }
}

fn promotion_refusal(world: &World, name: &str) -> Option<String> {
    match world.member(name) {
        Some(member) if member.has_data() => {
            let is_needed = !world.is_current(member) || world.roster.is_none();
            if is_needed {
                return None;
            }
            Some(format!(
                "{} has a quorum, so no promotion is needed: it does not have to restart from one member's data",
                world.cluster
            ))
        }
        Some(member) if member.voted && member.has_volume() => Some(format!(
            "{name} cannot be promoted, because it is damaged or is being removed. Next: keep its PVC, whose files may \
             be salvaged, and promote another member or restore a backup"
        )),
        _ => Some(format!(
            "{name} is not a member, or has no data. Next: run `kubectl etcd members` to list the members"
        )),
    }
}
