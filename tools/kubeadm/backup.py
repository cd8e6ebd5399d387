"""The continuous backup to MinIO."""

from harness.checks import replace, require

from .cluster import MANIFEST, Cluster
from .editing import add_entry, edit_configuration
from .machines import CACHE, SERVICES, Node, wait_until

SECTION = "Set up the backup"
CHANGE = "Change the manifest later"
CREDENTIALS = "/etc/kubernetes/pki/etcd/backup-credentials"

MINIO = f"http://{SERVICES}:9000"
ACCESS_KEY = "check-kubeadm"
SECRET_KEY = "check-kubeadm-secret"


def for_minio(example: str) -> str:
    return replace(example, {"region=eu-central-1": f"endpoint={MINIO}"})


def run_with_archive(cluster: Cluster, node: Node, script: str) -> str:
    return cluster.run(node, f"{for_minio(cluster.page.block(SECTION, 'archive='))}\n{script}")


def start_minio(cluster: Cluster) -> None:
    cluster.machines.serve(
        "minio",
        *(f"MINIO_ROOT_USER={ACCESS_KEY}", f"MINIO_ROOT_PASSWORD={SECRET_KEY}", f"HOME={cluster.machines.data}"),
        *("MINIO_UPDATE=off", "MINIO_BROWSER=off"),
        *(CACHE / "s3/minio", "server", "--address", MINIO.removeprefix("http://"), cluster.machines.data / "minio"),
    )

    create = f"curl -f -X PUT --aws-sigv4 aws:amz:us-east-1:s3 --user {ACCESS_KEY}:{SECRET_KEY} {MINIO}/example-backups"
    wait_until("MinIO creates the bucket", lambda: cluster.nodes[0].succeeds(create))


def write_credentials(cluster: Cluster, node: Node) -> None:
    keys = {"YOUR_ACCESS_KEY_ID": ACCESS_KEY, "YOUR_SECRET_ACCESS_KEY": SECRET_KEY}
    node.write(CREDENTIALS, replace(cluster.page.block(SECTION, "[default]"), keys) + "\n")


def check_backup(cluster: Cluster) -> None:
    for node in cluster.nodes:
        environment = node.query("tr '\\0' '\\n' < /proc/$(pidof etcd)/environ")
        require("ETCD_BACKUP_URL=" in environment, f"the member on {node.name} has no backup")

    run_with_archive(cluster, cluster.nodes[0], cluster.page.block(SECTION, "backup verify"))


def add_variables(cluster: Cluster, node: Node, variables: str) -> None:
    node.write("edited.yaml", add_entry(node.read(MANIFEST), variables, beside="image"))

    note = cluster.page.block(CHANGE, "pidof")
    wait = replace(cluster.page.block(CHANGE, "--expect"), {"NODE": node.name})
    cluster.run(node, f"{note}\ncp edited.yaml {MANIFEST}\n{wait}")


def set_up_backup(cluster: Cluster) -> None:
    start_minio(cluster)
    variables = for_minio(cluster.page.block(SECTION, "ETCD_BACKUP_URL"))

    with cluster.step("Set up the backup"):
        for node in cluster.nodes:
            write_credentials(cluster, node)
        for node in cluster.nodes:
            add_variables(cluster, node, variables)

        cluster.page.inline(SECTION, "etcd.local.extraEnvs")
        extra = replace(variables, {"env:": "extraEnvs:"})
        edit_configuration(cluster, lambda text: add_entry(text, extra, beside="dataDir"))
        check_backup(cluster)
