//! `etcdutl backup history`.

use std::process::Command;

use anyhow::ensure;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request as Op;
use client::proto::mvccpb::{Event, KeyValue};
use client::{Client, Condition, Txn};
use interop::member::Member;
use interop::programs::{root, subject_as};
use serde_json::{Value, json};

use crate::backup::place::Place;
use crate::backup::revert::IDENTITY;
use crate::backup::{assert_has, expect, facts, with_client};

/// Starts a member, and waits for its first full backup.
pub fn archived_member(place: &Place, flags: &[&str]) -> anyhow::Result<Member> {
    let member = Member::start(
        &subject_as("3.7"),
        &[&["--backup-url", &place.url, "--backup-interval=50ms"], flags].concat(),
    )?;
    place.wait_stored(1, 1)?;
    Ok(member)
}

fn golden(name: &str) -> anyhow::Result<Place> {
    let place = Place::directory()?;
    let source = root().join("crates/backup/tests/golden").join(name);
    ensure!(Command::new("cp").arg("-r").arg(source).arg(place.dir().join("archive")).status()?.success());
    Ok(place)
}

/// Sends seeded random requests, and returns the events of a watch.
async fn random_events(client: Client, mut seed: u64) -> anyhow::Result<Vec<Event>> {
    let mut below = |limit: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % limit
    };
    let (key, range_end) = client::internal::with_prefix("k/");
    let mut seen = client.call(client::Op::get("k/")).await?.header.unwrap_or_default().revision;
    let mut watch = client.watch(pb::WatchCreateRequest {
        key,
        range_end,
        prev_kv: true,
        start_revision: seen + 1,
        ..Default::default()
    });

    let mut events = Vec::new();
    for _ in 0..6 {
        let lease = client.call(pb::LeaseGrantRequest { ttl: 1000, id: 0 }).await?.id;
        for _ in 0..25 {
            let key = format!("k/{}", below(30));
            let put = Op::RequestPut(pb::PutRequest {
                lease: lease * below(2) as i64,
                ..client::Op::put(&key, below(99).to_string())
            });
            let delete = Op::RequestDeleteRange(pb::DeleteRangeRequest {
                range_end: format!("{key}~").into(),
                ..client::Op::delete(key)
            });
            let is_absent = Condition::mod_revision(format!("k/{}", below(30)), CompareResult::Equal, 0);
            let nested = Txn::new().when(is_absent).and_then(put).or_else(delete);
            client.kv().txn(Txn::new().and_then(Op::RequestTxn(nested.build()))).await?;
        }

        let revision =
            client.call(pb::LeaseRevokeRequest { id: lease }).await?.header.unwrap_or_default().revision;
        while seen < revision {
            events.extend(watch.next().await.expect("the watch is open")?.events);
            seen = events.last().and_then(|event| event.kv.as_ref()).map_or(seen, |kv| kv.mod_revision);
        }
        client.call(pb::CompactionRequest { revision, physical: true }).await?;
    }
    Ok(events)
}

#[test]
fn history_equals_a_watch_with_previous_values() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    let mut events = with_client(&member, async |client| random_events(client, 1).await)?;
    expect(&member, 0, "backup now")?;
    events.extend(with_client(&member, async |client| random_events(client, 2).await)?);
    place.wait_stored(1, facts(&member)?.revision)?;

    let printed = place.expect(0, "history --prefix=k/ --revisions=1- --diff -w=json")?;
    let mut records = printed.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    assert_eq!(records.pop().unwrap_or_default()["complete"], true);
    assert_eq!(records.len(), events.len());

    let value =
        |kv: Option<KeyValue>| kv.filter(|kv| kv.version > 0).map(|kv| BASE64_STANDARD.encode(kv.value));
    for (record, event) in records.iter().zip(events) {
        let kv = event.kv.clone().unwrap_or_default();
        assert_eq!(
            json!([record["revision"], record["key"], record["before"]["value"], record["after"]["value"]]),
            json!([kv.mod_revision, BASE64_STANDARD.encode(kv.key), value(event.prev_kv), value(event.kv)])
        );
    }
    Ok(())
}

#[test]
fn a_search_goes_back_to_the_first_match_and_prints_safely() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    let secret = r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"a","annotations":{"copy":"hunter2"},"managedFields":[]}}"#;
    for line in [
        "put a/old 1",
        "backup now",
        "put a/\x1b[2J \x1b[1m",
        &format!("put a/secret {secret}"),
        "backup now",
        "put other 1",
    ] {
        expect(&member, 0, line)?;
    }
    place.wait_stored(1, 5)?;

    let found = place.expect(0, "history --prefix=a/ --diff")?;
    assert_has(&found, "Searched revisions 3 to 5");
    assert_has(&found, "+(hidden Secret");
    ensure!(!["a/old", "\x1b", "hunter2"].iter().any(|text| found.contains(text)), "{found}");
    ensure!(!place.expect(0, "history --key=a/secret --diff -w=json")?.contains("\"value\""));
    let revealed = place.expect(0, "history --key=a/secret --diff --show-secrets")?;
    ensure!(revealed.contains("hunter2") && !revealed.contains("managedFields"), "{revealed}");

    assert_has(&place.expect(0, "history --prefix=a/ --since=2001-01-01T00:00:00Z")?, "created a/old");
    assert_has(&place.expect(0, "history --prefix=a/ --by-user=cleanup")?, "No matching changes");
    assert_has(&place.expect(128, "history --prefix=a/ --prefix=")?, "must not be empty");
    Ok(())
}

#[test]
fn golden_archives_are_searched() -> anyhow::Result<()> {
    for name in ["archive-format-2/plain", "archive-format-2/encrypted"] {
        let place = golden(name)?;
        let key = place.dir().join("key.txt");
        std::fs::write(&key, IDENTITY)?;
        assert_has(
            &place.expect(0, &format!("history --prefix=a --identity={}", key.display()))?,
            "Searched revisions 2 to 7",
        );
    }

    // etcd 3.5 has put a/1 and a/2, and deleted both after its database was copied.
    let imported = golden("archive-format-3")?;
    assert_has(
        &imported.expect(0, "history --prefix=a/ --revisions=3")?,
        "unknown              3          unknown       created a/2",
    );
    let tail = imported.expect(2, "history --prefix=a/")?;
    assert_has(&tail, "deleted 2 keys (range a/)");
    assert_has(&tail, "No undo is suggested");
    Ok(())
}

#[test]
fn missing_and_damaged_objects_make_a_search_incomplete() -> anyhow::Result<()> {
    let middle = "20261220T154831.672Z-r4-i8-8-l1.log";
    for (object, is_removed, reached) in
        [(middle, true, 3), (middle, false, 3), ("20261220T154832.341Z-r7-i17-17-l1.log", true, 6)]
    {
        let place = golden("archive-format-2/plain")?;
        let path = place.dir().join("archive/log/0").join(object);
        match is_removed {
            true => std::fs::remove_file(path)?,
            false => std::fs::write(path, "damaged")?,
        }
        assert_has(
            &place.expect(2, "history --prefix=a")?,
            &format!("the changes after revision {reached} are missing"),
        );
    }
    Ok(())
}
