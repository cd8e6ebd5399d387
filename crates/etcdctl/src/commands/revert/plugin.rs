//! `kubectl etcd history` and `kubectl etcd undo` run etcdctl in a temporary pod. Their user can neither run `etcdctl` nor
//! reach its files, so the suggested commands must name the plugin.

/// The plugin sets this to its own arguments, such as `demo --namespace=shop`, quoted for a shell.
const ARGUMENTS: &str = "RETCD_PLUGIN_ARGUMENTS";

pub fn is_caller() -> bool {
    std::env::var(ARGUMENTS).is_ok()
}

/// Returns what the user types to run the command `history` or `undo`.
pub fn command(name: &str) -> String {
    match std::env::var(ARGUMENTS) {
        Ok(arguments) => format!("kubectl etcd {name} {arguments}"),
        Err(_) => etcdutl::program::as_invoked(&format!("etcdctl {name}")),
    }
}
