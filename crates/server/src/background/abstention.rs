//! Reports that a member stays out of elections because it has lost entries, until it has caught up. Meanwhile it finds out
//! whether the cluster has only two voters, which can elect no leader without this member.

use std::path::PathBuf;
use std::time::Duration;

use datadir::admission::LostEntries;
use futures_util::future::join_all;
use membership::Member;
use tokio::time::{Instant, sleep};
use types::MemberId;

use crate::log;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// How many answers in a row must list two voters. A starting etcd member lists earlier ones while it replays its WAL.
const STEADY_ANSWERS: usize = 6;

/// Returns once the record of the loss is deleted.
pub(crate) async fn watch(node: Node, lost: LostEntries, member_dir: PathBuf) {
    let allow_votes = async {
        if let Some(leader) = lost.leader {
            await_two_voters(&node, leader).await;
            log::info!("the leader that has shown the loss of entries is the only other voter, so this member votes for it",
                "leader-member-id" => leader);
            node.progress().health.only_other_voter.get_or_init(|| leader);
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = allow_votes => {}
        () = await_catch_up(&node, lost) => {}
    }

    log::info!("this member has caught up on the entries that it had lost, and votes again");
    let disk = node.parts().common.disk.clone();
    // This fails only if the member is stopping.
    let _ = tokio::task::spawn_blocking(move || LostEntries::forget(&*disk, &member_dir)).await;
}

async fn await_catch_up(node: &Node, lost: LostEntries) {
    let mut next_warning = Instant::now();
    // The database commits only entries that are durable in the WAL.
    while node.backend().stored_consistent_position().term <= lost.term {
        if Instant::now() >= next_warning {
            next_warning += WARNING_INTERVAL;
            lost.log();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns once `leader` itself lists only itself and this member as voters. Another member's list can be outdated.
async fn await_two_voters(node: &Node, leader: MemberId) {
    let mut callers = Vec::new();
    let mut steady_answers = 0;
    while steady_answers < STEADY_ANSWERS {
        sleep(POLL_INTERVAL).await;

        // A leader that the stored membership lacks keeps dialling this member, and names its URLs.
        let new_callers = node.parts().transport.take_unknown_callers();
        if !new_callers.is_empty() {
            callers = new_callers.concat();
        }
        let stored = node.shared().cluster().member(leader).map(|member| member.peer_urls.clone());
        let urls = stored.unwrap_or_else(|| callers.clone());

        let answers = urls.iter().map(|url| async move {
            let answer = node.parts().client.describe(url, node.request_timeout()).await;
            answer.is_ok_and(|answer| {
                answer.cluster.id == node.cluster_id()
                    && shows_two_voters(&answer.cluster.members, url, leader, node.id())
            })
        });
        if join_all(answers).await.contains(&true) {
            steady_answers += 1;
        } else {
            steady_answers = 0;
        }
    }
}

/// Returns whether `members`, which is the answer at `url`, comes from `leader`, and has no voters but it and `own`.
fn shows_two_voters(members: &[Member], url: &String, leader: MemberId, own: MemberId) -> bool {
    let voters: Vec<_> = members.iter().filter(|member| !member.is_learner).collect();
    voters.len() == 2
        && voters.iter().any(|voter| voter.id == own)
        && voters.iter().any(|voter| voter.id == leader && voter.peer_urls.contains(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_that_showed_the_loss_can_report_two_voters() {
        let url = |id: u64| format!("http://m{id}:2380");
        let check = |asked: u64, voters: &[u64], learners: &[u64]| {
            let member = |id: &u64| Member {
                is_learner: learners.contains(id),
                ..Member::new(MemberId(*id), vec![url(*id)])
            };
            let members: Vec<_> = voters.iter().chain(learners).map(member).collect();
            shows_two_voters(&members, &url(asked), MemberId(1), MemberId(2))
        };

        assert!(check(1, &[1, 2], &[]));
        assert!(check(1, &[1, 2], &[3]));
        assert!(!check(1, &[1, 2, 3], &[]));
        assert!(!check(1, &[1, 3], &[2]));
        assert!(!check(3, &[1, 2], &[3]));
        assert!(!check(3, &[2, 3], &[]));
    }
}
