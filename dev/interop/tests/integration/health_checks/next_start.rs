//! A member whose next start would be refused is not safe to restart.

use interop::cluster::entry;
use interop::utl::Utl;

use super::*;

fn await_blocker(member: &Member, text: &str) -> anyhow::Result<()> {
    await_answer(
        || json(&member.client_url(), "member safe-to-stop n0 --allow-downtime"),
        |verdict| {
            verdict["blockers"][0]["code"] == "cannot-restart"
                && verdict["blockers"].to_string().contains(text)
        },
    )
}

fn await_safe(member: &Member, arguments: &str) -> anyhow::Result<()> {
    let command = format!("member safe-to-stop {arguments} --allow-downtime");
    await_answer(|| json(&member.client_url(), &command), |verdict| verdict["safe"] == true)
}

#[test]
fn a_restored_first_member_reports_an_old_member_for_as_long_as_it_runs() -> anyhow::Result<()> {
    for program in [subject(), oracle()] {
        let mut cluster = Cluster::start(&[&subject()], &[])?;
        cluster.join(&program, &[], &[])?;
        let [first, old] = &mut cluster.members[..] else { unreachable!() };
        old.wait_serving()?;

        let file = first.dir().join("backup.db");
        etcdctl(&first.client_url(), &format!("snapshot save {}", file.display()))?.success()?;
        old.stop()?;
        first.kill()?;
        first.empty()?;
        Utl { program: retcd_binary("etcdutl") }.restore(&file, first, "n0", &entry(0, first), &[])?;
        first.run()?;

        // An election would get the restored member quarantined instead.
        old.add_args(&["--election-timeout=50000", "--initial-election-tick-advance=false"]);
        old.spawn()?;
        await_blocker(first, "unknown-members")?;

        old.kill()?;
        await_safe(first, "n0")?;
    }
    Ok(())
}

#[test]
fn a_forgotten_force_flag_blocks_only_the_restart_of_its_member() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject()], &[])?;
    let forced = &mut cluster.members[0];
    forced.stop()?;
    forced.add_args(&["--force-new-cluster"]);
    forced.run()?;
    await_safe(forced, "n0")?;

    cluster.join(&subject(), &[], &[])?;
    let forced = &mut cluster.members[0];
    await_blocker(forced, "--force-new-cluster")?;
    await_safe(forced, "n1")?;
    await_safe(forced, "n0 --then=nothing")?;

    forced.stop()?;
    forced.add_args(&["--force-new-cluster=false"]);
    forced.run()?;
    await_safe(forced, "n0")
}
