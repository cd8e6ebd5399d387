//! Tests adding members to a cluster whose version has been lowered.

use anyhow::ensure;
use interop::cluster::{Cluster, WAIT_TIMEOUT, eventually, write_key};
use interop::ctl::Ctl;
use interop::http;
use interop::programs::{retcd_binary, subject_as};

/// No member could join during a downgrade, so a lost host could not be replaced.
#[test]
fn members_of_both_versions_join_during_a_downgrade() -> anyhow::Result<()> {
    let args = ["--max-learners=3", "--strict-reconfig-check=false"];
    let mut cluster = Cluster::start(&[&subject_as("3.7")], &args)?;
    let first = &cluster.members[0];
    write_key(first, "written-by", "3.7")?;

    let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: first.client_url() };
    eventually("the downgrade is enabled", || Ok(tool.run(&["downgrade", "enable", "3.6"])?.code == 0))?;
    eventually("the cluster version is lower", || {
        let versions = http::request(&first.authority(), "GET", "/version", &[], "")?.body;
        Ok(String::from_utf8(versions)?.contains(r#""etcdcluster":"3.6"#))
    })?;

    for version in ["3.6", "3.7"] {
        let number = cluster.join(&subject_as(version), &["--learner"], &args)?;
        let member = &mut cluster.members[number];
        let tool = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
        let has_key =
            || Ok(tool.run(&["get", "written-by", "--consistency=s"])?.stdout == "written-by\n3.7\n");
        eventually("the learner serves the key", has_key)?;

        member.kill()?;
        member.spawn()?;
        eventually("the restarted learner serves the key", has_key)?;
    }

    let number = cluster.join(&subject_as("3.5"), &["--learner"], &args)?;
    let too_old = &mut cluster.members[number];
    too_old.wait_end(WAIT_TIMEOUT)?;
    ensure!(
        too_old.log_tail().contains("incompatible with current running cluster"),
        "{}",
        too_old.log_tail()
    );
    Ok(())
}
