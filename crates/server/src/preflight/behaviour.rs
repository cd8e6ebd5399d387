//! Lists what retcd would do differently from etcd with these settings, and what preflight cannot know.

use super::Report;
use crate::config::Config;
use crate::options::Options;
use crate::space::Recovery;

pub(super) fn describe(config: &Config, options: &Options, report: &mut Report) {
    let changes = [
        (
            options.space_recovery != Recovery::Off,
            "Shrinks its database file, applies the retention early near the quota, and disarms NOSPACE",
            "--space-recovery=off",
        ),
        (
            options.integrity.self_repair,
            "Quarantines and repairs itself if its data is damaged",
            "--self-repair=off",
        ),
        (
            options.integrity.checksums == bolt::Checksums::On,
            "Adds checksums to the database, and refuses to serve damaged pages",
            "--backend-checksums=off",
        ),
        (
            options.scrub_interval.is_some(),
            "Reads its files periodically to find damage",
            "--scrub-interval=0",
        ),
        (
            options.fast_failover && config.pre_vote,
            "Starts an election as soon as the leader's process is gone",
            "--fast-failover=false",
        ),
        (
            config.redirect_clients,
            "Sends its clients to the other members while it is cut off",
            "--redirect-clients=false",
        ),
        (
            options.max_unsynced_bytes > 0,
            "Responds before its own fsync once a quorum has the write on disk",
            "--max-unsynced-bytes=0",
        ),
        // The member's cgroup is usually not that of this process.
        (
            !config.memory_limit.trim().eq_ignore_ascii_case("off"),
            "Delays or refuses large requests near its memory limit, if it has one",
            "--memory-limit=off",
        ),
        (
            options.auth_recovery || options.auth_recovery_by_password,
            "Lets local clients manage users, because --auth-token is empty",
            "--auth-recovery=off",
        ),
    ];
    let as_setting = |switch: &str| match switch.trim_start_matches('-').split_once('=') {
        Some((key, value)) if !config.config_file.is_empty() => {
            format!("`{key}: \"{value}\"` in the configuration file")
        }
        _ => switch.to_owned(),
    };
    let active: Vec<_> = changes.into_iter().filter(|(applies, ..)| *applies).collect();
    for (_, text, switch) in &active {
        report.changes.push(format!("{text}. Off: {}", as_setting(switch)));
    }
    if !active.is_empty() && !config.cautious {
        let switch = as_setting("--cautious=true");
        report
            .changes
            .push(format!("Does none of the above with {switch}, unless another setting asks for it"));
    }
    report.changes.push("Compares its data with its peers, and transfers leadership if its disk is slow. Neither has a switch.".to_owned());

    let has_tls = config.listen_client_urls.iter().chain(&config.listen_peer_urls).any(|url| url.is_tls());
    let unknown = [
        (has_tls, "The certificates and cipher suites with which clients and peers connect to this member."),
        (
            report.skips_corruption_check,
            "The initial corruption check, because its hashes would block the peers' writes.",
        ),
        (options.backup.is_some(), "Access to the archive at --backup-url."),
        (config.memory_mlock, "Whether the limit on locked memory allows --memory-mlock."),
        (true, "The memory limit and the sandbox of the service or container."),
        (true, "Whether it is safe to stop this member now: run `etcdctl migration status`."),
    ];
    for (_, text) in unknown.into_iter().filter(|(applies, _)| *applies) {
        report.not_checked(text);
    }
}
