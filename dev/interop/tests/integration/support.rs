//! Helpers that the tests of several features share. Most of them read a member's server log.

use anyhow::{Context, ensure};
use interop::cluster::{WAIT_TIMEOUT, eventually, status};
use interop::member::Member;

/// Returns the records of a member's server log.
pub fn records(member: &Member) -> Vec<serde_json::Value> {
    let text = std::fs::read(member.log_file()).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Returns the log records with this message.
pub fn said(member: &Member, message: &str) -> Vec<serde_json::Value> {
    records(member).into_iter().filter(|record| record["msg"] == message).collect()
}

pub fn log_of(member: &Member) -> anyhow::Result<String> {
    Ok(std::fs::read_to_string(member.log_file())?)
}

pub fn wait_for_log(member: &Member, text: &str) -> anyhow::Result<()> {
    eventually(text, || Ok(log_of(member)?.contains(text))).with_context(|| member.log_tail())
}

pub fn id_of(member: &Member) -> anyhow::Result<String> {
    Ok(format!("{:x}", status(member)?.header.context("a header")?.member_id))
}

/// Waits for a member to exit, and checks that it logged `text` as the reason.
pub fn ends_with(member: &mut Member, text: &str) -> anyhow::Result<()> {
    member.wait_end(WAIT_TIMEOUT)?;
    let log = log_of(member)?;
    ensure!(log.contains(text), "{text:?} is not in the log, which ends:\n{}", member.log_tail());
    Ok(())
}
