//! How every `backup` command prints its result or its failure. With `-w json`, stdout gets exactly one JSON object.

use backup::PlanError;
use backup::restore::RestoreError;
use backup::store::StoreError;
use cli::text::printable_json;
use serde_json::{Value, json};

use crate::commands::Invocation;
use crate::failure::{BAD_ARGUMENTS, BAD_FEATURE, Failure};
use crate::print::{self, Format, write_stdout};

/// The result of a command that completed, in both output formats.
pub struct Report {
    pub text: String,
    pub json: Value,
    /// The problems that were found in the archive. If there are any, the exit code is 1.
    pub errors: Vec<String>,
}

/// The error of a command that could not complete.
#[derive(Debug)]
pub struct Refusal {
    pub reason: Reason,
    pub failure: Failure,
}

/// The machine-readable cause of a [`Refusal`]. Programs use it to decide whether to retry, because the exit code does
/// not distinguish the causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    InvalidArgument,
    NoSuchMark,
    NoSuchTimeline,
    NoFullBackup,
    TooOld,
    TooNew,
    FutureTime,
    Gap,
    AmbiguousTimeline,
    UnacceptedTimeline,
    Damaged,
    CannotDecrypt,
    /// The archive was listed, and has neither full backups nor log objects.
    NoData,
    Unreadable,
    /// A running cluster would cause the restored members to get different data.
    StillRunning,
    Other,
}

impl Reason {
    /// Returns an error with this reason, the message `text`, and exit code 1.
    pub fn with(self, text: impl ToString) -> Refusal {
        Refusal { reason: self, failure: Failure::error(text) }
    }

    pub fn of_plan(error: &PlanError) -> Self {
        match error {
            PlanError::Empty { .. } => Self::NoFullBackup,
            PlanError::TooOld { .. } => Self::TooOld,
            PlanError::TooNew { .. } => Self::TooNew,
            PlanError::Hole { .. } | PlanError::CutOff { .. } => Self::Gap,
            PlanError::Ambiguous { .. } => Self::AmbiguousTimeline,
        }
    }

    /// The values of `reason` and `class` in JSON.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::InvalidArgument => ("invalid-argument", "permanent"),
            Self::NoSuchMark => ("no-such-mark", "permanent"),
            Self::NoSuchTimeline => ("no-such-timeline", "permanent"),
            Self::NoFullBackup => ("no-full-backup", "permanent"),
            Self::TooOld => ("too-old", "permanent"),
            Self::TooNew => ("too-new", "permanent"),
            Self::FutureTime => ("future-time", "permanent"),
            Self::Gap => ("gap", "permanent"),
            Self::AmbiguousTimeline => ("ambiguous-timeline", "permanent"),
            Self::UnacceptedTimeline => ("unaccepted-timeline", "permanent"),
            Self::Damaged => ("damaged", "permanent"),
            Self::CannotDecrypt => ("cannot-decrypt", "permanent"),
            Self::NoData => ("no-data", "empty"),
            Self::Unreadable => ("unreadable", "transient"),
            Self::StillRunning => ("still-running", "transient"),
            Self::Other => ("other", "transient"),
        }
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let reason = if failure.code == BAD_ARGUMENTS { Reason::InvalidArgument } else { Reason::Other };
        Self { reason, failure }
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        let reason = if error.is_oversized() { Reason::Damaged } else { Reason::Unreadable };
        reason.with(error)
    }
}

impl From<RestoreError> for Refusal {
    fn from(error: RestoreError) -> Self {
        let reason = match &error {
            RestoreError::Plan(error) => Reason::of_plan(error),
            RestoreError::Damaged { .. } => Reason::Damaged,
            RestoreError::Replay(backup::ReplayError::RevisionMismatch { .. }) => Reason::Damaged,
            RestoreError::Locked { .. } => Reason::CannotDecrypt,
            RestoreError::Store(_) => Reason::Unreadable,
            RestoreError::Replay(_) | RestoreError::Io { .. } => Reason::Other,
        };
        reason.with(error)
    }
}

fn format(invocation: &Invocation) -> Result<Format, Failure> {
    print::format(&invocation.flags.text("write-out"))
}

/// Whether stdout is reserved for one JSON object.
pub fn is_json(invocation: &Invocation) -> bool {
    matches!(format(invocation), Ok(Format::Json))
}

/// Refuses the formats `fields` and `protobuf`, which other commands treat as `simple`.
pub fn require_simple_or_json(invocation: &Invocation) -> Result<(), Failure> {
    if matches!(format(invocation)?, Format::Fields | Format::Protobuf) {
        let name = invocation.command().name;
        return Err(Failure::new(
            BAD_FEATURE,
            format!("backup {name} does not support this output format: use simple or json"),
        ));
    }
    Ok(())
}

pub fn texts<T: ToString>(items: &[T]) -> Vec<String> {
    items.iter().map(T::to_string).collect()
}

/// Runs a command and prints its result in the format that `--write-out` names.
pub fn run(
    invocation: &Invocation,
    command: impl FnOnce() -> Result<Report, Refusal>,
) -> Result<(), Failure> {
    let is_json = format(invocation)? == Format::Json;
    match command() {
        Ok(Report { text, mut json, errors }) => {
            if !errors.is_empty() {
                json["errors"] = json!(errors);
            }
            write_stdout(&if is_json {
                printable_json(json.to_string()) + "\n"
            } else {
                crate::program::as_invoked(&text)
            });
            if errors.is_empty() { Ok(()) } else { Err(Failure::error(errors.join("\nError: "))) }
        }
        Err(Refusal { reason, failure }) if is_json => {
            // Kubernetes keeps only the end of a failed container's output, from which the operator reads the error
            // class. So print the JSON object last, and make `class` its last field.
            let (text, (reason, class)) = (failure.text.unwrap_or_default(), reason.names());
            cli::progress::clear();
            eprintln!("Error: {text}");
            write_stdout(&(json!({"error": text, "reason": reason, "class": class}).to_string() + "\n"));
            Err(Failure { code: failure.code, text: None })
        }
        Err(refusal) => Err(refusal.failure),
    }
}
