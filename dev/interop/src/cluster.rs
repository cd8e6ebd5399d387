//! A cluster of several processes, with any mix of retcd and upstream etcd members.
//!
//! Every wait polls for a condition, for at most [`WAIT_TIMEOUT`]. Set `RETCD_KEEP` to any value to keep the
//! directories and logs.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method};
use prost::Message;
use proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, PutRequest, PutResponse, StatusRequest, StatusResponse,
};
use tempfile::TempDir;

use crate::block_on;
use crate::ctl::Ctl;
use crate::member::Member;
use crate::programs::{Program, etcd_version, upstream_binary};
use crate::proxy::Net;

/// The maximum time to wait for a condition.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster whose members are named `n0`, `n1`, and so on. They are killed on drop.
pub struct Cluster {
    /// All members in the order of their names, including stopped ones.
    pub members: Vec<Member>,
    dir: TempDir,
    initial: String,
}

impl Cluster {
    /// Starts one member per program, each with `args`, and waits until all of them are serving.
    pub fn start(programs: &[&Program], args: &[&str]) -> anyhow::Result<Self> {
        Self::start_with(programs, args, |_, _| Ok(()))
    }

    /// Like [`Self::start`], but routes the peer traffic through the proxies of `net`.
    pub fn start_behind(net: &Net, programs: &[&Program], args: &[&str]) -> anyhow::Result<Self> {
        Self::start_with(programs, args, |number, member| member.go_behind(net, number))
    }

    /// Like [`Self::start`], but calls `prepare` on each member before its first start.
    pub fn start_with(
        programs: &[&Program],
        args: &[&str],
        prepare: impl Fn(usize, &mut Member) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        Self::start_from(programs, args, prepare, |_, _, _| Ok(()))
    }

    /// Like [`Self::start_with`], but also calls `fill` on each member once `--initial-cluster` is known. Use it to
    /// create data directories before the first start.
    pub fn start_from(
        programs: &[&Program],
        args: &[&str],
        prepare: impl Fn(usize, &mut Member) -> anyhow::Result<()>,
        fill: impl Fn(usize, &Member, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let mut dir = tempfile::Builder::new().prefix("retcd-cluster-").tempdir()?;
        dir.disable_cleanup(std::env::var_os("RETCD_KEEP").is_some());
        let place = |number: usize| dir.path().join(format!("n{number}"));
        let prepared = programs.iter().enumerate();
        let mut members = prepared
            .map(|(number, program)| Member::prepare(program, args, &place(number)))
            .collect::<anyhow::Result<Vec<_>>>()?;
        for (number, member) in members.iter_mut().enumerate() {
            prepare(number, member)?;
        }
        let entries: Vec<String> =
            members.iter().enumerate().map(|(number, member)| entry(number, member)).collect();
        let initial = entries.join(",");
        for (number, member) in members.iter_mut().enumerate() {
            fill(number, member, &initial)?;
            member.add_args(&["--name", &format!("n{number}"), "--initial-cluster", &initial]);
            member.spawn()?;
        }
        for member in &mut members {
            member.wait_serving()?;
        }
        Ok(Self { members, dir, initial })
    }

    /// Adds a member with etcdctl and starts it. `kind` is either empty or `--learner`.
    pub fn join(&mut self, program: &Program, kind: &[&str], args: &[&str]) -> anyhow::Result<usize> {
        let number = self.members.len();
        let mut member = Member::prepare(program, args, &self.place(number))?;
        let peer_url = format!("--peer-urls=http://{}", member.peer_authority());
        let name = format!("n{number}");
        ctl(&self.members[0]).change_membership(&[&["add", &name, &peer_url], kind].concat())?;
        self.initial = format!("{},{}", self.initial, entry(number, &member));
        member.add_args(&["--name", &name, "--initial-cluster", &self.initial]);
        member.add_args(&["--initial-cluster-state", "existing"]);
        member.spawn()?;
        self.members.push(member);
        Ok(number)
    }

    /// Waits for a leader, and returns its index in `members`.
    pub fn leader(&self) -> anyhow::Result<usize> {
        let mut found = None;
        eventually("a leader is known", || {
            for (number, member) in
                self.members.iter().enumerate().filter(|(_, member)| member.pid().is_some())
            {
                let Ok(status) = status(member) else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    found = Some(number);
                }
            }
            Ok(found.is_some())
        })?;
        found.context("no leader was found")
    }

    /// Waits until all running members have the same revision and KV hash.
    pub fn settle(&self) -> anyhow::Result<()> {
        eventually("all members have the same data", || {
            let running = self.members.iter().filter(|member| member.pid().is_some());
            let hashes: Result<Vec<_>, _> = running.map(hash).collect();
            Ok(hashes.is_ok_and(|hashes| hashes.windows(2).all(|pair| pair[0] == pair[1])))
        })
    }

    /// Transfers leadership to member `to`.
    pub fn move_leader(&self, to: usize) -> anyhow::Result<()> {
        self.request_transfer(to)?;
        eventually("leadership is transferred", || Ok(self.leader()? == to))
    }

    /// Asks the leader to transfer leadership to member `to`. Does not check that `to` stays the leader.
    pub fn request_transfer(&self, to: usize) -> anyhow::Result<()> {
        let id = status(&self.members[to])?.header.context("the status has no header")?.member_id;
        let from = self.leader()?;
        if from != to {
            ctl(&self.members[from]).run(&["move-leader", &format!("{id:x}")])?.success()?;
        }
        Ok(())
    }

    /// Returns the `--initial-cluster` value for all members added so far.
    pub fn initial(&self) -> &str {
        &self.initial
    }

    /// Returns the directory for member `number`, for tests that create a member themselves.
    pub fn place(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("n{number}"))
    }

    /// Puts a key through each member, and reads it back through every member. `round` is a prefix that keeps the keys
    /// of different calls apart.
    pub fn put_and_get_anywhere(&self, round: &str) -> anyhow::Result<()> {
        for (number, member) in self.members.iter().enumerate() {
            let (key, value) = (format!("{round}/{number}"), format!("through {number}"));
            ctl(member).run(&["put", &key, &value])?.success()?;
            for reader in &self.members {
                let read = ctl(reader).run(&["get", "--print-value-only", &key])?.success()?;
                ensure!(read.trim_end() == value, "{round}: {read:?} instead of {value:?}");
            }
        }
        Ok(())
    }
}

/// Returns a member's entry in `--initial-cluster`.
pub fn entry(number: usize, member: &Member) -> String {
    format!("n{number}=http://{}", member.peer_authority())
}

/// Returns upstream's etcdctl of [`etcd_version`] with this member as its endpoint.
pub fn ctl(member: &Member) -> Ctl {
    Ctl { program: upstream_binary(etcd_version(), "etcdctl"), endpoint: member.client_url() }
}

/// Polls `done` until it returns true. `what` describes the condition in the timeout error.
#[track_caller]
pub fn eventually(what: &str, done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    waiting::Wait::up_to(WAIT_TIMEOUT).every(POLL_INTERVAL).block_until(what, done)
}

/// Returns a member's response to a Status request.
pub fn status(member: &Member) -> anyhow::Result<StatusResponse> {
    ask(member, "/etcdserverpb.Maintenance/Status", &StatusRequest::default())
}

/// Returns a member's revision, KV hash and compacted revision.
pub fn hash(member: &Member) -> anyhow::Result<(i64, u32, i64)> {
    let answer: HashKvResponse = ask(member, "/etcdserverpb.Maintenance/HashKV", &HashKvRequest::default())?;
    Ok((answer.header.map_or(0, |header| header.revision), answer.hash, answer.compact_revision))
}

/// Writes a key through a member. This needs much less CPU time than starting `etcdctl`.
pub fn write_key(member: &Member, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> anyhow::Result<()> {
    let request = PutRequest { key: key.into().into(), value: value.into().into(), ..Default::default() };
    ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &request).map(drop)
}

/// Makes one call to a member. The call fails after [`WAIT_TIMEOUT`], because the member may be paused.
pub fn ask<R: Message + Default>(member: &Member, path: &str, request: &impl Message) -> anyhow::Result<R> {
    let authority = member.authority();
    block_on(async {
        let call = async {
            let channel = Channel::connect(&authority).await?;
            Ok(channel.call(&Method::new(&authority, path)?, request).await?)
        };
        tokio::time::timeout(WAIT_TIMEOUT, call).await.context("the call timed out")?
    })
}
