//! The comparisons that retcd members have made themselves. Reading them costs no member a hash.

use crate::observed::{Observed, Server};

const METRIC: &str = "retcd_member_last_compared_timestamp_seconds";
const REVISION_METRIC: &str = "retcd_member_last_compared_revision";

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
    let servers = observed.servers();
    let mut found = Vec::new();
    for (position, one) in servers.iter().enumerate() {
        for other in &servers[position + 1..] {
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

fn made_by(server: &Server<'_>, peer: &Server<'_>) -> Option<Comparison> {
    let metrics = &server.endpoint.metrics.known()?.last;
    let peer_id = format!("{:x}", peer.id);
    let time_of = |result| metrics.labelled(METRIC, &[("result", result), ("server_id", &peer_id)]);
    let time = time_of("different").or(time_of("same"))?;
    let is_same = time_of("different").is_none();
    let revision = metrics.labelled(REVISION_METRIC, &[("server_id", &peer_id)]).unwrap_or_default() as i64;

    // A restart does not remove a difference, but the member may have been switched or given other data.
    let is_current = !is_same
        || peer
            .endpoint
            .metrics
            .known()?
            .value("process_start_time_seconds")
            .is_none_or(|start| start <= time);
    is_current.then_some(Comparison { members: [server.id, peer.id], is_same, revision, time: time as i64 })
}

/// Says when a member was last compared, as in `last compared with a peer 3m20s ago`.
pub(crate) fn last_of(observed: &Observed, id: u64) -> Option<String> {
    let time =
        reported(observed).iter().filter(|made| made.members.contains(&id)).map(|made| made.time).max()?;
    let age = std::time::Duration::from_secs(observed.now.saturating_sub(time).max(0).unsigned_abs());
    Some(format!("last compared with a peer {} ago", gotext::GoDuration::from(age)))
}
