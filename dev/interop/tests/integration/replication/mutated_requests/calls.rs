//! Sends encoded requests to a member, and reads its replicated state.

use std::time::Duration;

use bench::wire::{Channel, Method, frame_raw};
use bytes::Bytes;
use interop::cluster::WAIT_TIMEOUT;
use interop::member::Member;
use prost::Message;
use proto::{authpb, etcdserverpb as pb, mvccpb};

use super::generator::PASSWORD;

/// How long a call that may wait for ever stays open.
const ABANDON_AFTER: Duration = Duration::from_millis(30);

pub struct Connection {
    authority: String,
    channel: Channel,
}

/// The response to `UserList`, `RoleList` or `UserGet`. etcd 3.5 returns names that are not UTF-8.
#[derive(Message)]
struct Names {
    #[prost(bytes, repeated, tag = "2")]
    names: Vec<Vec<u8>>,
}

/// What all members must agree on.
#[derive(Debug, PartialEq)]
pub struct State {
    revision: i64,
    pub keys: Vec<mvccpb::KeyValue>,
    leases: Vec<i64>,
    auth_revision: u64,
    pub users: Vec<(String, Vec<String>)>,
    pub roles: Vec<(String, Vec<authpb::Permission>)>,
}

impl Connection {
    pub async fn open(member: &Member) -> anyhow::Result<Self> {
        let authority = member.authority();
        Ok(Self { channel: Channel::connect(&authority).await?, authority })
    }

    fn method(&self, path: &str, token: Option<&str>) -> anyhow::Result<Method> {
        let method = Method::new(&self.authority, path)?;
        Ok(match token {
            Some(token) => method.with_header("token", token),
            None => method,
        })
    }

    pub async fn send(&self, path: &str, token: Option<&str>, request: &[u8]) -> anyhow::Result<Bytes> {
        let method = self.method(path, token)?;
        Ok(tokio::time::timeout(WAIT_TIMEOUT, self.channel.call_raw(&method, frame_raw(request))).await??)
    }

    /// Sends a request, and abandons the call at its first response or soon afterwards.
    pub async fn send_and_abandon(
        &self,
        path: &str,
        token: Option<&str>,
        request: &[u8],
    ) -> anyhow::Result<()> {
        let mut stream = self.channel.open(&self.method(path, token)?).await?;
        stream.send_frame(frame_raw(request))?;
        stream.half_close()?;

        tokio::time::timeout(ABANDON_AFTER, stream.receive_raw()).await??;
        Ok(())
    }

    /// Calls a method of the package `etcdserverpb`, such as `KV/Put`.
    pub async fn call<R: Message + Default>(
        &self,
        name: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> anyhow::Result<R> {
        Ok(R::decode(self.send(&format!("/etcdserverpb.{name}"), token, &request.encode_to_vec()).await?)?)
    }

    /// Returns `None` if authentication is disabled, or the user cannot log in.
    pub async fn log_in(&self, name: &str) -> Option<String> {
        let request = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
        let response: pb::AuthenticateResponse = self.call("Auth/Authenticate", None, &request).await.ok()?;
        Some(response.token)
    }

    /// Reads the state. Of a user or role whose name is not UTF-8, it has only the name.
    pub async fn state(&self, token: Option<&str>) -> anyhow::Result<State> {
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let range: pb::RangeResponse = self.call("KV/Range", token, &all).await?;
        let status: pb::AuthStatusResponse = self.call("Auth/AuthStatus", token, &()).await?;

        let leases: pb::LeaseLeasesResponse = self.call("Lease/LeaseLeases", token, &()).await?;
        let mut leases: Vec<_> = leases.leases.iter().map(|lease| lease.id).collect();
        leases.sort_unstable();

        let mut users = Vec::new();
        for name in self.names("Auth/UserList", token, &()).await? {
            let mut roles = Vec::new();
            if !name.contains(char::REPLACEMENT_CHARACTER) {
                roles =
                    self.names("Auth/UserGet", token, &pb::AuthUserGetRequest { name: name.clone() }).await?;
            }
            users.push((name, roles));
        }

        let mut roles = Vec::new();
        for role in self.names("Auth/RoleList", token, &()).await? {
            let mut found = pb::AuthRoleGetResponse::default();
            if !role.contains(char::REPLACEMENT_CHARACTER) {
                found =
                    self.call("Auth/RoleGet", token, &pb::AuthRoleGetRequest { role: role.clone() }).await?;
            }
            roles.push((role, found.perm));
        }

        let revision = range.header.unwrap_or_default().revision;
        Ok(State { revision, keys: range.kvs, leases, auth_revision: status.auth_revision, users, roles })
    }

    async fn names(
        &self,
        name: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> anyhow::Result<Vec<String>> {
        let found: Names = self.call(name, token, request).await?;
        Ok(found.names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect())
    }
}
