"""Restores all three nodes to a point in time."""

import math
import time

from harness.checks import replace, require

from .backup import check_backup, run_with_archive
from .cluster import COMPONENTS, Cluster, containers
from .machines import ROOT, Node, wait_until
from .page import Page
from .workload import CLOCK_TOLERANCE

SECTION = "Restore the control plane"
PROCEDURE_PAGE = ROOT / "docs/backup/restore.md"
PROCEDURE = "Restore a production cluster"


def start_pod(cluster: Cluster, node: Node, name: str) -> None:
    placement = f"""'{{"spec": {{"nodeName": "{node.name}", "terminationGracePeriodSeconds": 1}}}}'"""
    node.run(f"kubectl run {name} --image {cluster.retcd.image} --overrides {placement} --stdin --attach=false -- sh")
    wait_until(f"the pod {name} runs", lambda: containers(node, name))


def restore_command(cluster: Cluster, node: Node, point: int) -> str:
    values = {
        "sudo -E ": "",
        "s3://example-backups/prod": '"$archive"',
        "--identity backup-key.txt ": "",
        "2026-12-20T09:42:07Z": time.strftime("%FT%TZ", time.gmtime(point)),
    }
    members = ",".join(f"{each.name}=https://{each.address}:2380" for each in cluster.nodes)
    values["m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380"] = members
    values["--config-file /etc/etcd/etcd.conf.yml"] = (
        f"{cluster.page.inline(SECTION, '--data-dir /var/lib/etcd/restored')} "
        f"--name {node.name} --initial-advertise-peer-urls https://{node.address}:2380"
    )

    return replace(Page(PROCEDURE_PAGE).block(PROCEDURE, "backup restore"), values)


def follow_steps(cluster: Cluster, point: int) -> float:
    """Returns a time at which no member was running."""

    def on_all_nodes(word: str) -> None:
        for node in cluster.nodes:
            run_with_archive(cluster, node, cluster.page.block(SECTION, word))

    on_all_nodes("backup list")
    on_all_nodes("mkdir -p")
    wait_until(
        "the control plane stops",
        lambda: not any(containers(node, f"({'|'.join(COMPONENTS)})") for node in cluster.nodes),
    )
    stopped = time.time()

    on_all_nodes("grep -e")
    outputs = [run_with_archive(cluster, node, restore_command(cluster, node, point)) for node in cluster.nodes]
    last_lines = {output.splitlines()[-1] for output in outputs}
    require(len(last_lines) == 1, f"the nodes have restored different data: {last_lines}")

    for node in cluster.nodes:
        cluster.run(node, cluster.page.inline(SECTION, "etcdutl check --data-dir /var/lib/etcd/restored"))

    on_all_nodes("member.before-restore")
    on_all_nodes("mv /etc/kubernetes/stopped/etcd.yaml")

    health = f"{cluster.page.block('Prepare each node', 'ETCDCTL_ENDPOINTS')}\netcdctl endpoint health --cluster"
    wait_until("all members are healthy", lambda: all(node.succeeds(health) for node in cluster.nodes))
    on_all_nodes("endpoint health")
    return stopped


def restore(cluster: Cluster) -> None:
    node = cluster.nodes[2]
    start_pod(cluster, node, "earlier")
    earlier = containers(node, "earlier")

    point = math.ceil(time.time()) + CLOCK_TOLERANCE
    cluster.workload.wait_for_writes(after=point + 2 * CLOCK_TOLERANCE)
    start_pod(cluster, node, "later")

    with cluster.step("Restore to a point in time"):
        stopped = follow_steps(cluster, point)
        cluster.workload.wait_for_writes(after=stopped)
        cluster.workload.accept_restore(point, stopped)

    wait_until("the kubelet stops the pod that the restore has discarded", lambda: not containers(node, "later"))
    require(containers(node, "earlier") == earlier, "a pod from before the restore point has not kept running")
    check_backup(cluster)
