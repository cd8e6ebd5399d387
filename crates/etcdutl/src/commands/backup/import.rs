//! `backup import`: creates an archive from two snapshots and the WAL of an etcd member.
//!
//! Log objects wait in the scratch directory until their replay has matched the newer snapshot. The manifest is written
//! last. All objects carry the time of the import, which is an upper bound of their true times.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use backup::Moment;
use backup::chunk::{Builder, Provenance, Rules};
use backup::full::Packed;
use backup::layout::{FullName, LogName, Name};
use backup::records::{self, Line, Manifest};
use backup::redact::redacted;
use backup::snapshot_file::Layout;
use backup::store::{Missing, Store};
use cli::progress::Watched;
use cli::text::shell_word;
use cli::{FlagSpec, Kind};
use env::Random as _;
use env::real::OsRandom;
use scratch::Space;
use serde_json::json;
use trial::extract::{Extraction, Point};
use types::Entry;

use super::output::{self, Reason, Refusal, Report, texts};
use super::source_file::{SKIP_HASH_CHECK, SourceFile};
use super::{block_on, now, open_as};
use crate::commands::Invocation;
use crate::commands::trial::Prepared;
use crate::failure::{ERROR, Failure, INCOMPLETE};
use crate::files::refused;

pub const ALLOW_DAMAGED_WAL: FlagSpec = FlagSpec::new(
    "allow-damaged-wal",
    Kind::Bool,
    "import a WAL with a damaged end up to the damage; the archive then lacks the last writes, and does not show it",
);

const TIMELINE: u64 = 1;
const CHUNK_BYTES: usize = 8 << 20;
const PIECE_BYTES: usize = 1 << 20;

pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    let mut is_complete = true;
    output::run(invocation, || {
        // For a trial, exit code 2 means that there is no result.
        let prepared = Prepared::new(&invocation.flags).map_err(|failure| match failure.code {
            INCOMPLETE => Failure { code: ERROR, ..failure },
            _ => failure,
        })?;

        let _progress = Watched::start("importing", 0, || 0);
        let imported = block_on(import(invocation, &prepared.settings))?;
        is_complete = imported.problems.is_empty();
        Ok(imported.report(invocation))
    })?;
    if is_complete { Ok(()) } else { Err(Failure { code: INCOMPLETE, text: None }) }
}

struct Imported {
    first_revision: i64,
    last_revision: i64,
    /// Whether the replay has matched the newer snapshot.
    matches: bool,
    problems: Vec<String>,
}

async fn import(invocation: &Invocation, settings: &trial::Settings) -> Result<Imported, Refusal> {
    let sources = [SourceFile::open(&invocation.arg_text(1))?, SourceFile::open(&invocation.arg_text(2))?];
    let [older, newer] = &sources;
    let store = open_as(&invocation.arg_text(0), Missing::Made)?;
    require_empty(&store).await?;

    // The comparison misses damage in compacted values, which are those that an undo restores.
    older.verify(invocation.flags.bool(SKIP_HASH_CHECK.name))?;
    newer.verify(true)?;

    let extraction = Extraction::open(settings, &older.file.path, &newer.file.path).map_err(Failure::from)?;
    let points = extraction.points;
    let mut spool = Spool::new(settings, &extraction)?;
    let reads_rest = newer.content.layout() != Layout::WithChecksum;
    let allows_damage = invocation.flags.bool(ALLOW_DAMAGED_WAL.name);
    let imported = extract(extraction, &mut spool, reads_rest, allows_damage).map_err(Failure::from)?;

    require_empty(&store).await?;
    // If the import fails halfway, the older snapshot must not pass for the latest state.
    for (source, Point { position, revision }) in sources.iter().zip(points).rev() {
        let name =
            FullName { line: TIMELINE, index: position.index, revision, time: spool.time, encrypted: false };
        source.upload(&store, name).await?;
    }
    for (name, path) in &spool.objects {
        store.put_log(*name, std::fs::read(path).map_err(refused("read", path))?.into()).await?;
    }

    let (cluster, created) = (spool.owner.cluster, spool.time);
    let archive = format!("{:016x}{:016x}", OsRandom.next_u64(), OsRandom.next_u64());
    store
        .put(
            &Name::Line(TIMELINE),
            records::write(&Line { cluster, parent: None, created, nonce: archive.clone() }),
        )
        .await?;
    store.put(&Name::Manifest, records::write_imported(&Manifest { archive, cluster, created })).await?;
    Ok(imported)
}

async fn require_empty(store: &Store) -> Result<(), Refusal> {
    match store.list("", None, 1).await?.is_empty() {
        true => Ok(()),
        false => {
            Err(Reason::InvalidArgument
                .with(format!("{} is not empty: import into a new location", store.url())))
        }
    }
}

/// Fills the spool. The database of a stopped member lags behind its WAL, so `reads_rest` adds the later entries.
fn extract(
    extraction: Extraction<'_>,
    spool: &mut Spool<'_>,
    reads_rest: bool,
    allows_damage: bool,
) -> Result<Imported, trial::Error> {
    let [first_revision, last_revision] = extraction.points.map(|point| point.revision);
    let verified = match extraction.verify(&mut |entry, revision| spool.push(entry, revision)) {
        Ok(verified) => verified,
        Err(error @ trial::Error::Failed(_)) => return Err(error),
        Err(error) if reads_rest => {
            return Err(trial::Error::Failed(format!(
                "the replay does not confirm the newer database, which has no checksum and may be damaged: {error}. Use another member's files"
            )));
        }
        Err(error) => {
            spool.objects.clear();
            let cause = match error {
                trial::Error::Different(_) => "the replay differs from the newer snapshot",
                _ => "the WAL does not connect the snapshots",
            };
            let problem = format!(
                "{cause}: {error}. Try another member's WAL. An undo can still use the values of the older snapshot"
            );
            return Ok(Imported { first_revision, last_revision, matches: false, problems: vec![problem] });
        }
    };
    spool.flush()?;

    let mut problems = Vec::new();
    if reads_rest {
        let verified_index = spool.last.position.index;
        spool.is_verified = false;
        match verified.read_rest(&mut |entry, revision| spool.push(entry, revision)) {
            Ok(0) => {}
            Ok(count) => problems.push(format!("the last {count} entries of the WAL were left out, because it does not show that they were committed")),
            Err(error @ trial::Error::Failed(_)) => return Err(error),
            Err(error) if allows_damage => problems.push(format!("the end of the WAL was left out: {error}")),
            // No later command could tell such an archive from a complete one.
            Err(error) => {
                return Err(trial::Error::Failed(format!(
                    "the end of the WAL cannot be imported: {error}. To accept the loss of the writes after revision {}, pass --allow-damaged-wal",
                    spool.last.revision
                )));
            }
        }
        spool.flush()?;

        if let count @ 1.. = spool.last.position.index - verified_index {
            problems.push(format!("{count} entries after revision {last_revision} are not verified, because no snapshot follows them"));
        }
    }
    Ok(Imported { first_revision, last_revision: spool.last.revision, matches: true, problems })
}

impl Imported {
    fn report(&self, invocation: &Invocation) -> Report {
        let Self { first_revision, last_revision, matches, problems } = self;
        let mut text = match matches {
            true => format!(
                "Imported revisions {first_revision} to {last_revision}. The replay matches {}.\n",
                invocation.arg_text(2)
            ),
            false => format!(
                "Imported only the snapshots of revisions {first_revision} and {last_revision}, with a gap between them.\n"
            ),
        };
        text.extend(problems.iter().map(|problem| format!("INCOMPLETE: {problem}.\n")));
        text += "A WAL has no times: select points by revision.\n";
        text +=
            &format!("Next: etcdutl backup history {} --prefix PREFIX\n", shell_word(invocation.arg_text(0)));

        let json = json!({
            "firstRevision": first_revision,
            "lastRevision": last_revision,
            "matches": matches,
            "problems": texts(problems),
        });
        Report { text, json, errors: Vec::new() }
    }
}

impl SourceFile {
    async fn upload(&self, store: &Store, name: FullName) -> Result<(), Refusal> {
        let path = &self.file.path;
        let len = self.content.database_len();
        let mut packed =
            File::open(path).and_then(|file| Packed::new(file.take(len))).map_err(refused("open", path))?;

        let mut upload = store.upload(Name::Full(name)).await?;
        let mut piece = vec![0; PIECE_BYTES];
        while let count @ 1.. = packed.read(&mut piece).map_err(refused("read", path))? {
            upload.write(&piece[..count]).await?;
        }

        if path.metadata().and_then(|now| now.modified()).ok() != self.metadata.modified().ok() {
            upload.abort().await;
            return Err(Reason::Other.with(format!(
                "{} has changed during the import: if its member is running, use `etcdctl snapshot save`, and import into a new location",
                path.display()
            )));
        }
        Ok(upload.finish().await.map(drop)?)
    }
}

/// Collects entries into log objects in the scratch directory.
struct Spool<'a> {
    space: &'a Space,
    rules: Rules,
    owner: wal::Metadata,
    time: Moment,
    is_verified: bool,
    last: Point,
    builder: Option<Builder>,
    objects: Vec<(LogName, PathBuf)>,
}

impl<'a> Spool<'a> {
    fn new(settings: &'a trial::Settings, extraction: &Extraction<'_>) -> Result<Self, Failure> {
        let minimum_ttl_seconds = u32::try_from(settings.minimum_ttl_seconds)
            .map_err(|_| Failure::arguments("--min-lease-ttl expects a number of seconds"))?;
        Ok(Self {
            space: &settings.space,
            rules: Rules {
                compat: extraction.compat,
                persist_checkpoints: settings.persist_checkpoints,
                minimum_ttl_seconds,
            },
            owner: extraction.owner,
            time: now(),
            is_verified: true,
            last: extraction.points[0],
            builder: None,
            objects: Vec::new(),
        })
    }

    fn push(&mut self, entry: &Entry, revision: i64) -> Result<(), trial::Error> {
        let builder = self.builder.get_or_insert_with(|| {
            Builder::new(self.rules, self.owner.cluster, self.owner.member, TIMELINE, self.last.position)
                .with_provenance(Provenance::Imported { is_verified: self.is_verified })
        });
        builder.push(self.time, &redacted(entry));

        self.last = Point { position: builder.last(), revision };
        if builder.len() >= CHUNK_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), trial::Error> {
        let Some(builder) = self.builder.take() else { return Ok(()) };
        let (header, bytes) =
            builder.finish(Some(self.last.revision), &[]).expect("only encryption can fail");

        let path = self.space.dir().join(format!("{}.log", header.first()));
        self.space.create(&path)?.append(&bytes)?;
        self.objects.push((header.object_name(), path));
        Ok(())
    }
}
