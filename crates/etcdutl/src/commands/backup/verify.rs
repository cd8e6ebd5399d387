//! `backup verify`: checks an archive by restoring it.

use backup::catalog::Point;
use backup::gap::missing_tail;
use backup::layout::Name;
use backup::restore::Event;
use backup::verify::{Verification, verify};

use super::archive::Archive;
use super::output::{self, Refusal, Report};
use super::{block_on, open_with_key, point_json, shown};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::files;
use crate::json::{Object, array};

/// Runs `backup verify`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let store = open_with_key(&invocation.arg_text(0), &invocation.flags)?;
        let scratch = files::scratch(&invocation.flags.text("scratch-dir"))?;
        block_on(async { verify_all(&Archive::read_after_uploads(store).await?, &scratch).await })
    })
}

async fn verify_all(archive: &Archive, scratch: &scratch::Scratch) -> Result<Report, Refusal> {
    archive.require_data()?;
    let (store, catalog) = (&archive.store, &archive.catalog);
    let (mut verifications, mut damage, mut gaps) = (Vec::new(), Vec::new(), catalog.unexpected_gaps());
    let mut is_unverified = false;
    let mut notify = |event: Event<'_>| match event {
        Event::Damaged { object, error } => damage.push(format!("{object}: {error}")),
        Event::Unverified { index } => {
            is_unverified = true;
            super::rebuild::warn_unverified(index);
        }
        Event::Copied { .. } | Event::Applied { .. } => {}
    };
    for line in catalog.restorable_lines() {
        gaps.extend(missing_tail(store, catalog, line).await?);
        verifications.extend(
            verify(store, &mut catalog.clone(), line, &scratch.disk, &scratch.dir, &mut notify).await?,
        );
    }
    let mut text: String =
        damage.iter().map(|found| format!("{found}\n")).chain(verifications.iter().map(line)).collect();
    let mut errors = damage;
    if verifications.is_empty() {
        errors.push(format!("{}: there is nothing that can be restored", store.url()));
    }
    for verification in &verifications {
        errors.extend(
            verification
                .different
                .iter()
                .map(|full| format!("{full} differs from the result of replaying the log")),
        );
        let (line, end) = (verification.from.line, shown(&end(verification)));
        errors.extend(
            verification
                .to
                .is_short
                .then(|| format!("timeline {line}: log entries after {end} are damaged or missing")),
        );
    }
    errors.extend(gaps.iter().map(|gap| format!("gap: {gap}")));
    let records = catalog.restorable_lines().filter(|line| !catalog.lines.contains(line)).map(Name::Line);
    let records = records.chain((!catalog.has_manifest).then_some(Name::Manifest));
    errors.extend(records.map(|name| format!("{name} is missing")));
    errors.extend(archive.errors());

    let mut json =
        Object::new().raw("ok", errors.is_empty()).raw("runs", array(verifications.iter().map(json)));
    if is_unverified {
        text += "NOT VERIFIED: the archive does not show whether etcdutl auth was run, or has imported entries that no snapshot confirms\n";
        json = json.raw("unverified", true);
    }
    Ok(Report { text, json, errors })
}

fn end(verification: &Verification) -> Point {
    Point {
        index: verification.to.index,
        revision: Some(verification.to.revision),
        time: verification.to.time,
    }
}

fn line(verification: &Verification) -> String {
    let (from, to) = (shown(&verification.from.point()), shown(&end(verification)));
    let different: String = verification
        .different
        .iter()
        .map(|full| format!("  {full} is different from the replayed state\n"))
        .collect();
    let short = if verification.to.is_short { "  later log entries are damaged or missing\n" } else { "" };
    let copies = match verification.equal {
        0 => "there is no later full backup to compare with".to_owned(),
        1 => "1 later full backup matches".to_owned(),
        equal => format!("{equal} later full backups match"),
    };
    format!("timeline {}: restored from {from} to {to}; {copies}\n{different}{short}", verification.from.line)
}

fn json(verification: &Verification) -> String {
    let object =
        Object::new().raw("line", verification.from.line).raw("from", point_json(verification.from.point()));
    let object = object.raw("to", point_json(end(verification))).raw("equalFullBackups", verification.equal);
    object.raw("differentFullBackups", verification.different.len()).end()
}
