//! Quarantines a member while its data differ from a quorum's. [`super::consistency`] makes the comparisons.
//!
//! No comparison shows which side is wanted, so nothing is replaced. The member stays out of Raft until it has preserved
//! its database ([`outvoted`]), and then votes and replicates again.

use std::path::Path;
use std::time::Duration;

use datadir::admission::REPLACE;
use datadir::repair::{kept, outvoted};
use env::Disk;
use futures_util::future::join_all;
use tokio::time::sleep;
use types::MemberId;

use super::health::MIN_FREE_BYTES;
use crate::log;
use crate::node::Node;

/// The pause between two attempts to preserve the database.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A quorum of voters that agree with each other, and not with this member.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opposition {
    pub voters: Vec<MemberId>,
    pub revision: i64,
}

/// Quarantines the member, and returns once its database is preserved.
pub(super) async fn convict(node: &Node, opposition: &Opposition) {
    node.progress().health.set_outvoted(opposition.voters.clone(), node.backend());
    preserve(node, Some(opposition)).await;
    explain(node, opposition).await;
}

/// Returns once the database is preserved, or at once if the member is not outvoted.
pub(super) async fn preserve(node: &Node, opposition: Option<&Opposition>) {
    let health = &node.progress().health;
    while let Some(quorum) = health.outvoted_by() {
        let backend = node.backend().clone();
        let preserved = with_files(node, move |disk, member_dir| {
            outvoted::record(disk, member_dir, quorum).map_err(|error| error.to_string())?;
            if !outvoted::is_unpreserved(disk, member_dir) {
                return Ok(());
            }

            let needed = backend.size_bytes() + MIN_FREE_BYTES;
            if !kept::ensure_free_space(member_dir, needed) {
                return Err(format!("the copy needs {} of free disk space", gotext::size(needed)));
            }
            outvoted::preserve(disk, member_dir, &backend).map_err(|error| error.to_string())
        });
        let Err(error) = preserved.await else { return health.unfreeze() };

        log::error!(
            "this member's data differ from those of a quorum, and it cannot preserve a copy of its database. It takes no \
             part in Raft, so that nothing overwrites its data. Free disk space, and it continues. Or stop it, and copy \
             its data directory elsewhere before you replace it",
            "reason-code" => "outvoted", "error" => error, "sides" => &sides(node, opposition).await);
        sleep(RETRY_INTERVAL).await;
    }
}

/// Logs what each side holds, and how to keep it.
pub(super) async fn explain(node: &Node, opposition: &Opposition) {
    let Some(preserved) = node.progress().health.member_dir().map(outvoted::path) else { return };
    let message = format!(
        "this member's data differ from those of a quorum, and either side may be the wanted one. Its database is preserved. \
         First copy {} elsewhere, and run etcdctl snapshot save on a member of the quorum. To keep the quorum's data, replace \
         this member: {REPLACE}. To keep this member's data, which discards the quorum's and all writes since the \
         quarantine: stop all members, and restore each from that copy with etcdutl snapshot restore and a new \
         --initial-cluster-token",
        preserved.display()
    );
    log::error!(&message, "reason-code" => "outvoted", "sides" => &sides(node, Some(opposition)).await);
}

/// Ends the quarantine. If its record cannot be deleted, the next comparison tries again.
pub(super) async fn acquit(node: &Node) {
    match with_files(node, |disk, dir| outvoted::forget(disk, dir).map_err(|error| error.to_string())).await {
        Ok(()) => {
            node.progress().health.clear_outvoted(node.backend());
            log::warn!(
                "this member's data agree with those of a quorum again. Its earlier data remain in member/outvoted.db until \
                 you delete that file"
            );
        }
        Err(error) => log::error!("failed to end the quarantine", "error" => error),
    }
}

/// Describes the data of this member and of the quorum.
async fn sides(node: &Node, opposition: Option<&Opposition>) -> Vec<String> {
    let store = &node.parts().store;
    let own = format!("this member: revision {}, {} keys", store.current_revision(), store.live_keys());
    let Some(Opposition { voters, revision }) = opposition else { return vec![own] };

    let cluster = node.shared().cluster();
    let members = voters.iter().filter_map(|id| cluster.member(*id));
    let names: Vec<&str> = members.clone().map(|member| member.attributes.name.as_str()).collect();
    let urls = members.filter_map(|member| member.peer_urls.first());
    let answers = join_all(urls.map(|url| node.parts().client.describe(url, node.request_timeout()))).await;

    let keys = match answers.into_iter().flatten().find_map(|answer| answer.key_count) {
        Some(count) => format!("{count} keys"),
        None => {
            "keys not reported; count them with etcdctl get '' --prefix --count-only -w fields".to_owned()
        }
    };
    vec![own, format!("the quorum ({}): revision {revision}, {keys}", names.join(", "))]
}

/// Calls `work` with the member's directory, on a thread that may block.
async fn with_files(
    node: &Node,
    work: impl FnOnce(&dyn Disk, &Path) -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    let disk = node.parts().common.disk.clone();
    let member_dir = node.progress().health.member_dir().ok_or("--self-repair is off")?.to_owned();
    tokio::task::spawn_blocking(move || work(&*disk, &member_dir)).await.map_err(|error| error.to_string())?
}
