//! `member safe-to-stop`: says whether the cluster can do without a member now.

use cli::text::printable_json;
use cli::{FlagSpec, Kind};
use doctor::gather::probe;
use doctor::state::{Action, Cluster, Member, Obstacle, Risks};

use super::safety::{self, Check};
use crate::failure::Failure;
use crate::print::say;
use crate::session::Session;

pub static FLAGS: &[FlagSpec] = &[
    safety::WAIT,
    safety::WAIT_TIMEOUT,
    FlagSpec::new(
        "then",
        Kind::Text,
        "what follows the stop: restart, replace (its data are discarded) or nothing",
    )
    .default("restart")
    .choices(&["restart", "replace", "nothing"]),
    safety::ALLOW_DOWNTIME,
    safety::ALLOW_UNKNOWN,
    crate::whole_cluster::FLAG,
];

pub async fn safe_to_stop(session: &mut Session) -> Result<(), Failure> {
    let name = session.invocation.arg_text(0);
    let check = Check::new(session, "member safe-to-stop")?;
    let action = match session.flags().text("then").as_str() {
        "restart" => Action::Restart,
        "replace" => Action::Replace,
        "nothing" => Action::Stop,
        other => {
            return Err(Failure::arguments(format!(
                "--then must be restart, replace or nothing, not {other:?}"
            )));
        }
    };

    let examine = async || {
        let observed = probe(&check.access).await;
        (obstacles(&observed.cluster(), &name, action, &check.risks), observed)
    };
    let (blockers, observed) = check.repeat(examine, |(blockers, _)| Obstacle::awaited(blockers)).await;
    let is_safe = blockers.is_empty();

    let cluster = observed.cluster();
    let unchecked = match named(&cluster, &name)[..] {
        [member] if action == Action::Restart => observed.unchecked_tls(member.id),
        _ => Vec::new(),
    };

    if check.is_json {
        let verdict = serde_json::json!({
            "safe": is_safe,
            "cluster_writes": cluster.writes(),
            "states": cluster.summaries(),
            "blockers": blockers,
            "unchecked": unchecked,
        });
        say(printable_json(verdict.to_string()));
    } else {
        say(cluster.writes().text);
        blockers.iter().for_each(|blocker| say(format!("Blocker: {}", blocker.text)));
        unchecked.iter().for_each(|text| say(format!("Not checked: {text}")));
        say(format!("It is {} to stop {}.", if is_safe { "safe" } else { "NOT safe" }, name.escape_debug()));
    }
    check.settings.name_unasked(&observed.unasked_names());
    safety::exit_status(is_safe, cluster.members.len())
}

fn obstacles(cluster: &Cluster, name: &str, action: Action, risks: &Risks) -> Vec<Obstacle> {
    if cluster.members.is_empty() {
        return cluster.identity_obstacles(risks);
    }

    let text = match named(cluster, name)[..] {
        [member] => return cluster.obstacles(member.id, action, risks),
        [] => format!("no member is called {name:?}: see `etcdctl member list`"),
        _ => format!("several members are called {name:?}: give the ID, which `etcdctl member list` shows"),
    };
    vec![Obstacle::permanent("no-such-member", text)]
}

/// Returns the members with this name or ID.
fn named<'a>(cluster: &'a Cluster, name: &str) -> Vec<&'a Member> {
    cluster
        .members
        .iter()
        .filter(|member| member.name == name || format!("{:x}", member.id) == name)
        .collect()
}
