"""Deletes a namespace with running pods and a volume, and undoes that as docs/backup/undo.md says."""

import json
import re
from pathlib import Path

from harness.checks import replace, require

from .cluster import Cluster, containers
from .machines import ROOT, Node, wait_until
from .page import Page

KUBECTL = "kubectl --namespace shop"
VOLUME = "/var/tmp/shop"


def deploy(cluster: Cluster, node: Node) -> None:
    objects = Path(__file__).with_name("shop.yaml").read_text()
    node.write("shop.yaml", replace(objects, {"IMAGE": cluster.retcd.image, "NODE": node.name, "VOLUME": VOLUME}))
    node.run("kubectl apply --filename shop.yaml")
    wait_for_shop(node)


def wait_for_shop(node: Node) -> None:
    # An undo brings back the status from before the deletion, so ask the container runtime first.
    wait_until("the pods run", lambda: len(containers(node, "web")) == 2)
    node.run(f"{KUBECTL} rollout status --timeout 5m deployment/web")
    node.run("kubectl wait --timeout 5m --for 'jsonpath={.status.phase}=Bound' persistentvolume/shop")


def identities(node: Node) -> dict[str, str]:
    kinds = "deployments,replicasets,services,secrets,configmaps,serviceaccounts,persistentvolumeclaims"
    items = json.loads(node.query(f"{KUBECTL} get {kinds} --output json"))["items"]
    items.append(json.loads(node.query("kubectl get namespace shop --output json")))

    require(not any("deletionTimestamp" in item["metadata"] for item in items), "an object is being deleted")
    return {f"{item['kind']}/{item['metadata']['name']}": item["metadata"]["uid"] for item in items}


def as_root(example: str) -> str:
    """The nodes have no sudo. Like it, their shells start without the settings of the kubeadm page."""
    return replace(example, {"sudo ": ""})


def undo(cluster: Cluster, node: Node) -> None:
    page = Page(ROOT / "docs/backup/undo.md")
    path = "PATH=/opt/retcd:$PATH"
    search = as_root(page.block("Undo a deletion or a bad write", "--cacert"))

    found = node.run(f"{search} --dry-run", settings=path)
    commands = re.findall(r"^ +(\S*etcdctl .*undo .*)$", found, re.MULTILINE)
    require(commands, f"the search has printed no command:\n{found}")

    stop, listing = as_root(page.block("Kubernetes", "crictl ps")).splitlines()
    for each in cluster.nodes:
        each.run(stop)
    wait_until(
        "the controllers stop", lambda: all(len(each.query(listing).splitlines()) == 1 for each in cluster.nodes)
    )

    node.run(f"{commands[0]} {page.inline('Kubernetes', '--controllers-stopped --yes')}", settings=path)
    for each in cluster.nodes:
        each.run(as_root(page.block("Kubernetes", "mv /etc/kubernetes/kube-controller-manager.yaml")))


def undo_deletion(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    deploy(cluster, node)
    node.run(f"{KUBECTL} exec deployment/web -- sh -c 'echo paid > /data/order'")
    before = identities(node)

    with cluster.step("Delete a namespace, and undo that"):
        node.run("kubectl delete namespace shop")
        wait_until("the pods stop", lambda: not containers(node, "web"))
        undo(cluster, node)
        wait_for_shop(node)

    after = identities(node)
    require(after == before, f"the objects were {before}, and are {after}")
    order = node.run(f"{KUBECTL} exec deployment/web -- sh -c 'read order < /data/order; echo $order'")
    require(order == "paid\n", f"the volume holds {order!r}")

    stored = cluster.run(node, replace(cluster.page.block("Inspect Kubernetes objects", "--kube"), {"default": "shop"}))
    require(before["Deployment/web"] in stored, "`etcdctl get --kube` does not show the Deployment")
