//! Runs a member with continuous backup, and restores from its archive.

use std::path::Path;
use std::sync::Arc;

use backup::store::{Missing, Store};
use backup::{Catalog, Target};
use client::proto::retcdpb::{BackupMarkRequest, BackupStatusRequest};
use client::{Client, Op, Options};
use env::real::RealDisk;
use gotext::GoDuration;
use mvcc::RangeQuery;
use server::config::url::Url;
use server::config::{Backup, Config};
use server::embed::{Hooks, RunError, Serving, start};

fn config(dir: &Path, archive: &Path) -> Config {
    let any_port = Url::parse_list("http://127.0.0.1:0").unwrap();
    Config {
        data_dir: dir.display().to_string(),
        listen_client_urls: any_port.clone(),
        listen_peer_urls: any_port,
        unsafe_no_fsync: true,
        backup: Backup {
            url: format!("file://{}", archive.display()),
            interval: GoDuration::from_millis(20),
            ..Backup::default()
        },
        ..Config::default()
    }
}

async fn connect(member: &Serving) -> Client {
    Client::connect(Options::new([member.client_urls()[0].as_str()])).await.unwrap()
}

async fn catalog(store: &Store) -> Catalog {
    store.catalog().await.unwrap()
}

/// Restores the archive to `target` and returns the value of `key`.
async fn value_at(store: &Store, target: Target, dir: &Path) -> Vec<u8> {
    let (disk, file) = (Arc::new(RealDisk), dir.join("restored.db"));
    let mut catalog = catalog(store).await;
    let plan = catalog.plan(target, None).unwrap();
    let restored =
        backup::restore::restore(store, &mut catalog, plan, disk.clone(), &file, &mut |_| {}).await.unwrap();
    assert!(!restored.is_short);
    let backend = backend::Backend::open(disk, &file, backend::Options::default()).unwrap();
    let (keys, _) = mvcc::Store::open(backend).unwrap();
    keys.range(&RangeQuery::key("key")).unwrap().kvs.decode().unwrap()[0].value.to_vec()
}

#[test]
fn each_revision_of_a_member_comes_back() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("data"), &dir.path().join("archive"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for round in 0..2 {
        let member = start(&config, Hooks::default()).unwrap();
        runtime.block_on(async {
            let client = connect(&member).await;
            for number in 0..3 {
                client.call(Op::put("key", format!("{round}.{number}"))).await.unwrap();
            }
            // Once this call returns, the member has determined its position in the archive.
            let name = format!("round-{round}");
            let mark = client.call(BackupMarkRequest { name }).await.unwrap();
            assert_eq!(mark.revision, 4 + 3 * round);
            let status = client.call(BackupStatusRequest::default()).await.unwrap();
            assert_eq!((status.url, status.line, status.errors), (config.backup.url.clone(), 1, vec![]));
        });
        // Stopping uploads the remaining changes and the first full backup.
        member.stop();
    }
    runtime.block_on(async {
        let store = Store::open(&config.backup.url, Missing::Refused, &|_| None).unwrap();
        let runs = catalog(&store).await.runs(1);
        assert_eq!(runs.len(), 1, "nothing is missing between the two starts: {runs:?}");
        for (revision, value) in [(2, "0.0"), (4, "0.2"), (5, "1.0"), (7, "1.2")] {
            assert_eq!(value_at(&store, Target::Revision(revision), dir.path()).await, value.as_bytes());
        }
        assert_eq!(value_at(&store, Target::Newest, dir.path()).await, b"1.2");
    });
}

#[test]
fn settings_that_make_no_sense_are_refused_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let with = |change: fn(&mut Backup)| {
        let mut config = config(&dir.path().join("data"), &dir.path().join("archive"));
        change(&mut config.backup);
        match start(&config, Hooks::default()).map_err(|failure| *failure.error) {
            Err(error @ RunError::Backup(_)) => error.to_string(),
            Err(error) => panic!("{error}"),
            Ok(_) => panic!("it started"),
        }
    };
    assert!(with(|backup| backup.url = "nowhere".to_owned()).starts_with("--backup-url: nowhere: "));
    assert!(
        with(|backup| backup.full_schedule = "daily".to_owned()).starts_with("--backup-full-schedule: daily")
    );
    assert!(with(|backup| backup.retention = "30".to_owned()).contains("write it as 30d"));
    assert!(
        with(|backup| backup.encrypt_to = vec!["age1x".to_owned()]).starts_with("--backup-encrypt-to: age1x")
    );
}
