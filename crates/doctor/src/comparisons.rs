//! The comparisons that retcd members have made themselves. Reading them costs no member a hash.

use crate::observed::Observed;
use crate::state::MemberReport;

/// The latest comparison of two members' data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comparison {
    /// The member that made the comparison, and its peer.
    pub members: [u64; 2],
    pub is_same: bool,
    /// The last revision that the hashes cover.
    pub revision: i64,
    /// In seconds since 1970.
    pub time: i64,
}

/// Returns the latest comparison of each pair of members. An agreement is valid only until one of the two restarts.
pub(crate) fn reported(observed: &Observed) -> Vec<Comparison> {
    let reports: Vec<_> = observed.reports().map(|(_, report)| report).collect();
    let mut found = Vec::new();
    for (position, one) in reports.iter().enumerate() {
        for other in &reports[position + 1..] {
            found.extend(
                made_by(one, other)
                    .into_iter()
                    .chain(made_by(other, one))
                    .max_by_key(|made| (made.revision, made.time)),
            );
        }
    }
    found
}

fn made_by(report: &MemberReport, peer: &MemberReport) -> Option<Comparison> {
    let made = report.comparisons.iter().find(|made| made.peer == peer.member_id)?;

    // A restart does not remove a difference, but the member may have been switched or given other data.
    let is_current = !made.is_same || peer.start_time.is_none_or(|start| start <= made.time);
    is_current.then_some(Comparison {
        members: [report.member_id, peer.member_id],
        is_same: made.is_same,
        revision: made.revision,
        time: made.time,
    })
}

/// Says when a member was last compared, as in `last compared with a peer 3m20s ago`.
pub(crate) fn last_of(observed: &Observed, id: u64) -> Option<String> {
    let time =
        reported(observed).iter().filter(|made| made.members.contains(&id)).map(|made| made.time).max()?;
    let age = std::time::Duration::from_secs(observed.now.saturating_sub(time).max(0).unsigned_abs());
    Some(format!("last compared with a peer {} ago", gotext::GoDuration::from(age)))
}
