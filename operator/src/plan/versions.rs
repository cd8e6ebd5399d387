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
use super::step::{Note, Step, Why, doing};
use super::world::{Member, PodFailureKind, PodState, Wanted, World};
use crate::api::{Program, Release, Start};

/// The newest patch release of each minor version, used for intermediate steps.
const NEWEST: [(u32, &str); 3] = [(5, "3.5.30"), (6, "3.6.14"), (7, "3.7.1")];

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
    version.trim_start_matches('v').split('.').nth(1)?.parse().ok()
}

/// Chooses the initial release. A cluster that adopts a StatefulSet starts with the version of the adopted members. A
/// cluster that resumes from existing PVCs starts with the release that last ran on them.
pub(super) fn first(world: &World) -> Option<Decision> {
    // A new cluster has the version 3.0 until its members have agreed on one. Older operators recorded that.
    let is_supported = |minor: &u32| *minor >= NEWEST[0].0;
    if world.noted.release.as_ref().is_some_and(|release| minor(&release.version) != Some(0)) {
        return None;
    }
    let wanted = &world.wanted;
    let known = world.current().filter(|member| member.begun).filter_map(|member| member.release.as_ref());
    let known = known.filter(|release| minor(&release.version) != Some(0));
    let known = known.max_by_key(|release| minor(&release.version)).filter(|known| {
        known.program != wanted.release.program || minor(&known.version) != minor(&wanted.release.version)
    });
    let release = match (
        known,
        wanted.adopt,
        world.roster.as_ref().and_then(|roster| roster.minor).filter(is_supported),
    ) {
        (Some(known), ..) => known.clone(),
        (None, adopt, _) if !adopt || world.current().any(|member| member.begun) => wanted.release.clone(),
        (None, _, Some(minor)) => match between(wanted, &wanted.release, minor) {
            Some(release) => release,
            None => return Some(Decision::Hold(unknown_image(minor))),
        },
        (None, _, None) => {
            return Some(Decision::Hold(doing(
                Why::Adopting,
                "waiting until the members to adopt are reachable, and have a cluster version of 3.5 or later",
            )));
        }
    };
    let text = format!("members run {}", describe(&release));
    Some(Decision::Do(Step::Note(Note::Release(release)), doing(Why::Starting, text)))
}

/// Returns the release to start with after a restore, if the cluster runs upstream etcd: the same version, but run by
/// retcd. The restored data may come from any etcd version, and only retcd can open the data of all versions. Returns
/// `None` if the release needs no change.
pub(super) fn for_restored(world: &World) -> Option<Release> {
    let is_next = |member: &&Member| member.epoch == world.newest_epoch() && member.start == Start::Restore;
    let now = world.noted.release.as_ref().filter(|now| now.program == Program::Etcd)?;
    world.members.iter().find(is_next)?;
    Some(Release {
        program: Program::Retcd,
        version: now.version.clone(),
        image: world.wanted.images.retcd.clone(),
    })
}

/// Changes the release while there is no quorum, because a wrong release may be the reason why members do not start.
///
/// For example, restored data may come from a newer version. The cluster then starts with that version, and is
/// downgraded in the usual way afterwards.
pub(super) fn correct(world: &World) -> Option<Decision> {
    // Continue only if the loss of quorum is certain. Failing to read the member list is not enough, because that also
    // happens during a leader election.
    if !world.is_without_quorum() {
        return None;
    }
    let (now, wanted) = (world.noted.release.as_ref()?, &world.wanted.release);
    let (from, to) = (minor(&now.version)?, minor(&wanted.version)?);
    let members: Vec<_> = world.current().filter(|member| member.begun && !member.is_lost()).collect();
    let is_restored = members.first().is_some_and(|member| member.start == Start::Restore);
    // A cluster that was restored from an archive keeps running retcd until it has served, even if the spec asks for
    // upstream etcd.
    let stays = is_restored && now.program == Program::Retcd;
    let hop = |minor: u32| match stays {
        true => Some(Release { version: format!("3.{minor}"), ..now.clone() }),
        false => between(&world.wanted, now, minor),
    };
    // Consider only members whose pods use the current pod template. The failures of other pods say nothing about the
    // current release.
    let tried: Vec<_> = members.iter().filter(|member| world.is_updated(member)).collect();
    let all_say = |kinds: &[PodFailureKind]| {
        let says =
            |member: &&&Member| member.pod_failure().is_some_and(|failure| kinds.contains(&failure.kind));
        !tried.is_empty() && tried.iter().all(says)
    };
    // A member that has refused a lower version, or a pod that is about to be re-created, may still run this release.
    let may_start = members.iter().any(|member| {
        member.pod_failure().is_some_and(|failure| failure.kind == PodFailureKind::Newer)
            || member
                .pod
                .as_ref()
                .is_some_and(|pod| matches!(pod.state, PodState::Ended { rested: true, .. }))
    });
    let release = match from.cmp(&to) {
        Ordering::Equal if now != wanted && (!stays || wanted.program == Program::Retcd) => wanted.clone(),
        _ if from < NEWEST[2].0 && all_say(&[PodFailureKind::Newer]) => hop(from + 1)?,
        // A downgrade is wanted, and the current release does not start: its image cannot be pulled, or it crashes. Try
        // the next lower minor version.
        Ordering::Greater if !may_start && all_say(&[PodFailureKind::Image, PodFailureKind::Crash]) => {
            hop(from - 1)?
        }
        _ => return None,
    };
    let doing = doing(Why::Upgrading, format!("trying {}", describe(&release)));
    Some(Decision::Do(Step::Note(Note::Release(release)), doing))
}

/// Chooses the next release on the path to the desired one.
pub(super) fn change(world: &World) -> Option<Decision> {
    let (now, wanted) = (world.noted.release.as_ref()?, &world.wanted.release);
    let roster = world.roster.as_ref()?;
    let (from, to) = (minor(&now.version)?, minor(&wanted.version)?);
    let go = |release: Release| {
        let text = format!("switching to {}", describe(&release));
        Some(Decision::Do(Step::Note(Note::Release(release)), doing(Why::Upgrading, text)))
    };
    let hold = |text: String| Some(Decision::Hold(doing(Why::Upgrading, text)));
    let agree = || {
        let text = format!("waiting until the cluster version is 3.{from}");
        Some(Decision::Background(doing(Why::Upgrading, text)))
    };
    if from <= to && roster.downgrade.is_some_and(|target| target < from) {
        return Some(Decision::Do(Step::CancelDowngrade, doing(Why::Upgrading, "cancelling the downgrade")));
    }
    // The cluster version is higher than the release that members are being restarted with. This happens if a user
    // cancels a downgrade during its rolling restart. The downgraded members then no longer start, so go back to the
    // cluster version.
    if let Some(agreed) = roster.minor.filter(|agreed| *agreed > from) {
        return match between(&world.wanted, now, agreed) {
            Some(release) => go(release),
            None => Some(Decision::Hold(unknown_image(agreed))),
        };
    }
    if now == wanted {
        return None;
    }
    if from == to {
        // Before switching from retcd to upstream etcd, wait until the cluster version has caught up. Upstream etcd may
        // refuse data of an older version that retcd accepts.
        let is_behind = roster.minor.is_some_and(|agreed| agreed < from);
        let is_way_back = now.program == Program::Retcd && wanted.program == Program::Etcd;
        return if is_way_back && is_behind { agree() } else { go(wanted.clone()) };
    }
    let is_done = world.current().all(|member| member.pod.is_none() || world.is_updated(member));
    let Some(agreed) = roster.minor else { return hold("querying the cluster version".to_owned()) };
    let target = match (from < to, agreed.cmp(&from)) {
        // Upgrade: all members and the cluster version are at `from`, so continue with the next minor version.
        (true, Ordering::Equal) if is_done => from + 1,
        (false, Ordering::Equal) if is_done && roster.all_serve() => {
            let doing = doing(Why::Upgrading, format!("enabling the downgrade to 3.{}", from - 1));
            return Some(Decision::Do(Step::EnableDowngrade { minor: from - 1 }, doing));
        }
        // Downgrade: the cluster version is already below `from`, because the downgrade has been enabled or an earlier
        // upgrade never finished. Restart the members with that version.
        (false, Ordering::Less) => agreed,
        // Wait until all members have restarted with the current release and the cluster version matches it.
        _ => return agree(),
    };
    if target > from && !roster.all_serve() {
        return hold("waiting until all members serve".to_owned());
    }
    if roster.storage_minor.is_some_and(|storage| storage > target) {
        return hold(format!("members are converting their files to the storage format of 3.{target}"));
    }
    match between(&world.wanted, now, target) {
        Some(release) => go(release),
        None => Some(Decision::Hold(unknown_image(target))),
    }
}

/// Returns the release to run at the minor version `target`, or `None` if its image is unknown.
fn between(wanted: &Wanted, now: &Release, target: u32) -> Option<Release> {
    if minor(&wanted.release.version) == Some(target) {
        return Some(wanted.release.clone());
    }
    let version = format!("3.{target}");
    match (wanted.release.program, now.program) {
        (Program::Retcd, _) => Some(Release { version, ..wanted.release.clone() }),
        (_, Program::Retcd) => Some(Release { version, ..now.clone() }),
        _ if wanted.own_image => None,
        _ => Some(wanted.images.release(Program::Etcd, &version, None)),
    }
}

fn unknown_image(minor: u32) -> super::Doing {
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
