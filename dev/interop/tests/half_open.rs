//! Opens more connections than the member has file descriptors, and sends nothing or an incomplete handshake on them.
//! Real clients must still be served, and memory use must stay bounded.
//!
//! `RETCD_HALF_OPEN=19000` opens that many connections. The member then inherits this process's descriptor limit, which
//! must be higher.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method};
use interop::block_on;
use interop::ctl::Ctl;
use interop::member::Member;
use interop::programs::{Program, retcd_binary, subject};
use proto::etcdserverpb::{PutRequest, PutResponse};
use rustix::process::{Resource, getrlimit};
use tls::ca::{Ca, Leaf};

/// The member's file descriptor limit.
const MEMBER_DESCRIPTORS: u64 = 700;
/// The default number of idle connections.
const HALF_OPEN: usize = 2_500;
/// The resident memory allowed per connection. The next constant allows for the member's other work.
const BYTES_PER_CONNECTION: u64 = 40 << 10;
const BYTES_BESIDES: u64 = 64 << 20;
/// The number of idle connections that are opened between two real requests.
const STRIDE: usize = 250;

/// A truncated TLS `ClientHello`.
const HALF_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03half of it";

fn resident(member: &Member) -> anyhow::Result<u64> {
    let pid = member.pid().context("the member runs")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.split_whitespace().nth(1).context("no number")?.parse()?;
    Ok(kib << 10)
}

/// Returns a wrapper that sets the hard limit on open files, because a member raises the soft one.
fn subject_with_descriptors(limit: u64, dir: &Path) -> anyhow::Result<Program> {
    let (subject, path) = (subject(), dir.join("limited"));
    std::os::unix::fs::symlink(std::fs::canonicalize(&subject.path)?, dir.join("limited-etcd"))?;
    std::fs::write(&path, format!("#!/bin/sh\nulimit -n {limit} && exec \"$0-etcd\" \"$@\"\n"))?;
    std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    Ok(Program { path, ..subject })
}

fn encrypted_member(dir: &Path, descriptors: u64) -> anyhow::Result<Member> {
    let issuer = Ca::new("ca")?;
    let (cert, key) = issuer.issue(&Leaf::new("server", &["127.0.0.1"]))?.write(dir, "server")?;
    let ca = issuer.write(dir, "ca")?;
    bench::wire::encrypt(&tls::Settings { trusted_ca_file: ca, ..tls::Settings::default() })?;
    let mut member = Member::prepare(&subject_with_descriptors(descriptors, dir)?, &[], &dir.join("member"))?;
    let url = format!("https://{}", member.authority());
    member.add_args(&["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    member.add_args(&["--cert-file", &cert, "--key-file", &key]);
    member.spawn()?;
    member.wait_serving()?;
    Ok(member)
}

async fn put(channel: &mut Channel, method: &Method) -> anyhow::Result<()> {
    let request = PutRequest { key: "a".into(), value: "b".into(), ..Default::default() };
    channel.call::<PutResponse>(method, &request).await?;
    Ok(())
}

#[test]
fn half_open_connections_make_room() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let many = std::env::var("RETCD_HALF_OPEN").ok().map(|count| count.parse::<usize>()).transpose()?;
    let count = many.unwrap_or(HALF_OPEN);
    let usual = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let member_limit = if many.is_some() { usual } else { MEMBER_DESCRIPTORS };
    let member = encrypted_member(dir.path(), member_limit)?;
    let authority = member.authority();
    let ca = dir.path().join("ca.crt");
    let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: format!("https://{authority}") };
    block_on(async {
        let method = Method::new(&authority, "/etcdserverpb.KV/Put")?;
        let mut steady = Channel::connect(&authority).await?;
        put(&mut steady, &method).await?;
        let idle = resident(&member)?;
        let mut open = Vec::with_capacity(count);
        for number in 0..count {
            let mut socket = TcpStream::connect(&authority).context("a connection is not taken")?;
            if number % 2 == 1 {
                // The member may already have closed this connection to admit another.
                let _ = socket.write_all(HALF_HELLO);
            }
            open.push(socket);
            if number % STRIDE == STRIDE - 1 {
                put(&mut steady, &method).await.context("who was there before is no longer served")?;
                let mut fresh = Channel::connect(&authority).await.context("nobody new is let in")?;
                put(&mut fresh, &method).await.context("somebody new is not served")?;
                let grown = resident(&member)?.saturating_sub(idle);
                let allowed = BYTES_BESIDES + BYTES_PER_CONNECTION * open.len() as u64;
                ensure!(grown <= allowed, "{grown} bytes for {} connections", open.len());
            }
        }
        let grown = resident(&member)?.saturating_sub(idle);
        println!("{count} connections, {} KiB more resident", grown >> 10);
        // If there were too few descriptors for all connections, the oldest idle ones must have been closed.
        if count as u64 > member_limit {
            let mut answer = [0; 64];
            let first = open.first_mut().context("there is one")?;
            ensure!(matches!(first.read(&mut answer), Ok(0) | Err(_)), "the first one is still there");
        }
        anyhow::Ok(())
    })?;
    let shown = format!("--cacert={}", ca.display());
    ensure!(tool.run(&[&shown, "get", "a", "--print-value-only"])?.success()?.trim() == "b");
    Ok(())
}
