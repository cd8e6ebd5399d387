//! Adapts a running member to the size of its key index, and to changes of its cgroup's limit.

mod index;

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use crate::log;
use crate::memory::{Shares, cgroup};
use crate::node::Node;
use index::IndexSize;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const UNLIMITED_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Runs for as long as the member does. `shares` are those that it started with.
pub(super) async fn run(node: Node, shares: Option<Shares>) {
    let parts = node.parts();
    let (Some(mut shares), Some(budget), Some(backlog)) = (shares, &parts.budget, &parts.inbox.backlog)
    else {
        return warn_of_a_new_limit().await;
    };

    let mut index = IndexSize::default();
    let mut tick = interval(CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let Ok(current) = tokio::task::spawn_blocking(move || shares.refreshed()).await else { return };
        if current != shares {
            shares = current;
            parts.bounds.set_limit(Shares::bounded_bytes(Some(shares)));
            backlog.resize(shares);
            node.metrics().memory_limit.set_count(shares.limit_bytes());
            log::warn!(
                "the memory limit has changed; requests follow it now, and the Raft log and write buffers after a restart",
                "memory-limit-bytes" => shares.limit_bytes()
            );
        }

        let Some(index_bytes) = index.update(&node, shares).await else { return };
        budget.set_capacity(shares.budget_bytes(index_bytes));
    }
}

async fn warn_of_a_new_limit() {
    let has_limit = async || matches!(tokio::task::spawn_blocking(cgroup::limit_bytes).await, Ok(Some(_)));
    // In this case, the member was started with `--memory-limit=off`.
    if has_limit().await {
        return;
    }

    while !has_limit().await {
        tokio::time::sleep(UNLIMITED_CHECK_INTERVAL).await;
    }
    log::warn!("the cgroup now has a memory limit; restart the member to size its buffers for it");
}
