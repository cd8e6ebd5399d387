//! Tests the first election of a new cluster.

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, status};
use interop::programs::subject;

const TICK_ADVANCE: &str = "starting initial election tick advance";
const FIRST_CAMPAIGN: &str = "starting the first election";

#[test]
fn the_member_with_the_lowest_id_starts_the_first_election() -> anyhow::Result<()> {
    // The timers are too slow to start an election first.
    let cluster =
        Cluster::start(&[&subject(); 3], &["--heartbeat-interval=2000", "--election-timeout=50000"])?;
    let leader = status(&cluster.members[0])?.leader;

    for member in &cluster.members {
        let id = status(member)?.header.context("the status has no header")?.member_id;
        ensure!(leader <= id, "{leader:x} leads instead of {id:x}");

        let log = std::fs::read_to_string(member.log_file())?;
        ensure!(log.contains(TICK_ADVANCE), "{}", member.log_tail());
        ensure!(log.contains(FIRST_CAMPAIGN) == (id == leader), "{}", member.log_tail());
    }
    Ok(())
}
