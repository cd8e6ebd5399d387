//! `trial`: replays a copied WAL between two snapshots. `etcdctl trial` shares its flags and its output.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use cli::size::Size;
use cli::text::printable_json;
use cli::{FlagSpec, Flags, Kind};
use env::OpenMode;
use scratch::{Scratch, Space};
use trial::{Report, Settings, Verdict};

use super::Invocation;
use crate::compressed::Compressed;
use crate::failure::{BAD_FEATURE, Failure};
use crate::files::{self, refused};
use crate::print::{self, Format, write_stdout};

/// The flags of both forms of a trial.
pub static FLAGS: &[FlagSpec] = &[
    FlagSpec::path(
        "source-wal-dir",
        "WAL directory of the etcd member, such as /var/lib/etcd/member/wal (required)",
    ),
    FlagSpec::path(
        "scratch-dir",
        "directory with space for two copies of the database (default: $TMPDIR, or /var/tmp)",
    ),
    FlagSpec::new("keep-free", Kind::Text, "stop if less space than this would remain in --scratch-dir")
        .default("1GiB"),
    FlagSpec::new(
        "min-lease-ttl",
        Kind::Int,
        "the member's shortest lease TTL in seconds: 1.5 times its --election-timeout, rounded up",
    )
    .default("2"),
    FlagSpec::new(
        "lease-checkpoint-persist",
        Kind::Bool,
        "the member has --experimental-enable-lease-checkpoint-persist",
    ),
];

/// A trial that is ready to run. Its scratch directory is removed on drop, and on a termination signal.
pub struct Prepared {
    pub settings: Settings,
    format: Format,
    _scratch: Scratch,
}

impl Prepared {
    /// Reads [`FLAGS`] and `--write-out`. Call this before any other thread is started.
    pub fn new(flags: &Flags) -> Result<Self, Failure> {
        let format = print::format(&flags.text("write-out"))?;
        if !matches!(format, Format::Simple | Format::Json) {
            return Err(Failure::new(
                BAD_FEATURE,
                "this command supports only the output formats simple and json",
            ));
        }
        let Ok(Size::Bytes(reserve)) = Size::parse(&flags.text("keep-free")) else {
            return Err(Failure::arguments("--keep-free expects a size such as 10GiB"));
        };
        let wal_dir = PathBuf::from(flags.text("source-wal-dir"));
        if wal_dir.as_os_str().is_empty() {
            return Err(Failure::arguments(
                "--source-wal-dir is required, for example /var/lib/etcd/member/wal",
            ));
        }

        let parent = match flags.text("scratch-dir") {
            dir if dir.is_empty() => scratch::default_parent(),
            dir => dir.into(),
        };
        let is_in_data_dir = wal_dir.join("../../member/snap/db").exists();
        let source = if is_in_data_dir { wal_dir.join("../..") } else { wal_dir.clone() };
        let scratch = Scratch::outside(&[&source], &parent, "retcd-trial-")
            .map_err(|error| Failure::new(Verdict::Inconclusive as i32, error))?;
        let remove_scratch = scratch.remover();
        cli::signals::before_termination(move || {
            remove_scratch();
            cli::progress::clear();
            // The terminal may be gone.
            let _ = writeln!(
                std::io::stderr(),
                "Inconclusive: the trial was interrupted. Only the comparisons printed so far, if any, have passed."
            );
        });

        let settings = Settings {
            wal_dir,
            space: Space::new(&scratch.dir, reserve),
            minimum_ttl_seconds: flags.int("min-lease-ttl"),
            persist_checkpoints: flags.bool("lease-checkpoint-persist"),
        };
        Ok(Self { settings, format, _scratch: scratch })
    }

    /// Prints the report, and returns its exit status.
    pub fn finish(self, report: &Report) -> Result<(), Failure> {
        let text =
            if self.format == Format::Json { printable_json(report.json()) } else { report.to_string() };
        cli::progress::clear();
        // Writing to a closed pipe ends the process.
        drop(self);
        write_stdout(&text);

        match report.verdict {
            Verdict::Identical => Ok(()),
            verdict => Err(Failure { code: verdict as i32, text: None }),
        }
    }
}

pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    let prepared = Prepared::new(&invocation.flags)?;
    let (first, second) = (invocation.arg_text(0), invocation.arg_text(1));

    let progress = cli::progress::Watched::start("replaying", 0, || 0);
    let report = trial::offline::run_with(
        &prepared.settings,
        [Path::new(&first), Path::new(&second)],
        invocation.flags.bool("skip-hash-check"),
        |source, copy| {
            unpack(&prepared.settings.space, source, copy)
                .map_err(|failure| trial::Error::Failed(failure.text.unwrap_or_default()))
        },
    );
    drop(progress);

    prepared.finish(&report)
}

/// Copies a snapshot into the scratch directory, and decompresses it if necessary.
fn unpack(space: &Space, source: &Path, copy: &Path) -> Result<(), Failure> {
    let file = files::disk().open(source, OpenMode::Read).map_err(refused("open", source))?;
    let Some(archive) = Compressed::detect(source, &file)? else {
        return space.copy(source, copy, u64::MAX).map_err(Failure::error);
    };

    let mut writer = space.create(copy).map_err(Failure::error)?;
    archive.decompress_with(space.dir(), &mut |chunk, _| writer.append(chunk).map_err(Failure::error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_files::{gzip, snapshot, zip};

    #[test]
    fn a_trial_unpacks_every_format_that_a_restore_accepts() {
        let whole = snapshot();
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        let copy = dir.path().join("copy");

        for packed in
            [whole.clone(), gzip(&whole), zip(&[("db", &whole)]), zstd::encode_all(&whole[..], 1).unwrap()]
        {
            std::fs::write(&source, packed).unwrap();
            unpack(&Space::new(dir.path(), 0), &source, &copy).unwrap();
            assert!(std::fs::read(&copy).unwrap() == whole);
        }
    }
}
