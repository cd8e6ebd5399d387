//! Runs each reading command against a small archive, with every single fault: each [bad reply](server::Reply) to each
//! request, once and persistently, and the removal of each object.
//!
//! - A command that succeeds must have the state that the [history](recorded) had.
//! - A command may fail as transient at any time. It may report a loss only for a fault that [looks like
//!   one](Fault::looks_like_loss).
//!
//! Nearly all the time goes into requests. So a restore and a verification reuse the result of their first step, which
//! lists the archive, for the faults that [spare](Fault::spares) all requests of that step.

mod recorded;
mod server;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use backup::layout::Name;
use backup::mirror::{MirrorError, mirror};
use backup::store::{Listed, Store};
use bytes::Bytes;
use env::Disk;
use env::sim::SimDisk;
use recorded::{keys_at, keys_in};
use server::{Fault, Objects, Server};

use super::archive::Archive;
use super::output::{Reason, Refusal};
use super::target::{Choice, Wanted};
use super::{block_on, list, rebuild, verify};

/// A restore's flags, and the timeline and revision that they select.
type Point = (&'static str, u64, i64);

const LATEST: Point = ("", 2, 14);
const POINTS: [Point; 6] = [
    LATEST,
    // Both timelines have revision 10.
    ("--to-revision=10", 2, 10),
    ("--to-revision=3", 1, 3),
    ("--to-time=2026-01-01T00:01:35Z", 1, 9),
    ("--to-mark=first", 1, 5),
    ("--to-mark=later", 2, 11),
];

#[derive(Clone)]
enum Outcome {
    Right,
    Transient,
    Loss(String),
    Wrong(String),
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        match refusal.reason {
            Reason::Unreadable => Self::Transient,
            reason => Self::Loss(format!("{reason:?}: {}", refusal.failure.text.unwrap_or_default())),
        }
    }
}

fn choose(store: Store, flags: &str) -> Result<Choice, Refusal> {
    let line = format!("backup restore URL --refuse-gaps {flags}");
    let words = Vec::from_iter(line.split_whitespace().map(|word| Bytes::from(word.to_owned())));
    let cli::Outcome::Run(invocation) = cli::parse::parse(&crate::ROOT, &words) else { panic!("{line}") };

    block_on(Wanted::new(&invocation, false)?.choose(store))
}

fn rebuild(choice: &Choice, (_, timeline, revision): Point) -> Result<Outcome, Refusal> {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    rebuild::rebuild(choice, &disk, Path::new("db"))?;

    let keys = keys_in(disk, Path::new("db"));
    Ok(if keys == keys_at(timeline, revision) { Outcome::Right } else { Outcome::Wrong(format!("{keys:?}")) })
}

fn restore(store: Store, point: Point) -> Result<Outcome, Refusal> {
    rebuild(&choose(store, point.0)?, point)
}

fn list(store: Store) -> Result<Outcome, Refusal> {
    let report = block_on(async { list::list(Archive::read_after_uploads(store).await?).await })?;
    let json = report.json;
    if !report.errors.is_empty() || !json["gaps"][0].is_null() {
        return Ok(Outcome::Loss(format!("{:?} {}", report.errors, json["gaps"])));
    }

    let last = |list: &serde_json::Value| list.as_array().unwrap().last().unwrap().clone();
    let newest = last(&json["lines"]);
    let is_right = newest["line"] == LATEST.1 && last(&newest["runs"])["to"]["revision"] == LATEST.2;
    Ok(if is_right { Outcome::Right } else { Outcome::Wrong(json.to_string()) })
}

fn verify(archive: &Archive) -> Result<Outcome, Refusal> {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let verdict = block_on(verify::verify_archive(archive, &disk, Path::new("")))?;
    if !verdict.is_sound() {
        return Ok(Outcome::Loss(format!("{:?}", verdict.faults)));
    }

    let ends = Vec::from_iter(verdict.runs.iter().map(|run| (run.to.line, run.to.revision)));
    Ok(if ends == [(1, 12), (2, 14)] { Outcome::Right } else { Outcome::Wrong(format!("{ends:?}")) })
}

/// Most faults give the same copy, so `judged` keeps the outcome for each one.
fn copy(store: Store, judged: &mut BTreeMap<Objects, Outcome>) -> Result<Outcome, Refusal> {
    let copy = Store::in_memory();
    let objects = block_on(async {
        mirror(&store, &copy, &mut |_| {}).await.map_err(|error| match error {
            MirrorError::Store(error) if !error.is_missing() => error.into(),
            error => Reason::Damaged.with(error),
        })?;

        let mut objects = Objects::new();
        for Listed { path, .. } in copy.list("", None, usize::MAX).await? {
            let content = copy.find_object(&Name::parse(&path).unwrap()).await?;
            objects.insert(path, content.unwrap());
        }
        Ok(objects)
    })?;

    Ok(judged.entry(objects).or_insert_with(|| judge_copy(&copy)).clone())
}

/// A copy is judged by the restores from it.
fn judge_copy(copy: &Store) -> Outcome {
    let mut outcome = Outcome::Right;
    for point in [LATEST, POINTS[2], POINTS[5]] {
        match restore(copy.clone(), point).unwrap_or_else(Outcome::from) {
            Outcome::Right => {}
            wrong @ Outcome::Wrong(_) => return wrong,
            failed => outcome = failed,
        }
    }
    outcome
}

/// Runs `command` with every single fault, and prints how often each outcome occurred.
fn check_all(name: &str, server: &Server, command: impl FnMut(Option<Fault>) -> Result<Outcome, Refusal>) {
    check_some(name, server, |_| true, command);
}

fn check_some(
    name: &str,
    server: &Server,
    is_wanted: impl Fn(&Fault) -> bool,
    mut command: impl FnMut(Option<Fault>) -> Result<Outcome, Refusal>,
) {
    crate::log::silence();
    let mut run = |fault: Option<Fault>| command(fault).unwrap_or_else(Outcome::from);
    assert!(matches!(run(None), Outcome::Right), "{name} fails without a fault");

    let mut counts = BTreeMap::<String, usize>::new();
    let mut failures = Vec::new();
    for fault in server.all_faults().into_iter().filter(is_wanted) {
        let label = match run(Some(fault.clone())) {
            Outcome::Right => "right".to_owned(),
            Outcome::Transient => "transient".to_owned(),
            Outcome::Loss(_) if fault.looks_like_loss() => format!("refused ({})", fault.kind()),
            Outcome::Loss(text) => {
                failures.push(format!("{fault:?} was called a loss: {text}"));
                continue;
            }
            Outcome::Wrong(text) => {
                failures.push(format!("{fault:?} gave a wrong result: {text}"));
                continue;
            }
        };
        *counts.entry(label).or_default() += 1;
    }

    println!("{name}: {} cases: {counts:?}", counts.values().sum::<usize>() + failures.len());
    assert!(failures.is_empty(), "{name}: {} failures:\n{}", failures.len(), failures.join("\n"));
}

fn check_restores(points: &[Point]) {
    let server = Server::start(&recorded::archive());
    for &point in points {
        let Ok(mut choice) = choose(server.with_fault(None), point.0) else { panic!("{point:?} is refused") };
        let first_step = server.requests();

        check_all(&format!("restore {}", point.0), &server, |fault| {
            if !fault.as_ref().is_some_and(|fault| fault.spares(&first_step)) {
                return restore(server.with_fault(fault), point);
            }
            choice.archive.store = server.with_fault(fault);
            rebuild(&choice, point)
        });
    }
}

#[test]
fn no_single_fault_changes_a_restore_of_the_latest_state_or_a_revision() {
    check_restores(&POINTS[..3]);
}

#[test]
fn no_single_fault_changes_a_restore_to_a_time_or_a_mark() {
    check_restores(&POINTS[3..]);
}

#[test]
fn no_single_fault_changes_a_listing() {
    let server = Server::start(&recorded::archive());
    check_all("list", &server, |fault| list(server.with_fault(fault)));
}

#[test]
fn no_single_fault_changes_a_verification() {
    let server = Server::start(&recorded::archive());
    let read = |fault| block_on(Archive::read_after_uploads(server.with_fault(fault)));
    let Ok(mut archive) = read(None) else { panic!("the archive cannot be read") };
    let first_step = server.requests();

    check_all("verify", &server, |fault| {
        if !fault.as_ref().is_some_and(|fault| fault.spares(&first_step)) {
            return verify(&read(fault)?);
        }
        archive.store = server.with_fault(fault);
        verify(&archive)
    });
}

#[test]
fn a_damaged_mark_fails_a_verification() {
    crate::log::silence();
    let mut objects = recorded::archive();
    objects.insert("marks/first.json".to_owned(), Bytes::from_static(b"{"));
    let server = Server::start(&objects);

    let archive = block_on(Archive::read_after_uploads(server.with_fault(None)));
    let outcome = archive.and_then(|archive| verify(&archive));
    assert!(matches!(outcome, Ok(Outcome::Loss(faults)) if faults.contains("DamagedObject")));
}

#[test]
fn no_single_fault_changes_a_copy() {
    let server = Server::start(&recorded::archive());
    let mut judged = BTreeMap::new();
    check_all("copy", &server, |fault| copy(server.with_fault(fault), &mut judged));
}

/// A reader lists up to 1,000 objects at a time, and asks for those after the last one.
#[test]
fn no_unsorted_listing_changes_a_restore_from_a_large_folder() {
    let mut objects = recorded::archive();
    objects.extend((0..server::LARGE_PAGE).map(|number| (format!("log/0/other-{number}"), Bytes::new())));
    let server = Server::start(&objects);

    let restore = |fault| restore(server.with_fault(fault), LATEST);
    check_some("restore from a large folder", &server, Fault::is_always_unsorted, restore);
}

/// Only the loss of the claim record itself can hide what it says.
#[test]
fn no_bad_reply_hides_that_uploads_have_failed() {
    crate::log::silence();
    let mut objects = recorded::archive();
    objects.insert("shipper/2-1.json".to_owned(), recorded::claim(2, 14, Some(20)));
    let server = Server::start(&objects);
    let succeeds = |fault| restore(server.with_fault(fault), LATEST).is_ok();
    assert!(!succeeds(None));

    let mut faults = server.all_faults();
    println!("restore after failed uploads: {} cases", faults.len());
    faults.retain(|fault| succeeds(Some(fault.clone())));
    assert!(matches!(&faults[..], [Fault::Removed(name)] if name == "shipper/2-1.json"), "{faults:#?}");
}
