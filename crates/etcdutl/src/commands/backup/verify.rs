//! `backup verify`: checks an archive by restoring it. [`super::verify_report`] renders the verdict.

use backup::gap::{Gap, missing_tail};
use backup::layout::{FullName, Name};
use backup::restore::{Event, Restored};
use backup::timeline::Unaccepted;
use backup::verify::{Verification, verify};
use scratch::Scratch;

use super::archive::Archive;
use super::output::{self, Refusal};
use super::{block_on, open_with_key, rebuild_report, verify_report};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::files;

/// What the verification of an archive has found.
pub(super) struct Verdict {
    /// The ranges without gaps that were restored.
    pub runs: Vec<Verification>,
    pub faults: Vec<Fault>,
    /// See [`Event::Unverified`]. This is a doubt, not a fault.
    pub is_unverified: bool,
}

impl Verdict {
    pub fn is_sound(&self) -> bool {
        self.faults.is_empty()
    }
}

/// A reason why an archive fails the verification.
#[derive(Debug, PartialEq)]
pub(super) enum Fault {
    DamagedObject {
        object: Name,
        cause: String,
    },
    NothingRestorable,
    /// This full backup differs from the replayed state.
    DifferentFullBackup(FullName),
    /// The log entries after this state are damaged or missing.
    ShortLog(Restored),
    Gap(Gap),
    /// The manifest or the record of a timeline is missing.
    MissingRecord(Name),
    UnacceptedTimeline(Unaccepted),
}

/// Runs `backup verify`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let store = open_with_key(&invocation.arg_text(0), &invocation.flags)?;
        let scratch = files::scratch(&invocation.flags.text("scratch-dir"))?;

        block_on(async {
            let archive = Archive::read_after_uploads(store).await?;
            let verdict = verify_archive(&archive, &scratch).await?;
            Ok(verify_report::render(&verdict, &archive))
        })
    })
}

/// Restores every timeline. An error means that there is no verdict.
async fn verify_archive(archive: &Archive, scratch: &Scratch) -> Result<Verdict, Refusal> {
    archive.require_data()?;
    let Archive { store, catalog, timelines } = archive;

    let mut faults = Vec::new();
    let mut is_unverified = false;
    let mut notify = |event: Event<'_>| match event {
        Event::Damaged { object, error } => {
            faults.push(Fault::DamagedObject { object: object.clone(), cause: error.to_string() });
        }
        Event::Unverified { index } => {
            is_unverified = true;
            rebuild_report::warn_unverified(index);
        }
        Event::Copied { .. } | Event::Applied { .. } => {}
    };

    let mut runs = Vec::new();
    let mut gaps = catalog.unexpected_gaps();
    for timeline in catalog.restorable_lines() {
        gaps.extend(missing_tail(store, catalog, timeline).await?);

        let mut catalog = catalog.clone();
        runs.extend(verify(store, &mut catalog, timeline, &scratch.disk, &scratch.dir, &mut notify).await?);
    }

    faults.extend(faults_of_runs(&runs));
    faults.extend(gaps.into_iter().map(Fault::Gap));
    faults.extend(missing_records(archive).map(Fault::MissingRecord));
    faults.extend(timelines.unaccepted().map(Fault::UnacceptedTimeline));
    Ok(Verdict { runs, faults, is_unverified })
}

fn faults_of_runs(runs: &[Verification]) -> Vec<Fault> {
    if runs.is_empty() {
        return vec![Fault::NothingRestorable];
    }

    let mut faults = Vec::new();
    for run in runs {
        faults.extend(run.different.iter().copied().map(Fault::DifferentFullBackup));
        if run.to.is_short {
            faults.push(Fault::ShortLog(run.to));
        }
    }
    faults
}

fn missing_records(Archive { catalog, .. }: &Archive) -> impl Iterator<Item = Name> {
    let timelines = catalog.restorable_lines().filter(|timeline| !catalog.lines.contains(timeline));
    let manifest = (!catalog.has_manifest).then_some(Name::Manifest);
    timelines.map(Name::Line).chain(manifest)
}

#[cfg(test)]
mod tests {
    use backup::Moment;

    use super::*;

    #[test]
    fn a_run_is_sound_only_if_it_is_complete_and_every_full_backup_matches() {
        let from = FullName { line: 1, index: 5, revision: 3, time: Moment(0), encrypted: false };
        let later = FullName { index: 8, ..from };
        let complete = Restored { line: 1, index: 9, revision: 7, time: Moment(1), is_short: false };
        let short = Restored { is_short: true, ..complete };
        let check = |to, different| faults_of_runs(&[Verification { from, to, equal: 1, different }]);

        assert_eq!(check(complete, vec![]), []);
        assert_eq!(check(complete, vec![later]), [Fault::DifferentFullBackup(later)]);
        assert_eq!(check(short, vec![]), [Fault::ShortLog(short)]);
        assert_eq!(check(short, vec![later]), [Fault::DifferentFullBackup(later), Fault::ShortLog(short)]);
        assert_eq!(faults_of_runs(&[]), [Fault::NothingRestorable]);
    }
}
