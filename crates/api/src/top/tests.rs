//! Tests the tables, the history and the space totals together, with the extreme inputs that must not grow them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mvcc::KeyUsage;
use mvcc::watch::WatcherSample;
use proto::retcdpb::top_traffic_request::Grouping;
use proto::retcdpb::top_traffic_row::Kind;
use proto::retcdpb::{TopTrafficRequest, TopTrafficResponse};

use super::history::{History, KEPT_SECONDS};
use super::prefix::{MAX_NAME_BYTES, prefixes};
use super::space::{MAX_ROWS, Totals};
use super::table::{Counts, Names, RowId, Table, Tables};
use super::traffic::report;
use super::*;

const ONE: Counts = Counts { requests: 1, ..Counts::ZERO };

fn count(table: &mut Table, key: &str) {
    table.add_named(Some(prefixes(key.as_bytes()).full), &ONE);
}

/// Returns the requests by name, with `other` for the rows that were not kept.
fn requests(table: &Table) -> BTreeMap<String, u64> {
    let name = |name: Option<&[u8]>| String::from_utf8_lossy(name.unwrap_or(b"other")).into_owned();
    table.iter().map(|(key, counts)| (name(key), counts.requests)).collect()
}

fn request(by: Grouping, seconds: u32) -> TopTrafficRequest {
    TopTrafficRequest { by: by.into(), seconds, history: true, wait: false }
}

fn rows(response: &TopTrafficResponse) -> Vec<(&str, u64)> {
    response.rows.iter().map(|row| (str::from_utf8(&row.name).unwrap(), row.requests)).collect()
}

#[test]
fn a_million_prefixes_add_up_in_their_directory_and_hide_no_heavy_newcomer() {
    let mut table = Tables::default().prefixes;
    for number in 0..1_000_000_u32 {
        // Every tenth prefix has no directory in common with any other.
        let key = if number % 10 == 0 { format!("/{number}/") } else { format!("/jobs/{number}/") };
        table.add_named(Some(key.as_bytes()), &ONE);
        if number >= 990_000 && number % 10 == 0 {
            count(&mut table, "/late/comer/key");
        }
    }
    let requests = requests(&table);
    assert_eq!(requests.values().sum::<u64>(), 1_001_000);
    assert_eq!(requests["/late/comer/"], 1_000);
    assert!(requests["/jobs/"] > 899_000 && requests["other"] > 99_000, "{requests:?}");
    assert!(table.allocated_bytes() < 110_000, "{}", table.allocated_bytes());
}

#[test]
fn a_removed_row_is_not_confused_with_its_successor() {
    let mut table = Table::new(Names::Flat, 16);
    let idle = table.row(b"idle");
    (0..100).for_each(|number| table.add_named(Some(format!("user/{number}").as_bytes()), &ONE));
    assert_eq!(table.name(idle), None);
    let before = requests(&table)["other"];
    table.add(idle, &ONE);
    assert_eq!(requests(&table)["other"], before + 1);
    assert_eq!(table.row(b""), RowId::UNNAMED);
    let long = table.row(&[0xff; 5_000]);
    assert_eq!(table.name(long), Some(&[0xff; MAX_NAME_BYTES][..]));
}

#[test]
fn sixteen_workers_and_a_full_history_stay_under_16_mib() {
    let fill = |tables: &mut Tables, salt: u64| {
        for number in 0..600_u64 {
            let name = [number.to_le_bytes(), salt.to_le_bytes()].concat().repeat(100);
            tables.prefixes.add_named(Some(&name), &ONE);
            if number < 130 {
                tables.users.add_named(Some(&name), &ONE);
                tables.clients.add_named(Some(&name[..16]), &ONE);
                tables.calls.add_named(Some(&[number as u8]), &ONE);
            }
        }
    };
    let (mut history, mut worker) = (History::default(), Tables::default());
    fill(&mut worker, 0);
    let mut most = 0;
    for second in 0..KEPT_SECONDS + 40 {
        // Old seconds are merged, so filling one second per step gives the same sizes.
        if second % 10 == 0 || second >= KEPT_SECONDS {
            fill(history.tables_of(second), second);
        }
        most = most.max(history.between(0, u64::MAX).map(|(_, tables)| tables.allocated_bytes()).sum());
    }
    // Each of 10,000 connections has a certificate name and a watch stream with an owner, both of maximum length.
    let connections = 10_000 * (size_of::<Account>() + 2 * MAX_NAME_BYTES + 17 + 2 * size_of::<WatchOwner>());
    let scan = 3 * MAX_ROWS * (MAX_NAME_BYTES + size_of::<(Vec<u8>, KeyUsage)>());
    let all = most + 16 * worker.allocated_bytes() + connections + scan;
    assert!(most > 8 << 20 && all < 16 << 20, "{most} bytes of history, {all} in all");
}

#[test]
fn windows_cover_whole_seconds_and_whole_steps() {
    let mut history = History::default();
    for second in 0..400 {
        count(&mut history.tables_of(second).prefixes, "/registry/pods/dev/a");
    }
    // A worker flushes two old seconds late.
    count(&mut history.tables_of(397).prefixes, "/registry/pods/prod/a");
    count(&mut history.tables_of(205).prefixes, "/old/a");
    let ask = |now, by, seconds| {
        report(&history, now, &request(by, seconds), &WatcherSample::default()).traffic.unwrap()
    };

    let recent = ask(399, Grouping::Namespace, 0);
    assert_eq!(
        (recent.seconds, rows(&recent)),
        (5, vec![("/registry/pods/dev/", 5), ("/registry/pods/prod/", 1), ("/old/", 0)])
    );
    let minute = ask(399, Grouping::Prefix, 60);
    assert_eq!((minute.seconds, rows(&minute)), (69, vec![("/registry/pods/", 70), ("/old/", 0)]));
    let all = ask(400, Grouping::Prefix, u32::MAX);
    assert_eq!((all.seconds, rows(&all)), (300, vec![("/registry/pods/", 301), ("/old/", 1)]));
    assert_eq!(all.rows[0].load_history, [vec![11_000], vec![10_000; 29]].concat());
    assert_eq!(all.rows[1].load_history.iter().position(|load| *load > 0), Some(19));
    assert_eq!(rows(&ask(1_000, Grouping::Prefix, 300)), []);
    assert_eq!(ask(0, Grouping::Prefix, 5).seconds, 0);
}

#[test]
fn the_history_shows_an_earlier_spike_in_full() {
    let mut history = History::default();
    for job in 0..2_000 {
        count(&mut history.tables_of(100 + job / 200).prefixes, &format!("/jobs/{job}/state"));
    }
    count(&mut history.tables_of(198).prefixes, "/now/a");
    let response =
        report(&history, 200, &request(Grouping::Prefix, 5), &WatcherSample::default()).traffic.unwrap();
    assert_eq!(rows(&response)[..2], [("/now/", 1), ("/jobs/", 0)]);
    let spike: u64 = response.rows.iter().map(|row| row.load_history[9]).sum();
    assert_eq!(spike, 2_000 * ONE.load() / 10);
}

#[test]
fn watches_are_estimated_from_the_sample() {
    let owner = WatchOwner::of_current_call("192.0.2.7:1".parse().ok(), Some("apiserver")).0;
    let sampled = vec![(owner.clone(), "/a/x".into()), (owner, "/a/y".into()), ("".into(), "\0".into())];
    let sample = WatcherSample { total: 300, sampled };
    for (by, name) in
        [(Grouping::Prefix, "/a/"), (Grouping::User, "apiserver"), (Grouping::Client, "192.0.2.7")]
    {
        let response = report(&History::default(), 9, &request(by, 0), &sample).traffic.unwrap();
        let found: Vec<_> =
            response.rows.iter().map(|row| (row.kind(), &row.name[..], row.watches)).collect();
        assert_eq!(found, [(Kind::Named, name.as_bytes(), 200), (Kind::Unnamed, &[][..], 100)]);
    }
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_connections_are_counted_once_each() {
    let accounting = Arc::<Accounting>::default();
    let work = async {
        let open = |number: u32| Account::open(&accounting, Some((number.to_be_bytes(), 1).into()), None);
        let accounts: Vec<_> = (0..10_000).map(open).collect();
        let call = |account: &Account| {
            let mut tab = Tab::NEW;
            tab.during(|| note_received(10));
            account.settle(0, &mut tab);
            account.count_response(0, tab.labels, 20, 1);
        };
        accounts.iter().for_each(call);
        // The worker's task ends after some quiet seconds, and the next call starts it again.
        tokio::time::sleep(Duration::from_secs(20)).await;
        (0..500).for_each(|_| call(&accounts[1]));
        accounting.wait_for_flush().await;
    };
    tokio::task::LocalSet::new().run_until(work).await;
    let ask = async |by| accounting.traffic(request(by, 60), async { None }).await.unwrap().traffic.unwrap();
    let clients = ask(Grouping::Client).await;
    assert_eq!((clients.rows[0].kind(), rows(&clients)[1]), (Kind::Other, ("0.0.0.1", 500)));
    assert_eq!(clients.rows.iter().map(|row| row.requests).sum::<u64>(), 10_500);
    let calls = ask(Grouping::Call).await;
    assert_eq!(rows(&calls), [("KV.Put", 10_500)]);
    assert_eq!((calls.rows[0].bytes_in, calls.rows[0].bytes_out), (105_000, 210_000));
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_stay_in_their_directory_while_rows_are_removed() {
    let accounting = Arc::<Accounting>::default();
    let work = async {
        let account = Account::open(&accounting, None, None);
        let keys = (0..2_000).map(|number| format!("/registry/pods/ns-{number}/a"));
        let mut calls: Vec<_> = keys.map(|key| (key, Tab::NEW)).collect();
        for (key, tab) in &mut calls {
            tab.during(|| note_received(1));
            tab.during(|| note_key(key.as_bytes()));
        }
        for (key, tab) in &mut calls {
            tab.during(|| renew_key(key.as_bytes()));
            account.settle(0, tab);
        }
        accounting.wait_for_flush().await;
    };
    tokio::task::LocalSet::new().run_until(work).await;
    let response =
        accounting.traffic(request(Grouping::Prefix, 5), async { None }).await.unwrap().traffic.unwrap();
    assert_eq!(rows(&response), [("/registry/pods/", 2_000)]);
}

#[test]
fn the_space_of_every_listed_directory_is_exact() {
    let mut keys = BTreeMap::new();
    for number in 0..6_000_u64 {
        keys.insert(format!("/registry/example.com/widgets/ns-{number}/a"), 1 + number % 7);
        keys.insert(format!("/registry/pods/ns-{}/{number}", number % 3), 2);
        keys.insert(format!("/t{}/{number}", number % 1_500), 10);
    }
    keys.extend(["/registry/health", "user:1", "user:1/a", "user:2", "7"].map(|key| (key.to_owned(), 500)));
    let mut totals = Totals::default();
    for (key, live_bytes) in &keys {
        totals.add(key.as_bytes(), KeyUsage { live_keys: 1, live_bytes: *live_bytes, history_bytes: 0 });
    }
    let response = totals.finish();
    assert_eq!((response.rows.len(), response.more), (MAX_ROWS, true));
    assert_eq!(response.total.unwrap().live_bytes, keys.values().sum::<u64>());
    let name = |at: usize| str::from_utf8(&response.rows[at].prefix).unwrap();
    let largest =
        ["/registry/", "/registry/example.com/", "/registry/example.com/widgets/", "/registry/pods/"];
    assert_eq!([0, 1, 2, 3].map(name), largest);
    for (at, row) in response.rows.iter().enumerate() {
        let under = keys.range(name(at).to_owned()..).take_while(|(key, _)| key.starts_with(name(at)));
        let expected = if name(at) == "user:" { 1_000 } else { under.map(|(_, bytes)| bytes).sum() };
        assert_eq!((row.live_bytes, row.is_namespace), (expected, name(at).contains("/ns-")), "{}", name(at));
    }
}
