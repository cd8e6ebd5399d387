//! Membership changes that are retried while the cluster rejects them temporarily.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::load::ops::Draw;
use bench::wire::Status;
use proto::etcdserverpb::{MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse};

use crate::cluster::{WAIT_TIMEOUT, ask, entry, eventually};
use crate::member::Member;

/// The errors after which a change can be retried.
pub const NOT_NOW: [&str; 3] = [
    "etcdserver: unhealthy cluster",
    "etcdserver: re-configuration failed due to not enough started members",
    "etcdserver: can only promote a learner member which is in sync with leader",
];

/// The path of the MemberList method.
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
/// A request for the member list as the contacted member knows it, which may be stale.
pub(crate) const AS_KNOWN_THERE: MemberListRequest = MemberListRequest { linearizable: false };
/// A request for the current member list.
pub const LINEARIZABLE: MemberListRequest = MemberListRequest { linearizable: true };

/// Requests a change through randomly chosen members, and retries it after temporary errors.
///
/// # Errors
/// The change fails with a permanent error, or is still rejected after [`WAIT_TIMEOUT`].
pub fn change<R: prost::Message + Default>(
    through: &[&Member],
    draw: &mut Draw,
    method: &str,
    request: &impl prost::Message,
) -> anyhow::Result<R> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let path = format!("/etcdserverpb.Cluster/{method}");
    loop {
        let asked = through[draw.below(through.len() as u64) as usize];
        let error = match ask(asked, &path, request) {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let refused = error
            .downcast_ref::<Status>()
            .is_some_and(|status| NOT_NOW.iter().any(|reason| status.message == *reason));
        ensure!(refused, "{method} through {}: {error:#}", asked.authority());
        ensure!(Instant::now() < deadline, "{method} was still rejected at the timeout: {error:#}");
        // Pause between attempts, because each rejection adds a line to the server log.
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Adds a member without data and starts it as `n<number>`. Returns its ID once the cluster knows that it has started.
///
/// # Errors
/// The change is rejected, or the member does not start.
pub fn admit(
    member: &mut Member,
    number: usize,
    is_learner: bool,
    others: &[&Member],
    draw: &mut Draw,
) -> anyhow::Result<u64> {
    let peer_urls = vec![format!("http://{}", member.peer_authority())];
    let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner };
    let answer: MemberAddResponse = change(others, draw, "MemberAdd", &request)?;
    // The new member may fetch the member list from any peer, and exits if it is not on that list.
    let id = answer.member.as_ref().context("the response has no member")?.id;
    for other in others {
        eventually("every member knows the new member", || {
            let list: MemberListResponse = ask(other, MEMBER_LIST, &AS_KNOWN_THERE)?;
            Ok(list.members.iter().any(|listed| listed.id == id))
        })?;
    }
    // Use the peer URLs from the response, because they may have changed since the cluster was created.
    let listed = answer.members.iter().filter(|member| member.id != id);
    let named =
        listed.flat_map(|member| member.peer_ur_ls.iter().map(|url| format!("{}={url}", member.name)));
    let initial = named.chain([entry(number, member)]).collect::<Vec<_>>().join(",");
    let name = format!("n{number}");
    member.add_args(&["--name", &name, "--initial-cluster", &initial]);
    member.add_args(&["--initial-cluster-state", "existing"]);
    member.spawn()?;
    // At its first start, the new member compares its `--initial-cluster` with the cluster's member list and exits if
    // they differ. The membership must therefore not change until it has published its name. Waiting for a read would
    // not work, because a learner serves no linearizable reads.
    eventually("the new member has started", || {
        member.check_alive()?;
        let list: MemberListResponse = ask(others[0], MEMBER_LIST, &LINEARIZABLE)?;
        Ok(list.members.iter().any(|listed| listed.id == id && !listed.name.is_empty()))
    })?;
    Ok(id)
}
