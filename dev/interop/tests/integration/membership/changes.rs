//! Tests adding, updating and removing members, and the limits on these changes.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use bench::wire::{Channel, Method};
use interop::block_on;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ask, ctl, eventually};
use interop::member::free_port;
use interop::programs::{oracle, subject};
use interop::scripts::put;
use proto::etcdserverpb::PutResponse;

use crate::support::{ends_with, id_of, log_of};

/// The server's request timeout: 5 seconds plus two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

#[test]
fn a_member_moves_to_another_address() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &oracle(), &subject()], &[])?;
    let id = id_of(&cluster.members[2])?;
    cluster.members[2].stop()?;
    let url = format!("http://127.0.0.1:{}", free_port()?);
    let update = ["member", "update", &id, &format!("--peer-urls={url}")];
    ctl(&cluster.members[0]).run(&update)?.success()?;
    for member in &cluster.members[..2] {
        ensure!(ctl(member).run(&["member", "list"])?.success()?.contains(&url));
    }
    let moved = ["--listen-peer-urls", &url, "--initial-advertise-peer-urls", &url];
    cluster.members[2].add_args(&moved);
    cluster.members[2].run()?;
    cluster.put_and_get_anywhere("moved")?;
    cluster.settle()?;
    // The member is also reachable at the new address when it is the leader.
    cluster.move_leader(2)?;
    cluster.put_and_get_anywhere("moved and leading")
}

#[test]
fn the_others_replace_a_leader_that_was_removed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &[])?;
    let leader = cluster.leader()?;
    let id = id_of(&cluster.members[leader])?;
    let other = ctl(&cluster.members[(leader + 1) % 3]);
    other.change_membership(&["remove", &id])?;
    let ended = cluster.members[leader].wait_end(WAIT_TIMEOUT)?;
    ensure!(ended.success(), "a member that was removed ended with {ended}");
    let log = log_of(&cluster.members[leader])?;
    ensure!(log.contains("data-dir used by this member must be removed"), "{log}");
    eventually("the others go on", || Ok(other.run(&["put", "without", "it"])?.code == 0))
}

/// The first voter has no quorum until the second one runs, so the second must start without needing a quorum.
#[test]
fn a_second_voter_is_there_before_requests_time_out() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject()], &[])?;
    cluster.join(&subject(), &[], &[])?;
    let _: PutResponse = ask(&cluster.members[0], "/etcdserverpb.KV/Put", &put("k", "v"))?;
    Ok(())
}

#[test]
fn learners_are_limited_by_the_flag() -> anyhow::Result<()> {
    let two = ["--max-learners", "2"];
    let mut cluster = Cluster::start(&[&subject()], &two)?;
    cluster.join(&subject(), &["--learner"], &two)?;
    cluster.join(&subject(), &["--learner"], &two)?;
    let third = format!("--peer-urls=http://127.0.0.1:{}", free_port()?);
    let refused = ctl(&cluster.members[0]).run(&["member", "add", "n3", &third, "--learner"])?;
    ensure!(
        refused.messages().contains("etcdserver: too many learner members in cluster"),
        "{}",
        refused.messages()
    );
    // A restart fails if `--max-learners` is lower than the number of existing learners.
    cluster.members[0].stop()?;
    cluster.members[0].add_args(&["--max-learners", "1"]);
    cluster.members[0].spawn()?;
    ends_with(&mut cluster.members[0], "membership: too many learner members in cluster")
}

#[test]
fn strict_reconfiguration_can_be_switched_off() -> anyhow::Result<()> {
    for strict in [true, false] {
        let args = [format!("--strict-reconfig-check={strict}")];
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &args)?;
        cluster.members[2].kill()?;
        let first = ctl(&cluster.members[0]);
        eventually("the others have noticed", || {
            Ok(log_of(&cluster.members[0])?.contains("peer became inactive (message send to peer failed)"))
        })?;
        let url = format!("--peer-urls=http://127.0.0.1:{}", free_port()?);
        if strict {
            let refused = first.run(&["member", "add", "n3", &url])?.messages();
            ensure!(refused.contains("etcdserver: unhealthy cluster"), "{refused}");
        } else {
            // The killed member may have been the leader.
            first.change_membership(&["add", "n3", &url])?;
        }
    }
    Ok(())
}

/// A request that a follower forwarded to a leader that then died gets a response when the next leader is elected,
/// without waiting for the request timeout.
#[test]
fn puts_that_went_to_a_dead_leader_are_answered_soon() -> anyhow::Result<()> {
    // With fast failover, the follower would stop forwarding before the puts arrive. `failover::early` tests that
    // case.
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &["--fast-failover=false"])?;
    // Retry, because the puts may be late enough to reach the next leader instead.
    for _ in 0..5 {
        let leader = cluster.leader()?;
        let authority = cluster.members[(leader + 1) % 3].authority();
        let ended = block_on(async {
            let channel = Channel::connect(&authority).await?;
            let method = Method::new(&authority, "/etcdserverpb.KV/Put")?;
            let one = |number: usize| {
                let (channel, method) = (channel.clone(), method.clone());
                async move {
                    let start = Instant::now();
                    let answer: Result<PutResponse, _> =
                        channel.call(&method, &put(&format!("k{number}"), "v")).await;
                    (start.elapsed(), answer.map(drop))
                }
            };
            one(0).await.1.map_err(|status| anyhow::anyhow!("{}", status.message))?;
            cluster.members[leader].kill()?;
            Ok::<_, anyhow::Error>(futures_util::future::join_all((1..20).map(one)).await)
        })?;
        let mut lost = 0;
        for (took, answer) in ended {
            ensure!(took < REQUEST_TIMEOUT - Duration::from_millis(500), "{answer:?} after {took:?}");
            let Err(status) = answer else { continue };
            let text = "etcdserver: request timed out, possibly due to previous leader failure";
            if (status.code, &status.message[..]) != (14, text) {
                bail!("{} {}", status.code, status.message);
            }
            lost += 1;
        }
        if lost > 0 {
            return Ok(());
        }
        cluster.members[leader].run()?;
    }
    bail!("no put went to the dead leader: nothing was tested")
}
