//! Responses that are not the storage's answer. None of them may pass for an empty, missing or damaged archive.

use std::iter::repeat_n;

use backup::Moment;
use backup::chunk::{Builder, Rules};
use backup::layout::Name;
use backup::store::{Missing, Retries, Store, StoreError};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use types::{ClusterId, CompatVersion, Entry, EntryKind, LogPosition, MemberId};

use crate::store::{manifest, paths, variables};
use crate::support::s3::{Fault, S3};

/// How often a request is sent before it fails.
const ATTEMPTS: usize = 4;
const PROXY_404: Fault = Fault::Body(404, b"404 page not found\n");
const WEB_PAGE: Fault = Fault::Body(200, b"<html><body>Back soon</body></html>");

fn open(url: &str) -> Store {
    Store::open_with(url, Missing::Made, &variables(&[]), Retries::Immediate).unwrap()
}

async fn start() -> (S3, Store) {
    let s3 = S3::start().await;
    let store = open(&s3.archive("a"));
    (s3, store)
}

/// Returns a log object with one entry.
fn log_object(index: u64, data: Vec<u8>) -> (Name, Bytes) {
    let rules = Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };
    let mut builder =
        Builder::new(rules, ClusterId(7), MemberId(1), 1, LogPosition { index: index - 1, term: 1 });
    builder.push(Moment(1000), &Entry { index, term: 1, kind: EntryKind::Normal, data: data.into() });
    let (header, bytes) = builder.finish(None, &[]).unwrap();
    (Name::Log(header.object_name()), bytes)
}

fn body(content: &[u8]) -> Fault {
    Fault::Body(200, content.to_vec().leak())
}

/// Returns a fault for each attempt to read an object. The listings between them succeed.
fn for_each_read(fault: Fault) -> impl Iterator<Item = Fault> {
    repeat_n([fault, Fault::None], ATTEMPTS).flatten()
}

fn assert_transient(error: &StoreError, expected: &str) {
    assert!(!error.is_missing() && !error.is_oversized() && !error.is_refusal(), "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test]
async fn a_bad_listing_is_retried_and_never_empty() {
    let s3 = S3::start().await;
    s3.insert("a/lines/1.json");
    let store = open(&s3.archive("a"));

    for (fault, expected) in [
        (body(b"<Error><Code>InternalError</Code></Error>"), "an error (InternalError)"),
        (body(b"<ListAllMyBucketsResult></ListAllMyBucketsResult>"), "force-path-style"),
        (body(b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"), "continuation token"),
        (body(b"<ListBucketResult><Prefix>a/full/</Prefix></ListBucketResult>"), "another folder"),
        (body(b"<ListBucketResult><Name>bucket</Name>"), "no complete listing"),
        (body(b""), "no complete listing"),
        (body(&vec![b' '; 17 << 20]), "too large"),
        (WEB_PAGE, "no complete listing"),
        (PROXY_404, "404 Not Found without an error code"),
    ] {
        s3.inject([fault]);
        assert_eq!(paths(&store, "lines/", None, 10).await, ["lines/1.json"], "{expected}");

        s3.inject(repeat_n(fault, ATTEMPTS));
        assert_transient(&store.list("lines/", None, 10).await.unwrap_err(), expected);
    }

    let endless =
        body(b"<ListBucketResult><NextContinuationToken>t</NextContinuationToken></ListBucketResult>");
    s3.inject(repeat_n(endless, 2 * ATTEMPTS));
    assert_transient(&store.catalog().await.unwrap_err(), "repeats a page");
}

#[tokio::test]
async fn a_listing_is_complete_in_any_order_of_the_server() {
    for (seed, count) in [(1, 2), (2, 3), (3, 5), (4, 14)] {
        let s3 = S3::start().await;
        let all: Vec<_> = (10..10 + count).map(|number| format!("lines/{number}.json")).collect();
        all.iter().for_each(|path| s3.insert(&format!("a/{path}")));
        s3.shuffle(seed);

        for (position, after) in all.iter().enumerate().take(5) {
            // A new client knows nothing about the order.
            let store = open(&(s3.archive("a") + "&insecure-skip-verify=true"));
            for limit in [1, usize::MAX] {
                let expected: Vec<_> = all[position + 1..].iter().take(limit).cloned().collect();
                assert_eq!(paths(&store, "lines/", Some(after), limit).await, expected, "{seed} {after}");
            }
        }
    }
}

#[tokio::test]
async fn a_listing_skips_ahead_only_while_the_server_sorts() {
    let (s3, store) = start().await;
    let all: Vec<_> = (10..50).map(|number| format!("lines/{number}.json")).collect();
    all.iter().for_each(|path| s3.insert(&format!("a/{path}")));

    // Six pages of two objects show the order.
    for requests in [6 + 1, 6 + 2] {
        assert_eq!(paths(&store, "lines/", Some(&all[30]), 1).await, all[31..32]);
        assert_eq!(store.requests().list, requests);
    }

    s3.shuffle(1);
    assert_eq!(paths(&store, "lines/", Some(&all[3]), usize::MAX).await, all[4..]);
}

#[tokio::test]
async fn an_object_is_missing_only_if_the_storage_says_so() {
    let (s3, store) = start().await;
    store.put(&Name::Manifest, manifest()).await.unwrap();

    for fault in [PROXY_404, Fault::Status(404, "NoSuchBucket"), Fault::Body(404, b"")] {
        s3.inject([fault]);
        assert_eq!(store.get(&Name::Manifest).await.unwrap(), manifest());
        s3.inject([fault]);
        assert!(store.get(&Name::Line(1)).await.unwrap_err().is_missing(), "the listing confirms it");

        s3.inject(for_each_read(fault));
        assert_transient(&store.get(&Name::Manifest).await.unwrap_err(), "the object is listed");
        s3.inject(for_each_read(fault));
        assert_transient(&store.delete(&Name::Manifest).await.unwrap_err(), "the object is listed");
    }

    s3.inject(repeat_n(PROXY_404, 1 + ATTEMPTS));
    assert_transient(&store.get(&Name::Line(1)).await.unwrap_err(), "cannot list");
    s3.inject(repeat_n(PROXY_404, ATTEMPTS));
    assert_transient(&store.put(&Name::Line(1), "x".into()).await.unwrap_err(), "cannot write");

    s3.inject([PROXY_404]);
    store.delete(&Name::Manifest).await.unwrap();
    assert_eq!(s3.objects(), Vec::<String>::new());
}

#[tokio::test]
async fn foreign_content_is_retried_and_real_damage_is_returned() {
    let (s3, store) = start().await;
    let (other_name, other_log) = log_object(6, b"other".to_vec());

    for (name, content) in [(Name::Manifest, manifest()), log_object(5, b"entry".to_vec())] {
        store.put(&name, content.clone()).await.unwrap();
        let before = store.requests().list;
        store.get(&name).await.unwrap();
        assert_eq!(store.requests().list, before, "an intact object needs no confirmation");

        for fault in [WEB_PAGE, body(b"{}"), body(b""), body(&content[..40]), body(&vec![0; 17 << 20])] {
            s3.inject([fault]);
            assert_eq!(store.get(&name).await.unwrap(), content);
            s3.inject([fault]);
            let pieces: Vec<Bytes> = store.stream(&name).await.unwrap().try_collect().await.unwrap();
            assert_eq!(pieces.concat(), content);

            s3.inject(for_each_read(fault));
            assert_transient(&store.get(&name).await.unwrap_err(), "the object is listed with");
        }

        s3.inject([body(&other_log)]);
        assert_eq!(store.get(&name).await.unwrap(), content);

        store.put(&name, content.slice(..40)).await.unwrap();
        assert_eq!(store.get(&name).await.unwrap(), content[..40]);
    }

    s3.inject([WEB_PAGE]);
    assert!(store.get(&other_name).await.unwrap_err().is_missing());
}

#[tokio::test]
async fn a_read_ends_where_its_object_must() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path().to_str().unwrap());

    // A chunk with a huge request is larger than any merged object.
    let mut state = 1_u64;
    let noise = (0..17 << 17).flat_map(|_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state ^ (state >> 29)).to_le_bytes()
    });
    let large = log_object(9, noise.collect());
    assert!(large.1.len() > 16 << 20);

    let claim = (Name::Shipper { line: 1, epoch: 1 }, Bytes::new());
    for (name, content) in [(Name::Manifest, manifest()), claim, log_object(5, vec![1]), large] {
        store.put(&name, content.clone()).await.unwrap();
        assert!(store.get(&name).await.unwrap() == content);

        let file = std::fs::File::options().write(true).open(directory.path().join(name.to_string()));
        file.unwrap().set_len(1 << 36).unwrap();
        assert!(store.get(&name).await.unwrap_err().is_oversized(), "{name}");
        assert_eq!(store.find_object(&name).await.unwrap(), Some(Bytes::new()));
    }
}

#[tokio::test]
async fn an_error_names_its_real_cause() {
    let (s3, store) = start().await;
    store.create(&Name::Manifest, manifest()).await.unwrap();

    s3.inject([Fault::Status(400, "KMS.DisabledException")]);
    assert_transient(&store.create(&Name::Line(1), "x".into()).await.unwrap_err(), "KMS.DisabledException");

    for (status, code, expected) in [
        (409, "BlobArchived", "409 Conflict (BlobArchived"),
        (403, "RequestTimeTooSkewed", "correct the clock"),
        (403, "InvalidObjectState", "storage class"),
        (403, "SecondLevelDomainForbidden", "force-path-style=false"),
    ] {
        s3.inject([Fault::Status(status, code)]);
        let error = store.get(&Name::Manifest).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("credentials"), "{error}");
    }
}
