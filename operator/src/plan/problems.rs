//! Finds the problems of members for the `Degraded` condition. Advice to delete a PVC must pass [`safety`], because a
//! deletion cannot be withdrawn.

use std::collections::BTreeSet;

use doctor::state::{Quarantine, State};

use super::report::Problem;
use super::world::{Grow, Member, PodFailure, PodFailureKind, Volume, World};
use super::{FAULT_LIMIT, adoption, bootstrap, fencing, repair, safety, trial};
use crate::api::{Start, names};
use crate::member_texts;

/// Substrings of the Kubernetes scheduler's message which mean that a node cannot run the pod because the pod's volume
/// is not available on that node.
const BOUND_DISKS: [&str; 2] = ["volume node affinity", "PersistentVolume's node affinity"];
/// Substrings of the Kubernetes scheduler's message which mean that a node cannot accept the pod at the moment. The
/// node that holds the member's volume may be such a node.
const FULL_NODES: [&str; 6] = [
    "Insufficient",
    "unschedulable",
    "Too many pods",
    "max volume count",
    "anti-affinity",
    "topology spread",
];

/// The reason for a lasting fault among voters that serve.
pub(crate) const HEALTH_CHECK_FAILED: &str = "HealthCheckFailed";

/// Returns all problems, those with a known cause first.
pub(super) fn all(world: &World) -> Vec<Problem> {
    let refusal = adoption::refusal(world).map(|message| Problem { reason: "AdoptionRefused", message });
    let conflict = bootstrap::conflict(world).map(|message| Problem { reason: "NameTaken", message });
    let fences = world.wanted.fenced.iter().map(|name| fence(world, name));
    let members = world.members.iter().filter(|member| !world.is_fenced(member)).filter_map(|member| {
        pod_or_volume_problem(world, member)
            .or_else(|| reported(world, member))
            .or_else(|| absence(world, member))
    });

    let mut found: Vec<_> = refusal.into_iter().chain(conflict).chain(fences).chain(members).collect();
    found.extend(world.members.iter().filter_map(lost_node));
    found.extend(unreachable(world));
    found.extend(no_voter(world));
    found.extend(foreign_absence(world));
    found.extend(trial::problem(world));
    found.extend(repair::held_repair(world));

    // The first problem gives the condition its reason.
    let (unexplained, explained): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|problem| problem.reason == "NotServing");
    [explained, unexplained].concat()
}

/// Returns what is known about why a member does not serve.
pub(super) fn cause(world: &World, member: &Member) -> Problem {
    let known = pod_or_volume_problem(world, member)
        .or_else(|| reported(world, member))
        .or_else(|| lost_node(member));
    known.unwrap_or_else(|| not_serving(world, &member.name))
}

/// Reports a fault among serving voters, such as a broken link.
pub(super) fn lasting_fault(world: &World) -> Option<Problem> {
    world.fault_age.filter(|age| *age >= FAULT_LIMIT)?;

    let message = format!(
        "A health check fails: {}. Next: check the network between the members, and run {}",
        safety::fault(world)?,
        doctor(world)
    );
    Some(Problem { reason: HEALTH_CHECK_FAILED, message })
}

/// Returns what the user may have to do before a restore or a promotion can complete.
pub(super) fn recovery_advice(world: &World) -> Option<String> {
    let lost: Vec<_> = world.members.iter().filter(|member| member.is_on_lost_node()).collect();

    match world.seed() {
        Some(seed) if seed.is_on_lost_node() || seed.pod_failure().is_some() => {
            Some(format!("run `kubectl etcd status {}` to see why {} does not run", world.cluster, seed.name))
        }
        Some(seed) if world.is_fenced(seed) => {
            Some(format!("remove {} from the annotation {}", seed.name, names::FENCED))
        }
        _ if !lost.is_empty() => Some(taint_advice(&lost)),
        _ => download_advice(world),
    }
}

/// The volume of a download can be on a node that never returns, and later restores and promotions wait for it.
fn download_advice(world: &World) -> Option<String> {
    let request = &world.order.as_ref()?.id;
    let member =
        world.members.iter().find(|member| member.filling && member.restore.as_ref() == Some(request))?;
    let is_unscheduled = member.pod_failure()?.kind == PodFailureKind::Schedule;

    is_unscheduled.then(|| {
        format!(
            "if no node can run {}, delete this EtcdRestore, which has not changed the cluster",
            member.name
        )
    })
}

/// Describes a wait for terminating pods, with the remedy for those whose node does not respond.
pub(super) fn awaited_stops(members: &[&Member]) -> Option<String> {
    let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    let lost: Vec<_> = members.iter().copied().filter(|member| member.is_on_lost_node()).collect();
    let advice = if lost.is_empty() { String::new() } else { format!(". Next: {}", taint_advice(&lost)) };

    (!names.is_empty()).then(|| format!("waiting for {} to stop{advice}", names.join(", ")))
}

fn taint_advice(members: &[&Member]) -> String {
    let nodes: BTreeSet<_> = members.iter().map(|member| member.node().unwrap_or("NODE")).collect();
    let advice = |node| {
        format!(
            "only if {node} is powered off, run `kubectl taint nodes {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`"
        )
    };

    nodes.into_iter().map(advice).collect::<Vec<_>>().join("; ")
}

fn lost_node(member: &Member) -> Option<Problem> {
    member.is_on_lost_node().then(|| Problem {
        reason: "NodeLost",
        message: format!(
            "The node of {} is unreachable. Next: bring the node back or, {}",
            member.name,
            taint_advice(&[member])
        ),
    })
}

/// Reports members that seem to serve, but do not answer the operator.
fn unreachable(world: &World) -> Option<Problem> {
    let hidden = world.current().filter(|member| member.is_overdue() && is_hidden(member));
    let hidden: Vec<_> = hidden.map(|member| member.name.as_str()).collect();

    (!hidden.is_empty()).then(|| Problem {
        reason: "MembersUnreachable",
        message: format!(
            "The operator cannot reach these ready pods: {}. Next: check their nodes, and allow the operator's traffic to \
             the ports {} and {} in any NetworkPolicy",
            hidden.join(", "),
            names::CLIENT_PORT,
            names::METRICS_PORT
        ),
    })
}

/// Reports a re-created cluster that has found only the PVCs of learners.
fn no_voter(world: &World) -> Option<Problem> {
    let has_only_learners = world.current().next().is_some()
        && world.current().all(|member| member.start == Start::Join && !member.voted);

    (has_only_learners && !world.has_incomplete_records() && !world.wanted.adopt && world.is_without_quorum())
        .then(|| Problem { reason: "VolumeLost", message: "No voter has a PVC".to_owned() })
}

fn is_hidden(member: &Member) -> bool {
    member.is_ready() && member.answer.is_none()
}

fn doctor(world: &World) -> String {
    format!("`kubectl etcd doctor {}`", world.cluster)
}

/// Returns the advice for a member whose disk is out of reach, and may still be needed. No new member can join while it is listed.
fn keep_disk(world: &World, member: &Member) -> String {
    let advice = "bring back the node that has the member's disk, and keep its PVC";

    match world.peer(member).filter(|peer| safety::removal_obstacle(world, peer).is_none()) {
        Some(peer) => format!(
            "{advice}. If that node is permanently lost, run `etcdctl member remove {:x}` in another member's pod",
            peer.id
        ),
        // No EtcdRestore applies to such a cluster, and clients may have written to it without the operator's knowledge.
        None if !world.is_born() && !world.wanted.adopt => {
            format!(
                "{advice}. If that node is permanently lost, create the EtcdCluster again under another name"
            )
        }
        None => advice.to_owned(),
    }
}

/// Returns the advice for a member that reports damage. `if_replaceable` applies if the operator can replace it.
fn damage_advice(world: &World, member: &Member, if_replaceable: &'static str) -> &'static str {
    if member.has_served_with_other_settings() && !member.is_lost() {
        "keep its PVC, and revert the change, because its new settings may be the cause"
    } else if safety::can_replace(world, member) {
        if_replaceable
    } else {
        "keep its PVC, because no sound quorum confirms that its data is not needed. If the other members cannot \
         recover, restore a backup, or fence this member and salvage its files"
    }
}

fn choose_data(world: &World) -> String {
    format!(
        "keep all PVCs, and run {} to find out which members have the data that you want. The operator does not replace \
         this member",
        doctor(world)
    )
}

fn fence(world: &World, name: &str) -> Problem {
    let annotation = names::FENCED;
    let (reason, message) = match world.member(name) {
        None => {
            ("FencePending", format!("There is no member {name}. Next: correct the annotation {annotation}"))
        }
        Some(member) if member.pod.is_some() => {
            let reason =
                fencing::obstacle(world, member).unwrap_or_else(|| "its pod has not stopped".to_owned());
            ("FencePending", format!("{name} is not fenced yet: {reason}"))
        }
        Some(_) => (
            "Fenced",
            format!("{name} is fenced. Next: to start it, remove it from the annotation {annotation}"),
        ),
    };
    Problem { reason, message }
}

/// Returns the fault that a running member reports.
fn reported(world: &World, member: &Member) -> Option<Problem> {
    let state = world.state_of(member)?;
    let (name, health) = (&member.name, state.health()?);
    let problem =
        |reason, text: &str, next: &str| Some(Problem { reason, message: format!("{text}. Next: {next}") });

    // A repair that fails is tried again and again, so the texts do not depend on whether one is running.
    match state.state() {
        _ if health.quarantine() == Quarantine::Damage => {
            let replaced = "wait. If it does not repair itself within two minutes, the operator replaces it";
            let text = format!("{name} is quarantined, because its database is damaged");
            problem("Quarantined", &text, damage_advice(world, member, replaced))
        }
        State::Quarantined => problem("DataDiffer", &state.summary().text, &choose_data(world)),
        State::Damaged | State::Repairing => {
            let text = format!("{name} has damaged files, and might not start again, so do not restart it");
            let read_log = "read its log to see whether it repairs itself";
            problem("DataDamaged", &text, damage_advice(world, member, read_log))
        }
        State::Stalled => problem("DiskStalled", &state.summary().text, "check its volume and its node"),
        _ if health.restart_obstacle.is_empty() => None,
        _ => {
            let text = format!("{name} might not start again, because {}", health.restart_obstacle);
            match text.contains(member_texts::DISK_NEARLY_FULL) {
                true => problem("DiskFull", &text, "raise storage.size"),
                false => {
                    problem("DataDamaged", &text, &format!("do not restart it, and run {}", doctor(world)))
                }
            }
        }
    }
}

fn absence(world: &World, member: &Member) -> Option<Problem> {
    let has_known_cause = member.is_on_lost_node() || is_hidden(member);
    (member.is_overdue() && !has_known_cause).then(|| not_serving(world, &member.name))
}

/// Reports a voter that the operator did not create. It queries such members only during an adoption.
fn foreign_absence(world: &World) -> Option<Problem> {
    let is_down = |id| world.state.member(id).is_some_and(|member| member.state() == State::Down);
    let mut absent = world.roster.as_ref()?.voters().filter(|peer| peer.foreign && !peer.serves);
    let peer = absent.find(|peer| world.wanted.adopt || is_down(peer.id))?;

    let mut problem = not_serving(world, &peer.name);
    if !world.wanted.adopt && safety::removal_obstacle(world, peer).is_none() {
        problem.message += &format!(
            ". If it is permanently lost, run `etcdctl member remove {:x}` in another member's pod",
            peer.id
        );
    }
    Some(problem)
}

fn not_serving(world: &World, name: &str) -> Problem {
    let message =
        format!("{name} is not serving. Next: check its pod and its log, and run {}", doctor(world));
    Problem { reason: "NotServing", message }
}

fn pod_or_volume_problem(world: &World, member: &Member) -> Option<Problem> {
    if member.leaving {
        return None;
    }
    volume_problem(world, member).or_else(|| pod_problem(world, member))
}

fn volume_problem(world: &World, member: &Member) -> Option<Problem> {
    let name = &member.name;
    let problem = |reason, message| Some(Problem { reason, message });

    if member.begun && world.is_current(member) && !member.has_volume() {
        if matches!(member.volume, Volume::Other { .. }) && world.is_without_quorum() {
            let text = format!(
                "The PVC {name} was re-created or has lost its PersistentVolume. Next: once it is bound to the member's \
                 original volume, run `kubectl delete etcdmember {name}`. The operator then resumes from the PVC"
            );
            return problem("VolumeLost", text);
        }

        let runs_on_terminating_pvc = member.may_vote();
        if runs_on_terminating_pvc {
            let text = format!(
                "The PVC {name} is terminating, and its data lasts only as long as its pod. Next: keep the pod running \
                 until the data is on new volumes, which needs a quorum"
            );
            return problem("VolumeLost", text);
        }
        return problem("VolumeLost", format!("{name} has lost its volume"));
    }

    if world.was_removed(member) {
        let next = match safety::is_sound(world) {
            true => format!("when its data is no longer needed, delete the PVC {name}"),
            false => "keep its PVC until all other members are sound".to_owned(),
        };
        let text = format!("{name} was removed from the member list, but not by the operator. Next: {next}");
        return problem("RemovedByOthers", text);
    }

    if let Volume::Here { grow: Grow::Refused(reason), .. } = &member.volume {
        let text = format!(
            "The volume of {name} cannot be expanded: {reason}. Next: raise the namespace's storage quota, or set \
             allowVolumeExpansion in the volume's storage class"
        );
        return problem("VolumeCannotGrow", text);
    }
    None
}

fn pod_problem(world: &World, member: &Member) -> Option<Problem> {
    // The failure to create a pod is reported with the API server's own reason.
    member.created_pod()?;
    let PodFailure { kind, text } = member.pod_failure()?;

    // A failed restore does not degrade a cluster that has a quorum. The EtcdRestore reports the failure.
    if kind.is_failed_restore() && !world.is_without_quorum() {
        return None;
    }

    let problem =
        |reason, next: &str| Problem { reason, message: format!("{}: {text}. Next: {next}", member.name) };
    let (reason, next) = match kind {
        PodFailureKind::Image => ("ImageMissing", "correct spec.image or spec.version"),
        PodFailureKind::Schedule => {
            return Some(problem("Unschedulable", &scheduling_advice(world, member, text)));
        }
        PodFailureKind::Config => ("ConfigMissing", "create the missing Secret or ConfigMap"),
        PodFailureKind::Memory => ("OutOfMemory", "raise pod.resources.limits.memory"),
        PodFailureKind::DiskFull if matches!(member.volume, Volume::Here { grow: Grow::UnderWay, .. }) => (
            "DiskFull",
            "wait until the member's volume has been expanded: check with `kubectl describe pvc`",
        ),
        PodFailureKind::DiskFull => {
            ("DiskFull", "raise storage.size; the member then restarts within five minutes")
        }
        PodFailureKind::Data | PodFailureKind::Empty => {
            let replaced = "no action is needed: the operator replaces this member";
            ("DataDamaged", damage_advice(world, member, replaced))
        }
        PodFailureKind::Refused => return Some(problem("DataDiffer", &choose_data(world))),
        // A new cluster then starts empty, and without an EtcdRestore the member is about to be discarded.
        PodFailureKind::ArchiveEmpty if world.epoch() == 0 || world.order.is_none() => return None,
        PodFailureKind::RestoreRejected | PodFailureKind::ArchiveEmpty => (
            "RestoreFailed",
            "correct the URL or the recovery target of the restore. If the error offers a timeline and a \
             revision, accept that state by setting `line` and `toRevision` to them, with no other recovery target. To \
             start an empty cluster when the archive is empty, set spec.restore.ifArchiveHasData",
        ),
        PodFailureKind::RestoreInterrupted => {
            ("RestoreRetrying", "check the archive's URL, its Secret and the network. The restore is retried")
        }
        PodFailureKind::Newer => {
            ("Crashing", "no action is needed: the operator switches to a newer version")
        }
        PodFailureKind::Crash if text.contains("permission denied") => (
            "Crashing",
            "let group 65532 write to the volume, or set `pod.securityContext: {}` so that the image or the \
                    platform chooses the user",
        ),
        PodFailureKind::Crash if text.contains("empty password") => {
            ("Crashing", "set a non-empty 'password' key in the root Secret")
        }
        PodFailureKind::Crash => {
            ("Crashing", "read the member's log with `kubectl logs`. If a flag is wrong, correct spec.flags")
        }
    };
    Some(problem(reason, next))
}

/// Returns the advice for the scheduler's `message`.
fn scheduling_advice(world: &World, member: &Member, message: &str) -> String {
    let says = |words: &[&str]| words.iter().any(|words| message.contains(words));

    let advice = if !says(&BOUND_DISKS) {
        if message.to_lowercase().contains("volume") {
            "run `kubectl describe pvc`. If the storage class is wrong, correct storage.className"
        } else if message.contains("anti-affinity") {
            "add, uncordon or bring back a node, or relax pod.affinity"
        } else {
            "free resources on the nodes, or change spec.pod"
        }
    } else if says(&FULL_NODES) {
        "free resources on the node that has the member's disk, uncordon that node, or bring it back online"
    } else if member.filling {
        "bring back the node that has the disk for the restored data, or delete the PVC with the member's name to \
         download the data again"
    } else if safety::can_replace(world, member) {
        "bring back the node that has the member's disk. If that node is permanently lost, delete the PVC with the \
         member's name. The operator then replaces the member"
    } else {
        return keep_disk(world, member);
    };
    advice.to_owned()
}
