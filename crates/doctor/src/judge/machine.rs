//! Builds the commands to run on a member's machine: to read its log, to stop or start it, and to check its files.

use cli::text::shell_word;

use super::reach::{host, port};
use crate::observed::{Endpoint, Observed, ServiceManager};

const JOURNAL: &str = "journalctl -u etcd -n 50";
const POD_LOG: &str = "tail -n 50 /var/log/containers/etcd-*.log";
const FILES: &str = "etcdutl doctor --data-dir DIR";

/// Returns the service manager (systemd or the kubelet) that probably runs the member at `endpoint`. If one was
/// detected on this machine, it is assumed for all members. Otherwise systemd is assumed for remote members, and the
/// result is `None` for local ones.
fn service_manager(observed: &Observed, endpoint: &Endpoint) -> Option<ServiceManager> {
    observed.keeper.or((!endpoint.is_here).then_some(ServiceManager::Systemd))
}

/// Joins commands. For a remote member, each command gets a comment that says where to run it.
fn there(observed: &Observed, endpoint: &Endpoint, commands: &[&str]) -> String {
    let comment = match endpoint.is_here {
        true => String::new(),
        false => format!(" # on the machine of {}", observed.who(endpoint)),
    };
    let lines: Vec<_> = commands.iter().map(|command| format!("{command}{comment}")).collect();
    lines.join("\n")
}

/// Returns the command that shows which process listens on the endpoint's port, with `what` as its comment.
fn process(endpoint: &Endpoint, what: &str) -> String {
    format!("ss -ltnp 'sport = :{}' # {what}", port(&endpoint.url))
}

/// Returns the command that shows the log of a running member.
pub fn log(observed: &Observed, endpoint: &Endpoint) -> String {
    match service_manager(observed, endpoint) {
        Some(ServiceManager::Systemd) => there(observed, endpoint, &[JOURNAL]),
        Some(ServiceManager::Kubelet) => there(observed, endpoint, &[POD_LOG]),
        None => {
            process(endpoint, "shows the process that listens on the port; then read the log of this process")
        }
    }
}

/// Returns the command that stops a member.
pub fn stop(observed: &Observed, endpoint: &Endpoint) -> String {
    match service_manager(observed, endpoint) {
        Some(ServiceManager::Systemd) => there(observed, endpoint, &["systemctl stop etcd"]),
        Some(ServiceManager::Kubelet) => {
            there(observed, endpoint, &["mv /etc/kubernetes/manifests/etcd.yaml /root/etcd.yaml"])
        }
        None => process(endpoint, "shows the process that listens on the port; then stop this process"),
    }
}

/// Returns the commands for a member that accepts connections but does not respond.
pub fn unresponsive(observed: &Observed, endpoint: &Endpoint) -> String {
    let is_member = observed.who(endpoint) != endpoint.url;
    match service_manager(observed, endpoint).filter(|_| is_member) {
        Some(ServiceManager::Systemd) => {
            let restart = "systemctl restart etcd # only if the log shows that the member hangs";
            format!("{}\n{restart}", there(observed, endpoint, &[JOURNAL]))
        }
        // Suggest only reading the log. No restart command is needed, because the kubelet restarts a hung container
        // automatically.
        Some(ServiceManager::Kubelet) => there(observed, endpoint, &[POD_LOG]),
        None => process(endpoint, "if this is etcd, read its log; restart it only if it hangs"),
    }
}

/// Returns the commands for an endpoint that accepts no connections: the host name is wrong, the machine is down, or
/// the member has exited.
pub fn revive(observed: &Observed, endpoint: &Endpoint) -> String {
    let host = shell_word(host(&endpoint.url));
    if endpoint.addresses.known().is_none_or(Vec::is_empty) {
        return format!("getent hosts {host}");
    }
    let steps = match service_manager(observed, endpoint) {
        Some(ServiceManager::Systemd) => there(observed, endpoint, &[JOURNAL, "systemctl start etcd", FILES]),
        Some(ServiceManager::Kubelet) => there(observed, endpoint, &[POD_LOG, FILES]),
        None => format!("{FILES} # if its files are intact, start it again and read its log"),
    };
    match endpoint.is_here || endpoint.reason().contains("refused") {
        true => steps,
        false => format!("ping -c 3 {host} # check that the machine is up and reachable\n{steps}"),
    }
}

/// Returns the commands that replace a member whose data differ. Its files are kept, because they may be the only copy of
/// the wanted data.
pub fn replace(observed: &Observed, id: u64) -> String {
    let endpoint = observed.endpoints.iter().find(|endpoint| endpoint.member_id == id);
    let stop = endpoint.map(|endpoint| stop(observed, endpoint) + "\n").unwrap_or_default();
    format!(
        "etcdctl doctor --explain data-differ # the quorum may be the wrong side; continue only to keep its data\n\
         {stop}mv DIR DIR.old # keep the data directory of {}, and its --wal-dir if it has one\n\
         etcdctl member replace {id:x} # prints how to start it again with a new data directory",
        observed.name(id)
    )
}
