//! Physical compaction on a member that has received a snapshot.

use std::path::Path;
use std::time::Duration;

use client::Client;
use proto::etcdserverpb::{CompactionRequest, MemberAddRequest};
use server::config::Config;
use server::config::url::Url;
use server::embed::{self, Hooks, Serving};

fn peer_url(dir: &Path, name: &str) -> String {
    format!("unix://{}/{name}.socket", dir.display())
}

/// Starts the last member of `names`.
fn start(dir: &Path, names: &[&str], state: &str) -> Serving {
    let name = names[names.len() - 1];
    let peer_urls = Url::parse_list(&peer_url(dir, name)).unwrap();
    let members: Vec<_> = names.iter().map(|name| format!("{name}={}", peer_url(dir, name))).collect();
    let config = Config {
        name: name.to_owned(),
        data_dir: dir.join(name).display().to_string(),
        listen_client_urls: Url::parse_list("http://127.0.0.1:0").unwrap(),
        listen_peer_urls: peer_urls.clone(),
        advertise_peer_urls: peer_urls,
        initial_cluster: members.join(","),
        initial_cluster_state: state.to_owned(),
        snapshot_catchup_entries: 1,
        unsafe_no_fsync: true,
        ..Config::default()
    };
    embed::start(&config, Hooks::default()).unwrap()
}

async fn connect(member: &Serving) -> Client {
    let options = client::Options::new([member.client_urls()[0].as_str()]);
    Client::connect(options).await.unwrap().with_timeout(Duration::from_secs(30))
}

#[test]
fn a_compaction_inside_a_received_snapshot_counts_as_finished() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let compaction = || CompactionRequest { revision: 5, physical: true };

    let first = start(dir.path(), &["a"], "new");
    runtime.block_on(async {
        let client = connect(&first).await;
        for _ in 0..10 {
            client.kv().put("key", "value").await.unwrap();
        }
        client.call(compaction()).await.unwrap();
        let addition = MemberAddRequest { peer_ur_ls: vec![peer_url(dir.path(), "b")], is_learner: false };
        client.call(addition).await.unwrap();
    });

    let second = start(dir.path(), &["a", "b"], "existing");
    let snapshots = wal::snap::list(&env::real::RealDisk, &dir.path().join("b/member/snap")).unwrap();
    assert!(!snapshots.is_empty(), "the new member needs a snapshot");

    let error = runtime.block_on(async { connect(&second).await.call(compaction()).await.unwrap_err() });
    assert!(error.to_string().contains("has been compacted"), "{error}");
    second.stop();
    first.stop();
}
