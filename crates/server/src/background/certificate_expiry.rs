//! Watches for certificates that expire while the member runs.
//!
//! An expired certificate makes connections fail one by one, which is hard to diagnose. So the server log names the
//! file in advance. Self-signed certificates that the member generated are renewed automatically.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tls::CertificateInfo;
use tokio::time::{MissedTickBehavior, interval};

use crate::config::Config;
use crate::node::Node;
use crate::security;
use crate::tls_check::TlsCheck;
use crate::{log, polling};

/// The interval between two checks of the certificates' expiry times.
const CHECK_INTERVAL: Duration = Duration::from_secs(8 * 60 * 60);
/// Warnings start when the remaining validity is below 1/`WARNING_DIVISOR` of the whole validity period. For a one-year
/// certificate, that is its last month.
const WARNING_DIVISOR: i64 = 12;
const DAY_SECONDS: i64 = 24 * 60 * 60;
const EXPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the expiry metrics current. A scrape reads no file, because a stalled disk could block it.
pub async fn export(node: Node, check: Arc<TlsCheck>) {
    if check.expiry.is_empty() {
        return;
    }

    loop {
        let check = check.clone();
        if let Ok(periods) = tokio::task::spawn_blocking(move || check.expiry.current()).await {
            node.metrics().tls_expiry.set(periods);
        }
        polling::pause(EXPORT_INTERVAL).await;
    }
}

/// Checks the member's certificates periodically, for as long as the member runs. The first check does not report an
/// expired certificate, because startup has already reported it.
pub async fn watch(config: Config) {
    let files = configured_files(&config);
    let mut tick = interval(CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_start = true;
    loop {
        tick.tick().await;
        if let Err(error) = security::renew_generated(&config) {
            log::warn!("failed to renew a self-signed certificate", "error" => error.to_string());
        }
        for file in &files {
            // Skip a file that cannot be read. The TLS code reports that error when it loads the certificate.
            if let Ok(info) = CertificateInfo::of_file(file) {
                warn(file, &info, is_start);
            }
        }
        is_start = false;
    }
}

/// Returns the configured certificate files, which the member cannot renew itself.
fn configured_files(config: &Config) -> BTreeSet<String> {
    let sides = [&config.peer_tls, &config.client_tls];
    let files = sides.into_iter().flat_map(|files| [&files.cert_file, &files.client_cert_file]);
    files.filter(|file| !file.is_empty()).cloned().collect()
}

fn warn(file: &str, info: &CertificateInfo, is_start: bool) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    match seconds_left_if_expiring(info, now) {
        Some(left) if left < 0 && is_start => {}
        Some(left) if left < 0 => log::error!(
            "certificate has expired, so clients and peers that verify it cannot connect. Replace its files; no restart is needed",
            "path" => file, "days-ago" => -left / DAY_SECONDS
        ),
        Some(left) => log::warn!(
            "certificate expires soon. Replace its files; no restart is needed",
            "path" => file, "days-left" => left / DAY_SECONDS
        ),
        None => {}
    }
}

/// Returns the remaining validity in seconds if the certificate expires soon. The result is negative if it has expired.
fn seconds_left_if_expiring(info: &CertificateInfo, now: i64) -> Option<i64> {
    let left = info.not_after.saturating_sub(now);
    (left < info.not_after.saturating_sub(info.not_before) / WARNING_DIVISOR).then_some(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_one_year_certificate_warns_in_its_last_month() {
        let info = |days: i64| CertificateInfo {
            title: "m1".to_owned(),
            not_before: 0,
            not_after: days * DAY_SECONDS,
            names: Vec::new(),
        };
        let days_left = |days, now| {
            seconds_left_if_expiring(&info(days), now * DAY_SECONDS).map(|left| left / DAY_SECONDS)
        };
        assert_eq!((days_left(365, 1), days_left(365, 330)), (None, None));
        assert_eq!((days_left(365, 340), days_left(365, 375)), (Some(25), Some(-10)));
        // A certificate that is valid for only one day causes no warning while it is new.
        assert_eq!(days_left(1, 0), None);
    }
}
