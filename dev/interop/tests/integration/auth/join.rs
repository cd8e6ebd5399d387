//! A member with `--join` has no login, so it must say how root can add it.

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, WAIT_TIMEOUT, ctl, eventually};
use interop::member::Member;
use interop::programs::{oracle, subject};

#[test]
fn the_advice_of_a_refused_join_adds_the_member() -> anyhow::Result<()> {
    for program in [subject(), oracle()] {
        let cluster = Cluster::start(&[&program], &["--bcrypt-cost=4"])?;
        let first = &cluster.members[0];
        let as_root = |args: &[&str]| ctl(first).run(&[&["--user=root:secret"], args].concat())?.success();
        for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
            ctl(first).run(&command.split(' ').collect::<Vec<_>>())?.success()?;
        }

        let mut newcomer = Member::prepare(&subject(), &["--name=n1"], &cluster.place(1))?;
        newcomer.discover();
        newcomer.set_variables(&[("ETCD_JOIN", &first.client_url())]);
        newcomer.spawn()?;
        ensure!(!newcomer.wait_end(WAIT_TIMEOUT)?.success());

        let log = std::fs::read_to_string(newcomer.log_file())?;
        let (_, advice) =
            log.split_once("etcdctl --endpoints=CLIENT-URL --user root ").context(log.clone())?;
        let command: Vec<_> = advice.split(['"', '\n']).next().unwrap_or_default().split(' ').collect();
        let printed = as_root(&command)?;

        let settings = printed.lines().filter_map(|line| line.split_once('='));
        let settings = settings.filter(|(name, _)| name.starts_with("ETCD_INITIAL_CLUSTER"));
        newcomer.set_variables(
            &settings.map(|(name, value)| (name, value.trim_matches('"'))).collect::<Vec<_>>(),
        );
        newcomer.spawn()?;
        eventually("the member has joined", || Ok(as_root(&["member", "list"])?.contains("started, n1")))?;

        // Upstream's etcdctl takes only the ID, which is the second word of "Member ID added".
        let id = printed.split_whitespace().nth(1).context("no member was added")?;
        eventually("the member is promoted", || Ok(as_root(&["member", "promote", id]).is_ok()))?;
        ensure!(as_root(&["member", "list"])?.lines().all(|member| member.ends_with("false")));
    }
    Ok(())
}
