//! `backup list`: lists the ranges of each timeline that can be restored.

use std::collections::BTreeMap;
use std::num::NonZero;

use backup::catalog::{Point, Run};
use backup::gap::Gap;
use backup::layout::Name;
use backup::records::{Line, Manifest};
use cli::print::table;
use gotext::size;
use serde_json::{Value, json};

use super::archive::Archive;
use super::output::{self, Reason, Refusal, Report, texts};
use super::{block_on, open, point_json};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::json::without_nulls;

/// The data that `backup list` shows: an archive, its manifest, and the origin record of each timeline.
struct Listing {
    archive: Archive,
    manifest: Option<Manifest>,
    origin_records: BTreeMap<u64, Line>,
    gaps: Vec<Gap>,
}

/// Runs `backup list`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::require_simple_or_json(invocation)?;
    output::run(invocation, || {
        block_on(async { list(Archive::read_after_uploads(open(&invocation.arg_text(0))?).await?).await })
    })
}

pub(super) async fn list(archive: Archive) -> Result<Report, Refusal> {
    let (store, catalog) = (&archive.store, &archive.catalog);
    if catalog.is_empty() {
        return Err(Reason::NoData.with(format!("{}: there is no archive", store.url())));
    }
    // Report a damaged record as an error but still print the list, because such a record does not prevent a restore.
    let mut errors = archive.errors();
    let mut damaged = |name: Name, error| errors.push(format!("{name}: {error}"));
    let mut manifest = None;
    if let Some(found) = store.find_record(&Name::Manifest).await? {
        manifest = found.map_err(|error| damaged(Name::Manifest, error)).ok();
    }

    let mut origin_records = BTreeMap::new();
    for timeline in &catalog.lines {
        match store.find_record(&Name::Line(*timeline)).await? {
            Some(Ok(record)) => drop(origin_records.insert(*timeline, record)),
            Some(Err(error)) => damaged(Name::Line(*timeline), error),
            None => {}
        }
    }

    let gaps = archive.gaps();
    let listing = Listing { archive, manifest, origin_records, gaps };
    Ok(Report { text: listing.simple(), json: listing.json(), errors })
}

impl Listing {
    fn bytes(&self, timeline: u64) -> u64 {
        let catalog = &self.archive.catalog;
        let fulls = catalog.fulls(timeline).iter().map(|full| full.bytes);
        fulls.chain(catalog.logs(timeline).iter().map(|log| log.bytes)).sum()
    }

    fn origin(&self, timeline: u64) -> String {
        let timelines = &self.archive.timelines;
        let origin = match timelines.parent(timeline) {
            Some(parent) => format!("timeline {}, revision {}", parent.line, parent.revision),
            None if timeline == 1 => "first start".to_owned(),
            None => "empty start, snapshot or older data".to_owned(),
        };
        origin + if timelines.check(timeline).is_some() { " (NOT ACCEPTED)" } else { "" }
    }

    fn simple(&self) -> String {
        let catalog = &self.archive.catalog;
        let revision =
            |point: Point| point.revision.map_or_else(|| "?".to_owned(), |revision| revision.to_string());
        let row = |timeline: u64, run: Run| {
            vec![
                timeline.to_string(),
                self.origin_records
                    .get(&timeline)
                    .map_or_else(String::new, |record| record.cluster.to_string()),
                revision(run.from),
                run.from.time.to_string(),
                revision(run.to),
                run.to.time.to_string(),
                run.fulls.to_string(),
                size(self.bytes(timeline)),
                self.origin(timeline),
            ]
        };
        let rows = catalog
            .restorable_lines()
            .flat_map(|timeline| catalog.runs(timeline).into_iter().map(move |run| row(timeline, run)));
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

    fn json(&self) -> Value {
        let Archive { catalog, timelines, .. } = &self.archive;
        let run = |run: &Run| json!({"from": point_json(run.from), "to": point_json(run.to), "fullCopies": run.fulls});
        let timeline_json = |timeline: u64| {
            let record = self.origin_records.get(&timeline);
            let parent = record.and_then(|record| record.parent).map(|parent| {
                without_nulls(json!({"line": parent.line, "index": NonZero::new(parent.index)}))
            });
            let complete_until =
                self.archive.prove_latest(timeline).ok().and_then(|proof| proof.complete_until);
            without_nulls(json!({
                "line": timeline,
                "cluster": record.map(|record| record.cluster.to_string()),
                "parent": parent,
                "bytes": self.bytes(timeline),
                "runs": Value::from_iter(catalog.runs(timeline).iter().map(run)),
                "completeUntil": complete_until.map(|time| time.to_string()),
                "unaccepted": timelines.check(timeline).map(|_| true),
            }))
        };
        without_nulls(json!({
            "archive": self.manifest.as_ref().map(|manifest| &manifest.archive),
            "created": self.manifest.as_ref().map(|manifest| manifest.created.to_string()),
            "lines": Value::from_iter(catalog.restorable_lines().map(timeline_json)),
            "gaps": texts(&self.gaps),
        }))
    }
}
