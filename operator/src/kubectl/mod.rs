//! The `kubectl etcd` plugin.
//!
//! It reads and writes resources with kubectl's kubeconfig, context and namespace. Only `doctor` enters a member's pod,
//! through `kubectl exec`. `history` and `undo` start a pod of their own.

mod change;
mod diagnosis;
mod follow;
mod show;
mod undo;

use std::fmt::Debug;
use std::io::Write as _;

use cli::text::shell_word;
use cli::{CommandSpec, FlagSpec, Flags, Invocation, Kind};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::ListParams;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::DeserializeGuard;
use kube::{Api, Client, Config, Resource};
use serde::de::DeserializeOwned;

use crate::api::{EtcdCluster, EtcdMember, EtcdRestore};
use crate::run::explain;

/// The subcommands.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    Status,
    Members,
    Backup,
    Restore,
    Promote,
    Doctor,
    Restart,
    Version,
    History,
    Undo,
}

type Command = CommandSpec<Run>;

static GLOBAL: &[FlagSpec] = &[
    FlagSpec::new("namespace", Kind::Text, "namespace of the cluster (default: the context's namespace)")
        .short('n'),
    FlagSpec::new("context", Kind::Text, "kubeconfig context to use"),
    FlagSpec::path("kubeconfig", "kubeconfig file (default: the one that kubectl uses)"),
];

const YES: FlagSpec = FlagSpec::new("yes", Kind::Bool, "do not ask for confirmation");

/// All commands and flags.
pub static ROOT: Command = Command::group(
    "kubectl-etcd",
    "Inspects, backs up and restores etcd clusters that the retcd operator manages.",
    &[
        Command::command(
            "status",
            " [CLUSTER]",
            Run::Status,
            "Shows a cluster's conditions and the next step",
        )
        .at_most(1),
        Command::command("members", " [CLUSTER]", Run::Members, "Lists members").at_most(1),
        Command::command(
            "backup",
            " CLUSTER",
            Run::Backup,
            "Creates a named restore point (it copies no data)",
        )
        .exactly(1)
        .flags(&[
            FlagSpec::new(
                "name",
                Kind::Text,
                "name of the EtcdBackup (default: the cluster's name and the time)",
            ),
            FlagSpec::new("full", Kind::Bool, "upload a full backup instead of creating a restore point"),
            FlagSpec::new(
                "verify",
                Kind::Bool,
                "instead of creating a restore point, verify the archive by restoring it onto a temporary volume",
            ),
        ]),
        Command::command(
            "history",
            " CLUSTER --prefix PREFIX",
            Run::History,
            "Shows the changes to keys, and how to undo them",
        )
        .exactly(1)
        .persistent(undo::flags::SHARED)
        .flags(undo::flags::HISTORY)
        .moved_flags(undo::flags::REPLACED)
        .long(
            "Runs `etcdctl history` in a temporary pod, and exits with its exit code. It changes no key. The snapshot that it\n\
             saves is kept in the PVC CLUSTER-undo. You must be allowed to read the cluster's Secrets.",
        ),
        Command::command(
            "undo",
            " CLUSTER --prefix PREFIX",
            Run::Undo,
            "Brings back deleted keys, and keeps later writes",
        )
        .exactly(1)
        .persistent(undo::flags::SHARED)
        .flags(undo::flags::UNDO)
        .moved_flags(undo::flags::REPLACED)
        .long(
            "Runs `etcdctl undo` in a temporary pod, and exits with its exit code. It searches for deletions, shows a preview,\n\
             and asks before it writes. Run it before the history is compacted. A snapshot that may still be needed is kept in\n\
             the PVC CLUSTER-undo. You must be allowed to read the cluster's Secrets.\n\n\
             With --revisions and without --deletes-only, it reverses ALL changes to the selected keys in those revisions.",
        ),
        Command::command(
            "restore",
            " CLUSTER",
            Run::Restore,
            "Restores a cluster to an earlier point, discarding later writes",
        )
        .exactly(1)
        .flags(&[
            FlagSpec::new(
                "to-time",
                Kind::Text,
                "time to restore to: 10:42, '2026-12-20 10:42:07' or 2026-12-20T09:42:07Z",
            ),
            FlagSpec::new("to-revision", Kind::Uint, "last revision to restore"),
            FlagSpec::new("to-mark", Kind::Text, "name of the restore point to restore to"),
            FlagSpec::new("line", Kind::Uint, "timeline to restore from, if the archive has several; also available as --timeline"),
            FlagSpec::new("timeline", Kind::Uint, "alias of --line"),
            FlagSpec::new(
                "into",
                Kind::Text,
                "restore into a new cluster with this name, and leave the original unchanged",
            ),
            YES,
        ]),
        Command::command(
            "promote",
            " MEMBER",
            Run::Promote,
            "Restarts a cluster from one member's data, after a loss of quorum or to undo a restore",
        )
        .exactly(1)
        .flags(&[YES]),
        Command::command(
            "doctor",
            " CLUSTER",
            Run::Doctor,
            "Runs etcdctl doctor in a member's pod to diagnose problems",
        )
        .exactly(1),
        Command::command("restart", " CLUSTER", Run::Restart, "Starts a rolling restart of the members")
            .exactly(1)
            .flags(&[YES]),
        Command::command("version", "", Run::Version, "Prints the version of this plugin").exactly(0),
    ],
)
.persistent(GLOBAL);

/// The entry point of the binary.
pub fn main() {
    let invocation = crate::program::begin(&ROOT);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(run(&invocation)));
    if let Err(error) = done {
        crate::program::end(&error.downcast_ref().map_or_else(|| format!("{error:#}"), explain));
    }
}

/// The API client and the namespace.
struct Session {
    client: Client,
    namespace: String,
    /// The flags that make kubectl use the same kubeconfig, context and namespace.
    kubectl: Vec<String>,
}

impl Session {
    async fn open(flags: &Flags) -> anyhow::Result<Self> {
        let given = |name: &str| Some(flags.text(name)).filter(|text| !text.is_empty());
        let options = KubeConfigOptions { context: given("context"), ..KubeConfigOptions::default() };
        let mut config = match given("kubeconfig") {
            Some(file) => Config::from_custom_kubeconfig(Kubeconfig::read_from(file)?, &options).await?,
            None if options.context.is_some() => Config::from_kubeconfig(&options).await?,
            None => Config::infer().await?,
        };
        if let Some(namespace) = given("namespace") {
            config.default_namespace = namespace;
        }
        let namespace = config.default_namespace.clone();
        let passed = ["context", "kubeconfig"]
            .into_iter()
            .filter_map(|name| Some(format!("--{name}={}", given(name)?)));
        let kubectl = passed.chain([format!("--namespace={namespace}")]).collect();
        Ok(Self { client: Client::try_from(config)?, namespace, kubectl })
    }

    #[cfg(test)]
    fn of(server: &std::sync::Arc<crate::run::mock::Server>) -> Self {
        Self { client: server.client(), namespace: "shop".to_owned(), kubectl: Vec::new() }
    }

    /// Returns the flags that a suggested command needs, quoted for a shell.
    fn shell_flags(&self) -> String {
        Vec::from_iter(self.kubectl.iter().map(shell_word)).join(" ")
    }

    /// Returns the Lease of the operator that manages a cluster.
    async fn operator_lease(&self, cluster: &EtcdCluster) -> Result<Option<Lease>, kube::Error> {
        let noted = cluster.status.as_ref().and_then(|status| status.operator.as_deref()?.split_once('/'));
        let Some((namespace, name)) = noted else { return Ok(None) };
        Api::namespaced(self.client.clone(), namespace).get_opt(name).await
    }

    fn clusters(&self) -> Api<EtcdCluster> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    fn members(&self) -> Api<EtcdMember> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    fn restores(&self) -> Api<EtcdRestore> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Lists the readable objects of a kind, and warns of the others.
    async fn list<K>(&self, selected: &ListParams) -> Result<Vec<K>, kube::Error>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug,
    {
        let api: Api<DeserializeGuard<K>> = Api::namespaced(self.client.clone(), &self.namespace);
        let mut readable = Vec::new();

        for object in api.list(selected).await? {
            match object.0 {
                Ok(object) => readable.push(object),
                Err(invalid) => {
                    let name = invalid.metadata.name.unwrap_or_default();
                    eprintln!("cannot read the {} {name}: {}", K::kind(&()), invalid.error);
                }
            }
        }
        Ok(readable)
    }

    async fn cluster(&self, name: &str) -> anyhow::Result<EtcdCluster> {
        let clusters: Api<DeserializeGuard<EtcdCluster>> =
            Api::namespaced(self.client.clone(), &self.namespace);
        let Some(found) = clusters.get_opt(name).await? else {
            anyhow::bail!("there is no EtcdCluster {name} in namespace {}", self.namespace);
        };
        found.0.map_err(|invalid| anyhow::anyhow!("cannot read the EtcdCluster {name}: {invalid}"))
    }
}

async fn run(invocation: &Invocation<Run>) -> anyhow::Result<()> {
    if matches!(invocation.command().run, Some(Run::Version)) {
        return print(format_args!("{}\n", env!("CARGO_PKG_VERSION")));
    }
    let session = Session::open(&invocation.flags).await?;
    let name = invocation.arg_text(0);
    match invocation.command().run {
        Some(Run::Status) => show::status(&session, &name).await,
        Some(Run::Members) => show::members(&session, &name).await,
        Some(Run::Doctor) => show::doctor(&session, &name).await,
        Some(Run::Backup) => change::backup(&session, &name, &invocation.flags).await,
        Some(Run::Restore) => change::restore(&session, &name, &invocation.flags).await,
        Some(Run::Promote) => change::promote(&session, &name, &invocation.flags).await,
        Some(Run::Restart) => change::restart(&session, &name, &invocation.flags).await,
        Some(Run::History) => undo::run(&session, "history", &name, &invocation.flags).await,
        Some(Run::Undo) => undo::run(&session, "undo", &name, &invocation.flags).await,
        Some(Run::Version) | None => Ok(()),
    }
}

/// Writes to stdout. A reader that has stopped reading, such as `head`, is not an error.
fn print(text: impl std::fmt::Display) -> anyhow::Result<()> {
    match write!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}
