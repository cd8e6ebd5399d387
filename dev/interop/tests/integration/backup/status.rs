//! Helpers that read the backup status of members and wait for it to change.

use anyhow::Context;
use interop::cluster::{ask, eventually};
use interop::member::Member;
use proto::retcdpb::{BackupStatusRequest, BackupStatusResponse};

/// A public key from age's test vectors.
pub const RECIPIENT: &str = "age1xmwwc06ly3ee5rytxm9mflaz2u56jjj36s0mypdrwsvlul66mv4q47ryef";
/// The private key for [`RECIPIENT`].
pub const IDENTITY: &str = "AGE-SECRET-KEY-1EGTZVFFV20835NWYV6270LXYVK2VKNX2MMDKWYKLMGR48UAWX40Q2P2LM0";
/// A public key whose private key the tests do not use.
pub const OTHER_RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

pub fn status(member: &Member) -> anyhow::Result<BackupStatusResponse> {
    ask(member, "/retcdpb.Backup/Status", &BackupStatusRequest::default())
}

/// Waits until the member reports no error and a range that can be restored.
pub fn wait_healthy(member: &Member) -> anyhow::Result<()> {
    eventually("the backup is healthy", || {
        let status = status(member)?;
        let has_range =
            [status.last_full, status.window_start, status.stored_until].iter().all(|time| *time > 0);
        Ok(status.errors.is_empty() && has_range)
    })
    .with_context(|| format!("{:?}", status(member)))
}

/// Waits until the status, the log and the metrics all report an error that contains `text`.
pub fn wait_error(member: &Member, text: &str) -> anyhow::Result<()> {
    eventually(&format!("the backup reports {text:?}"), || {
        let log = std::fs::read_to_string(member.log_file())?;
        let metrics = interop::http::request(&member.authority(), "GET", "/metrics", &[], "")?;
        Ok(status(member)?.errors.iter().any(|error| error.contains(text))
            && log.lines().any(|line| line.contains(r#""level":"error""#) && line.contains(text))
            && String::from_utf8_lossy(&metrics.body).contains("\nretcd_backup_failing 1\n"))
    })
    .with_context(|| format!("{:?}", status(member)))
}
