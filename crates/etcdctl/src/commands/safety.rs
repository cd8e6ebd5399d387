//! What `member safe-to-stop` and `migration status` share: their flags, and waiting for a verdict.

use std::time::{Duration, Instant};

use cli::{FlagSpec, Kind};
use doctor::gather::Access;
use doctor::state::{Fact, Risks};

use super::doctor::{require_endpoints, tls_files};
use crate::failure::{BAD_CONNECTION, BAD_FEATURE, ERROR, Failure};
use crate::print::Format;
use crate::session::{Session, Settings};

/// The pause between two checks starts at the first value, and doubles up to the second.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(8);

pub const WAIT: FlagSpec = FlagSpec::new(
    "wait",
    Kind::Bool,
    "repeat the checks until they pass, waiting cannot help, or --wait-timeout expires",
);
pub const WAIT_TIMEOUT: FlagSpec =
    FlagSpec::new("wait-timeout", Kind::Duration, "how long --wait waits").default("30m0s");
pub const ALLOW_DOWNTIME: FlagSpec = FlagSpec::new(
    "allow-downtime",
    Kind::Bool,
    "accept that a cluster of one or two voters is unavailable while a member is stopped",
);
pub const ALLOW_UNKNOWN: FlagSpec = FlagSpec::new(
    "allow-unknown",
    Kind::List,
    "accept that members do not report these comma-separated facts: health, links, settings",
);

/// The settings of a safety check.
pub struct Check {
    pub settings: Settings,
    pub access: Access,
    pub risks: Risks,
    pub is_json: bool,
    timeout: Duration,
}

impl Check {
    pub fn new(session: &mut Session, command: &str) -> Result<Self, Failure> {
        let settings = session.settings()?;
        require_endpoints(&settings)?;
        let format = settings.printer.format;
        if !matches!(format, Format::Simple | Format::Json) {
            return Err(Failure::new(
                BAD_FEATURE,
                format!("{command} supports only the output formats simple and json"),
            ));
        }

        let flags = session.flags();
        let fact = |word: &String| {
            let found = Fact::ALL.into_iter().find(|fact| fact.name() == word);
            found.ok_or_else(|| {
                Failure::arguments(format!("--allow-unknown expects health, links or settings, not {word:?}"))
            })
        };
        let unknown = flags.list("allow-unknown").iter().map(fact).collect::<Result<_, _>>()?;

        Ok(Self {
            access: Access {
                options: settings.options.clone(),
                tls: tls_files(flags),
                patience: settings.command_timeout,
            },
            risks: Risks { downtime: flags.bool("allow-downtime"), unknown },
            is_json: format == Format::Json,
            timeout: if flags.bool("wait") { flags.duration("wait-timeout") } else { Duration::ZERO },
            settings,
        })
    }

    /// Repeats `examine` while `awaited` names something to wait for, and returns the last result.
    pub async fn repeat<T>(&self, examine: impl AsyncFn() -> T, awaited: fn(&T) -> Option<&str>) -> T {
        let started = Instant::now();
        let mut pause = FIRST_PAUSE;
        let mut reported = None;

        loop {
            let result = examine().await;
            let remaining = self.timeout.saturating_sub(started.elapsed());
            let Some(blocker) = awaited(&result).filter(|_| !remaining.is_zero()) else { return result };

            if reported.as_deref() != Some(blocker) {
                eprintln!("Waiting: {blocker}");
                reported = Some(blocker.to_owned());
            }
            tokio::time::sleep(pause.min(remaining)).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }
}

pub fn exit_status(is_safe: bool, members: usize) -> Result<(), Failure> {
    match is_safe {
        true => Ok(()),
        false if members == 0 => Err(Failure::silent(BAD_CONNECTION)),
        false => Err(Failure::silent(ERROR)),
    }
}
