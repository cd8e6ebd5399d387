//! What a member in a bad state shows to clients, probes and scripts.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::ensure;
use bench::wire::{Channel, Method};
use interop::block_on;
use interop::cluster::{WAIT_TIMEOUT, eventually};
use interop::http::request;
use interop::member::Member;
use interop::programs::subject;
use proto::etcdserverpb as pb;

use super::faults::{Case, Fault, delay_syncs};
use super::put;

/// Checks that a refused request ends a gRPC connection and an HTTP/1 connection.
fn check_release(member: &Member) -> anyhow::Result<()> {
    let authority = member.authority();
    block_on(async {
        let channel = Channel::connect(&authority).await?;
        let status = Method::new(&authority, "/etcdserverpb.Maintenance/Status")?;
        let range = Method::new(&authority, "/etcdserverpb.KV/Range")?;
        let is_open = async || {
            let answer: Result<pb::StatusResponse, _> = channel.call(&status, &pb::StatusRequest {}).await;
            answer.is_ok()
        };
        ensure!(is_open().await && is_open().await);

        let refused: Result<pb::RangeResponse, _> = channel.call(&range, &client::Op::get("key")).await;
        ensure!(refused.is_err_and(|status| status.message.contains("use another member")));
        Ok(tokio::time::timeout(WAIT_TIMEOUT, async { while is_open().await {} }).await?)
    })?;

    let mut stream = TcpStream::connect(&authority)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(
        b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}",
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains("Connection: close") && response.contains("use another member"), "{response}");
    Ok(())
}

#[test]
fn a_quarantined_or_blocked_member_lets_its_clients_go() -> anyhow::Result<()> {
    let (mut cluster, _net) = Case::of_retcd(&[Fault::OtherData]).start()?;
    let [quarantined, blocked, sound] = &mut cluster.members[..] else { unreachable!() };
    check_release(quarantined)?;

    blocked.stop()?;
    blocked.add_args(&["--max-unsynced-bytes=1"]);
    blocked.run()?;
    delay_syncs(blocked, "60000 wal")?;
    eventually("the member refuses requests", || {
        Ok(put(sound, "key", b"value").is_ok()
            && put(blocked, "key", b"value").is_err_and(|error| error.to_string().contains("stalled")))
    })?;
    check_release(blocked)
}

#[test]
fn liveness_probes_pass_throughout_a_repair() -> anyhow::Result<()> {
    let (cluster, _net) = Case::of_retcd(&[Fault::SlowRepair]).start()?;
    let member = &cluster.members[0];
    let get = |path| request(&member.authority(), "GET", path, &[], "");
    delay_syncs(member, "200 db")?;

    let mut has_seen_restart = false;
    eventually("the member has restarted, and is ready", || {
        ensure!(get("/livez")?.status == 200 && get("/health?serializable=true")?.status == 200);

        let ready = get("/readyz")?;
        has_seen_restart |= String::from_utf8(ready.body)?.contains("installing a repaired database");
        Ok(has_seen_restart && ready.status == 200)
    })
}

#[test]
fn the_last_record_of_a_failed_start_has_a_reason_code() -> anyhow::Result<()> {
    let fails_with = |member: &mut Member, code: &str| {
        member.spawn()?;
        member.wait_end(WAIT_TIMEOUT)?;
        let last = crate::support::records(member).pop().unwrap_or_default();
        ensure!(last["reason-code"] == code, "{last}");
        Ok(())
    };
    let mut member = Member::start(&subject(), &["--self-repair=off"])?;
    member.stop()?;

    let occupant = std::net::TcpListener::bind(member.authority())?;
    fails_with(&mut member, "listen-failed")?;
    drop(occupant);

    for (file, bytes) in [("wal/0000000000000000-0000000000000000.wal", 0), ("snap/db", 9000)] {
        std::fs::File::options()
            .write(true)
            .open(member.data_dir().join("member").join(file))?
            .set_len(bytes)?;
        fails_with(&mut member, "damaged")?;
    }

    member.add_args(&["--election-timeout=1"]);
    fails_with(&mut member, "invalid-settings")
}
