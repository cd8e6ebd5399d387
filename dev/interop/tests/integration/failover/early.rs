//! Tests of fast failover (`--fast-failover`) that do not measure time.
//!
//! The members have the longest possible election timeout, and refuse to vote for that long after the leader's last
//! message. Only an early election can therefore explain a new leader. A new cluster can also wait that long for its
//! first leader, so it starts with the default timeout, and the members are then restarted one by one.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method};
use interop::cluster::{Cluster, ask, eventually, status};
use interop::member::Member;
use interop::programs::{Program, oracle, subject};
use interop::proxy::Net;
use interop::scripts::{get, put};
use interop::{block_on, http};
use proto::etcdserverpb as pb;

const LONG_TIMEOUT: Duration = Duration::from_secs(50);
const LONG_TIMEOUT_FLAG: &str = "--election-timeout=50000";
const LEADER: usize = 1;
const STREAM_ESTABLISHED: &str = "established TCP streaming connection";
const LOG_RECORD: &str = "not waiting for the election timeout";
/// Part of the record that a member logs when it ignores a vote request because it protects its leader.
const PROTECTS_LEADER: &str = "lease is not expired";

/// Starts a cluster that is led by member 1, and in which all members have the long election timeout.
fn start(programs: &[&Program], net: Option<&Net>) -> anyhow::Result<Cluster> {
    let mut cluster = start_with_first_short(programs, net)?;
    lengthen_timeout(&mut cluster, 0)?;
    wait_until_ready(&cluster)?;
    Ok(cluster)
}

/// Like [`start`], but member 0 keeps the default election timeout.
fn start_with_first_short(programs: &[&Program], net: Option<&Net>) -> anyhow::Result<Cluster> {
    let mut cluster = match net {
        Some(net) => Cluster::start_behind(net, programs, &[])?,
        None => Cluster::start(programs, &[])?,
    };
    cluster.members.iter().try_for_each(|member| wait_for_streams(member, 0, programs.len() - 1))?;
    // A leader with the short timeout can step down on a busy machine, so replace it before the others protect it.
    for number in LEADER..programs.len() {
        lengthen_timeout(&mut cluster, number)?;
        transfer_leadership(&cluster)?;
    }
    wait_until_ready(&cluster)?;
    Ok(cluster)
}

/// Restarts a member with the long election timeout.
fn lengthen_timeout(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    cluster.members[number].add_args(&[LONG_TIMEOUT_FLAG, "--initial-election-tick-advance=false"]);
    cluster.members[number].stop()?;
    run_with_streams(cluster, number)
}

/// Starts a stopped member, and waits until it is serving and all of its streams are established.
fn run_with_streams(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let counts = cluster.members.iter().map(|member| logged(member, STREAM_ESTABLISHED));
    let counts = counts.collect::<anyhow::Result<Vec<_>>>()?;
    cluster.members[number].run()?;
    for (other, member) in cluster.members.iter().enumerate() {
        wait_for_streams(member, counts[other], if other == number { counts.len() - 1 } else { 1 })?;
    }
    Ok(())
}

/// Makes member 1 the leader. A transfer fails if it takes longer than the old leader's election timeout.
fn transfer_leadership(cluster: &Cluster) -> anyhow::Result<()> {
    eventually("leadership is transferred", || Ok(cluster.move_leader(LEADER).is_ok()))
}

/// Waits until all members follow member 1 and have the same data.
fn wait_until_ready(cluster: &Cluster) -> anyhow::Result<()> {
    transfer_leadership(cluster)?;
    cluster.members.iter().try_for_each(|member| write(member, "before"))?;
    cluster.settle()
}

/// Waits until a member that had established `before` streams has established all four with `peers` peers.
fn wait_for_streams(member: &Member, before: usize, peers: usize) -> anyhow::Result<()> {
    eventually(
        "the streams are established",
        || Ok(logged(member, STREAM_ESTABLISHED)? >= before + 4 * peers),
    )
}

fn logged(member: &Member, text: &str) -> anyhow::Result<usize> {
    Ok(std::fs::read_to_string(member.log_file())?.matches(text).count())
}

fn early_elections(member: &Member) -> anyhow::Result<u64> {
    let page = String::from_utf8(http::request(&member.authority(), "GET", "/metrics", &[], "")?.body)?;
    let value = page.lines().find_map(|line| line.strip_prefix("retcd_early_elections_total "));
    Ok(value.context("the metric is missing")?.parse()?)
}

fn write(member: &Member, key: &str) -> anyhow::Result<()> {
    let attempt = || ask::<pb::PutResponse>(member, "/etcdserverpb.KV/Put", &put(key, "value"));
    eventually("a write succeeds", || Ok(attempt().is_ok()))
}

fn holds(member: &Member, key: &str) -> anyhow::Result<bool> {
    Ok(ask::<pb::RangeResponse>(member, "/etcdserverpb.KV/Range", &get(key))?.count == 1)
}

/// Fails if so much time has passed that a long election timeout may have expired.
fn ensure_no_timeout(since: Instant) -> anyhow::Result<()> {
    ensure!(since.elapsed() < LONG_TIMEOUT - Duration::from_secs(5), "the members waited for a timeout");
    Ok(())
}

/// Kills the leader, and checks that the others elect a new one early and keep the data.
fn replace_leader(cluster: &mut Cluster) -> anyhow::Result<()> {
    let killed = Instant::now();
    cluster.members[LEADER].kill()?;
    cluster.leader()?;
    ensure_no_timeout(killed)?;
    for member in cluster.members.iter().filter(|member| member.pid().is_some()) {
        write(member, "after")?;
        ensure!(holds(member, "before")?);
    }
    Ok(())
}

#[test]
fn a_killed_leader_is_replaced_at_once_and_leases_lose_no_time() -> anyhow::Result<()> {
    let mut cluster = start(&[&subject(); 3], None)?;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    ask::<pb::LeaseGrantResponse>(&cluster.members[2], "/etcdserverpb.Lease/LeaseGrant", &grant)?;
    // Member 0 misses a write, so member 2 must win.
    cluster.members[0].kill()?;
    write(&cluster.members[2], "missed")?;
    let (term, killed) = (status(&cluster.members[2])?.raft_term, Instant::now());
    let records = logged(&cluster.members[2], LOG_RECORD)?;
    cluster.members[LEADER].kill()?;
    eventually("member 2 notices", || Ok(logged(&cluster.members[2], LOG_RECORD)? == records + 1))?;
    cluster.members[0].run()?;
    ensure!(cluster.leader()? == 2 && holds(&cluster.members[0], "missed")?);
    let winner = &cluster.members[2];
    ensure!((status(winner)?.raft_term, early_elections(winner)?) == (term + 1, 1));
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let left: pb::LeaseTimeToLiveResponse = ask(winner, "/etcdserverpb.Lease/LeaseTimeToLive", &request)?;
    ensure_no_timeout(killed)?;
    ensure!(left.ttl > grant.ttl + LONG_TIMEOUT.as_secs() as i64, "only {} seconds are left", left.ttl);
    Ok(())
}

#[test]
fn a_write_that_went_to_the_killed_leader_fails_without_a_timeout() -> anyhow::Result<()> {
    let mut cluster = start(&[&subject(); 3], None)?;
    let authority = cluster.members[2].authority();
    let paused = Instant::now();
    cluster.members[LEADER].pause()?;
    let sent_bytes = |cluster: &Cluster| {
        let page = http::request(&cluster.members[2].authority(), "GET", "/metrics", &[], "")?.body;
        let page = String::from_utf8(page)?;
        let series = page.lines().filter(|line| line.starts_with("etcd_network_peer_sent_bytes_total{"));
        anyhow::Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>())
    };
    let (before, value) = (sent_bytes(&cluster)?, "v".repeat(20_000));
    let request = put("lost", &value);
    let client = std::thread::spawn(move || {
        block_on(async {
            let method = Method::new(&authority, "/etcdserverpb.KV/Put")?;
            anyhow::Ok(Channel::connect(&authority).await?.call::<pb::PutResponse>(&method, &request).await)
        })
    });
    eventually("the write is forwarded", || Ok(sent_bytes(&cluster)? >= before + value.len() as f64))?;
    replace_leader(&mut cluster)?;
    let answer = client.join().ok().context("the client panicked")??;
    ensure_no_timeout(paused)?;
    let error = answer.err().context("the write succeeded")?;
    ensure!(
        error.message == "etcdserver: request timed out, possibly due to previous leader failure",
        "{error}"
    );
    ensure!(!holds(&cluster.members[2], "lost")?);
    Ok(())
}

#[test]
fn connection_resets_cause_no_election() -> anyhow::Result<()> {
    let net = Net::start(1)?;
    let cluster = start(&[&subject(); 3], Some(&net))?;
    let leader = &cluster.members[LEADER];
    let term = status(leader)?.raft_term;
    for _ in 0..3 {
        let before = logged(leader, STREAM_ESTABLISHED)?;
        net.cut(LEADER, 0);
        net.cut(LEADER, 2);
        wait_for_streams(leader, before, 2)?;
    }
    write(leader, "after")?;
    for member in &cluster.members {
        ensure!((status(member)?.raft_term, early_elections(member)?) == (term, 0));
    }
    Ok(())
}

#[test]
fn one_refused_follower_causes_no_election() -> anyhow::Result<()> {
    let net = Net::start(1)?;
    let cluster = start(&[&subject(); 3], Some(&net))?;
    let [other, leader, refused] = &cluster.members[..] else { unreachable!() };
    let term = status(leader)?.raft_term;

    // Existing connections stay open when a proxy stops listening, so only the link that is cut stays down.
    for member in [leader, refused] {
        let (port, _) = member.proxy_ports().context("the member has no proxy")?;
        net.close(port);
        eventually("the proxy refuses connections", || Ok(TcpStream::connect(("127.0.0.1", port)).is_err()))?;
    }
    let ignored = logged(other, PROTECTS_LEADER)?;
    net.cut(LEADER, 2);
    eventually("the follower gives up the leader", || Ok(early_elections(refused)? == 1))?;
    eventually("its pre-votes are ignored", || Ok(logged(other, PROTECTS_LEADER)? >= ignored + 3))?;
    write(other, "after the refusal")?;
    ensure!(cluster.leader()? == LEADER && status(other)?.raft_term == term && early_elections(other)? == 0);
    Ok(())
}

#[test]
fn a_member_with_the_feature_off_keeps_protecting_the_leader() -> anyhow::Result<()> {
    for flag in ["--fast-failover=false", "--pre-vote=false"] {
        let mut off = subject();
        off.args.push(flag.to_owned());
        let mut cluster = start(&[&subject(), &subject(), &off], None)?;
        let ignored = logged(&cluster.members[2], PROTECTS_LEADER)?;
        cluster.members[LEADER].kill()?;
        let [on, _, off] = &cluster.members[..] else { unreachable!() };
        eventually("pre-votes are ignored", || Ok(logged(off, PROTECTS_LEADER)? >= ignored + 3))?;
        ensure!(status(on)?.leader == 0 && status(off)?.leader != 0 && early_elections(off)? == 0, "{flag}");
    }
    Ok(())
}

#[test]
fn a_quorum_of_retcd_members_replaces_an_etcd_leader_beside_an_etcd_follower() -> anyhow::Result<()> {
    let (retcd, etcd) = (subject(), oracle());
    let mut cluster = start(&[&retcd, &etcd, &retcd, &retcd, &etcd], None)?;
    replace_leader(&mut cluster)?;
    ensure!([0, 2, 3].contains(&cluster.leader()?));
    cluster.settle()
}

#[test]
fn an_etcd_follower_votes_after_its_election_timeout() -> anyhow::Result<()> {
    let mut cluster = start_with_first_short(&[&oracle(), &subject(), &subject()], None)?;
    replace_leader(&mut cluster)?;
    cluster.settle()
}
