//! Diagnoses endpoints that are unreachable, lead to the wrong server, or use the wrong protocol.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use interop::cluster::{Cluster, eventually};
use interop::member::{Member, free_port};
use interop::programs::upstream;

use crate::doctor::{expect, expect_well, programs, run};

#[test]
fn addresses() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &[])?;
        let url = member.client_url();
        // An endpoint also works without a scheme, and with a host name.
        expect_well(&member.authority(), &[])?;
        let https = url.replace("http:", "https:");
        let ran = run(&https, &[])?;
        ensure!(ran.code == 2 && crate::doctor::findings(&ran).starts_with("ERROR wrong-scheme"), "{ran:?}");
        let seen = expect(&format!("{url},http://127.0.0.1:{}", free_port()?), &[], "unreachable")?;
        ensure!(seen.ran.code == 1, "{seen:?}");
        let silent = TcpListener::bind("127.0.0.1:0")?;
        expect(&format!("{url},http://{}", silent.local_addr()?), &[], "no-answer")?;

        let other = Member::start(&upstream("3.5"), &[])?;
        expect(&format!("{url},{}", other.client_url()), &[], "other-cluster")?;
    }
    Ok(())
}

/// Checks the client URLs that members advertise.
#[test]
fn advertised_addresses() -> anyhow::Result<()> {
    for program in programs() {
        let advertise = |address: String| -> anyhow::Result<Member> {
            Member::start(&program, &["--advertise-client-urls", &address])
        };
        let member = advertise(format!("http://0.0.0.0:{}", free_port()?))?;
        expect(&member.client_url(), &[], "advertised-wrong")?;
        let member = advertise(format!("http://127.0.0.1:{}", free_port()?))?;
        expect(&member.client_url(), &[], "advertised-dead")?;

        // Imitate members on separate machines that all advertise localhost, which is the default.
        let port = free_port()?;
        let same = format!("http://localhost:{port}");
        let cluster = Cluster::start(&[&program, &program, &program], &["--advertise-client-urls", &same])?;
        expect(&cluster.members[0].client_url(), &[], "advertised-wrong")?;
    }
    Ok(())
}

/// A load balancer closes connections after one second.
#[test]
fn idle_connections_that_are_cut() -> anyhow::Result<()> {
    let member = Member::start(&programs()[0], &[])?;
    let balancer = TcpListener::bind("127.0.0.1:0")?;
    let (address, target) = (balancer.local_addr()?, member.authority());
    std::thread::spawn(move || {
        for client in balancer.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(&target) else { return };
            for (mut from, mut to) in [(client.try_clone(), server.try_clone()), (Ok(server), Ok(client))]
                .into_iter()
                .filter_map(|(from, to)| Some((from.ok()?, to.ok()?)))
            {
                std::thread::spawn(move || {
                    let _ = from.set_read_timeout(Some(Duration::from_secs(1)));
                    let mut bytes = [0; 16 << 10];
                    while let Ok(count @ 1..) = from.read(&mut bytes) {
                        if std::io::Write::write_all(&mut to, &bytes[..count]).is_err() {
                            break;
                        }
                    }
                    let _ = to.shutdown(std::net::Shutdown::Both);
                });
            }
        }
    });
    expect_well(&member.client_url(), &["--for", "3s"])?;
    eventually("it is found", || {
        Ok(crate::doctor::examine(&format!("http://{address}"), &["--for", "3s"])?
            .roots()
            .contains(&"idle-cut"))
    })
}
