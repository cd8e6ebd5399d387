//! A client of one member that logs in when it must, and a thread that keeps writing through such a client.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method, local_runtime};
use interop::scripts::put;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::runtime::LocalRuntime;

use super::ledger::{self, Ledger};

pub const PASSWORD: &str = "secret";
/// Longer than a member's own request timeout.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Short, because a member drops requests silently during an election.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// Short, so that a write reaches a member that serves only for a moment after its start.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(40);
const LOGIN_ERRORS: [&str; 3] = ["user name is empty", "invalid auth token", "revision of auth store is old"];

/// The modification revision of each key.
pub type Keys = BTreeMap<String, i64>;

pub struct Client {
    pub password: &'static str,
    pub token: Option<String>,
    authority: String,
    timeout: Duration,
    channel: Option<Channel>,
    runtime: LocalRuntime,
}

impl Client {
    pub fn new(authority: String, timeout: Duration) -> Self {
        let runtime = local_runtime().expect("cannot create a runtime");
        Self { password: PASSWORD, token: None, authority, timeout, channel: None, runtime }
    }

    fn connect(&mut self) -> anyhow::Result<Channel> {
        let channel = match self.channel.take() {
            Some(channel) => channel,
            None => self.runtime.block_on(Channel::connect(&self.authority))?,
        };
        Ok(self.channel.insert(channel).clone())
    }

    /// Makes one call with the current token, and returns all response messages.
    pub fn send<R: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> anyhow::Result<Vec<R>> {
        let channel = self.connect()?;
        let mut method = Method::new(&self.authority, &format!("/etcdserverpb.{method}"))?;
        if let Some(token) = &self.token {
            method = method.with_header("token", token);
        }

        let call = async {
            let mut stream = channel.server_stream(&method, request).await?;
            let mut responses = Vec::new();
            while let Some(response) = stream.receive().await? {
                responses.push(response);
            }
            anyhow::Ok(responses)
        };
        let Ok(result) = self.runtime.block_on(async { tokio::time::timeout(self.timeout, call).await })
        else {
            // etcd never answers a request whose token is from before a restore.
            self.token = None;
            anyhow::bail!("the call timed out");
        };

        if has_error(&result, &["transport"]) {
            self.channel = None;
        }
        result
    }

    /// Gets a new token, or none if authentication is disabled.
    pub fn log_in(&mut self) -> anyhow::Result<()> {
        self.token = None;
        let request = pb::AuthenticateRequest { name: "root".into(), password: self.password.into() };
        let result = self.send::<pb::AuthenticateResponse>("Auth/Authenticate", &request);
        if !has_error(&result, &["authentication is not enabled"]) {
            self.token = result?.pop().map(|response| response.token);
        }
        Ok(())
    }

    /// Calls a method such as `KV/Put`, and logs in if the member asks for it.
    pub fn call<R: Message + Default>(&mut self, method: &str, request: &impl Message) -> anyhow::Result<R> {
        let mut result = self.send(method, request);
        if has_error(&result, &LOGIN_ERRORS) {
            self.log_in()?;
            result = self.send(method, request);
        }
        result.and_then(|mut responses| responses.pop().context("no response")).context(method.to_owned())
    }

    /// Writes a new key, and returns it. `member` is the number of this client's member.
    pub fn write(&mut self, ledger: &Ledger, member: usize) -> anyhow::Result<String> {
        self.connect()?;

        let write = ledger.begin(member);
        let key = ledger::key(write);
        self.call::<()>("KV/Put", &put(&key, &key))?;
        ledger.acknowledge(write);
        Ok(key)
    }

    /// Reads all keys with a linearizable request.
    pub fn keys(&mut self) -> anyhow::Result<Keys> {
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };

        let mut keys = Keys::new();
        for record in self.call::<pb::RangeResponse>("KV/Range", &all)?.kvs {
            ensure!(record.key == record.value, "{record:?} has a wrong value");
            keys.insert(String::from_utf8(record.key.to_vec())?, record.mod_revision);
        }
        Ok(keys)
    }

    /// Returns the ID of this client's member, and the members that it lists.
    pub fn members(&mut self) -> anyhow::Result<(u64, Vec<pb::Member>)> {
        let list: pb::MemberListResponse =
            self.call("Cluster/MemberList", &interop::reconfigure::LINEARIZABLE)?;
        Ok((list.header.context("no header")?.member_id, list.members))
    }

    pub fn cluster_id(&mut self) -> anyhow::Result<u64> {
        let status: pb::StatusResponse = self.call("Maintenance/Status", &())?;
        Ok(status.header.context("no header")?.cluster_id)
    }

    pub fn snapshot(&mut self) -> anyhow::Result<Vec<u8>> {
        self.log_in()?;
        let parts = self.send::<pb::SnapshotResponse>("Maintenance/Snapshot", &())?;
        Ok(parts.iter().map(|part| &part.blob[..]).collect::<Vec<_>>().concat())
    }
}

/// Returns whether the result is an error that contains one of the texts.
pub fn has_error<T>(result: &anyhow::Result<T>, texts: &[&str]) -> bool {
    result.as_ref().is_err_and(|error| texts.iter().any(|text| format!("{error:#}").contains(text)))
}

/// Keeps writing through one member until it is dropped.
pub struct Writer {
    _stop: mpsc::Sender<()>,
}

impl Writer {
    pub fn start(authority: String, ledger: Ledger, member: usize) -> Self {
        let (stop, stopped) = mpsc::channel();
        std::thread::spawn(move || {
            let mut client = Client::new(authority, WRITE_TIMEOUT);
            loop {
                let is_down = has_error(&client.write(&ledger, member), &["transport"]);
                let pause = if is_down { RECONNECT_INTERVAL } else { WRITE_INTERVAL };
                if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
        });
        Self { _stop: stop }
    }
}
