//! The background work for prefix quotas: counting the keys that existed before a rule was loaded, and writing to the
//! server log. Without rules, the task sleeps until the applier reports a change.

use std::sync::Arc;
use std::time::Duration;

use apply::prefix_quotas::{Ignored, Summary};
use prefix_quota::{MAX_RULES, Mode, label};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::log;
use crate::node::Node;

/// How often the task looks for writes that exceeded a rule.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two summaries for one rule.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs for as long as the member does.
pub(crate) async fn run(node: Node) {
    let (quotas, store) = (node.shared().prefix_quotas(), &node.parts().store);
    let changed = Arc::new(Notify::new());
    let notifier = changed.clone();
    quotas.on_change(move || notifier.notify_one());
    let (mut logged, mut next_summary) = (Ignored::default(), Instant::now());
    loop {
        let ignored = quotas.ignored();
        if ignored != logged {
            log_newly_ignored(&ignored, &logged);
            logged = ignored;
        }
        while quotas.count_step(store) {
            tokio::task::yield_now().await;
        }
        if Instant::now() >= next_summary {
            for summary in quotas.take_summaries() {
                log_summary(&summary);
                next_summary = Instant::now() + SUMMARY_INTERVAL;
            }
        }
        match quotas.has_rules() {
            true => timeout(CHECK_INTERVAL, changed.notified()).await.unwrap_or_default(),
            false => changed.notified().await,
        }
    }
}

fn log_newly_ignored(ignored: &Ignored, logged: &Ignored) {
    // Both lists are sorted by key.
    for (key, reason) in
        ignored.unreadable.iter().filter(|rule| logged.unreadable.binary_search(rule).is_err())
    {
        log::warn!(
            "ignoring an unreadable prefix quota rule",
            "key" => label(key),
            "error" => reason.clone()
        );
    }
    if ignored.excess > 0 && logged.excess == 0 {
        log::warn!(
            "ignoring the last prefix quota rules because there are too many; delete rules, or combine them with --each-child",
            "max-rules" => MAX_RULES as u64
        );
    }
}

fn log_summary(Summary { mode, count, last }: &Summary) {
    let (prefix, error) = (label(last.prefix()), last.to_string());
    match mode {
        Mode::Enforce => {
            log::warn!("prefix quota refused writes", "prefix" => prefix, "count" => *count, "last-error" => error);
        }
        Mode::Warn => {
            log::warn!("prefix quota exceeded in warn mode", "prefix" => prefix, "count" => *count, "last-error" => error);
        }
    }
}
