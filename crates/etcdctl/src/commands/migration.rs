//! `migration status`: says whether it is safe to stop the next member.

use std::time::{Duration, Instant};

use cli::{FlagSpec, Kind};
use doctor::gather::Access;
use doctor::migration::{self, Goal};

use super::doctor::{require_endpoints, tls_files};
use crate::failure::{BAD_CONNECTION, BAD_FEATURE, ERROR, Failure};
use crate::print::{Format, write_stdout};
use crate::session::Session;

/// The pause between two checks starts at the first value, and doubles up to the second.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(8);

pub static FLAGS: &[FlagSpec] = &[
    FlagSpec::new(
        "wait",
        Kind::Bool,
        "repeat the checks until they pass, the data differ, or --wait-timeout expires",
    ),
    FlagSpec::new("wait-timeout", Kind::Duration, "how long --wait waits").default("30m0s"),
    FlagSpec::new(
        "expect",
        Kind::List,
        "fail unless the members with these names, or all, already run retcd (with --rollback: etcd)",
    ),
    FlagSpec::new("rollback", Kind::Bool, "guide the rollback from retcd to etcd"),
    FlagSpec::new(
        "allow-downtime",
        Kind::Bool,
        "accept that a cluster of one or two voters is unavailable while a member is stopped",
    ),
    FlagSpec::new("allow-uncompared", Kind::Bool, "accept that the members' data have not been compared"),
];

pub async fn status(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    require_endpoints(&settings)?;
    let format = settings.printer.format;
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Failure::new(
            BAD_FEATURE,
            "migration status supports only the output formats simple and json",
        ));
    }

    let flags = session.flags();
    let access =
        Access { options: settings.options, tls: tls_files(flags), patience: settings.command_timeout };
    let goal = Goal {
        is_rollback: flags.bool("rollback"),
        expected: flags.list("expect"),
        allows_downtime: flags.bool("allow-downtime"),
        allows_uncompared: flags.bool("allow-uncompared"),
    };
    let timeout = if flags.bool("wait") { flags.duration("wait-timeout") } else { Duration::ZERO };

    let status = await_safe(&access, &goal, timeout).await;
    write_stdout(if format == Format::Json { status.json() } else { status.to_string() }.as_bytes());
    match status.safe {
        true => Ok(()),
        false if status.members.is_empty() => Err(Failure::silent(BAD_CONNECTION)),
        false => Err(Failure::silent(ERROR)),
    }
}

async fn await_safe(access: &Access, goal: &Goal, timeout: Duration) -> migration::Status {
    let started = Instant::now();
    let mut pause = FIRST_PAUSE;
    let mut reported = None;
    loop {
        let status = migration::check(access, goal).await;
        let remaining = timeout.saturating_sub(started.elapsed());
        let Some(blocker) = status.awaited().filter(|_| !remaining.is_zero()) else { return status };

        if reported.as_deref() != Some(blocker) {
            eprintln!("Waiting: {blocker}");
            reported = Some(blocker.to_owned());
        }
        tokio::time::sleep(pause.min(remaining)).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}
