//! The Rust client's certificate files and elections, against etcd.

use std::path::Path;

use anyhow::{Context as _, Result};
use client::concurrency::Session;
use client::tls::ca::{Ca, Leaf};
use client::{Client, ClientBuilder, ErrorKind};
use interop::block_on;
use interop::cluster::WAIT_TIMEOUT;
use interop::member::Member;
use interop::programs::oracle;
use tokio::time::timeout;

fn builder(endpoint: &str) -> ClientBuilder {
    Client::builder([endpoint]).dial_timeout(WAIT_TIMEOUT).call_timeout(WAIT_TIMEOUT)
}

/// Starts a member that has a certificate of `ca`, and requires one from clients. Returns its URL too.
fn start_with_tls(ca: &Ca, directory: &Path) -> Result<(Member, String)> {
    let mut member = Member::prepare(&oracle(), &[], directory)?;
    let url = format!("https://{}", member.authority());
    let (cert_file, key_file) = ca.issue(&Leaf::new("member", &["127.0.0.1"]))?.write(directory, "member")?;

    member.add_args(&["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    member.add_args(&["--cert-file", &cert_file, "--key-file", &key_file]);
    member.add_args(&["--client-cert-auth", "--trusted-ca-file", &ca.write(directory, "ca")?]);
    member.spawn()?;
    Ok((member, url))
}

#[test]
fn a_running_client_follows_certificates_that_are_renewed_on_disk() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let old_ca = Ca::new("old")?;
    let new_ca = Ca::new("new")?;
    let (_old_member, old_url) = start_with_tls(&old_ca, &directory.path().join("old"))?;
    let (_new_member, new_url) = start_with_tls(&new_ca, &directory.path().join("new"))?;

    let write_files = |ca: &Ca| {
        let pair = ca.issue(&Leaf::new("app", &[]))?.write(directory.path(), "app")?;
        anyhow::Ok((ca.write(directory.path(), "ca")?, pair))
    };
    let (ca_file, (cert_file, key_file)) = write_files(&old_ca)?;
    let from_files = builder(&old_url).ca_file(ca_file).identity_files(cert_file, &key_file);

    block_on(async {
        let client = from_files.clone().connect().await?;
        from_files.clone().ca_pem(old_ca.pem()).connect().await?;

        write_files(&new_ca)?;
        client.set_endpoints(std::slice::from_ref(&new_url));
        client.kv().put("key", "value").await?;

        // A renewal that is half done leaves the previous certificate in use, also for a new connection.
        std::fs::remove_file(&key_file)?;
        client.set_endpoints(&[old_url]);
        client.set_endpoints(&[new_url]);
        assert_eq!(client.kv().get("key").await?.count, 1);

        let error = from_files.connect().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(error.to_string().contains(&key_file), "{error}");
        Ok(())
    })
}

#[test]
fn the_leader_of_an_election_is_found_and_followed_without_a_session() -> Result<()> {
    let member = Member::start(&oracle(), &[])?;

    block_on(async {
        let client = builder(&member.client_url()).namespace("app/").connect().await?;
        assert_eq!(client.election_leader("job").await?, None);

        let (sender, mut proposals) = tokio::sync::mpsc::unbounded_channel();
        let observer = client.clone();
        tokio::spawn(async move { observer.observe_election("job", |kv| drop(sender.send(kv.value))).await });

        let session = Session::new(&client, 600).await?;
        let _similar_name = session.campaign("jobs", "other").await?;
        let mut election = client::internal::Election::new(&session, b"job");
        election.campaign("first".into()).await?;
        assert_eq!(timeout(WAIT_TIMEOUT, proposals.recv()).await?.context("no leader")?, "first");

        election.proclaim("second".into()).await?;
        assert_eq!(timeout(WAIT_TIMEOUT, proposals.recv()).await?.context("no change")?, "second");
        assert_eq!(client.election_leader(b"job").await?.context("no leader")?.value, "second");

        election.resign().await?;
        assert_eq!(client.election_leader("job").await?, None);
        Ok(())
    })
}
