//! The signs of changes that an archive lacks, when the storage refuses one of them or the reader's clock is wrong.

use std::time::SystemTime;

use backup::gap::survey_after_uploads;
use backup::layout::{FullName, LogName, MarkName, Name};
use backup::proof::{Evidence, Unchecked, prove};
use backup::records::{self, Mark, Shipper};
use backup::store::{Missing, Retries, Store};
use backup::{Moment, Target};

use crate::store::variables;
use crate::support::s3::{Fault, S3};

const HOUR: u64 = 3_600_000;

/// Returns a running cluster's archive with a full backup of entry 10, a log up to entry 15, and a mark of entry 20.
async fn archive_behind_its_mark(s3: &S3, time: Moment) -> Store {
    let store =
        Store::open_with(&s3.archive("a"), Missing::Made, &variables(&[]), Retries::Immediate).unwrap();

    let full = FullName { line: 1, index: 10, revision: 10, time, encrypted: false };
    let log = LogName { level: 0, line: 1, first: 11, last: 15, revision: Some(15), time };
    let claim = Shipper { shipped: 15, ..Shipper::default() };
    let mark = Mark { line: 1, index: 20, revision: 20, time };

    store.put(&Name::Full(full), "unread".into()).await.unwrap();
    store.put(&Name::Log(log), "unread".into()).await.unwrap();
    store.put(&Name::Shipper { line: 1, epoch: 1 }, records::write(&claim)).await.unwrap();
    store.put(&Name::Mark(MarkName::new("ahead").unwrap()), records::write(&mark)).await.unwrap();
    store
}

#[tokio::test]
async fn a_mark_that_cannot_be_read_is_reported_as_not_checked() {
    let s3 = S3::start().await;
    let store = archive_behind_its_mark(&s3, Moment(1000)).await;

    let verdict = async |reply: Fault| {
        let mut catalog = store.survey().await.unwrap();
        // The first request looks for a newer claim record.
        s3.inject([Fault::None, reply]);
        store.read_further_signs(&mut catalog).await.unwrap();

        let plan = catalog.plan(Target::Newest, None).unwrap();
        prove(&plan, Evidence::listed(&catalog)).map(|proof| proof.unchecked)
    };

    let refusal = verdict(Fault::None).await.unwrap_err().to_string();
    assert!(refusal.contains("has a mark at revision 20"), "{refusal}");

    for reply in [
        Fault::Status(403, "InvalidObjectState"),
        Fault::Status(404, "NoSuchKey"),
        Fault::Status(409, "BlobArchived"),
    ] {
        assert_eq!(verdict(reply).await, Ok(vec![Unchecked::Marks(1)]), "{reply:?}");
    }
}

#[tokio::test]
async fn a_reader_with_a_fast_clock_waits_for_the_entries_before_a_new_mark() {
    let s3 = S3::start().await;
    let now = Moment(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    let store = archive_behind_its_mark(&s3, now).await;

    let (waits, is_waiting) = tokio::sync::oneshot::channel();
    let survey = survey_after_uploads(&store, Moment(now.0 + HOUR), || waits.send(()).unwrap());

    let has_waited = tokio::select! {
        waited = is_waiting => waited.is_ok(),
        _ = survey => false,
    };
    assert!(has_waited);
}
