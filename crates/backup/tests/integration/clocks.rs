//! A restore to a time is right or refused, whatever a wrong clock did to some of the entries.

use std::io::Read as _;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use backup::chunk::{Builder, Chunks, Provenance};
use backup::full::Packed;
use backup::layout::{FullName, LogName, Name};
use backup::proof::{Evidence, Unchecked, prove};
use backup::records::{self, Shipper};
use backup::restore::restore_observed;
use backup::store::Store;
use backup::{Moment, Target};
use env::sim::SimDisk;
use types::{ClusterId, MemberId};

use crate::support::{FILE, Member, Step};

const ENTRIES: u64 = 20;
/// The entries that the wrong clock has dated.
const MISDATED: RangeInclusive<u64> = 8..=12;

/// Entry `n` creates revision `n`, at second `10 * n`.
fn at(second: i64) -> Moment {
    Moment((1_800_000_000 + second) as u64 * 1000)
}

/// Returns an archive whose uploader has a clock that is wrong by `error` seconds for a while. With a second clock, it
/// archives ranges meanwhile. Each object has `per_object` entries.
async fn archive(error: i64, has_second_clock: bool, per_object: usize) -> Store {
    let mut member = Member::new();
    member.step(&Step::Empty);
    member.ship();
    member.copy();
    for key in 2..=ENTRIES as u8 {
        member.step(&Step::Put { key, lease: 0 });
        member.ship();
    }

    let store = Store::in_memory();
    let mut packed = Vec::new();
    Packed::new(&member.copies[0].2[..]).unwrap().read_to_end(&mut packed).unwrap();
    let full = FullName { line: 1, index: 1, revision: 1, time: at(10), encrypted: false };
    store.put(&Name::Full(full), packed.into()).await.unwrap();

    let redated = member.shipped[1..].iter().map(|(header, bytes)| {
        let second = 10 * header.last.index as i64;
        let (time, provenance) = match (MISDATED.contains(&header.last.index), has_second_clock) {
            (false, false) => (at(second), Provenance::Recorded),
            (false, true) => (at(second), Provenance::Confirmed),
            (true, false) => (at(second + error), Provenance::Recorded),
            (true, true) => {
                (at(second + error.max(0)), Provenance::Bounded { earliest: at(second + error.min(0)) })
            }
        };

        let entries = Chunks::new(bytes.clone()).next().unwrap().unwrap().entries(&[]).unwrap();
        let mut chunk = Builder::new(header.rules, ClusterId(1), MemberId(7), 1, header.before)
            .with_provenance(provenance);
        chunk.push(time, &entries[0].entry);
        chunk.finish(header.revision, &[]).unwrap()
    });

    for chunks in Vec::from_iter(redated).chunks(per_object) {
        let name = LogName { first: chunks[0].0.first(), ..chunks[chunks.len() - 1].0.object_name() };
        let content = Vec::from_iter(chunks.iter().flat_map(|(_, bytes)| bytes.iter().copied()));
        store.put(&Name::Log(name), content.into()).await.unwrap();
    }
    store
}

/// Returns the restored revision, and whether a second clock confirms it. Returns `None` for a refusal.
async fn restore(store: &Store, target: Target) -> Option<(i64, bool)> {
    let catalog = store.survey_for(target, None).await.unwrap();
    let plan = catalog.plan(target, None).ok()?;
    let disk = Arc::new(SimDisk::new());
    let replayed =
        restore_observed(store, &mut catalog.clone(), plan.clone(), disk, Path::new(FILE), &mut ())
            .await
            .unwrap();

    let proof = prove(&plan, Evidence { catalog: Some(&catalog), replayed: Some(&replayed) }).ok()?;
    Some((replayed.restored.revision, !proof.unchecked.contains(&Unchecked::Clock)))
}

#[tokio::test]
async fn with_a_second_clock_only_the_times_of_the_fault_are_refused() {
    for (error, per_object) in
        [-7200, -25, 25, 7200].into_iter().flat_map(|error| [(error, 1), (error, 3), (error, 19)])
    {
        let store = archive(error, true, per_object).await;
        for revision in 2..ENTRIES as i64 {
            let found = restore(&store, Target::Time(at(10 * revision + 5))).await;
            let case = format!("{error} seconds, {per_object} in an object, revision {revision}: {found:?}");

            assert!(found.is_none_or(|(found, _)| found == revision), "{case}");
            assert!((7..=12).contains(&revision) || found == Some((revision, true)), "{case}");
        }
    }
}

#[tokio::test]
async fn with_one_clock_a_contradiction_is_refused() {
    for (error, per_object) in
        [-7200, -600, 600, 7200].into_iter().flat_map(|error| [(error, 1), (error, 3), (error, 19)])
    {
        let store = archive(error, false, per_object).await;
        for revision in 2..ENTRIES as i64 {
            let found = restore(&store, Target::Time(at(10 * revision + 5))).await;
            let case = format!("{error} seconds, {per_object} in an object, revision {revision}: {found:?}");

            assert!(found.is_none_or(|found| found == (revision, false)), "{case}");
            assert!(revision >= 7 || found.is_some(), "{case}");
        }

        for (target, revision) in [(Target::Newest, 20), (Target::Revision(10), 10), (Target::Index(14), 14)]
        {
            assert_eq!(restore(&store, target).await, Some((revision, true)), "{error} seconds, {target:?}");
        }
    }
}

/// After the correction of a single clock that was ahead, the uploader archives ranges, whose names are still ahead.
#[tokio::test]
async fn a_recorded_clock_step_contradicts_the_times_before_it() {
    let store = archive(7200, false, 1).await;
    for log in store.catalog().await.unwrap().all_logs().iter().filter(|log| log.name.last > *MISDATED.end())
    {
        store.delete(&Name::Log(log.name)).await.unwrap();
    }
    let step = serde_json::json!({"index": MISDATED.end(), "time": at(125)});
    let mut record: serde_json::Value = records::read(&records::write(&Shipper::default())).unwrap();
    record["report"] = serde_json::json!({"clock_steps": [step]});
    store.put(&Name::Shipper { line: 1, epoch: 1 }, record.to_string().into()).await.unwrap();

    assert_eq!(restore(&store, Target::Time(at(65))).await, Some((6, false)));
    assert_eq!(restore(&store, Target::Time(at(105))).await, None);
}
