//! Checks that the members' versions and settings match, and whether an upgrade would succeed.

use std::collections::BTreeMap;

use types::Version;

use super::{list, machine};
use crate::cause::{Cause, Depth};
use crate::finding::Finding;
use crate::observed::Observed;
use crate::state::Product;

/// The first etcd 3.5 release that repairs differences between the two copies of the member list (in the v2 store and
/// in the v3 backend). Upgrading to 3.6 from an earlier release can bring back removed members.
const REPAIRED: Version = Version::new(3, 5, 26);

/// The ignored setting that a member reports if its stored peer URLs differ from the advertised ones.
const PEER_URLS: &str = "initial-advertise-peer-urls";

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "upgrade-blocked",
        title: "an upgrade would fail",
        depth: Depth::Flag("--upgrade-to"),
        about: "An upgrade must go one minor version at a time, with all members healthy. Before 3.5.26, a member's \
                files may hold a second, outdated copy of the member list. After an upgrade to 3.6, removed members \
                can reappear from that copy.",
        remedy: "Fix the problem that the finding names, and run `etcdctl doctor --upgrade-to VERSION` again. Then \
                 save a snapshot and do a rolling upgrade, replacing the binary on one member at a time.",
        brings: &[],
    },
    Cause {
        code: "mixed-versions",
        title: "the members run different minor versions",
        depth: Depth::Port,
        about: "This is normal during a rolling upgrade. Until the upgrade is complete, the cluster is limited to the \
                features of the lowest version, and new members may fail to start.",
        remedy: "Complete the upgrade, so that all members run the same minor version.",
        brings: &[],
    },
    Cause {
        code: "old-patch-release",
        title: "an etcd member applies some writes differently from the retcd members",
        depth: Depth::Port,
        about: "Some patch releases of etcd changed which requests are permitted, mostly with authentication enabled. \
                retcd follows the newer rules. An older member can apply a write that retcd rejects, and the members \
                then hold different data.",
        remedy: "Upgrade the etcd members to the release that the finding names, or complete the migration promptly with \
                 `etcdctl migration status --allow-old-etcd`.",
        brings: &[],
    },
    Cause {
        code: "downgrade-open",
        title: "a downgrade was enabled but not completed",
        depth: Depth::Port,
        about: "While a downgrade is enabled, the cluster stays at the older version and refuses upgrades.",
        remedy: "Replace the binary on each member with the older version, or run `etcdctl downgrade cancel`.",
        brings: &["mixed-versions"],
    },
    Cause {
        code: "settings-differ",
        title: "the members have different quotas or feature gates",
        depth: Depth::Metrics,
        about: "If quotas differ, the smallest one determines when the NOSPACE alarm is raised. If feature gates \
                differ, the cluster's behaviour depends on which member is the leader.",
        remedy: "Give all members the same quota and feature gates, ideally from one shared configuration.",
        brings: &[],
    },
    Cause {
        code: "setting-ignored",
        title: "a member ignores a flag or an environment variable",
        depth: Depth::Metrics,
        about: "A member with `--config-file` ignores all other settings. If the data directory is among them, the \
                member may serve other data than you intended. A single member also reports a stored peer URL \
                that differs from `--initial-advertise-peer-urls`, because a new member could not reach it there. \
                Only retcd members report this.",
        remedy: "Remove the flag or variable. If you want its value, set the key that the server log names in the \
                 file. Then restart the member. Correct a stored peer URL with `etcdctl member update`.",
        brings: &[],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(observed.upgrade_to.as_deref().and_then(|target| upgrade(observed, target)));
    found.extend(mixed(observed));
    found.extend(downgrade(observed));
    found.extend(settings(observed));
    found.extend(ignored_settings(observed));
    found.extend(stale_peer_urls(observed));
    found.extend(old_patch_releases(observed));
    found
}

fn upgrade(observed: &Observed, target: &str) -> Option<Finding> {
    let Version { major, minor, .. } = Version::parse_lenient(target)?;
    let servers = observed.servers();
    let versions: Vec<_> = servers
        .iter()
        .filter_map(|server| {
            Some((observed.name(server.id), Version::parse_lenient(&server.status.version)?))
        })
        .collect();
    let blocked = |text: String, next: &str| Some(Finding::error("upgrade-blocked", text, next));
    let oldest = versions.iter().map(|(_, version)| *version).min()?;
    if (oldest.major, oldest.minor) >= (major, minor) {
        return None;
    }
    if (oldest.major, oldest.minor + 1) != (major, minor) {
        let next = format!("{}.{}", oldest.major, oldest.minor + 1);
        let text = format!(
            "{}.{} must be upgraded to {next} first, not directly to {major}.{minor}",
            oldest.major, oldest.minor
        );
        return blocked(text, &format!("etcdctl doctor --upgrade-to {next}"));
    }
    let (voters, present) = observed.voters(Observed::answers);
    if present < voters {
        let text =
            format!("all members must be running before an upgrade, but only {present} of {voters} respond");
        return blocked(text, "etcdctl endpoint health --cluster");
    }
    let early: Vec<_> = versions
        .iter()
        .filter(|(_, version)| version.minor == 5 && *version < REPAIRED)
        .map(|(name, _)| name.clone())
        .collect();
    if minor == 6 && !early.is_empty() {
        let text =
            format!("removed members may reappear in 3.6: upgrade {} to 3.5.26 or later first", list(&early));
        return blocked(text, "etcdctl endpoint status --cluster -w table")
            .map(|finding| finding.measured(oldest.to_string(), "3.5.26"));
    }
    None
}

fn mixed(observed: &Observed) -> Option<Finding> {
    let mut minors: BTreeMap<(u32, u32), Vec<String>> = BTreeMap::new();
    for server in observed.servers() {
        if let Some(Version { major, minor, .. }) = Version::parse_lenient(&server.status.version) {
            minors.entry((major, minor)).or_default().push(observed.name(server.id));
        }
    }
    (minors.len() > 1).then(|| {
        let parts: Vec<_> = minors
            .iter()
            .map(|((major, minor), names)| format!("{major}.{minor} on {}", list(names)))
            .collect();
        Finding::warning(
            "mixed-versions",
            "the members run different minor versions",
            "etcdctl endpoint status --cluster -w table",
        )
        .measured(parts.join(", "), "one minor version")
    })
}

fn old_patch_releases(observed: &Observed) -> Vec<Finding> {
    let cluster = observed.cluster();
    if cluster.is_auth_enabled.is_none()
        || !cluster.members.iter().any(|member| member.product() == Product::Retcd)
    {
        return Vec::new();
    }

    let findings = cluster.outdated_members().map(|(member, fixed, difference)| {
        let text = format!(
            "runs an etcd release before {fixed}, whose data can diverge from retcd's. {}",
            difference.summary
        );
        Finding::warning("old-patch-release", text, "etcdctl doctor --explain old-patch-release")
            .of(&member.name)
    });
    findings.collect()
}

pub(crate) fn downgrade(observed: &Observed) -> Option<Finding> {
    let target = observed.servers().iter().find_map(|server| server.status.downgrade_to.clone())?;
    let text = format!("a downgrade to {target} is enabled but has not been completed");
    Some(Finding::warning(
        "downgrade-open",
        text,
        "etcdctl downgrade cancel # or complete the downgrade by replacing the binary on each member",
    ))
}

fn ignored_settings(observed: &Observed) -> impl Iterator<Item = Finding> {
    observed.samples().filter_map(|(name, server, samples)| {
        let ignored = samples.last.by("retcd_ignored_setting_info", "setting");
        let ignored: Vec<_> =
            ignored.into_keys().filter(|setting| *setting != PEER_URLS).map(str::to_owned).collect();
        if ignored.is_empty() {
            return None;
        }

        let text = format!("ignores {}, and uses other values from its configuration file", list(&ignored));
        let next =
            format!("etcdctl doctor --explain setting-ignored\n{}", machine::log(observed, server.endpoint));
        Some(Finding::warning("setting-ignored", text, next).of(name))
    })
}

fn stale_peer_urls(observed: &Observed) -> impl Iterator<Item = Finding> {
    observed.samples().filter_map(|(name, server, samples)| {
        if !samples.last.by("retcd_ignored_setting_info", "setting").contains_key(PEER_URLS) {
            return None;
        }

        let member = observed.roster().iter().find(|member| member.id == server.id)?;
        let text = format!("ignores --{PEER_URLS}, and a new member would dial {}", list(&member.peer_urls));
        let next = format!(
            "etcdctl member update {:x} --peer-urls URL # with its current peer URL, before you add a member",
            member.id
        );
        Some(Finding::warning("setting-ignored", text, next).of(name))
    })
}

fn settings(observed: &Observed) -> Option<Finding> {
    let mut quotas: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    let mut features: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for server in observed.servers() {
        let reported = server.endpoint.report.as_ref().and_then(|report| report.quota_bytes);
        let counted = server.endpoint.metrics.known().and_then(super::space::counted_quota);
        if let Some(bytes) = reported.or(counted) {
            quotas.entry(bytes).or_default().push(observed.name(server.id));
        }
    }

    // Compare only the gates that all members have. etcd 3.5 has none, and patch releases add some.
    let gates = observed
        .samples()
        .map(|(name, _, samples)| (name, samples.last.by("etcd_server_feature_enabled", "name")));
    let gates: Vec<_> = gates.filter(|(_, own)| !own.is_empty()).collect();
    let is_common = |gate: &str| gates.iter().all(|(_, own)| own.contains_key(gate));
    for (name, own) in &gates {
        let on: Vec<_> =
            own.iter().filter(|(gate, on)| **on > 0.0 && is_common(gate)).map(|(gate, _)| *gate).collect();
        features.entry(on.join(",")).or_default().push(name.clone());
    }

    let next = "etcdctl doctor --explain settings-differ";
    if quotas.len() > 1 {
        let shown = |bytes: u64| if bytes == u64::MAX { "none".to_owned() } else { gotext::size(bytes) };
        let parts: Vec<_> =
            quotas.iter().map(|(bytes, names)| format!("{} on {}", shown(*bytes), list(names))).collect();
        let text =
            "the members have different quotas: the smallest one determines when the NOSPACE alarm is raised";
        return Some(
            Finding::warning("settings-differ", text, next).measured(parts.join(", "), "the same quota"),
        );
    }
    // Report different feature gates only if all members run the same minor version. Otherwise differences are
    // expected, and `mixed-versions` is reported instead.
    (features.len() > 1 && mixed(observed).is_none()).then(|| {
        let parts: Vec<_> = features
            .iter()
            .map(|(on, names)| format!("{} on {}", if on.is_empty() { "none" } else { on }, list(names)))
            .collect();
        Finding::warning("settings-differ", "the members have different feature gates enabled", next)
            .measured(parts.join("; "), "the same feature gates")
    })
}
