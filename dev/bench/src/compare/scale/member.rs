//! A member of a scenario, and the requests that scenarios make of it.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use prost::Message;
use proto::etcdserverpb as pb;

use super::workload::{PREFIX_END, key};
use crate::cgroup::Cgroup;
use crate::compare::client::Client;
use crate::process::{Server, ServerPlan, memory, spawn_on};
use crate::wire::{Channel, Method};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PAGE_KEYS: usize = 10_000;

pub(super) struct Member {
    pub server: Server,
    pub plan: ServerPlan,
}

impl Member {
    pub fn spawn(plan: &ServerPlan, group: Option<&Cgroup>) -> anyhow::Result<Self> {
        let mut with_quota = plan.clone();
        with_quota.extra_args.insert(0, "--quota-backend-bytes=1000000000000".to_owned());
        let server =
            group.map_or_else(|| Server::start(&with_quota), |group| Server::start_in(&with_quota, group))?;
        Ok(Self { server, plan: plan.clone() })
    }

    /// Starts a member, and waits until it serves.
    pub async fn start(plan: &ServerPlan, group: Option<&Cgroup>) -> anyhow::Result<Self> {
        let mut member = Self::spawn(plan, group)?;
        member.wait_serving().await?;
        Ok(member)
    }

    pub async fn wait_serving(&mut self) -> anyhow::Result<()> {
        let probe = pb::RangeRequest { key: "probe".into(), ..Default::default() };
        while self.call::<pb::RangeResponse>("KV/Range", &probe).await.is_err() {
            self.server.check_alive()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Calls a method that is named like `KV/Range`.
    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> anyhow::Result<R> {
        Client::connect(&self.server.address).await?.call(method, request).await
    }

    pub async fn status(&self) -> anyhow::Result<pb::StatusResponse> {
        self.call("Maintenance/Status", &pb::StatusRequest {}).await
    }

    /// Compacts, and waits until the records are deleted.
    pub async fn compact(&self, revision: i64) -> anyhow::Result<pb::CompactionResponse> {
        self.call("KV/Compact", &pb::CompactionRequest { revision, physical: true }).await
    }

    pub async fn hash(&self, revision: i64) -> anyhow::Result<u32> {
        Ok(self.call::<pb::HashKvResponse>("Maintenance/HashKV", &pb::HashKvRequest { revision }).await?.hash)
    }

    /// Reads the keys from number `first` on with RangeStream, and returns the size of the response.
    pub async fn stream_from(&self, first: u64) -> anyhow::Result<usize> {
        let channel = Channel::connect(&self.server.address).await?;
        let method = Method::new(&self.server.address, "/etcdserverpb.KV/RangeStream")?;
        let request =
            pb::RangeRequest { key: key(first), range_end: PREFIX_END.into(), ..Default::default() };
        let mut stream = channel.server_stream(&method, &request).await?;

        let mut bytes = 0;
        while let Some(chunk) = stream.chunk().await? {
            bytes += chunk.len();
            tokio::task::yield_now().await;
        }
        Ok(bytes)
    }

    /// Checks that each key has at least its acknowledged revision.
    pub async fn check_revisions(&self, revisions: &[i64]) -> anyhow::Result<()> {
        for (first, page) in (0..).step_by(PAGE_KEYS).zip(revisions.chunks(PAGE_KEYS)) {
            let request = pb::RangeRequest {
                key: key(first),
                range_end: key(first + page.len() as u64),
                keys_only: true,
                ..Default::default()
            };
            let found = self.call::<pb::RangeResponse>("KV/Range", &request).await?.kvs;
            let is_complete = found.len() == page.len()
                && found.iter().zip(page).all(|(kv, known)| kv.mod_revision >= *known);
            ensure!(is_complete, "an acknowledged write is lost among the keys from number {first} on");
        }
        Ok(())
    }

    pub fn heap_mib(&self) -> anyhow::Result<f64> {
        Ok((memory(self.server.pid())?.anon_bytes >> 20) as f64)
    }

    pub fn database(&self) -> PathBuf {
        self.plan.data_dir.join("member/snap/db")
    }

    pub fn file_gb(&self) -> anyhow::Result<f64> {
        Ok(self.database().metadata()?.len() as f64 / 1e9)
    }
}

/// Runs the `etcdctl` or `etcdutl` that is beside the server's binary.
pub(super) async fn run_tool(plan: &ServerPlan, tool: &str, args: &[&str]) -> anyhow::Result<()> {
    run_tool_into(plan, tool, args, Stdio::null()).await
}

/// Like [`run_tool`], and keeps the tool's output.
pub async fn run_tool_into(
    plan: &ServerPlan,
    tool: &str,
    args: &[&str],
    stdout: Stdio,
) -> anyhow::Result<()> {
    let mut command = Command::new(plan.program.with_file_name(tool));
    command.args(args).env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{}", plan.client_port));
    command.stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped());

    let child = spawn_on(&mut command, &plan.cores)?;
    let output = tokio::task::spawn_blocking(|| child.wait_with_output()).await??;
    ensure!(output.status.success(), "{tool} {args:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
