//! Tests that a member refuses to start if its initial cluster settings do not fit the cluster.

use anyhow::ensure;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ctl};
use interop::member::{Member, free_port};
use interop::programs::{subject, subject_as};

use crate::support::{ends_with, id_of, log_of};

/// Checks that a member with these arguments refuses to start and logs `text`.
fn refuses(args: &[&str], text: &str) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = Member::prepare(&subject(), &[], dir.path())?;
    let url = format!("http://{}", member.peer_authority());
    let args: Vec<String> = args.iter().map(|arg| arg.replace("OWN", &url)).collect();
    member.add_args(&args.iter().map(String::as_str).collect::<Vec<_>>());
    member.spawn()?;
    ends_with(&mut member, text)
}

#[test]
fn what_does_not_fit_is_named() -> anyhow::Result<()> {
    let unreachable_url = format!("http://127.0.0.1:{}", free_port()?);
    let with = |text: &str| text.replace("NOBODY", &unreachable_url);
    refuses(
        &["--name", "n7", "--initial-cluster", "m1=OWN"],
        "couldn't find local name \\\"n7\\\" in the initial cluster configuration",
    )?;
    refuses(&["--name", "a", "--initial-cluster", "a=OWN,b=OWN"], "has duplicate url")?;
    refuses(
        &["--name", "a", "--initial-cluster", &with("a=NOBODY,b=OWN")],
        "but missing from --initial-advertise-peer-urls=",
    )?;
    refuses(
        &["--name", "a", "--initial-cluster", &with("a=OWN,b=NOBODY"), "--initial-cluster-state=existing"],
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; to create a new cluster",
    )
}

#[test]
fn who_joins_has_to_know_the_members() -> anyhow::Result<()> {
    let newest = subject_as("3.7");
    let mut first = Cluster::start(&[&newest], &[])?;
    let join = |args: &[&str], text: &str| {
        let known = format!("{},", first.initial());
        let args: Vec<String> = args.iter().map(|arg| arg.replace("FIRST,", &known)).collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        refuses(&[&args[..], &["--initial-cluster-state=existing"]].concat(), text)
    };
    join(&["--name", "n1", "--initial-cluster", "FIRST,n1=OWN"], "member count is unequal")?;
    // `join` adds the member. An older release then tries to join in its place.
    let number = first.join(&newest, &[], &[])?;
    first.members[number].kill()?;
    // The new member may have been killed before it created its data directory.
    let _ = std::fs::remove_dir_all(first.members[number].data_dir());
    first.members[number].use_program(&subject_as("3.6"));
    first.members[number].spawn()?;
    ends_with(&mut first.members[number], "incompatible with current running cluster")
}

#[test]
fn a_member_without_its_data_does_not_start_as_new() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()], &[])?;
    let id = id_of(&cluster.members[2])?;
    cluster.members[2].stop()?;
    std::fs::remove_dir_all(cluster.members[2].data_dir())?;
    cluster.members[2].spawn()?;
    ends_with(&mut cluster.members[2], &format!("member {id} has already been bootstrapped"))?;

    // A different token gives the member a different cluster ID, so its peers reject it.
    cluster.members[2].add_args(&["--initial-cluster-token", "another"]);
    cluster.members[2].spawn()?;
    ends_with(&mut cluster.members[2], "cluster ID mismatch")?;
    let log = log_of(&cluster.members[2])?;
    ensure!(
        !log.rsplit("starting an etcd server").next().is_some_and(|last| last.contains("ready to serve"))
    );
    ctl(&cluster.members[0]).run(&["put", "the others", "go on"])?.success()?;
    Ok(())
}

#[test]
fn a_member_that_was_removed_while_away_learns_it() -> anyhow::Result<()> {
    learn_of_removal_from(&subject())
}

#[test]
fn a_member_that_was_removed_while_away_learns_it_from_etcd() -> anyhow::Result<()> {
    learn_of_removal_from(&interop::programs::oracle())
}

fn learn_of_removal_from(peer: &interop::programs::Program) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[peer, peer, &subject()], &[])?;
    let id = id_of(&cluster.members[2])?;
    cluster.members[2].stop()?;
    let first = ctl(&cluster.members[0]);
    first.change_membership(&["remove", &id])?;
    cluster.members[2].spawn()?;
    let ended = cluster.members[2].wait_end(WAIT_TIMEOUT)?;
    ensure!(ended.success(), "it ended with {ended}");
    for member in &cluster.members[..2] {
        ctl(member).run(&["put", "still", "here"])?.success()?;
    }
    Ok(())
}
