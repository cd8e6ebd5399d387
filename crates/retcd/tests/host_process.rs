//! What a cluster does to the process that hosts it. This is the only test of its binary, because it lists the threads
//! of the process and installs the global `tracing` subscriber.

#![cfg(target_os = "linux")]

use std::fmt::Debug;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use anyhow::Result;
use retcd::TestCluster;
use retcd::client::WatchOptions;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

#[test]
fn a_cluster_logs_through_tracing_and_leaves_nothing_behind() -> Result<()> {
    let (sender, log) = mpsc::channel();
    tracing::subscriber::set_global_default(Recorder(sender))?;
    let threads_before = thread_names()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(check_footprint(1, 40))?;
    runtime.block_on(check_footprint(3, 140))?;
    runtime.block_on(watch_through_restarts())?;
    drop(runtime);

    // The kernel lists a thread for a moment after it was joined, and password threads exit without being joined.
    let wait = waiting::Wait::up_to(Duration::from_secs(60));
    let waited = wait.block_until("the threads have exited", || Ok(thread_names()? == threads_before));
    assert!(waited.is_ok(), "threads are left: {:?}", thread_names()?);

    let expected = r#"INFO message=closed etcd server fields={"name": "member-2", "#;
    assert!(log.try_iter().any(|line| line.starts_with(expected)));
    Ok(())
}

async fn check_footprint(size: usize, max_descriptors: usize) -> Result<()> {
    let descriptors_before = fs::read_dir("/proc/self/fd")?.count();
    let cluster = TestCluster::start(size).await?;
    let client = cluster.client().await?;
    client.kv().put("key", "value").await?;

    let descriptors = fs::read_dir("/proc/self/fd")?.count() - descriptors_before;
    let bytes = allocated_bytes(cluster.directory());
    println!("{size} members: {descriptors} descriptors, {bytes} bytes");
    assert!(descriptors <= max_descriptors);
    assert!(bytes < 20_000_000);
    Ok(())
}

fn allocated_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}

/// Stops each member in turn, so that the watch loses both the leader and its own connection.
async fn watch_through_restarts() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    client.user_add("user", "starts a password thread").await?;
    let mut watch = client.kv().watch("key", WatchOptions::new()).await?;

    for index in 0..3 {
        cluster.members()[index].stop().await;
        client.kv().put("key", index.to_string()).await?;
        let response = watch.message().await?.unwrap();
        assert_eq!(response.events[0].kv.as_ref().unwrap().value, index.to_string());
        cluster.restart_stopped().await?;
    }

    let directory = cluster.directory().to_owned();
    drop(cluster);
    assert!(!directory.exists());
    Ok(())
}

fn thread_names() -> Result<Vec<String>> {
    let threads = fs::read_dir("/proc/self/task")?.flatten();
    Ok(threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok()).collect())
}

/// Sends each of retcd's events as a line of text.
struct Recorder(Sender<String>);

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "retcd"
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| line += &format!(" {field}={value:?}"));
        let _ = self.0.send(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
