//! Members that cannot join their cluster because of a peer certificate or a peer port.

use std::time::{Duration, SystemTime};

use anyhow::ensure;
use interop::cluster::eventually;
use interop::member::{Member, free_port};
use interop::programs::subject_as;
use serde_json::json;

use crate::doctor::certificates::Office;
use crate::doctor::{Diagnosis, MACHINE, examine, expect, expect_well};

const DAY: Duration = Duration::from_secs(86_400);

fn use_pair(member: &mut Member, (cert, key): &(String, String)) {
    member.add_args(&["--peer-cert-file", cert, "--peer-key-file", key]);
}

/// Waits until the first finding is about m2 alone and has this code and text.
fn expect_blamed(endpoints: &str, code: &str, text: &str) -> anyhow::Result<Diagnosis> {
    let mut last = None;
    let waited = eventually(text, || {
        let seen = last.insert(examine(endpoints, &[])?);
        let first = &seen.report["findings"][0];
        let has_text = first["text"].as_str().is_some_and(|said| said.contains(text));
        Ok(first["code"] == code && first["members"] == json!(["m2"]) && has_text)
    });
    match (waited, last) {
        (Ok(()), Some(seen)) => Ok(seen),
        (waited, last) => anyhow::bail!("{waited:?}: {last:?}"),
    }
}

#[test]
fn the_member_with_the_bad_peer_certificate_or_port_is_named() -> anyhow::Result<()> {
    let (office, dir) = (Office::open()?, tempfile::tempdir()?);
    let good = office.issue("good", |_| {})?;
    let prepare = |number| Member::prepare(&subject_as("3.7"), &[], &dir.path().join(format!("m{number}")));
    let mut members = (0..3).map(prepare).collect::<anyhow::Result<Vec<_>>>()?;
    let peer_urls: Vec<_> =
        members.iter().map(|member| format!("https://{}", member.peer_authority())).collect();
    let initial = format!("m0={},m1={},m2={}", peer_urls[0], peer_urls[1], peer_urls[2]);
    for (number, (member, url)) in members.iter_mut().zip(&peer_urls).enumerate() {
        member.add_args(&["--name", &format!("m{number}"), "--initial-cluster", &initial]);
        member.add_args(&["--listen-peer-urls", url, "--initial-advertise-peer-urls", url]);
        member.add_args(&["--peer-trusted-ca-file", &office.ca, "--peer-client-cert-auth"]);
        use_pair(member, &good);
        member.spawn()?;
    }
    members.iter_mut().try_for_each(Member::wait_serving)?;
    let all = members.iter().map(Member::client_url).collect::<Vec<_>>().join(",");
    expect_well(&all, &["--skip", &format!("{MACHINE},slow-network")])?;

    let expired = office.issue("expired", |leaf| leaf.not_after = SystemTime::now() - DAY / 2)?;
    let early = office.issue("early", |leaf| leaf.not_before = SystemTime::now() + DAY)?;
    let elsewhere = office.issue("elsewhere", |leaf| leaf.hosts = vec!["etcd-2.example".to_owned()])?;
    let server_only = office.issue("server-only", |leaf| leaf.client = false)?;
    let other_office = Office::named("other-ca")?;
    let foreign = other_office.issue("foreign", |_| {})?;
    for (pair, code, text) in [
        (&expired, "certificate-expired", "has expired"),
        (&early, "certificate-expired", "is not yet valid"),
        (&foreign, "certificate-authority", "different CA"),
        (&elsewhere, "certificate-name", "does not match"),
        (&server_only, "handshake-failed", "clientAuth"),
    ] {
        members[2].kill()?;
        use_pair(&mut members[2], pair);
        members[2].spawn()?;
        let seen = expect_blamed(&all, code, text)?;
        ensure!(!seen.roots().contains(&"no-answer"), "{seen:?}");
    }

    members[2].kill()?;
    use_pair(&mut members[2], &good);
    members[2].add_args(&["--listen-peer-urls", &format!("https://127.0.0.1:{}", free_port()?)]);
    members[2].spawn()?;
    expect_blamed(&all, "member-unreached", &peer_urls[2])?;

    // No member responds now, so the doctor cannot get the peer URLs from the member list.
    members.iter_mut().try_for_each(Member::kill)?;
    for member in &mut members {
        use_pair(member, &expired);
        member.spawn()?;
    }
    expect(&all, &[], "certificate-expired").map(drop)
}
