//! Diagnoses clients whose requests are too large, too frequent, or for data that no longer exists.

use std::net::TcpStream;

use anyhow::ensure;
use bench::wire::{Channel, Method, Status};
use interop::cluster::{ask, ctl};
use interop::member::Member;
use interop::{block_on, cluster};
use proto::etcdserverpb as pb;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::doctor::{expect, programs};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

fn put(member: &Member, key: &str, bytes: usize) -> anyhow::Result<pb::PutResponse> {
    let value = vec![b'v'; bytes].into();
    ask(member, PUT, &pb::PutRequest { key: key.as_bytes().to_vec().into(), value, ..Default::default() })
}

#[test]
fn calls_that_are_refused_or_huge() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &[])?;
        let url = member.client_url();
        for _ in 0..20 {
            ensure!(put(&member, "large", 1_700_000).is_err());
        }
        expect(&url, &[], "refused-writes")?;

        let member = Member::start(&program, &[])?;
        let url = member.client_url();
        (0..10).try_for_each(|_| put(&member, "k", 1).map(drop))?;
        ctl(&member).run(&["compaction", "9"])?.success()?;
        let old = pb::RangeRequest { key: "k".into(), revision: 2, ..Default::default() };
        for _ in 0..20 {
            ensure!(ask::<pb::RangeResponse>(&member, RANGE, &old).is_err());
        }
        expect(&url, &[], "compacted-reads")?;

        let member = Member::start(&program, &[])?;
        let url = member.client_url();
        (0..3).try_for_each(|number| put(&member, &format!("k{number}"), 1_000_000).map(drop))?;
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        for _ in 0..20 {
            ask::<pb::RangeResponse>(&member, RANGE, &all)?;
        }
        expect(&url, &[], "huge-ranges")?;
    }
    Ok(())
}

#[test]
fn descriptors_run_out() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &[])?;
        let pid = member.pid().unwrap_or_default();
        let open = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
        let limit = Rlimit { current: Some(open + 60), maximum: Some(open + 60) };
        prlimit(Pid::from_raw(pid as i32), Resource::Nofile, limit)?;
        let idle = (0..45).map(|_| TcpStream::connect(member.authority())).collect::<Result<Vec<_>, _>>()?;
        expect(&member.client_url(), &[], "descriptors")?;
        drop(idle);
    }
    Ok(())
}

#[test]
fn leases_by_the_thousand_and_a_watcher_that_does_not_read() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &[])?;
        let (authority, url) = (member.authority(), member.client_url());
        block_on(async {
            let channel = Channel::connect(&authority).await?;
            let method = Method::new(&authority, "/etcdserverpb.Lease/LeaseGrant")?;
            let grant = || async {
                for _ in 0..101 {
                    let request = pb::LeaseGrantRequest { ttl: 600, ..Default::default() };
                    channel.call_unread(&method, &request).await?;
                }
                Ok::<_, Status>(())
            };
            futures_util::future::try_join_all((0..100).map(|_| grant())).await?;
            anyhow::Ok(())
        })?;
        expect(&url, &[], "many-leases")?;

        block_on(async {
            let reader = Channel::connect_with_windows(&authority, 1 << 16, 1 << 16).await?;
            let mut watch = reader.open(&Method::new(&authority, "/etcdserverpb.Watch/Watch")?).await?;
            let create = pb::WatchCreateRequest { key: "events".into(), ..Default::default() };
            let create = pb::watch_request::RequestUnion::CreateRequest(create);
            watch.send(&pb::WatchRequest { request_union: Some(create) })?;
            watch.receive::<pb::WatchResponse>().await?;
            let writer = Channel::connect(&authority).await?;
            let method = Method::new(&authority, PUT)?;
            let request = pb::PutRequest {
                key: "events".into(),
                value: vec![b'v'; 2_000].into(),
                ..Default::default()
            };
            let write = || async {
                for _ in 0..80 {
                    writer.call_unread(&method, &request).await?;
                }
                Ok::<_, Status>(())
            };
            futures_util::future::try_join_all((0..50).map(|_| write())).await?;
            // The watch stays open and unread while the doctor runs.
            let looked = tokio::task::spawn_blocking(move || {
                expect(&url, &["--skip", "disk,many-leases,late-heartbeats,slow-calls"], "slow-watchers")
            });
            looked.await??;
            drop(watch);
            anyhow::Ok(())
        })?;
        ensure!(cluster::status(&member)?.leader != 0);
    }
    Ok(())
}
