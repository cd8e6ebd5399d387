//! The verdict of a trial, and its report as text and JSON.

use std::collections::BTreeMap;
use std::fmt;

use apply::RequestKind;
use serde::Serialize;
use types::CompatVersion;

use crate::{Error, Settings};

const COMPARED: &str = "keys with their history, revisions, leases, users, roles and alarms";
const NOT_TESTED: &str =
    "Raft, membership, reads, watches, latency, and values that were compacted between two comparisons";

/// The request types that can change the compared data.
const WRITES: [RequestKind; 19] = {
    use RequestKind::*;
    [
        Put,
        Txn,
        DeleteRange,
        Compaction,
        LeaseGrant,
        LeaseRevoke,
        LeaseCheckpoint,
        Alarm,
        AuthEnable,
        AuthDisable,
        AuthUserAdd,
        AuthUserDelete,
        AuthUserChangePassword,
        AuthUserGrantRole,
        AuthUserRevokeRole,
        AuthRoleAdd,
        AuthRoleDelete,
        AuthRoleGrantPermission,
        AuthRoleRevokePermission,
    ]
};

/// The result of a trial. Its number is the exit status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    Identical = 0,
    Different = 1,
    #[default]
    Inconclusive = 2,
}

/// The entries between two snapshots.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Interval {
    pub from_index: u64,
    pub to_index: u64,
    pub from_revision: i64,
    pub to_revision: i64,
    /// The number of records from these revisions that had not been compacted by the time of the comparison.
    pub new_records: usize,
    pub equal: bool,
}

/// The member's settings that the replay depends on.
#[derive(Clone, Debug, Default, Serialize)]
struct Assumed {
    compat_version: Option<String>,
    min_lease_ttl_seconds: i64,
    lease_checkpoint_persist: bool,
    /// Whether it could not be checked that upstream etcd wrote the files.
    source_is_etcd: bool,
}

/// What a trial has covered and found.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Report {
    pub verdict: Verdict,
    pub(crate) reason: String,
    retcd_version: &'static str,
    etcd_version: Option<String>,
    member_id: Option<String>,
    cluster_id: Option<String>,
    assumed: Assumed,
    /// The number of revisions in all intervals.
    pub(crate) revisions: u64,
    pub(crate) intervals: Vec<Interval>,
    pub(crate) gaps: Vec<String>,
    requests: BTreeMap<&'static str, u64>,
    requests_not_seen: Vec<&'static str>,
    compared: &'static str,
    not_tested: &'static str,
}

impl Report {
    /// Runs a trial, and decides its verdict.
    pub(crate) fn of(settings: &Settings, trial: impl FnOnce(&mut Self) -> Result<(), Error>) -> Self {
        let assumed = Assumed {
            compat_version: None,
            source_is_etcd: false,
            min_lease_ttl_seconds: settings.minimum_ttl_seconds,
            lease_checkpoint_persist: settings.persist_checkpoints,
        };
        let mut report = Self {
            retcd_version: stamp::VERSION,
            assumed,
            compared: COMPARED,
            not_tested: NOT_TESTED,
            ..Self::default()
        };

        let result = trial(&mut report);
        if let Err(Error::Gap(reason)) = &result {
            report.gaps.push(reason.clone());
        }

        let names = WRITES.into_iter().map(RequestKind::name);
        report.requests_not_seen = names.filter(|name| !report.requests.contains_key(name)).collect();
        let records: usize = report.intervals.iter().map(|interval| interval.new_records).sum();
        (report.verdict, report.reason) = match (result, report.gaps.first()) {
            (Err(Error::Different(reason)), _) => (Verdict::Different, reason),
            (Ok(()) | Err(Error::Gap(_)), Some(gap)) => {
                (Verdict::Inconclusive, format!("some entries were not replayed, because {gap}"))
            }
            (Err(error), _) => (Verdict::Inconclusive, error.to_string()),
            (Ok(()), None) if report.revisions == 0 => (
                Verdict::Inconclusive,
                "no key was written; repeat the trial while clients are writing".to_owned(),
            ),
            (Ok(()), None) if records == 0 => (
                Verdict::Inconclusive,
                "all writes were compacted before they could be compared; compare more often".to_owned(),
            ),
            (Ok(()), None) => (
                Verdict::Identical,
                format!(
                    "retcd computed the same data as etcd over {} revisions, of which {records} records remained to compare",
                    report.revisions
                ),
            ),
        };
        report
    }

    pub(crate) fn assume_etcd(&mut self) {
        self.assumed.source_is_etcd = true;
    }

    pub(crate) fn set_owner(&mut self, owner: wal::Metadata) {
        self.member_id = Some(owner.member.to_string());
        self.cluster_id = Some(owner.cluster.to_string());
    }

    pub(crate) fn set_version(&mut self, etcd: &str, compat: CompatVersion) {
        self.etcd_version = Some(etcd.to_owned());
        self.assumed.compat_version = Some(compat.to_string());
    }

    pub(crate) fn add(&mut self, interval: Interval, requests: BTreeMap<&'static str, u64>) {
        self.revisions += interval.to_revision.abs_diff(interval.from_revision);
        self.intervals.push(interval);
        for (name, count) in requests {
            *self.requests.entry(name).or_default() += count;
        }
    }

    /// Formats the report as one line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("a report can be serialized") + "\n"
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row = |label: &str, text: &str| writeln!(f, "{label:<12}{text}");
        let list = |items: String| if items.is_empty() { "none".to_owned() } else { items };
        let Assumed { compat_version, min_lease_ttl_seconds, lease_checkpoint_persist, source_is_etcd } =
            &self.assumed;

        if let (Some(member), Some(cluster)) = (&self.member_id, &self.cluster_id) {
            row("Member:", &format!("{member} of cluster {cluster}"))?;
        }
        if let (Some(etcd), Some(compat)) = (&self.etcd_version, compat_version) {
            row("Versions:", &format!("etcd {etcd}, and retcd {} emulating {compat}", self.retcd_version))?;
            row(
                "Assumed:",
                &format!(
                    "--min-lease-ttl={min_lease_ttl_seconds} --lease-checkpoint-persist={lease_checkpoint_persist}"
                ),
            )?;
        }
        if *source_is_etcd {
            row("Assumed:", "upstream etcd wrote these files")?;
        }

        for Interval { from_index, to_index, from_revision, to_revision, new_records, equal } in
            &self.intervals
        {
            let result = match equal {
                false => "different",
                true if from_revision == to_revision => "no key was written",
                true if *new_records == 0 => "all writes were compacted",
                true => "identical",
            };
            row(
                "Interval:",
                &format!(
                    "entries {from_index} to {to_index}, revisions {from_revision} to {to_revision}: {result}"
                ),
            )?;
        }
        for gap in &self.gaps {
            row("Gap:", gap)?;
        }

        if !self.intervals.is_empty() {
            let counts: Vec<_> =
                self.requests.iter().map(|(name, count)| format!("{count} {name}")).collect();
            row("Requests:", &list(counts.join(", ")))?;
            row("Not seen:", &list(self.requests_not_seen.join(", ")))?;
            row("Compared:", self.compared)?;
            row("Not tested:", self.not_tested)?;
        }
        writeln!(f, "{:?}: {}.", self.verdict, self.reason)
    }
}
