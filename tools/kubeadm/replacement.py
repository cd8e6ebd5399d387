"""Resets a node and joins it again, once while it is healthy and once after it has failed."""

from harness.checks import replace, require

from .backup import check_backup, write_credentials
from .cluster import Cluster
from .install import join_command
from .machines import Node, wait_until

SECTION = "Replace a failed node"


def member_ids(cluster: Cluster, asked: Node) -> dict[str, str]:
    rows = cluster.run(asked, cluster.page.inline(SECTION, "etcdctl member list")).splitlines()
    return {name: member for member, _, name, *_ in (row.split(", ") for row in rows)}


def reset_and_join(cluster: Cluster, node: Node, healthy: Node) -> None:
    node.run(f"{cluster.page.inline(SECTION, 'kubeadm reset')} --force")
    healthy.run(replace(cluster.page.inline(SECTION, "kubectl delete node NODE"), {"NODE": node.name}))

    node.run(cluster.page.inline(SECTION, "mkdir -p /etc/kubernetes/pki/etcd"))
    write_credentials(cluster, node)

    cluster.page.inline(SECTION, "kubeadm join --control-plane")
    node.run(join_command(healthy))


def check_replacement(cluster: Cluster, node: Node, before: dict[str, str]) -> None:
    after = member_ids(cluster, node)
    changed = {name for name, _ in before.items() ^ after.items()}
    require(changed == {node.name}, f"the members were {before}, and are {after}")

    cluster.require_image(cluster.retcd.image)
    check_backup(cluster)


def rejoin(cluster: Cluster) -> None:
    healthy, _, node = cluster.nodes
    before = member_ids(cluster, healthy)

    with cluster.step("Reset a node, and join it again"):
        reset_and_join(cluster, node, healthy)
    check_replacement(cluster, node, before)


def replace_failed_node(cluster: Cluster) -> None:
    # The first node is the hard case, because its manifest describes a cluster with one member.
    node, healthy, _ = cluster.nodes
    before = member_ids(cluster, healthy)

    with cluster.step("Power off a node, and replace it"):
        cluster.machines.control("power-off", str(node.number))
        cluster.wait_until_serving([healthy])
        removal = replace(cluster.page.block(SECTION, "member remove"), {"NODE": node.name, "ID": before[node.name]})
        check = f"{cluster.page.block('Prepare each node', 'ETCDCTL_ENDPOINTS')}\n{removal.partition('&&')[0]}"
        wait_until("the other members notice the failure", lambda: healthy.succeeds(check))
        cluster.run(healthy, removal)

        cluster.machines.control("power-on", str(node.number))
        reset_and_join(cluster, node, healthy)
    check_replacement(cluster, node, before)
