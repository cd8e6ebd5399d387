//! Chooses the release that members run next.
//!
//! Only adjacent minor versions can share a cluster. So a cluster moves one minor version at a time, and each step
//! waits until the cluster version has followed. A downgrade also uses etcd's downgrade API, so that members first
//! convert their files to the older format.
//!
//! retcd emulates all of these versions. If it is the current or the desired program, it also runs the intermediate
//! ones.

use std::cmp::Ordering;

use super::Decision;
use super::step::{Doing, Note, Step, Why, doing};
use super::world::{Member, PodFailureKind, PodState, Roster, Wanted, World};
use crate::api::{Program, Release, Start};

/// The newest patch release of each minor version, used for intermediate steps.
const NEWEST: [(u32, &str); 3] = [(5, "3.5.30"), (6, "3.6.14"), (7, "3.7.1")];
const MIN_MINOR: u32 = NEWEST[0].0;
const MAX_MINOR: u32 = NEWEST[NEWEST.len() - 1].0;

/// The default member images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Images {
    pub retcd: String,
    /// The upstream etcd image, with the placeholder `{version}`.
    pub etcd: String,
}

impl Images {
    /// Resolves the program, version and image of a spec to a release.
    pub fn release(&self, program: Program, version: &str, image: Option<&str>) -> Release {
        let version = match (program, version.matches('.').count(), minor(version)) {
            (Program::Etcd, 1, Some(minor)) => newest(minor).unwrap_or(version),
            _ => version,
        };
        let image = image.map(str::to_owned).unwrap_or_else(|| match program {
            Program::Retcd => self.retcd.clone(),
            Program::Etcd => self.etcd.replace("{version}", version),
        });
        Release { program, version: version.to_owned(), image }
    }
}

fn newest(minor: u32) -> Option<&'static str> {
    NEWEST.iter().find(|(known, _)| *known == minor).map(|(_, version)| *version)
}

/// Returns the minor version, such as 7 for `3.7.1`.
pub fn minor(version: &str) -> Option<u32> {
    types::Version::parse_lenient(version).map(|version| version.minor)
}

/// Chooses the initial release. A cluster that resumes from existing PVCs starts with the release that last ran on them.
/// A cluster that adopts a StatefulSet starts with the version of the adopted members.
pub(super) fn first(world: &World) -> Option<Decision> {
    if world.noted.release.as_ref().is_some_and(|release| !is_provisional(release)) {
        return None;
    }

    let wanted = &world.wanted;
    let start_with = |release: Release| {
        let text = format!("members run {}", describe(&release));
        Some(Decision::Do(Step::Note(Note::Release(release)), doing(Why::Starting, text)))
    };

    if let Some(last) = newest_on_volumes(world)
        && (last.program != wanted.release.program || minor(&last.version) != minor(&wanted.release.version))
    {
        return start_with(last.clone());
    }
    if !wanted.adopt || world.current().any(|member| member.begun) {
        return start_with(wanted.release.clone());
    }

    let cluster_minor = world.roster.as_ref().and_then(|roster| roster.minor);
    let Some(cluster_minor) = cluster_minor.filter(|minor| *minor >= MIN_MINOR) else {
        let text =
            "waiting until the members to adopt are reachable, and have a cluster version of 3.5 or later";
        return Some(Decision::Hold(doing(Why::Adopting, text)));
    };
    match release_at(wanted, &wanted.release, cluster_minor) {
        Some(release) => start_with(release),
        None => Some(Decision::Hold(unknown_image(cluster_minor))),
    }
}

/// A new cluster has the version 3.0 until its members have agreed on one. Older operators recorded that as a release.
fn is_provisional(release: &Release) -> bool {
    minor(&release.version) == Some(0)
}

/// Returns the newest release that has run on the volume of a current member.
fn newest_on_volumes(world: &World) -> Option<&Release> {
    let releases = world.current().filter(|member| member.begun).filter_map(|member| member.release.as_ref());
    releases.filter(|release| !is_provisional(release)).max_by_key(|release| minor(&release.version))
}

/// Returns the release to start with after a restore, if the cluster runs upstream etcd: the same version, but run by
/// retcd. The restored data may come from any etcd version, and only retcd can open the data of all versions. Returns
/// `None` if the release needs no change.
pub(super) fn for_restored(world: &World) -> Option<Release> {
    let current = world.noted.release.as_ref()?;
    let is_restored =
        |member: &Member| member.epoch == world.newest_epoch() && member.start == Start::Restore;
    if current.program != Program::Etcd || !world.members.iter().any(is_restored) {
        return None;
    }

    Some(Release {
        program: Program::Retcd,
        version: current.version.clone(),
        image: world.wanted.images.retcd.clone(),
    })
}

/// Changes the release while there is no quorum, because a wrong release may be the reason why members do not start.
/// This only chooses the release. `repair` still moves one member at a time to it.
///
/// | Situation | Release to try |
/// |---|---|
/// | The spec has another image or patch release of the current minor version | That of the spec |
/// | The members find data of a newer version, for example after a restore | The next minor version. The cluster is downgraded in the usual way afterwards |
/// | The spec has a lower minor version, and the current release cannot start | The previous minor version |
pub(super) fn change_without_quorum(world: &World) -> Option<Decision> {
    // Continue only if the loss of quorum is certain. Failing to read the member list is not enough, because that also
    // happens during a leader election.
    if !world.is_without_quorum() {
        return None;
    }

    let current = world.noted.release.as_ref()?;
    let wanted = &world.wanted.release;
    let current_minor = minor(&current.version)?;
    let wanted_minor = minor(&wanted.version)?;
    let members = Vec::from_iter(world.current().filter(|member| member.begun && !member.is_lost()));

    // A cluster that was restored from an archive keeps running retcd until it has served, even if the spec asks for
    // upstream etcd.
    let is_restored = members.first().is_some_and(|member| member.start == Start::Restore);
    let keeps_retcd = is_restored && current.program == Program::Retcd;
    let at_minor = |minor: u32| {
        if keeps_retcd {
            return Some(Release { version: format!("3.{minor}"), ..current.clone() });
        }
        release_at(&world.wanted, current, minor)
    };

    let may_run_wanted = !keeps_retcd || wanted.program == Program::Retcd;
    let release = if current_minor == wanted_minor && current != wanted && may_run_wanted {
        wanted.clone()
    } else if current_minor < MAX_MINOR && all_fail_with(world, &members, &[PodFailureKind::Newer]) {
        at_minor(current_minor + 1)?
    } else if current_minor > wanted_minor && cannot_start(world, &members) {
        at_minor(current_minor - 1)?
    } else {
        return None;
    };

    let doing = doing(Why::Upgrading, format!("trying {}", describe(&release)));
    Some(Decision::Do(Step::Note(Note::Release(release)), doing))
}

/// Returns whether the current release has been tried, and has always failed in one of these ways. The failures of
/// outdated pods say nothing about it.
fn all_fail_with(world: &World, members: &[&Member], kinds: &[PodFailureKind]) -> bool {
    let tried = Vec::from_iter(members.iter().filter(|member| world.is_updated(member)));
    let fails = |member: &Member| member.pod_failure().is_some_and(|failure| kinds.contains(&failure.kind));

    !tried.is_empty() && tried.iter().all(|member| fails(member))
}

/// Returns whether the current release cannot be pulled or crashes, and nothing speaks against a lower one.
fn cannot_start(world: &World, members: &[&Member]) -> bool {
    // Without this condition, the release would alternate between the two versions.
    let has_refused_lower_version =
        |member: &Member| member.pod_failure().is_some_and(|failure| failure.kind == PodFailureKind::Newer);
    // Its new pod may still start with the current release.
    let is_about_to_restart = |member: &Member| {
        member.pod.as_ref().is_some_and(|pod| matches!(pod.state, PodState::Ended { rested: true, .. }))
    };
    if members.iter().any(|member| has_refused_lower_version(member) || is_about_to_restart(member)) {
        return false;
    }

    all_fail_with(world, members, &[PodFailureKind::Image, PodFailureKind::Crash])
}

/// Chooses the next release on the path to the desired one.
pub(super) fn change(world: &World) -> Option<Decision> {
    let roster = world.roster.as_ref()?;
    let current = world.noted.release.as_ref()?;
    let wanted = &world.wanted.release;
    let current_minor = minor(&current.version)?;
    let wanted_minor = minor(&wanted.version)?;

    if current_minor <= wanted_minor && roster.downgrade.is_some_and(|target| target < current_minor) {
        return Some(Decision::Do(Step::CancelDowngrade, doing(Why::Upgrading, "cancelling the downgrade")));
    }
    // The cluster version is higher than the release that members are being restarted with. This happens if a user
    // cancels a downgrade during its rolling restart. The downgraded members then no longer start, so go back to the
    // cluster version.
    if let Some(cluster_minor) = roster.minor
        && cluster_minor > current_minor
    {
        return Some(switch_to_minor(world, current, cluster_minor));
    }
    if current == wanted {
        return None;
    }

    match current_minor.cmp(&wanted_minor) {
        Ordering::Equal => {
            // Upstream etcd may refuse data of an older version that retcd accepts.
            let leaves_retcd = current.program == Program::Retcd && wanted.program == Program::Etcd;
            if leaves_retcd && roster.minor.is_some_and(|cluster_minor| cluster_minor < current_minor) {
                return Some(await_cluster_version(current_minor));
            }
            Some(switch_to(wanted.clone()))
        }
        _ if roster.minor.is_none() => Some(hold("querying the cluster version")),
        Ordering::Less => Some(upgrade(world, roster, current, current_minor)),
        Ordering::Greater => Some(downgrade(world, roster, current, current_minor)),
    }
}

/// Continues with the next minor version, once all members and the cluster version have reached the current one.
fn upgrade(world: &World, roster: &Roster, current: &Release, current_minor: u32) -> Decision {
    if roster.minor != Some(current_minor) || !have_all_restarted(world) {
        return await_cluster_version(current_minor);
    }
    if !roster.all_serve() {
        return hold("waiting until all members serve");
    }

    switch_when_files_fit(world, roster, current, current_minor + 1)
}

/// Lowers the cluster version by one, and then lets the members follow it.
fn downgrade(world: &World, roster: &Roster, current: &Release, current_minor: u32) -> Decision {
    // The downgrade has been enabled, or an earlier upgrade never finished.
    if let Some(cluster_minor) = roster.minor
        && cluster_minor < current_minor
    {
        return switch_when_files_fit(world, roster, current, cluster_minor);
    }
    if !have_all_restarted(world) || !roster.all_serve() {
        return await_cluster_version(current_minor);
    }

    let minor = current_minor - 1;
    let doing = doing(Why::Upgrading, format!("enabling the downgrade to 3.{minor}"));
    Decision::Do(Step::EnableDowngrade { minor }, doing)
}

fn have_all_restarted(world: &World) -> bool {
    world.current().all(|member| member.pod.is_none() || world.is_updated(member))
}

fn switch_when_files_fit(world: &World, roster: &Roster, current: &Release, target: u32) -> Decision {
    if roster.storage_minor.is_some_and(|storage| storage > target) {
        return hold(format!("members are converting their files to the storage format of 3.{target}"));
    }
    switch_to_minor(world, current, target)
}

fn switch_to_minor(world: &World, current: &Release, target: u32) -> Decision {
    match release_at(&world.wanted, current, target) {
        Some(release) => switch_to(release),
        None => Decision::Hold(unknown_image(target)),
    }
}

fn switch_to(release: Release) -> Decision {
    let text = format!("switching to {}", describe(&release));
    Decision::Do(Step::Note(Note::Release(release)), doing(Why::Upgrading, text))
}

/// The wait is in the background, because the rolling restart must continue for the cluster version to change.
fn await_cluster_version(minor: u32) -> Decision {
    Decision::Background(doing(Why::Upgrading, format!("waiting until the cluster version is 3.{minor}")))
}

fn hold(text: impl Into<String>) -> Decision {
    Decision::Hold(doing(Why::Upgrading, text))
}

/// Returns the release to run at the minor version `target`, or `None` if its image is unknown.
fn release_at(wanted: &Wanted, current: &Release, target: u32) -> Option<Release> {
    if minor(&wanted.release.version) == Some(target) {
        return Some(wanted.release.clone());
    }

    let version = format!("3.{target}");
    match (wanted.release.program, current.program) {
        (Program::Retcd, _) => Some(Release { version, ..wanted.release.clone() }),
        (Program::Etcd, Program::Retcd) => Some(Release { version, ..current.clone() }),
        (Program::Etcd, Program::Etcd) if wanted.own_image => None,
        (Program::Etcd, Program::Etcd) => Some(wanted.images.release(Program::Etcd, &version, None)),
    }
}

fn unknown_image(minor: u32) -> Doing {
    let text = format!(
        "a version change passes through each minor version, so the cluster must run 3.{minor} first, but the image \
         for that version is unknown: set spec.version and spec.image to that version"
    );
    doing(Why::Upgrading, text)
}

pub fn describe(release: &Release) -> String {
    match release.program {
        Program::Retcd => format!("retcd as etcd {}", release.version),
        Program::Etcd => format!("etcd {}", release.version),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_follow_from_program_and_version() {
        let images = Images { retcd: "retcd:1".to_owned(), etcd: "etcd:v{version}".to_owned() };
        let check = |program, version, image, expected: (&str, &str)| {
            let release = images.release(program, version, image);
            assert_eq!((release.version.as_str(), release.image.as_str()), expected);
        };
        check(Program::Retcd, "3.6.2", None, ("3.6.2", "retcd:1"));
        check(Program::Etcd, "3.6.2", None, ("3.6.2", "etcd:v3.6.2"));
        check(Program::Etcd, "3.6", None, ("3.6.14", "etcd:v3.6.14"));
        check(Program::Etcd, "3.6", Some("mine:1"), ("3.6.14", "mine:1"));
    }
}
