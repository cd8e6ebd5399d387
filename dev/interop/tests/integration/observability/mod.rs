//! Tests the logs, metrics, traces and profiles of a real process.
//!
//! Some tests also run against upstream etcd 3.7, which must produce the same log records
//! and spans.

mod changes;
mod counters;
mod dashboards;
mod http_listeners;
mod logs;
mod messages;
mod profiles;
mod requests;
mod spans;

use interop::member::Member;
use interop::programs::{Program, retcd_binary, upstream};
use serde_json::Value;

/// Returns retcd without a compatibility mode.
fn plain() -> Program {
    Program::plain(retcd_binary("etcd"))
}

/// Returns the servers that must behave identically.
fn alike() -> Vec<Program> {
    vec![plain(), upstream("3.7")]
}

/// Returns the records that a member has logged so far.
fn records(member: &Member) -> anyhow::Result<Vec<Value>> {
    let text = std::fs::read_to_string(member.log_file())?;
    Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// Returns the log records with this message.
fn records_of(member: &Member, msg: &str) -> anyhow::Result<Vec<Value>> {
    Ok(records(member)?.into_iter().filter(|record| record["msg"] == msg).collect())
}

/// Sends an HTTP GET to a member, and returns the status and body.
fn get(member: &Member, path: &str) -> anyhow::Result<(u16, Vec<u8>)> {
    let answer = interop::http::request(&member.authority(), "GET", path, &[], "")?;
    Ok((answer.status, answer.body))
}
