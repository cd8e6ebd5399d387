"""The migration to retcd, and the rollback."""

import re

from harness.checks import replace, require

from .cluster import MANIFEST, Cluster, etcd_image
from .editing import edit_configuration, remove_entry, set_entry
from .machines import ROOT, Node
from .page import Page

CHECK = "Check before you switch"
SWITCH = "Switch each control-plane node"
ROLLBACK = "Roll back to etcd"


def next_node(cluster: Cluster, status: str) -> Node:
    named = re.search(r"^Next: .*?(node\d)", status, re.MULTILINE)
    require(named, f"no node is named as the next:\n{status}")
    return next(node for node in cluster.nodes if named and node.name == named[1])


def prepare(cluster: Cluster) -> None:
    release = cluster.machines.data / "release"
    cluster.retcd.write_release(release)

    for node in cluster.nodes:
        node.run(f"install -D -t /opt/retcd {release}/bin/*")
        node.run(
            cluster.for_variant(cluster.page.block("Choose the image", "images import")),
            settings=f"RELEASES=file://{release} VERSION={cluster.retcd.version}",
        )
    cluster.run(cluster.nodes[0], "etcdctl snapshot save backup.db")


def check(cluster: Cluster) -> Node:
    """Returns the node to switch first."""
    for node in cluster.nodes:
        cluster.run(node, cluster.page.block(CHECK, "preflight"))

    follower = next_node(cluster, cluster.run(cluster.nodes[0], "etcdctl migration status"))
    trial = replace(cluster.page.block(CHECK, "trial"), {"--for 15m": "--for 15s"})
    return next_node(cluster, cluster.run(follower, trial))


def wait_for_switch(cluster: Cluster, node: Node) -> str:
    return cluster.run(node, replace(cluster.page.block(SWITCH, "--expect"), {"NODE": node.name}))


def switch(cluster: Cluster, node: Node) -> str:
    cluster.run(node, cluster.page.block(SWITCH, "cp "))
    node.write(MANIFEST, set_entry(node.read(MANIFEST), cluster.for_variant(cluster.page.block(SWITCH, "image:"))))
    return wait_for_switch(cluster, node)


def rollback_command(command: str) -> str:
    """The kubeadm page leaves these commands to the general procedure."""
    return Page(ROOT / "docs/recover/back-to-etcd.md").inline("Roll back one member at a time", command)


def rollback_status(cluster: Cluster) -> str:
    return cluster.run(cluster.nodes[0], rollback_command("etcdctl migration status --rollback"))


def wait_for_rollback(cluster: Cluster, node: Node) -> str:
    command = rollback_command("etcdctl migration status --rollback --wait --expect NAME")
    return cluster.run(node, replace(command, {"NAME": node.name}))


def migrate(cluster: Cluster) -> None:
    prepare(cluster)
    with cluster.step("Preflight and trial"):
        first = check(cluster)

    # The saved manifest is valid only until the upgrade, so this form of the rollback runs here.
    with cluster.step("Switch one node, and roll it back"):
        switch(cluster, first)
        node = next_node(cluster, rollback_status(cluster))
        cluster.run(node, cluster.page.block(ROLLBACK, "cp "))
        wait_for_rollback(cluster, node)
    cluster.require_image(cluster.installed.image("etcd"))

    with cluster.step("Migrate to retcd"):
        status = cluster.run(first, "etcdctl migration status")
        for _ in cluster.nodes:
            status = switch(cluster, next_node(cluster, status))

        entry = cluster.for_variant(cluster.page.block("Update kubeadm's configuration", "imageTag"))
        edit_configuration(cluster, lambda text: set_entry(text, entry))
    cluster.require_image(cluster.retcd.image)


def roll_back(cluster: Cluster) -> None:
    image = cluster.installed.image("etcd")

    with cluster.step("Roll back to etcd"):
        status = rollback_status(cluster)
        for _ in cluster.nodes:
            require(f"etcd {cluster.installed.etcd}" in status, f"another etcd version is named:\n{status}")
            node = next_node(cluster, status)
            require(etcd_image(node) != image, f"{node.name} is named, but already runs etcd")

            node.write(MANIFEST, remove_entry(set_entry(node.read(MANIFEST), f"image: {image}"), "env"))
            status = wait_for_rollback(cluster, node)

        edit_configuration(cluster, lambda text: set_entry(text, "etcd:\n  local:\n    dataDir: /var/lib/etcd"))
    cluster.require_image(image)
