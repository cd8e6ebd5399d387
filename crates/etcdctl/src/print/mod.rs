//! Output formats. Every response is printed by a [`Printer`]. If the format does not support a response, the command
//! exits with code 4, even though the request has already been executed.

mod fields;
mod json;
mod simple;
mod table;

use std::io::Write as _;

pub use cli::print::Format;
use client::proto::authpb::permission::Type as PermissionType;
use client::proto::etcdserverpb as pb;
pub use etcdutl::output::OutputVersion;
use prost::Message;

use crate::failure::{BAD_FEATURE, ERROR, Failure};

/// Returns the format with this name.
pub fn format(name: &str) -> Result<Format, Failure> {
    Format::parse(name).ok_or_else(|| Failure::new(BAD_FEATURE, "unsupported output format"))
}

/// The result of `endpoint health` for one endpoint.
#[derive(Clone, Debug)]
pub struct Health {
    /// The endpoint as given.
    pub endpoint: String,
    /// Whether the endpoint served a linearizable read and has no alarm.
    pub health: bool,
    /// The duration of the read.
    pub took: String,
    /// The reason why the endpoint is unhealthy, or empty.
    pub error: String,
}

/// A response to print, together with any arguments of the request that the output needs.
#[derive(Clone, Copy, Debug)]
pub enum Answer<'a> {
    /// The response of `get`, or the key of a lock or an election.
    Get(&'a pb::RangeResponse),
    Put(&'a pb::PutResponse),
    Del(&'a pb::DeleteRangeResponse),
    Txn(&'a pb::TxnResponse),
    Watch(&'a pb::WatchResponse),
    Grant(&'a pb::LeaseGrantResponse),
    /// The lease ID and the response of `lease revoke`.
    Revoke(i64, &'a pb::LeaseRevokeResponse),
    KeepAlive(&'a pb::LeaseKeepAliveResponse),
    /// The response of `lease timetolive`, and whether `--keys` was given.
    TimeToLive(&'a pb::LeaseTimeToLiveResponse, bool),
    Leases(&'a pb::LeaseLeasesResponse),
    /// The response of `alarm list` or `alarm disarm`.
    Alarm(&'a pb::AlarmResponse),
    MemberAdd(&'a pb::MemberAddResponse),
    /// The member ID and the response of `member remove`.
    MemberRemove(u64, &'a pb::MemberRemoveResponse),
    /// The member ID and the response of `member update`.
    MemberUpdate(u64, &'a pb::MemberUpdateResponse),
    /// The member ID and the response of `member promote`.
    MemberPromote(u64, &'a pb::MemberPromoteResponse),
    MemberList(&'a pb::MemberListResponse),
    EndpointHealth(&'a [Health]),
    EndpointStatus(&'a [(String, pb::StatusResponse)]),
    EndpointHashKv(&'a [(String, pb::HashKvResponse)]),
    /// The IDs of the old and the new leader, and the response of `move-leader`.
    MoveLeader(u64, u64, &'a pb::MoveLeaderResponse),
    /// The subcommand name and the response of `downgrade`.
    Downgrade(&'a str, &'a pb::DowngradeResponse),
    RoleAdd(&'a str, &'a pb::AuthRoleAddResponse),
    RoleGet(&'a str, &'a pb::AuthRoleGetResponse),
    RoleDelete(&'a str, &'a pb::AuthRoleDeleteResponse),
    RoleList(&'a pb::AuthRoleListResponse),
    RoleGrant(&'a str, &'a pb::AuthRoleGrantPermissionResponse),
    /// The role, key, range end and response of `role revoke-permission`.
    RoleRevoke(&'a str, &'a [u8], &'a [u8], &'a pb::AuthRoleRevokePermissionResponse),
    UserAdd(&'a str, &'a pb::AuthUserAddResponse),
    UserGet(&'a str, &'a pb::AuthUserGetResponse),
    UserList(&'a pb::AuthUserListResponse),
    UserPasswd(&'a pb::AuthUserChangePasswordResponse),
    /// The user, role and response of `user grant-role`.
    UserGrant(&'a str, &'a str, &'a pb::AuthUserGrantRoleResponse),
    /// The user, role and response of `user revoke-role`.
    UserRevoke(&'a str, &'a str, &'a pb::AuthUserRevokeRoleResponse),
    UserDelete(&'a str, &'a pb::AuthUserDeleteResponse),
    AuthStatus(&'a pb::AuthStatusResponse),
}

/// Formats and prints responses.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    pub format: Format,
    pub version: OutputVersion,
    /// Whether to print keys, values and IDs in hexadecimal, if the format supports it.
    pub hex: bool,
    /// Whether to print values without their keys.
    pub value_only: bool,
    /// Whether the simple format decodes Kubernetes objects to JSON.
    pub objects: bool,
}

impl Printer {
    /// Formats `answer`. `columns` is the width of the terminal, if the output goes to one.
    pub fn render(&self, answer: Answer<'_>, columns: Option<usize>) -> Result<Vec<u8>, Failure> {
        let rendered = match self.format {
            Format::Simple => Some(simple::render(self, answer)),
            Format::Fields => fields::render(self.version, self.hex, answer).map(String::into_bytes),
            Format::Json => Some((json::render(self.version, self.hex, answer) + "\n").into_bytes()),
            Format::Protobuf => protobuf(answer),
            Format::Table => table::render(self.version, answer, columns).map(String::into_bytes),
        };
        rendered.ok_or_else(|| {
            Failure::new(BAD_FEATURE, format!("{} not supported as output format", self.format.name()))
        })
    }

    /// Prints `answer` on stdout.
    pub fn print(&self, answer: Answer<'_>) -> Result<(), Failure> {
        write_stdout(&self.render(answer, cli::terminal::columns())?);
        Ok(())
    }
}

/// Writes to stdout. If the pipe is closed, the process terminates silently with SIGPIPE.
pub fn write_stdout(bytes: &[u8]) {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => cli::signals::end_by_broken_pipe(),
        Err(error) => crate::end(Failure::new(ERROR, format!("write stdout: {}", types::os_reason(&error)))),
    }
}

/// Prints a line of text on stdout.
pub fn say(line: impl AsRef<str>) {
    write_stdout(format!("{}\n", line.as_ref()).as_bytes());
}

/// Returns the protobuf encoding of a response. For most lease responses, upstream prints only the header.
fn protobuf(answer: Answer<'_>) -> Option<Vec<u8>> {
    let header = |header: &Option<pb::ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Some(match answer {
        Answer::Get(response) => response.encode_to_vec(),
        Answer::Put(response) => response.encode_to_vec(),
        Answer::Del(response) => response.encode_to_vec(),
        Answer::Txn(response) => response.encode_to_vec(),
        Answer::Watch(response) => {
            let pb::WatchResponse { header, events, compact_revision, canceled, created, .. } =
                response.clone();
            let shown = pb::WatchResponse {
                header,
                events,
                compact_revision,
                canceled,
                created,
                ..Default::default()
            };
            shown.encode_to_vec()
        }
        Answer::Grant(response) => header(&response.header),
        Answer::KeepAlive(response) => header(&response.header),
        Answer::TimeToLive(response, _) => header(&response.header),
        Answer::Leases(response) => header(&response.header),
        Answer::Revoke(_, response) => response.encode_to_vec(),
        Answer::Alarm(response) => response.encode_to_vec(),
        Answer::MemberAdd(response) => response.encode_to_vec(),
        Answer::MemberRemove(_, response) => response.encode_to_vec(),
        Answer::MemberUpdate(_, response) => response.encode_to_vec(),
        Answer::MemberPromote(_, response) => response.encode_to_vec(),
        Answer::MemberList(response) => response.encode_to_vec(),
        Answer::EndpointHealth(_) | Answer::EndpointStatus(_) | Answer::EndpointHashKv(_) => return None,
        Answer::MoveLeader(_, _, response) => response.encode_to_vec(),
        Answer::Downgrade(_, response) => response.encode_to_vec(),
        Answer::RoleAdd(_, response) => response.encode_to_vec(),
        Answer::RoleGet(_, response) => response.encode_to_vec(),
        Answer::RoleDelete(_, response) => response.encode_to_vec(),
        Answer::RoleList(response) => response.encode_to_vec(),
        Answer::RoleGrant(_, response) => response.encode_to_vec(),
        Answer::RoleRevoke(_, _, _, response) => response.encode_to_vec(),
        Answer::UserAdd(_, response) => response.encode_to_vec(),
        Answer::UserGet(_, response) => response.encode_to_vec(),
        Answer::UserList(response) => response.encode_to_vec(),
        Answer::UserPasswd(response) => response.encode_to_vec(),
        Answer::UserGrant(_, _, response) => response.encode_to_vec(),
        Answer::UserRevoke(_, _, response) => response.encode_to_vec(),
        Answer::UserDelete(_, response) => response.encode_to_vec(),
        Answer::AuthStatus(response) => response.encode_to_vec(),
    })
}

fn alarm_name(alarm: i32) -> String {
    match pb::AlarmType::try_from(alarm) {
        Ok(known) => known.as_str_name().to_owned(),
        Err(_) => alarm.to_string(),
    }
}

fn event_name(kind: i32) -> String {
    match kind {
        0 => "PUT".to_owned(),
        1 => "DELETE".to_owned(),
        other => other.to_string(),
    }
}

fn permission_name(kind: i32) -> String {
    match PermissionType::try_from(kind) {
        Ok(known) => known.as_str_name().to_owned(),
        Err(_) => kind.to_string(),
    }
}

fn member_rows(response: &pb::MemberListResponse) -> Vec<Vec<String>> {
    let row = |member: &pb::Member| {
        let started = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            started.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

fn status_rows(version: OutputVersion, list: &[(String, pb::StatusResponse)]) -> Vec<Vec<String>> {
    let row = |(endpoint, status): &(String, pb::StatusResponse)| {
        let member = status.header.unwrap_or_default().member_id;
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        let unused = match status.db_size {
            0 => 0,
            size => 100 - status.db_size_in_use.saturating_mul(100) / size,
        };
        let size = |bytes: i64| gotext::size(bytes as u64);

        let mut cells = vec![endpoint.clone(), format!("{member:x}"), status.version.clone()];
        match version {
            OutputVersion::V3_5 => cells.push(size(status.db_size)),
            OutputVersion::V3_7 => cells.extend([
                status.storage_version.clone(),
                size(status.db_size),
                size(status.db_size_in_use),
                format!("{unused}%"),
                size(status.db_size_quota),
            ]),
        }
        cells.extend([
            (status.leader == member).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
        ]);
        if version == OutputVersion::V3_7 {
            cells.extend([downgrade.target_version, downgrade.enabled.to_string()]);
        }
        cells
    };
    list.iter().map(row).collect()
}

fn hash_rows(version: OutputVersion, list: &[(String, pb::HashKvResponse)]) -> Vec<Vec<String>> {
    let row = |(endpoint, hash): &(String, pb::HashKvResponse)| match version {
        OutputVersion::V3_5 => vec![endpoint.clone(), hash.hash.to_string()],
        OutputVersion::V3_7 => vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()],
    };
    list.iter().map(row).collect()
}

#[cfg(test)]
mod tests;
