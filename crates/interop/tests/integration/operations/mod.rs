//! Compares cluster bootstrap and maintenance with upstream etcd: discovery, auto-compaction, the quota,
//! defragmentation, and the related metrics.

mod catch_up;
mod compaction;
mod counters;
mod damage;
mod discovery;
mod dns_discovery;
mod downgrade;
mod memory;
mod memory_limit;
mod missing_files;
mod offline_auth;
mod offline_changes;
mod old_tokens;
mod overload;
mod power_failures;
mod prefix_quotas;
mod quota_tools;
mod reloaded_quota;
mod repair;
mod repair_combined;
mod routine_work;
mod sockets;
mod space;
mod space_settings;
mod system_interfaces;
mod temporary_damage;
mod top;

use interop::member::Member;

/// Returns the records of a member's server log.
pub fn records(member: &Member) -> Vec<serde_json::Value> {
    let text = std::fs::read(member.log_file()).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Returns the log records with this message.
fn said(member: &Member, message: &str) -> Vec<serde_json::Value> {
    records(member).into_iter().filter(|record| record["msg"] == message).collect()
}
