//! Replaces the leases that keys are attached to but that do not exist. Without a lease, such keys would never expire.

use std::collections::HashSet;

use backend::Backend;
use bytes::Bytes;
use types::LeaseId;

use crate::Error;
use crate::findings::count;
use crate::output::{commit, lease_change, new_lease};
use crate::report::{Code, Finding, Report};

/// The TTL of a lease that replaces a lost one. It leaves the lease's owner time to renew it.
const REPLACED_TTL_SECONDS: i64 = 3600;

/// Grants and reports the leases in `attachments` that do not exist. `has_all` is `false` if others may be lost too.
pub fn replace_lost(
    backend: &Backend,
    attachments: Vec<(Bytes, LeaseId)>,
    has_all: bool,
    report: &mut Report,
) -> Result<(), Error> {
    let known: HashSet<_> = apply::restore::leases(&backend.view())?.iter().map(|lease| lease.id).collect();
    let lost = attachments.into_iter().filter(|(_, lease)| !known.contains(lease));
    let (mut keys, mut leases): (Vec<_>, Vec<_>) = lost.map(|(key, lease)| (key, lease.0)).unzip();
    keys.sort();
    leases.sort_unstable();
    leases.dedup();
    commit(backend, leases.iter().map(|id| lease_change(&new_lease(*id, REPLACED_TTL_SECONDS))).collect())?;
    if !keys.is_empty() {
        let text = format!(
            "{} lost or revoked, but keys are still attached; each was granted again with a TTL of \
             {REPLACED_TTL_SECONDS} seconds, after which its keys are deleted unless a client renews it",
            count(leases.len(), "lease was", "leases were"),
        );
        report.add(Finding { keys, leases, ..Finding::doubt(Code::LeasesLost, text) });
    } else if !has_all {
        let text = "the list of leases is damaged; leases without keys may be lost";
        report.add(Finding::doubt(Code::LeasesLost, text));
    }
    Ok(())
}
