//! The etcd releases that apply a Raft entry differently from retcd, which matters in a mixed cluster.
//!
//! The table covers 3.5.0 to 3.5.37, 3.6.0 to 3.6.18 and 3.7.0 to 3.7.5. It omits differences that affect only a
//! response or crash recovery, and invalid requests that crash every etcd release. retcd applies these entries in the
//! same way whichever release it emulates, so do not look up the version that a retcd member reports.
//!
//! **Source**: etcd's changelogs, and the changes between releases to the appliers, membership, auth, leases and MVCC.

use crate::Version;

/// The state of the cluster in which a difference matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Any state.
    Always,
    /// Authentication is enabled.
    Authentication,
    /// Authentication is enabled, and a NOSPACE or CORRUPT alarm is active.
    AuthenticationAndAlarm,
    /// A NOSPACE alarm is active.
    NoSpaceAlarm,
    /// NOSPACE and CORRUPT alarms overlap.
    BothAlarms,
    /// A learner exists.
    Learner,
    /// Users or roles are changed, which is also possible while authentication is disabled.
    UserManagement,
    /// The Raft log still has entries from cluster version 3.5.
    EntriesFrom35,
}

/// What happens when the members apply such an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consequence {
    /// The members hold different keys, leases, permissions or voters from then on.
    Divergence,
    /// The etcd member crashes.
    Crash,
    /// The databases differ, but the members agree on the current keys, their hash and the voters.
    StoredRecords,
}

/// Consecutive patch releases of one minor release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Releases {
    /// The first affected release.
    pub first: Version,
    /// The first fixed release, or `None` if this minor release has no fix.
    pub fixed: Option<Version>,
}

impl Releases {
    fn contains(&self, version: Version) -> bool {
        version.without_patch() == self.first.without_patch()
            && self.first <= version
            && self.fixed.is_none_or(|fixed| version < fixed)
    }
}

/// One way in which some etcd releases apply an entry differently from retcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The affected releases, with at most one range per minor release, in ascending order.
    pub affected: &'static [Releases],
    /// When the difference matters.
    pub condition: Condition,
    /// What it leads to.
    pub consequence: Consequence,
    /// One sentence for users.
    pub summary: &'static str,
    /// The pull requests in etcd-io/etcd, or the advisory, as far as they are known.
    pub upstream: &'static [&'static str],
}

impl Difference {
    /// Returns whether this etcd release has the difference.
    pub fn affects(&self, version: Version) -> bool {
        self.affected.iter().any(|releases| releases.contains(version))
    }

    /// Returns the first patch upgrade of `version` that removes the difference. Returns `None` if there is no such
    /// upgrade, or if `version` is not affected.
    pub(crate) fn fixed_in(&self, version: Version) -> Option<Version> {
        self.affected.iter().find(|releases| releases.contains(version))?.fixed
    }
}

/// Returns the differences of an etcd release. Every 3.5 and 3.6 release has some that no patch upgrade removes: see
/// [`Difference::fixed_in`].
pub fn differences(version: Version) -> impl Iterator<Item = &'static Difference> {
    DIFFERENCES.iter().filter(move |difference| difference.affects(version))
}

/// Returns the first patch release of `version`'s minor release that has all available fixes. It may be older than
/// `version`. Returns `None` for a minor release that the table does not cover.
pub fn minimum_recommended(version: Version) -> Option<Version> {
    DIFFERENCES
        .iter()
        .flat_map(|difference| difference.affected)
        .filter_map(|releases| releases.fixed)
        .filter(|fixed| fixed.without_patch() == version.without_patch())
        .max()
}

/// Returns the patch upgrade without which ordinary requests can make an etcd release diverge from retcd, and the last
/// difference that it removes.
pub fn required_upgrade(version: Version, is_auth_enabled: bool) -> Option<(Version, &'static Difference)> {
    let holds = |condition| {
        condition == Condition::Always || (condition == Condition::Authentication && is_auth_enabled)
    };

    differences(version)
        .filter(|difference| difference.consequence == Consequence::Divergence && holds(difference.condition))
        .filter_map(|difference| Some((difference.fixed_in(version)?, difference)))
        .max_by_key(|(fixed, _)| *fixed)
}

/// Returns the releases `3.minor.x` for each `x` in `patches`. The end of the range is the first fixed release.
const fn patches(minor: u32, patches: std::ops::Range<u32>) -> Releases {
    Releases {
        first: Version::new(3, minor, patches.start),
        fixed: Some(Version::new(3, minor, patches.end)),
    }
}

const fn all_patches(minor: u32) -> Releases {
    Releases { first: Version::new(3, minor, 0), fixed: None }
}

/// All known differences.
pub const DIFFERENCES: &[Difference] = &[
    Difference {
        affected: &[patches(5, 0..2)],
        condition: Condition::Always,
        consequence: Consequence::StoredRecords,
        summary: "etcd cannot store lease checkpoints, so it gives each lease its full TTL again after a \
                  restart.",
        upstream: &["#13515"],
    },
    Difference {
        affected: &[patches(5, 0..3)],
        condition: Condition::Always,
        consequence: Consequence::Divergence,
        summary: "After a restart, etcd forgets leases with a negative ID, and rejects the puts and \
                  revocations that use them.",
        upstream: &["#13726"],
    },
    Difference {
        affected: &[patches(5, 0..6)],
        condition: Condition::Authentication,
        consequence: Consequence::Divergence,
        summary: "After it receives a Raft snapshot, etcd can check writes against outdated permissions.",
        upstream: &["#14648"],
    },
    Difference {
        affected: &[patches(5, 0..8)],
        condition: Condition::UserManagement,
        consequence: Consequence::Divergence,
        summary: "etcd grants a permission with an empty key or an empty range, which retcd rejects.",
        upstream: &["#15619"],
    },
    Difference {
        affected: &[patches(5, 0..8)],
        condition: Condition::UserManagement,
        consequence: Consequence::Crash,
        summary: "etcd crashes on a password change for a user that an old release stored without options.",
        upstream: &["#15512"],
    },
    Difference {
        affected: &[patches(5, 0..10)],
        condition: Condition::Authentication,
        consequence: Consequence::Divergence,
        summary: "etcd rejects a root user's lease revocation if users or roles changed after the request \
                  was authenticated, whereas retcd deletes the lease and its keys.",
        upstream: &["#16019"],
    },
    Difference {
        affected: &[patches(5, 0..16)],
        condition: Condition::Always,
        consequence: Consequence::StoredRecords,
        summary: "etcd discards a deletion when it compacts at exactly that revision, so its watchers can \
                  miss the event.",
        upstream: &["#18474"],
    },
    Difference {
        affected: &[patches(5, 1..20)],
        condition: Condition::Always,
        consequence: Consequence::StoredRecords,
        summary: "etcd does not write a member's promotion or new URLs to its database.",
        upstream: &["#19563"],
    },
    Difference {
        affected: &[patches(5, 0..28), patches(6, 0..9)],
        condition: Condition::Authentication,
        consequence: Consequence::Divergence,
        summary: "etcd does not check permissions in nested transactions, so it applies writes that retcd \
                  rejects.",
        upstream: &["CVE-2026-33343"],
    },
    Difference {
        affected: &[patches(5, 0..30), patches(6, 0..11)],
        condition: Condition::Authentication,
        consequence: Consequence::Divergence,
        summary: "etcd applies a put in a transaction even if the user may not read the requested previous \
                  value or write the other keys of its lease, whereas retcd rejects it.",
        upstream: &["#21687", "#21685"],
    },
    Difference {
        affected: &[patches(5, 0..31), patches(6, 0..12)],
        condition: Condition::Learner,
        consequence: Consequence::Divergence,
        summary: "After a `member update` of a learner, etcd can list it as a voter and reject its \
                  promotion, so the members disagree about the quorum.",
        upstream: &["#21737", "#21736"],
    },
    Difference {
        affected: &[patches(5, 0..33), patches(6, 0..14), patches(7, 0..1)],
        condition: Condition::NoSpaceAlarm,
        consequence: Consequence::Divergence,
        summary: "During a NOSPACE alarm, etcd applies puts in nested transactions, which retcd rejects.",
        upstream: &["#22167", "#22140", "#22139"],
    },
    Difference {
        affected: &[patches(5, 0..36)],
        condition: Condition::AuthenticationAndAlarm,
        consequence: Consequence::Divergence,
        summary: "During an alarm, etcd stops checking permissions, so it can apply deletions, lease \
                  revocations and changes to users and roles that retcd rejects.",
        upstream: &["#22386"],
    },
    Difference {
        affected: &[patches(7, 0..4)],
        condition: Condition::EntriesFrom35,
        consequence: Consequence::Crash,
        summary: "etcd crashes on the v2 entries in which a 3.5 cluster recorded its version and its \
                  members' attributes.",
        upstream: &[],
    },
    Difference {
        affected: &[all_patches(5), all_patches(6)],
        condition: Condition::Always,
        consequence: Consequence::Divergence,
        summary: "If a transaction reads a compacted or future revision, or a key that the user may not \
                  read, retcd rejects it, but etcd members other than the one that the client called apply \
                  its writes.",
        upstream: &["#21432"],
    },
    Difference {
        affected: &[all_patches(5)],
        condition: Condition::BothAlarms,
        consequence: Consequence::Divergence,
        summary: "If NOSPACE and CORRUPT alarms overlap, etcd enforces only the later one, and neither \
                  once one is disarmed, so it applies writes that retcd rejects.",
        upstream: &[],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    fn v(text: &str) -> Version {
        text.parse().unwrap()
    }

    fn fixes(version: &str, condition: Condition) -> Vec<Option<Version>> {
        differences(v(version))
            .filter(|difference| difference.condition == condition)
            .map(|difference| difference.fixed_in(v(version)))
            .collect()
    }

    #[test]
    fn a_range_includes_its_first_release_and_excludes_the_fixed_one() {
        for (version, affected) in [("3.5.0", false), ("3.5.1", true), ("3.5.19", true), ("3.5.20", false)] {
            assert_eq!(patches(5, 1..20).contains(v(version)), affected, "{version}");
        }
    }

    #[test]
    fn each_minor_release_has_its_own_fixes() {
        assert_eq!(fixes("3.5.16", Condition::Authentication), [Some(v("3.5.28")), Some(v("3.5.30"))]);
        assert_eq!(fixes("3.5.30", Condition::Authentication), []);
        assert_eq!(fixes("3.6.9", Condition::Authentication), [Some(v("3.6.11"))]);
        assert_eq!(fixes("3.7.0", Condition::Authentication), []);
    }

    #[test]
    fn a_difference_without_a_fix_lasts_until_the_next_minor_release() {
        assert_eq!(fixes("3.6.99", Condition::Always), [None]);
        assert_eq!(fixes("3.7.0", Condition::Always), []);
    }

    #[test]
    fn the_recommended_release_has_all_available_fixes() {
        for (version, expected) in [("3.5.16", "3.5.36"), ("3.6.0", "3.6.14"), ("3.7.5", "3.7.4")] {
            let expected = v(expected);

            assert_eq!(minimum_recommended(v(version)), Some(expected));
            assert!(differences(expected).all(|difference| difference.fixed_in(expected).is_none()));
        }
    }

    #[test]
    fn other_minor_releases_are_not_covered() {
        for version in ["3.4.23", "3.8.0", "4.5.0"].map(v) {
            assert_eq!(differences(version).count(), 0);
            assert_eq!(minimum_recommended(version), None);
        }
    }

    #[test]
    fn every_row_has_one_nonempty_range_per_affected_minor_release() {
        for Difference { affected, summary, .. } in DIFFERENCES {
            assert!(!affected.is_empty(), "{summary}");
            assert!(affected.is_sorted_by(|left, right| left.first.minor < right.first.minor), "{summary}");
            assert!(affected.iter().all(|releases| releases.contains(releases.first)), "{summary}");
        }
    }
}
