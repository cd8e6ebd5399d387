//! Finds the problems of members for the `Degraded` condition. Advice to delete a PVC must pass [`safety`], because a
//! deletion cannot be withdrawn.

use doctor::state::{Quarantine, State};

use super::report::Problem;
use super::world::{Grow, Member, PodState, Trouble, TroubleKind, Volume, World};
use super::{adoption, fencing, safety};
use crate::api::names;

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

const KEEP_DAMAGED: &str = "keep its PVC, because no sound quorum confirms that its data is not needed. If the other \
    members cannot recover, restore a backup, or fence this member and salvage its files";
const CHOOSE_DATA: &str = "keep all PVCs, and run `kubectl etcd doctor CLUSTER` to find out which members have the data that you \
    want. The operator does not replace this member";

/// Returns all problems, those with a known cause first.
pub(super) fn all(world: &World) -> Vec<Problem> {
    let refusal = adoption::refusal(world).map(|message| Problem { reason: "AdoptionRefused", message });
    let fences = world.wanted.fenced.iter().map(|name| fence(world, name));
    let members = world.members.iter().filter(|member| !world.is_fenced(member)).filter_map(|member| {
        trouble(world, member).or_else(|| reported(world, member)).or_else(|| absence(member))
    });

    let mut found: Vec<_> =
        refusal.into_iter().chain(fences).chain(members).chain(foreign_absence(world)).collect();
    found.sort_by_key(|problem| problem.reason == "NotServing");
    found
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
    let is_replaceable = safety::can_replace(world, member);

    // A repair that fails is tried again and again, so the texts do not depend on whether one is running.
    match state.state() {
        _ if health.quarantine() == Quarantine::Damage => {
            let replaced = "wait. If it does not repair itself within two minutes, the operator replaces it";
            let text = format!("{name} is quarantined, because its database is damaged");
            problem("Quarantined", &text, if is_replaceable { replaced } else { KEEP_DAMAGED })
        }
        State::Quarantined => problem("DataDiffer", &state.summary().text, CHOOSE_DATA),
        State::Damaged | State::Repairing => {
            let text = format!("{name} has damaged files, and might not start again, so do not restart it");
            let read_log = "read its log to see whether it repairs itself";
            problem("DataDamaged", &text, if is_replaceable { read_log } else { KEEP_DAMAGED })
        }
        State::Stalled => problem("DiskStalled", &state.summary().text, "check its volume and its node"),
        _ if health.restart_obstacle.is_empty() => None,
        _ => {
            let text = format!("{name} might not start again, because {}", health.restart_obstacle);
            match text.contains("disk is nearly full") {
                true => problem("DiskFull", &text, "raise storage.size"),
                false => {
                    problem("DataDamaged", &text, "do not restart it, and run `kubectl etcd doctor CLUSTER`")
                }
            }
        }
    }
}

fn absence(member: &Member) -> Option<Problem> {
    member.is_overdue().then(|| not_serving(&member.name))
}

/// Reports a voter that the operator did not create. It queries such members only during an adoption.
fn foreign_absence(world: &World) -> Option<Problem> {
    let is_down = |id| world.state.member(id).is_some_and(|member| member.state() == State::Down);
    let mut absent = world.roster.as_ref()?.voters().filter(|peer| peer.foreign && !peer.serves);
    absent.find(|peer| world.wanted.adopt || is_down(peer.id)).map(|peer| not_serving(&peer.name))
}

fn not_serving(name: &str) -> Problem {
    let message = format!(
        "{name} is not serving. Next: check its pod and its log, and run `kubectl etcd doctor CLUSTER`"
    );
    Problem { reason: "NotServing", message }
}

/// Returns the problem of a member's pod or volume.
fn trouble(world: &World, member: &Member) -> Option<Problem> {
    let name = &member.name;
    let problem = |reason, message| Some(Problem { reason, message });
    if member.leaving {
        return None;
    }
    if member.begun && member.epoch == world.epoch() && !matches!(member.volume, Volume::Here { .. }) {
        if matches!(member.volume, Volume::Other { .. }) && world.is_without_quorum() {
            let text = format!(
                "The PVC {name} was re-created or has lost its PersistentVolume. Next: once it is bound to the member's \
                 original volume, run `kubectl delete etcdmember {name}`. The operator then resumes from the PVC"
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
    if let Some(Trouble { kind, text }) = member.trouble() {
        // A failed restore does not degrade a cluster that has a quorum. The EtcdRestore reports the failure.
        if kind.is_failed_restore() && !world.is_without_quorum() {
            return None;
        }
        let says = |words: &[&str]| words.iter().any(|words| text.contains(words));
        let (reason, next) = match kind {
            TroubleKind::Image => ("ImageMissing", "correct spec.image or spec.version"),
            TroubleKind::Schedule if says(&BOUND_DISKS) && says(&FULL_NODES) => (
                "Unschedulable",
                "free resources on the node that has the member's disk, uncordon that node, or bring it back online",
            ),
            TroubleKind::Schedule if says(&BOUND_DISKS) && !safety::can_replace(world, member) => {
                ("Unschedulable", "bring back the node that has the member's disk, and keep its PVC")
            }
            TroubleKind::Schedule if says(&BOUND_DISKS) => (
                "Unschedulable",
                "bring back the node that has the member's disk. If that node is permanently lost, delete the PVC with \
                 the member's name. The operator then replaces the member",
            ),
            TroubleKind::Schedule if text.to_lowercase().contains("volume") => (
                "Unschedulable",
                "run `kubectl describe pvc`. If the storage class is wrong, correct storage.className",
            ),
            TroubleKind::Schedule if says(&["anti-affinity"]) => {
                ("Unschedulable", "add, uncordon or bring back a node, or relax pod.affinity")
            }
            TroubleKind::Schedule => ("Unschedulable", "free resources on the nodes, or change spec.pod"),
            TroubleKind::Config => ("ConfigMissing", "create the missing Secret or ConfigMap"),
            TroubleKind::Memory => ("OutOfMemory", "raise pod.resources.limits.memory"),
            TroubleKind::DiskFull if matches!(member.volume, Volume::Here { grow: Grow::UnderWay, .. }) => (
                "DiskFull",
                "wait until the member's volume has been expanded: check with `kubectl describe pvc`",
            ),
            TroubleKind::DiskFull => {
                ("DiskFull", "raise storage.size; the member then restarts within five minutes")
            }
            TroubleKind::Data if safety::can_replace(world, member) => {
                ("DataDamaged", "no action is needed: the operator replaces this member")
            }
            TroubleKind::Data => ("DataDamaged", KEEP_DAMAGED),
            TroubleKind::Refused => ("DataDiffer", CHOOSE_DATA),
            TroubleKind::ArchiveEmpty if world.epoch() == 0 || world.order.is_none() => return None,
            TroubleKind::RestoreRejected | TroubleKind::ArchiveEmpty => (
                "RestoreFailed",
                "correct the URL or the recovery target of the restore. If the error says that the latest changes are \
                 lost, set `line` and `toRevision` to the values in the error, and set no other recovery target. To \
                 start an empty cluster when the archive is empty, set spec.restore.ifArchiveHasData",
            ),
            TroubleKind::RestoreInterrupted => (
                "RestoreRetrying",
                "check the archive's URL, its Secret and the network. The restore is retried",
            ),
            TroubleKind::Newer => {
                ("Crashing", "no action is needed: the operator switches to a newer version")
            }
            TroubleKind::Crash if text.contains("permission denied") => (
                "Crashing",
                "let group 65532 write to the volume, or set `pod.securityContext: {}` so that the image or the \
                    platform chooses the user",
            ),
            TroubleKind::Crash if text.contains("empty password") => {
                ("Crashing", "set a non-empty 'password' key in the root Secret")
            }
            TroubleKind::Crash => (
                "Crashing",
                "read the member's log with `kubectl logs`. If a flag is wrong, correct spec.flags",
            ),
        };
        return problem(reason, format!("{name}: {text}. Next: {next}"));
    }
    let pod = member.pod.as_ref()?;
    if pod.is_cut_off {
        let text = format!("The node of {name} is unreachable. Next: bring the node back");
        return problem("NodeLost", text);
    }
    if pod.state == (PodState::Leaving { stuck: true }) {
        let text = format!(
            "{name} is stuck terminating, because its node is unreachable. Next: if the node is powered off, run \
             `kubectl taint nodes NODE node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`"
        );
        return problem("NodeLost", text);
    }
    None
}
