"""`kubeadm upgrade` and `kubeadm certs renew`."""

import json

from harness.checks import require

from .backup import check_backup
from .cluster import COMPONENTS, Cluster, containers
from .install import install_binaries, load_images
from .machines import Node, wait_until
from .software import CONTROL_PLANE

UPGRADE = "Upgrade Kubernetes"
RENEW = "Renew certificates"

# kubeadm makes these checks even if its configuration disables CoreDNS.
WITHOUT_COREDNS = "--ignore-preflight-errors CoreDNSUnsupportedPlugins,CoreDNSMigration"


def served_serials(node: Node) -> list[str]:
    """The serial numbers of the certificates on the client port and the peer port."""
    pki = "/etc/kubernetes/pki/etcd"
    connect = f"openssl s_client -cert {pki}/peer.crt -key {pki}/peer.key -connect {node.address}"
    return [node.query(f"{connect}:{port} | openssl x509 -noout -serial") for port in (2379, 2380)]


def require_renewed(node: Node, old: list[str]) -> None:
    files = [f"/etc/kubernetes/pki/etcd/{name}.crt" for name in ("server", "peer")]
    stored = [node.query(f"openssl x509 -noout -serial -in {file}") for file in files]

    require(not set(stored) & set(old), f"kubeadm has not renewed etcd's certificates on {node.name}")
    require(served_serials(node) == stored, f"the member on {node.name} serves an old certificate")


def runs_wanted_pods(node: Node) -> bool:
    """A new kubelet can compute other UIDs for the same manifests, and then replaces the pods."""
    listed = node.attempt(f"kubectl --request-timeout 10s get --raw /api/v1/nodes/{node.name}/proxy/pods")
    if listed.returncode != 0:
        return False

    uids = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in json.loads(listed.stdout)["items"] or []}
    running = json.loads(node.query("crictl --timeout 60s ps --output json"))["containers"]
    started = {container["labels"]["io.kubernetes.pod.uid"] for container in running}
    return all(uids.get(f"{component}-{node.name}") in started for component in COMPONENTS)


def upgrade_kubelet(cluster: Cluster, node: Node) -> None:
    install_binaries(node, cluster.upgraded, "kubelet", "kubectl")
    node.run("systemctl restart kubelet")

    version = f"kubectl get node {node.name} --output 'jsonpath={{.status.nodeInfo.kubeletVersion}}'"
    wait_until("the new kubelet reports", lambda: node.attempt(version).stdout == f"v{cluster.upgraded.version}")
    wait_until("the new kubelet runs its pods", lambda: runs_wanted_pods(node))

    cluster.wait_until_serving([node])
    cluster.run(node, cluster.page.inline(UPGRADE, "etcdctl endpoint health --cluster"))


def upgrade(cluster: Cluster) -> None:
    release = cluster.upgraded
    load_images(cluster, release)
    first = f"{cluster.page.inline(UPGRADE, 'kubeadm upgrade apply')} v{release.version} --yes {WITHOUT_COREDNS}"
    other = cluster.page.inline(UPGRADE, "kubeadm upgrade node")

    with cluster.step("kubeadm upgrade"):
        for node in cluster.nodes:
            old = served_serials(node)
            install_binaries(node, release, "kubeadm")
            node.run(first if node == cluster.nodes[0] else other)
            require_renewed(node, old)

        for node in cluster.nodes:
            upgrade_kubelet(cluster, node)

    for node in cluster.nodes:
        served = node.query(f"kubectl --server https://{node.address}:6443 get --raw /version")
        require(f'"v{release.version}"' in served, f"the API server on {node.name} was not upgraded:\n{served}")
    cluster.require_image(cluster.retcd.image)
    check_backup(cluster)


def restart_components(node: Node) -> None:
    old = {container for name in CONTROL_PLANE for container in containers(node, name)}
    node.run(f"crictl --timeout 2m stop --timeout 30 {' '.join(old)}")

    wait_until("the components restart", lambda: all(set(containers(node, name)) - old for name in CONTROL_PLANE))


def renew_certificates(cluster: Cluster) -> None:
    with cluster.step("kubeadm certs renew"):
        for node in cluster.nodes:
            member, old = containers(node, "etcd"), served_serials(node)
            cluster.run(node, cluster.page.inline(RENEW, "kubeadm certs renew all"))
            require_renewed(node, old)

            restart_components(node)
            cluster.wait_until_serving([node])
            require(containers(node, "etcd") == member, f"the member on {node.name} has restarted")
    check_backup(cluster)
