//! `backup show`: lists the full backups and the marks of an archive.

use std::num::NonZero;

use backup::Catalog;
use backup::layout::{MarkName, Name};
use backup::records::Mark;
use cli::print::table;
use gotext::size;
use serde_json::{Value, json};

use super::archive::Archive;
use super::output::{self, Report};
use super::{block_on, open};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::json::Fields as _;

/// Runs `backup show`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::require_simple_or_json(invocation)?;
    output::run(invocation, || {
        block_on(async {
            let archive = Archive::read(open(&invocation.arg_text(0))?).await?;
            let (catalog, mut errors, mut marks) = (&archive.catalog, archive.errors(), Vec::new());
            for name in &catalog.marks {
                match archive.store.find_mark(name).await? {
                    Some(Ok(mark)) => marks.push((name.clone(), mark)),
                    Some(Err(error)) => errors.push(format!("{}: {error}", Name::Mark(name.clone()))),
                    None => {}
                }
            }
            Ok(Report { text: simple(catalog, &marks), json: json(catalog, &marks), errors })
        })
    })
}

fn simple(catalog: &Catalog, marks: &[(MarkName, Mark)]) -> String {
    let fulls = catalog.all_fulls().iter().map(|full| {
        let name = full.name;
        let timeline = name.line.to_string();
        let revision = name.revision.to_string();
        vec![timeline, revision, name.time.to_string(), size(full.bytes), name.to_string()]
    });
    let mut text =
        table(&["TIMELINE", "REVISION", "TIME (UTC)", "SIZE", "FULL BACKUP"], &fulls.collect::<Vec<_>>());
    if !marks.is_empty() {
        let rows = marks.iter().map(|(name, mark)| {
            vec![mark.line.to_string(), mark.revision.to_string(), mark.time.to_string(), name.to_string()]
        });
        text.push_str(&table(&["TIMELINE", "REVISION", "TIME (UTC)", "MARK"], &rows.collect::<Vec<_>>()));
    }
    text
}

fn json(catalog: &Catalog, marks: &[(MarkName, Mark)]) -> Value {
    let point = |timeline: u64, index: u64, revision: i64, time: backup::Moment| {
        let (index, revision) = (NonZero::new(index), NonZero::new(revision));
        json!({"line": timeline}).and(json!({"index": index, "revision": revision, "time": time.to_string()}))
    };
    let fulls = catalog.all_fulls().iter().map(|full| {
        let name = full.name;
        let object = point(name.line, name.index, name.revision, name.time);
        object.and(json!({"bytes": full.bytes, "object": name.to_string()}))
    });
    let marks = marks.iter().map(|(name, mark)| {
        point(mark.line, mark.index, mark.revision, mark.time).and(json!({"name": name.as_str()}))
    });
    json!({"fullCopies": Value::from_iter(fulls), "marks": Value::from_iter(marks)})
}
