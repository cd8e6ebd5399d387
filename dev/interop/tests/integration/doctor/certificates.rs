//! Diagnoses certificates that have expired, are for another host, or come from an untrusted CA.

use std::time::{Duration, SystemTime};

use anyhow::ensure;
use interop::cluster::eventually;
use interop::member::Member;
use interop::programs::Program;
use tempfile::TempDir;
use tls::ca::{Ca, Leaf};

use crate::doctor::{expect, expect_well, programs, run};

const DAY: Duration = Duration::from_secs(86_400);

pub struct Office {
    issuer: Ca,
    dir: TempDir,
    pub ca: String,
}

impl Office {
    pub fn open() -> anyhow::Result<Self> {
        Self::named("doctor-ca")
    }

    pub fn named(name: &str) -> anyhow::Result<Self> {
        let (issuer, dir) = (Ca::new(name)?, tempfile::tempdir()?);
        let ca = issuer.write(dir.path(), "ca")?;
        Ok(Self { issuer, dir, ca })
    }

    pub fn issue(&self, name: &str, change: impl Fn(&mut Leaf)) -> anyhow::Result<(String, String)> {
        let mut leaf = Leaf::new(name, &["127.0.0.1", "localhost"]);
        leaf.not_after = SystemTime::now() + DAY * 90;
        change(&mut leaf);
        Ok(self.issuer.issue(&leaf)?.write(self.dir.path(), name)?)
    }
}

/// Starts a member that presents this certificate, and returns it with its address.
fn member(
    program: &Program,
    pair: &(String, String),
    more: &[&str],
) -> anyhow::Result<(Member, String, TempDir)> {
    let dir = tempfile::tempdir()?;
    let mut member = Member::prepare(program, &["--cert-file", &pair.0, "--key-file", &pair.1], dir.path())?;
    let url = format!("https://{}", member.authority());
    member.add_args(&["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    member.add_args(more);
    member.spawn()?;
    eventually("it listens", || Ok(std::net::TcpStream::connect(member.authority()).is_ok()))?;
    Ok((member, url, dir))
}

#[test]
fn certificates() -> anyhow::Result<()> {
    let office = Office::open()?;
    let good = office.issue("good", |_| {})?;
    let ca = ["--cacert", office.ca.as_str()];
    for program in programs() {
        let check = |pair: &(String, String), flags: &[&str], code: &str| -> anyhow::Result<()> {
            let (_member, url, _dir) = member(&program, pair, &[])?;
            expect(&url, flags, code).map(drop)
        };
        let expired = office.issue("expired", |leaf| leaf.not_after = SystemTime::now() - DAY / 2)?;
        check(&expired, &ca, "certificate-expired")?;
        let soon = office.issue("soon", |leaf| {
            leaf.not_before = SystemTime::now() - DAY * 345;
            leaf.not_after = SystemTime::now() + DAY * 20;
        })?;
        check(&soon, &ca, "certificate-expires")?;
        let elsewhere = office.issue("elsewhere", |leaf| leaf.hosts = vec!["etcd-1.example".to_owned()])?;
        check(&elsewhere, &ca, "certificate-name")?;

        let (_member, url, _dir) =
            member(&program, &good, &["--trusted-ca-file", &office.ca, "--client-cert-auth"])?;
        let stranger = Office::open()?;
        expect(&url, &["--cacert", &stranger.ca], "certificate-authority")?;
        expect(&url, &ca, "certificate-wanted")?;
        let shown = ["--cacert", &office.ca, "--cert", &good.0, "--key", &good.1];
        expect_well(&url, &shown)?;
        let early = office.issue("early", |leaf| leaf.not_before = SystemTime::now() + DAY)?;
        let foreign = stranger.issue("foreign", |_| {})?;
        for (own, code) in [
            (&expired, "certificate-expired"),
            (&early, "certificate-expired"),
            (&foreign, "certificate-wanted"),
        ] {
            let seen = expect(&url, &["--cacert", &office.ca, "--cert", &own.0, "--key", &own.1], code)?;
            ensure!(seen.roots().len() == 1, "{seen:?}");
        }
        let plain = run(&url.replace("https", "http"), &[])?;
        ensure!(
            plain.code == 2 && crate::doctor::findings(&plain).starts_with("ERROR wrong-scheme"),
            "{plain:?}"
        );
    }
    Ok(())
}
