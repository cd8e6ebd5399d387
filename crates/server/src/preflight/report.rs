//! The findings of a preflight check, and their text.

use std::fmt::{self, Write as _};

use types::CompatVersion;

use crate::log::{Captured, Level};

/// Parts of the warnings after which a member starts, but cannot serve all the clients of the etcd that it replaces.
const BLOCKING_WARNINGS: [&str; 5] = [
    "custom v2store content",
    "will reject this member's certificate",
    "contains no usable CA",
    "CA file for client certificates is unusable",
    "CRL file is unusable",
];
/// The warnings that etcd logs too at almost every start, or that concern only the copy.
const OMITTED_WARNINGS: [&str; 3] = [
    "simple token is not cryptographically signed",
    "automatically generate certificates",
    "Running http and grpc server on single port",
];

/// Why the remaining checks cannot run.
#[derive(Debug)]
#[non_exhaustive]
pub enum Stop {
    /// The start would fail.
    Blocked(String),
    /// Preflight itself has failed.
    Failed(String),
}

impl<E: std::error::Error + 'static> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Blocked(types::error_chain(&error))
    }
}

/// The findings so far.
#[derive(Debug, Default)]
pub struct Report {
    pub(super) member: Option<String>,
    /// Set once the cluster version is known to allow the rollback.
    pub(super) rollback_to: Option<CompatVersion>,
    pub(super) rollback_changes: Vec<String>,
    pub(super) changes: Vec<String>,
    pub(super) skips_corruption_check: bool,
    blockers: Vec<String>,
    warnings: Vec<String>,
    not_checked: Vec<String>,
    failure: Option<String>,
}

impl Report {
    pub(super) fn block(&mut self, text: impl Into<String>) {
        add_once(&mut self.blockers, text.into());
    }

    /// Adds something that the user should know, but that does not prevent the start.
    pub fn warn(&mut self, text: String) {
        add_once(&mut self.warnings, text);
    }

    /// Adds something that the verdict does not cover.
    pub fn not_checked(&mut self, text: impl Into<String>) {
        self.not_checked.push(text.into());
    }

    /// Records why the checks have ended early.
    pub fn stop(&mut self, stop: Stop) {
        match stop {
            Stop::Blocked(reason) => self.block(reason),
            Stop::Failed(reason) => self.failure = Some(reason),
        }
        self.not_checked = vec!["The remaining steps of the start.".to_owned()];
    }

    pub(super) fn add_log(&mut self, records: &[Captured]) {
        for record in records.iter().filter(|record| record.level == Level::Warn) {
            let is_among = |parts: &[&str]| parts.iter().any(|part| record.msg.contains(part));
            if is_among(&BLOCKING_WARNINGS) {
                self.block(describe(record));
            } else if !is_among(&OMITTED_WARNINGS) {
                self.warn(describe(record));
            }
        }
    }

    /// Returns 0 if the start will work and the rollback stays possible, 1 for a blocker, and otherwise 2.
    pub fn exit_status(&self) -> i32 {
        match (&self.blockers[..], &self.failure, self.rollback_to) {
            ([], None, Some(_)) => 0,
            ([], ..) => 2,
            _ => 1,
        }
    }
}

fn add_once(list: &mut Vec<String>, text: String) {
    if !list.contains(&text) {
        list.push(text);
    }
}

fn describe(record: &Captured) -> String {
    let mut text = record.msg.clone();
    for (name, _) in &record.fields {
        let value = record.field(name).unwrap_or_default();
        let _ = match value.split_once('=') {
            // An unknown variable may hold a secret under any name.
            Some((variable, _)) if name == "environment-variable" => write!(text, " {name}={variable}\""),
            _ => write!(text, " {name}={value}"),
        };
    }
    text
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(member) = &self.member {
            writeln!(f, "Member {member}\n")?;
        }

        let sections = [
            ("Unlike etcd, this member", &self.changes),
            ("Before a rollback", &self.rollback_changes),
            ("Not checked", &self.not_checked),
            ("Warnings", &self.warnings),
            ("Blockers", &self.blockers),
        ];
        for (title, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
            writeln!(f, "{title}:")?;
            lines.iter().try_for_each(|line| writeln!(f, "  - {}", line.replace(char::is_control, " ")))?;
            writeln!(f)?;
        }

        if let Some(failure) = &self.failure {
            writeln!(f, "Incomplete: {failure}")?;
        }
        let condition =
            if self.skips_corruption_check { ", if the initial corruption check passes" } else { "" };
        match self.rollback_to.filter(|_| self.exit_status() == 0) {
            Some(version) => {
                let first = if self.rollback_changes.is_empty() {
                    ""
                } else {
                    " A rollback needs the changes above."
                };
                writeln!(
                    f,
                    "Ready{condition}: retcd can replace this member, and you can roll back to etcd {version}.{first}"
                )
            }
            None => writeln!(f, "NOT ready: do not replace this member."),
        }
    }
}
