//! `backup list`: lists the ranges of each timeline that can be restored.

use std::collections::BTreeMap;

use backup::catalog::{Point, Run};
use backup::gap::{Gap, missing_tail};
use backup::layout::Name;
use backup::records::{self, Line, Manifest};
use cli::print::table;
use gotext::json_writer::{Object, array};
use gotext::size;

use super::archive::Archive;
use super::output::{self, Reason, Refusal, Report, texts};
use super::{block_on, open, point_json};
use crate::commands::Invocation;
use crate::failure::Failure;

/// The data that `backup list` shows: an archive, its manifest, and the origin record of each timeline.
struct Listing {
    archive: Archive,
    manifest: Option<Manifest>,
    lines: BTreeMap<u64, Line>,
    gaps: Vec<Gap>,
}

/// Runs `backup list`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::require_simple_or_json(invocation)?;
    output::run(invocation, || {
        block_on(async { list(Archive::read_after_uploads(open(&invocation.arg_text(0))?).await?).await })
    })
}

async fn list(archive: Archive) -> Result<Report, Refusal> {
    let (store, catalog) = (&archive.store, &archive.catalog);
    if catalog.is_empty() {
        return Err(Reason::NoData.with(format!("{}: there is no archive", store.url())));
    }
    // Report a damaged record as an error but still print the list, because such a record does not prevent a restore.
    let mut errors = archive.errors();
    let mut damaged = |name: Name, error| errors.push(format!("{name}: {error}"));
    let (mut manifest, mut lines) = (None, BTreeMap::new());
    if catalog.has_manifest {
        manifest = records::read(&store.get(&Name::Manifest).await?)
            .map_err(|error| damaged(Name::Manifest, error))
            .ok();
    }
    for line in &catalog.lines {
        match records::read(&store.get(&Name::Line(*line)).await?) {
            Ok(record) => drop(lines.insert(*line, record)),
            Err(error) => damaged(Name::Line(*line), error),
        }
    }

    let mut gaps = catalog.unexpected_gaps();
    for line in catalog.restorable_lines() {
        gaps.extend(missing_tail(store, catalog, line).await?);
    }

    let listing = Listing { archive, manifest, lines, gaps };
    Ok(Report { text: listing.simple(), json: listing.json(), errors })
}

impl Listing {
    fn bytes(&self, line: u64) -> u64 {
        let catalog = &self.archive.catalog;
        let fulls = catalog.fulls(line).iter().map(|full| full.bytes);
        fulls.chain(catalog.logs(line).iter().map(|log| log.bytes)).sum()
    }

    fn origin(&self, line: u64) -> String {
        let timelines = &self.archive.timelines;
        let origin = match timelines.parent(line) {
            Some(parent) => format!("timeline {}, revision {}", parent.line, parent.revision),
            None if line == 1 => "first start".to_owned(),
            None => "empty start or snapshot".to_owned(),
        };
        origin + if timelines.check(line).is_some() { " (NOT ACCEPTED)" } else { "" }
    }

    fn simple(&self) -> String {
        let catalog = &self.archive.catalog;
        let revision =
            |point: Point| point.revision.map_or_else(|| "?".to_owned(), |revision| revision.to_string());
        let row = |line: u64, run: Run| {
            vec![
                line.to_string(),
                self.lines.get(&line).map_or_else(String::new, |record| record.cluster.to_string()),
                revision(run.from),
                run.from.time.to_string(),
                revision(run.to),
                run.to.time.to_string(),
                run.fulls.to_string(),
                size(self.bytes(line)),
                self.origin(line),
            ]
        };
        let rows = catalog
            .restorable_lines()
            .flat_map(|line| catalog.runs(line).into_iter().map(move |run| row(line, run)));
        let heading = [
            "TIMELINE",
            "CLUSTER",
            "FROM REVISION",
            "FROM TIME (UTC)",
            "TO REVISION",
            "TO TIME (UTC)",
            "FULL BACKUPS",
            "TIMELINE SIZE",
            "ORIGIN",
        ];
        let gaps: String = self.gaps.iter().map(|gap| format!("Gap: {gap}\n")).collect();
        table(&heading, &rows.collect::<Vec<_>>()) + &gaps
    }

    fn json(&self) -> Object {
        let Archive { catalog, timelines, .. } = &self.archive;
        let run = |run: &Run| {
            let object = Object::new().raw("from", point_json(run.from)).raw("to", point_json(run.to));
            object.raw("fullCopies", run.fulls).end()
        };
        let line = |line: u64| {
            let mut object = Object::new().raw("line", line);
            if let Some(record) = self.lines.get(&line) {
                object = object.text("cluster", record.cluster.to_string());
                if let Some(parent) = record.parent {
                    let parent = Object::new().raw("line", parent.line).number("index", parent.index);
                    object = object.raw("parent", parent.end());
                }
            }
            let object =
                object.raw("bytes", self.bytes(line)).raw("runs", array(catalog.runs(line).iter().map(run)));
            object.flag("unaccepted", timelines.check(line).is_some()).end()
        };
        let mut object = Object::new();
        if let Some(manifest) = &self.manifest {
            object = object.text("archive", &manifest.archive).text("created", manifest.created.to_string());
        }
        object.raw("lines", array(catalog.restorable_lines().map(line))).raw("gaps", texts(&self.gaps))
    }
}
