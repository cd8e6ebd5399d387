//! `doctor`: diagnoses stopped members from their files, as `etcdctl doctor` does for running members.
//!
//! Given several data directories, it also reports which one has the newest intact data. That is the one to recover
//! from after a loss of quorum.

use std::iter::zip;
use std::sync::Arc;
use std::time::Duration;

use cli::Flags;
use doctor::{Choice, Content, Files, Level, Observed, Report, Seen, directory_info, text};
use env::Disk;

use super::check::{self, Severity};
use super::{Invocation, timeout};
use crate::failure::{BAD_FEATURE, ERROR, Failure};
use crate::files::{self, MemberFiles};
use crate::print::{self, Format, write_stdout};

/// How long to wait for the database lock unless `--timeout` is given. It is long enough for a member that is shutting
/// down.
const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    if !invocation.args.is_empty() {
        return Err(Failure::arguments("doctor takes no arguments, only --data-dir and --wal-dir"));
    }
    let format = print::format(&flags.text("write-out"))?;
    let directories = directories(flags)?;
    let lock_timeout = if flags.is_given("timeout") { timeout(flags) } else { DEFAULT_LOCK_TIMEOUT };
    let inspect = |(dir, wal_dir): &(String, String)| inspect(files::disk(), dir, wal_dir, lock_timeout);
    let observed = Observed { files: directories.iter().map(inspect).collect(), ..Observed::default() };
    let report = Report::new(&observed, &Choice::default()).with_notes(crate::keys_for);
    write_stdout(&match format {
        Format::Simple => crate::program::as_invoked(&text::report(&report)),
        Format::Json => text::json(&report),
        _ => {
            return Err(Failure::new(BAD_FEATURE, "doctor supports only the output formats simple and json"));
        }
    });
    match report.worst() {
        Some(Level::Error) => Err(Failure { code: ERROR, text: None }),
        _ => Ok(()),
    }
}

/// Returns the data directory and WAL directory of each member. The WAL directory is empty if it is in its default
/// location.
fn directories(flags: &Flags) -> Result<Vec<(String, String)>, Failure> {
    let (dirs, mut wal_dirs) = (flags.list("data-dir"), flags.list("wal-dir"));
    if wal_dirs.is_empty() {
        wal_dirs.resize(dirs.len(), String::new());
    }
    if wal_dirs.len() != dirs.len() {
        let text = "--wal-dir needs one entry per --data-dir; leave an entry empty if that WAL is in its data directory, as in /wal1,,/wal3";
        return Err(Failure::arguments(text));
    }
    Ok(zip(dirs, wal_dirs).collect())
}

fn inspect(disk: Arc<dyn Disk>, dir: &str, wal_dir: &str, timeout: Duration) -> Files {
    let files = MemberFiles::new(dir, wal_dir);
    let content = match check::check(disk, &files, timeout) {
        Ok(report) => Seen::Known(content(&report, &files)),
        Err(failure) => Seen::Unseen(failure.text.unwrap_or_default()),
    };
    Files {
        path: dir.to_owned(),
        wal_dir: wal_dir.to_owned(),
        content,
        place: directory_info(&files.snap_dir()),
    }
}

fn content(report: &check::Report, files: &MemberFiles) -> Content {
    let owner = report.owner.unwrap_or_default();
    let faults = report.findings.iter().filter(|finding| finding.severity == Severity::Fault);
    Content {
        // Omit the faults of a removed member, because its removal is reported as a separate finding.
        faults: faults
            .filter(|_| !owner.is_removed)
            .map(|fault| format!("{}: {}", fault.part, fault.text))
            .collect(),
        member_id: owner.member.0,
        cluster_id: owner.cluster.0,
        is_removed: owner.is_removed,
        last_entry: (owner.last.term, owner.last.index),
        size_bytes: std::fs::metadata(files.db()).map_or(0, |file| file.len()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use cli::Outcome;
    use cli::parse::parse;

    use super::*;
    use crate::test_files::killed;

    #[test]
    fn each_member_may_have_its_log_elsewhere() {
        let check = |given: &str, expected: &[&str]| {
            let words = ["doctor", "--data-dir", "a,b", "--wal-dir", given];
            let words = words.map(|word| Bytes::from(word.to_owned()));
            let Outcome::Run(invocation) = parse(&crate::ROOT, &words) else { panic!("{given}") };
            let found = directories(&invocation.flags).unwrap_or_default().into_iter();
            assert_eq!(found.map(|(_, wal_dir)| wal_dir).collect::<Vec<_>>(), expected, "{given}");
        };
        check("", &["", ""]);
        check("x,y", &["x", "y"]);
        check(",y", &["", "y"]);
        // With a different number of entries, the WAL directories cannot be matched to the members.
        check("x", &[]);
        check("x,y,z", &[]);
    }

    /// A user who is told of damage may wipe the directory, so a WAL in another location must not be reported as
    /// damage.
    #[test]
    fn a_log_elsewhere_is_no_damage() {
        let disk = killed();
        disk.rename(Path::new("d/member/wal"), Path::new("w")).unwrap();
        let faults = |wal_dir: &str| {
            let files = inspect(Arc::new(disk.clone()), "d", wal_dir, Duration::from_millis(60));
            files.content.known().unwrap().faults.clone()
        };
        assert_eq!(faults("w"), [""; 0]);
        assert!(faults("")[0].ends_with("if the member's WAL is in another directory, pass --wal-dir"));
    }
}
