//! Warns while a member runs that its next start would be refused.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use datadir::admission::{self, Directory, State};
use tokio::time::sleep;

use crate::config::Config;
use crate::log;
use crate::node::Node;
use crate::node::report::has_other_voters;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs for the life of the member.
pub(crate) async fn watch(node: Node, config: Config) {
    tokio::join!(warn_of_force_flag(&node, &config), watch_callers(&node, &config));
}

async fn warn_of_force_flag(node: &Node, config: &Config) {
    if !config.force_new_cluster {
        return;
    }

    while !has_other_voters(node) {
        sleep(CHECK_INTERVAL).await;
    }
    log::warn!(
        "this member was started with --force-new-cluster, and now has other voters. Make sure that the flag is removed, \
         or the next start will be refused or will remove those members"
    );
}

async fn watch_callers(node: &Node, config: &Config) {
    let mut was_predicted = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let prediction = predict_refusal(node, config).await;

        // One prediction is not enough, because a learner can apply its promotion before this member does.
        let confirmed = prediction.as_ref().filter(|_| was_predicted);
        was_predicted = prediction.is_some();

        let was_reported = node.parts().has_unknown_members.swap(confirmed.is_some(), Relaxed);
        if let Some(reason) = confirmed.filter(|_| !was_reported) {
            log::warn!("the next start of this member would be refused", "reason" => reason);
        }
    }
}

/// Asks the members that would dial this one while it starts.
async fn predict_refusal(node: &Node, config: &Config) -> Option<String> {
    let settings = Directory {
        path: config.data_dir.clone(),
        request_timeout: config.request_timeout(),
        ..Directory::default()
    };
    let directory = settings.with_cluster(State::Continued, node.id(), &node.shared().cluster());

    let transport = &node.parts().transport;
    let connected = directory.members.iter().filter(|member| transport.active_since(member.id).is_some());
    let mut callers = transport.take_unknown_callers();
    callers.extend(connected.map(|member| member.peer_urls.clone()));

    admission::predict_refusal(&directory, &node.parts().client, callers).await
}
