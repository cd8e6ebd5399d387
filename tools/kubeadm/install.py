"""Installs the cluster with upstream etcd: `kubeadm init`, and two `kubeadm join`."""

import json
import shutil
import tempfile
from pathlib import Path

from .cluster import Cluster
from .machines import SERVICES, Node
from .software import CRICTL, Kubernetes, fetch_tools

ENDPOINT = f"{SERVICES}:6443"

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    # tools/kube-node.d/settings gives the reasons.
    "cgroupDriver": "cgroupfs",
    "failCgroupV1": False,
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": dict.fromkeys(
        ["memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"], "0%"
    ),
}

LOAD_BALANCER = f"""\
global
  maxconn 1000
defaults
  mode tcp
  timeout connect 2s
  timeout client 1h
  timeout server 1h
  option redispatch
listen api
  bind {ENDPOINT}
  option httpchk GET /readyz
  timeout check 10s
  default-server check check-ssl verify none inter 2s fall 2 rise 1
"""


def load_images(cluster: Cluster, release: Kubernetes) -> None:
    release.fetch()
    with tempfile.TemporaryDirectory(dir=cluster.machines.data) as directory:
        cluster.machines.control("load", *release.write_images(Path(directory)))


def install_binaries(node: Node, release: Kubernetes, *names: str) -> None:
    node.run(f"ln -sf {' '.join(str(release.binaries / name) for name in names)} /usr/local/bin/")


def start_load_balancer(cluster: Cluster) -> None:
    settings = cluster.machines.data / "haproxy.cfg"
    servers = (f"  server {node.name} {node.address}:6443\n" for node in cluster.nodes)
    settings.write_text(LOAD_BALANCER + "".join(servers))
    cluster.machines.serve("haproxy", shutil.which("haproxy") or "haproxy", "-db", "-f", settings)


def join_command(member: Node) -> str:
    """Prepares a `kubeadm join --control-plane` on a node that is in the cluster."""
    key = member.run("kubeadm init phase upload-certs --upload-certs --config kubeadm.yaml").split()[-1]
    command = member.run("kubeadm token create --print-join-command").strip()
    return f"{command} --control-plane --certificate-key {key}"


def install(cluster: Cluster) -> None:
    cluster.machines.control("start-bare")
    fetch_tools()
    load_images(cluster, cluster.installed)
    start_load_balancer(cluster)

    configuration = {
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "kind": "ClusterConfiguration",
        "kubernetesVersion": f"v{cluster.installed.version}",
        "controlPlaneEndpoint": ENDPOINT,
        # The control plane uses neither add-on.
        "dns": {"disabled": True},
        "proxy": {"disabled": True},
    }
    for node in cluster.nodes:
        install_binaries(node, cluster.installed, "kubeadm", "kubelet", "kubectl")
        node.run(f"ln -s {CRICTL} /usr/local/bin/")
        node.write("kubeadm.yaml", f"{json.dumps(configuration)}\n---\n{json.dumps(KUBELET)}\n")

    first, *others = cluster.nodes
    first.run("kubeadm init --config kubeadm.yaml")
    cluster.workload.start(first)

    with cluster.step("Join two nodes, on etcd"):
        for node in others:
            node.run(join_command(first))
            cluster.wait_until_serving([node])
    cluster.require_image(cluster.installed.image("etcd"))
