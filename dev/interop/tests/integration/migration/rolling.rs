//! Migrates a running cluster from etcd to retcd and back, and across releases, one member at a time, while clients
//! put, read and watch.
//!
//! After each step, all members have the same data, membership and leases, and no alarm. At the end, no acknowledged
//! write is lost, no watcher has missed an event, and the history is linearizable. No step interrupts writes for longer
//! than an election.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method, Status};
use interop::block_on;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ctl, entry, eventually, status};
use interop::http;
use interop::member::Member;
use interop::programs::{Program, catch_up_flag, etcd_version, subject_as, upstream};
use interop::traffic::{Rates, Seen, Traffic};
use proto::etcdserverpb as pb;

const RATES: Rates = Rates { puts_per_second: 500, watchers: 50 };
/// The time allowed for an election. One takes one to two seconds, and a busy machine may need several.
const ELECTION: Duration = Duration::from_secs(15);
/// The time within which a restarted retcd member must serve clients.
const START: Duration = Duration::from_secs(30);
/// The number of puts between two migration steps.
const PUTS_PER_STOP: usize = 500;
/// The number of missed puts after which a member needs a snapshot.
const PUTS_WITHOUT_IT: usize = 2200;
/// The TTL, in seconds, of the lease that is not renewed during the migration.
const IDLE_TTL: i64 = 600;
/// The TTL, in seconds, of the lease that is renewed every second.
const RENEWED_TTL: i64 = 12;

/// Adds flags that make a member need a snapshot after about a second of downtime.
fn with_snapshots(mut program: Program, catch_up_flag: &str) -> Program {
    let args = ["--snapshot-count", "1000", catch_up_flag, "100"];
    program.args.extend(args.map(str::to_owned));
    program
}

/// Returns upstream etcd, or the earlier retcd release that `cargo xtask upgrade` names.
fn etcd(version: &str) -> Program {
    let program = std::env::var_os("RETCD_MIGRATE_FROM")
        .map_or_else(|| upstream(version), |path| Program::plain(path.into()));
    with_snapshots(program, catch_up_flag(version))
}

fn retcd(version: &str) -> Program {
    with_snapshots(subject_as(version), "--snapshot-catchup-entries")
}

/// Serializes the tests under `cargo test`. They measure downtime, which the load of other clusters would distort.
/// `.config/nextest.toml` limits that load under nextest.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// A cluster that is being migrated under load.
struct Move {
    _turn: MutexGuard<'static, ()>,
    cluster: Cluster,
    traffic: Traffic,
    idle_lease: i64,
    granted: Instant,
    hops: Vec<(String, Duration)>,
}

fn grant(member: &Member, ttl: i64) -> anyhow::Result<i64> {
    let text = ctl(member).run(&["lease", "grant", &ttl.to_string()])?.success()?;
    let id = text.split(' ').nth(1).context("a grant names its lease")?;
    Ok(i64::from_str_radix(id, 16)?)
}

fn member_id(member: &Member) -> anyhow::Result<String> {
    Ok(format!("{:x}", status(member)?.header.context("a header")?.member_id))
}

impl Move {
    fn start(program: &Program) -> anyhow::Result<Self> {
        let turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = Cluster::start(&[program, program, program], &[])?;
        let first = &cluster.members[0];
        let granted = Instant::now();
        let (idle_lease, renewed) = (grant(first, IDLE_TTL)?, grant(first, RENEWED_TTL)?);
        for (key, lease) in [("leased/idle", idle_lease), ("leased/renewed", renewed)] {
            ctl(first).run(&["put", key, "x", "--lease", &format!("{lease:x}")])?.success()?;
        }
        let members = cluster.members.iter().map(Member::authority).collect();
        let traffic = Traffic::start(members, RATES, Some(renewed))?;
        traffic.wait_for_acknowledged(PUTS_PER_STOP)?;
        Ok(Self { _turn: turn, cluster, traffic, idle_lease, granted, hops: Vec::new() })
    }

    fn running(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members.iter().filter(|member| member.pid().is_some())
    }

    /// Migrates a member in place: stops it, and starts another binary on its data directory.
    fn hop(&mut self, number: usize, to: &Program, what: &str) -> anyhow::Result<()> {
        self.replace(number, to, what, |member| member.stop().map(drop))
    }

    fn replace(
        &mut self,
        number: usize,
        to: &Program,
        what: &str,
        end: impl FnOnce(&mut Member) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let led = self.cluster.leader()? == number;
        let begin = Instant::now();
        let member = &mut self.cluster.members[number];
        end(member)?;
        member.use_program(to);
        let started = Instant::now();
        member.run().with_context(|| format!("{what}: n{number} starts"))?;
        let took = started.elapsed();
        ensure!(took < START || to.path != retcd("3.5").path, "{what}: n{number} served after {took:?}");
        self.arrive(format!("{what}, n{number}{}", if led { " (leader)" } else { "" }), begin)
    }

    /// Migrates a member by replacement: adds a learner with a new data directory, promotes it, and removes the old
    /// member.
    fn exchange(&mut self, old: usize, to: &Program, what: &str) -> anyhow::Result<()> {
        let led = self.cluster.leader()? == old;
        let begin = Instant::now();
        let new = self.cluster.members.len();
        let mut member = Member::prepare(to, &[], &self.cluster.place(new))?;
        let (name, peer_url) = (format!("n{new}"), format!("--peer-urls=http://{}", member.peer_authority()));
        // Send all requests to a member that stays, whether it is leader or follower, retcd or upstream.
        let helper = (0..new).rfind(|number| *number != old && self.cluster.members[*number].pid().is_some());
        let helper = ctl(&self.cluster.members[helper.context("another member")?]);
        helper.change_membership(&["add", &name, &peer_url, "--learner"])?;
        // The new member may contact any peer, so all of them must know it. A linearizable member list ensures that.
        for member in self.running() {
            members_without_alarm(&member.authority())?;
        }
        let numbers = (0..new).filter(|number| self.cluster.members[*number].pid().is_some());
        let mut initial: Vec<_> =
            numbers.map(|number| entry(number, &self.cluster.members[number])).collect();
        initial.push(entry(new, &member));
        member.add_args(&["--name", &name, "--initial-cluster", &initial.join(",")]);
        member.add_args(&["--initial-cluster-state", "existing"]);
        member.spawn()?;
        eventually("the learner tells its id", || {
            member.check_alive()?;
            Ok(member_id(&member).is_ok())
        })?;
        let id = member_id(&member)?;
        self.cluster.members.push(member);
        helper.change_membership(&["promote", &id])?;
        self.cluster.members[new].wait_serving()?;
        let old_id = member_id(&self.cluster.members[old])?;
        let stay = |number: &usize| *number != old && self.cluster.members[*number].pid().is_some();
        let authority = |number: usize| self.cluster.members[number].authority();
        self.traffic.set_members((0..=new).filter(stay).map(authority).collect());
        helper.change_membership(&["remove", &old_id])?;
        self.cluster.members[old].wait_end(WAIT_TIMEOUT)?;
        self.arrive(format!("{what}, n{old}{} for n{new}", if led { " (leader)" } else { "" }), begin)
    }

    /// Kills a follower, and restarts it when it is too far behind to catch up from the Raft log.
    fn away_and_back(&mut self, number: usize, what: &str) -> anyhow::Result<()> {
        let begin = Instant::now();
        self.cluster.members[number].kill()?;
        self.traffic.wait_for_acknowledged(PUTS_WITHOUT_IT)?;
        self.cluster.members[number].run()?;
        self.arrive(format!("{what}, n{number}"), begin)
    }

    /// Returns the number of leader snapshots that these members have applied.
    fn snapshots_applied(&self, numbers: &[usize]) -> anyhow::Result<usize> {
        let count = |number: &usize| {
            let log = std::fs::read_to_string(self.cluster.members[*number].log_file())?;
            Ok(log.matches("applied snapshot").count())
        };
        numbers.iter().map(count).sum()
    }

    /// Checks all invariants after a member has been migrated.
    fn arrive(&mut self, what: String, begin: Instant) -> anyhow::Result<()> {
        self.traffic.wait_for_acknowledged(PUTS_PER_STOP).with_context(|| what.clone())?;
        let gap = self.traffic.longest_gap(begin);
        println!("{what}: {} ms without a put, {} ms in all", gap.as_millis(), begin.elapsed().as_millis());
        self.check().with_context(|| what.clone())?;
        self.hops.push((what, gap));
        Ok(())
    }

    fn check(&self) -> anyhow::Result<()> {
        let revision =
            status(self.running().next().context("a member")?)?.header.context("a header")?.revision;
        let mut seen: Vec<(String, (u32, i64))> = Vec::new();
        for member in self.running() {
            let mut hash = None;
            eventually("the member is there and hashes", || {
                hash = hash_at(&member.authority(), revision)?;
                Ok(hash.is_some())
            })?;
            seen.push((member.authority(), hash.context("a hash")?));
        }
        ensure!(seen.windows(2).all(|pair| pair[0].1 == pair[1].1), "HashKV at {revision}: {seen:?}");
        let mut lists: Vec<_> = Vec::new();
        for member in self.running() {
            let list = members_without_alarm(&member.authority());
            lists.push(list.with_context(|| format!("members by {}", member.authority()))?);
            self.check_idle_lease(member).with_context(|| format!("lease by {}", member.authority()))?;
        }
        ensure!(lists.windows(2).all(|pair| pair[0] == pair[1]), "members differ: {lists:?}");
        Ok(())
    }

    /// A leader change may extend the remaining TTL of a lease, but nothing may shorten it.
    fn check_idle_lease(&self, member: &Member) -> anyhow::Result<()> {
        let (authority, id) = (member.authority(), self.idle_lease);
        let answer: pb::LeaseTimeToLiveResponse = block_on(async {
            let channel = Channel::connect(&authority).await?;
            let method = Method::new(&authority, "/etcdserverpb.Lease/LeaseTimeToLive")?;
            anyhow::Ok(channel.call(&method, &pb::LeaseTimeToLiveRequest { id, keys: true }).await?)
        })?;
        let elapsed = i64::try_from(self.granted.elapsed().as_secs())?;
        let least = IDLE_TTL - elapsed - 2;
        ensure!(
            answer.granted_ttl == IDLE_TTL && (least..=IDLE_TTL + 3).contains(&answer.ttl),
            "the lease of {IDLE_TTL} s has {} s after {elapsed} s",
            answer.ttl
        );
        ensure!(answer.keys == vec!["leased/idle"], "the lease has the keys {:?}", answer.keys);
        Ok(())
    }

    /// Waits until every member reports this cluster version.
    fn wait_for_cluster_version(&self, version: &str) -> anyhow::Result<()> {
        for member in self.running() {
            let mut last = String::new();
            let waited = eventually("the cluster version is there", || {
                let answer = http::request(&member.authority(), "GET", "/version", &[], "")?;
                last = String::from_utf8_lossy(&answer.body).into_owned();
                Ok(last.contains(&format!("\"etcdcluster\":\"{version}\"")))
            });
            waited.with_context(|| format!("{version}: {last}"))?;
        }
        Ok(())
    }

    /// Stops the load, and checks the history that the clients recorded.
    fn finish(self) -> anyhow::Result<Seen> {
        self.check()?;
        let renewed = ctl(&self.cluster.members[self.cluster.leader()?]).run(&["get", "leased/renewed"])?;
        ensure!(renewed.success()?.contains("leased/renewed"), "the lease that was renewed is gone");
        let acknowledged = self.traffic.acknowledged();
        let seen = self.traffic.finish()?;
        println!("{acknowledged} puts acknowledged, each watcher saw {} revisions", seen.story.revision());
        for (what, gap) in &self.hops {
            ensure!(*gap <= ELECTION, "{what}: no put was acknowledged for {gap:?}");
        }
        Ok(seen)
    }
}

/// Returns the member list according to one member, and checks that it has no alarm.
fn members_without_alarm(authority: &str) -> anyhow::Result<Vec<pb::Member>> {
    block_on(async {
        let channel = Channel::connect(authority).await?;
        let method = Method::new(authority, "/etcdserverpb.Maintenance/Alarm")?;
        let alarms: pb::AlarmResponse = channel.call(&method, &pb::AlarmRequest::default()).await?;
        ensure!(alarms.alarms.is_empty(), "alarms: {:?}", alarms.alarms);
        let method = Method::new(authority, "/etcdserverpb.Cluster/MemberList")?;
        let request = pb::MemberListRequest { linearizable: true };
        let list: pb::MemberListResponse = channel.call(&method, &request).await?;
        Ok(list.members)
    })
}

/// Returns the HashKV of a revision, or `None` if the member has not reached that revision.
fn hash_at(authority: &str, revision: i64) -> anyhow::Result<Option<(u32, i64)>> {
    let answer: Result<pb::HashKvResponse, Status> = block_on(async {
        let channel = Channel::connect(authority).await?;
        let method = Method::new(authority, "/etcdserverpb.Maintenance/HashKV");
        let method = method.map_err(|error| Status { code: 3, message: error.to_string() })?;
        channel.call(&method, &pb::HashKvRequest { revision }).await
    });
    match answer {
        Ok(answer) => Ok(Some((answer.hash, answer.compact_revision))),
        Err(status) if status.message.contains("future revision") => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// Migrates all members in place to retcd, and then back.
fn in_place(etcd: &Program, retcd: &Program) -> anyhow::Result<()> {
    let mut moving = Move::start(etcd)?;
    for (program, what) in [(retcd, "to retcd"), (etcd, "back to etcd")] {
        for number in 0..3 {
            moving.hop(number, program, what)?;
        }
    }
    moving.finish().map(drop)
}

/// Migrates to retcd by replacing members with learners, as the migration guide describes. Then migrates back without
/// transferring leadership first.
fn by_membership(etcd: &Program, retcd: &Program) -> anyhow::Result<()> {
    let mut moving = Move::start(etcd)?;
    for number in 0..3 {
        if moving.cluster.leader()? == number {
            moving.cluster.move_leader(if number == 0 { 2 } else { number + 2 })?;
        }
        moving.exchange(number, retcd, "to retcd")?;
    }
    for number in 3..6 {
        moving.exchange(number, etcd, "back to etcd")?;
    }
    moving.finish().map(drop)
}

/// Kills retcd and upstream members, as leaders and as followers. Some return quickly, and some need a snapshot from
/// the other implementation.
fn killed(etcd: &Program, retcd: &Program) -> anyhow::Result<()> {
    let mut moving = Move::start(etcd)?;
    moving.hop(2, retcd, "to retcd")?;
    for (leader, program) in [(0, etcd), (2, retcd)] {
        moving.cluster.move_leader(leader)?;
        moving.away_and_back(2 - leader, "follower of the other kind, away for long")?;
        moving.cluster.move_leader(leader)?;
        moving.replace(leader, program, "leader killed", Member::kill)?;
        moving.replace(1, etcd, "killed", Member::kill)?;
    }
    // Check this only at the end, because an upstream leader retains its Raft log for 30 seconds after it sends a
    // snapshot.
    for (kind, numbers) in [("etcd", &[0, 1][..]), ("retcd", &[2])] {
        ensure!(moving.snapshots_applied(numbers)? > 0, "the log was always enough for {kind}");
    }
    moving.finish().map(drop)
}

#[test]
fn in_place_there_and_back() -> anyhow::Result<()> {
    in_place(&etcd(etcd_version()), &retcd(etcd_version()))
}

#[test]
fn by_membership_there_and_back() -> anyhow::Result<()> {
    by_membership(&etcd(etcd_version()), &retcd(etcd_version()))
}

#[test]
fn members_of_both_kinds_are_killed() -> anyhow::Result<()> {
    killed(&etcd(etcd_version()), &retcd(etcd_version()))
}

/// Migrates all members to each binary in turn, and checks the cluster version that each stage must reach.
fn through(stages: &[(Program, &str)]) -> anyhow::Result<()> {
    let mut moving = Move::start(&stages[0].0)?;
    moving.wait_for_cluster_version(stages[0].1)?;
    for (stage, (program, cluster_version)) in stages.iter().enumerate().skip(1) {
        for number in 0..3 {
            moving.hop(number, program, &format!("stage {stage}, to {cluster_version}"))?;
        }
        moving.wait_for_cluster_version(cluster_version)?;
    }
    moving.finish().map(drop)
}

/// The normal upgrade path: replace etcd 3.5 with retcd in compatibility mode, then upgrade one release at a time.
#[test]
fn raised_from_release_to_release() -> anyhow::Result<()> {
    through(&[
        (etcd("3.5"), "3.5.0"),
        (retcd("3.5"), "3.5.0"),
        (retcd("3.6"), "3.6.0"),
        (retcd("3.7"), "3.7.0"),
    ])
}

/// retcd emulates each release once, in the middle of an upstream upgrade sequence.
#[cfg(feature = "newest")]
#[test]
fn upgraded_with_retcd_between() -> anyhow::Result<()> {
    through(&[
        (etcd("3.5"), "3.5.0"),
        (retcd("3.5"), "3.5.0"),
        (etcd("3.6"), "3.6.0"),
        (retcd("3.6"), "3.6.0"),
        (etcd("3.7"), "3.7.0"),
        (retcd("3.7"), "3.7.0"),
        (etcd("3.7"), "3.7.0"),
    ])
}
