//! Decides what a restore does with the revisions. Clients cache keys by revision, so in production the revision must never
//! go backwards, and the restored history must count as compacted.

use backup::{Catalog, Plan};
use cli::Flags;

use crate::commands::restore::requested_bump;
use crate::failure::Failure;

/// The default bump exceeds the archive's highest revision by at least this much. It covers the revisions that a cluster
/// has created while its backup was failing.
const MARGIN: u64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revisions {
    /// `--kubernetes`, which is the default for a data directory.
    AboveArchive,
    /// The amount is 0 if the revisions are kept.
    RaisedBy(u64),
    /// `--inspect`: they are kept, and the member never writes to an archive.
    Inspection,
}

impl Revisions {
    pub fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        let bump = requested_bump(flags)?;
        let is_file = flags.is_given("snapshot-file");
        let kubernetes = flags.given_bool("kubernetes");

        if flags.bool("inspect") {
            if is_file || bump > 0 || kubernetes == Some(true) {
                return Err(Failure::arguments(
                    "--inspect creates a data directory that keeps its revisions: omit --snapshot-file, --bump-revision and --kubernetes",
                ));
            }
            return Ok(Self::Inspection);
        }

        let is_derived = !flags.is_given("bump-revision") && kubernetes.unwrap_or(!is_file);
        Ok(if is_derived { Self::AboveArchive } else { Self::RaisedBy(bump) })
    }

    /// Returns the amount by which the revision is raised. It is a round number, so that an archive that grows between
    /// the restores of two members gives both the same.
    pub fn bump(self, catalog: &Catalog, plan: &Plan) -> u64 {
        match self {
            Self::AboveArchive => {
                round_down(catalog.highest_revision()) + 2 * MARGIN - round_down(plan.full.name.revision)
            }
            Self::RaisedBy(amount) => amount,
            Self::Inspection => 0,
        }
    }
}

/// Chooses the cluster token of a restored member.
pub struct Token {
    /// The value of `--initial-cluster-token`, or its default.
    pub given: String,
    /// Whether a restore that raises the revision derives a token instead.
    pub is_derived: bool,
}

impl Token {
    pub fn for_restore(&self, revision: i64, raised_by: u64) -> String {
        if self.is_derived && raised_by > 0 { derived_token(revision, raised_by) } else { self.given.clone() }
    }
}

/// Returns a cluster token that all members of a restored cluster share. Each restore raises the revision further, so no
/// earlier cluster of the archive has had it.
fn derived_token(revision: i64, raised_by: u64) -> String {
    format!("restored-{}", round_down(revision).saturating_add(raised_by))
}

fn round_down(revision: i64) -> u64 {
    revision.unsigned_abs() / MARGIN * MARGIN
}

#[cfg(test)]
mod tests {
    use backup::Target;
    use bytes::Bytes;

    use super::*;

    #[test]
    fn only_a_data_directory_is_raised_by_default() {
        let catalog = Catalog::new([("full/20261220T072503.123Z-r5-i9-l1.db.zst".to_owned(), 1)]);
        let plan = catalog.plan(Target::Newest, None).unwrap();
        for (flags, expected) in [
            ("", Some(2 * MARGIN)),
            ("--kubernetes=false", Some(0)),
            ("--inspect", Some(0)),
            ("--snapshot-file=f", Some(0)),
            ("--snapshot-file=f --kubernetes", Some(2 * MARGIN)),
            ("--bump-revision=7 --mark-compacted", Some(7)),
            ("--bump-revision=7 --mark-compacted --kubernetes", Some(7)),
            ("--bump-revision=7", None),
            ("--inspect --kubernetes", None),
            ("--inspect --snapshot-file=f", None),
        ] {
            let line = format!("backup restore URL {flags}");
            let words = Vec::from_iter(line.split_whitespace().map(|word| Bytes::from(word.to_owned())));
            let cli::Outcome::Run(invocation) = cli::parse::parse(&crate::ROOT, &words) else {
                panic!("{line}")
            };

            let bump = Revisions::from_flags(&invocation.flags)
                .ok()
                .map(|revisions| revisions.bump(&catalog, &plan));
            assert_eq!(bump, expected, "{flags}");
        }
    }

    #[test]
    fn each_restore_exceeds_all_timelines_with_a_new_token() {
        let names = [
            "full/20261220T072503.123Z-r5-i9-l1.db.zst",
            "full/20261221T072503.123Z-r2999999999-i1-l2.db.zst",
        ];
        let catalog = Catalog::new(names.map(|name| (name.to_owned(), 1)));

        for line in [1, 2] {
            let plan = catalog.plan(Target::Newest, Some(line)).unwrap();
            let bump = Revisions::AboveArchive.bump(&catalog, &plan);
            assert!(plan.full.name.revision as u64 + bump >= 2_999_999_999 + MARGIN);
            assert_eq!(derived_token(plan.full.name.revision, bump), "restored-4000000000");
        }
    }
}
