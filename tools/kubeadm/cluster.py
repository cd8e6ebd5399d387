"""What all phases share: the nodes, the manual, the workload, and the checks after each step."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property

from harness.checks import replace, require

from .machines import ROOT, Machines, Node, wait_until
from .page import Page
from .software import CONTROL_PLANE, Kubernetes, Retcd
from .workload import CLIENTS, Workload

MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
COMPONENTS = ("etcd", *CONTROL_PLANE)


def containers(node: Node, name: str) -> list[str]:
    return node.query(f"crictl --timeout 60s ps --quiet --name '^{name}$'").split()


def etcd_image(node: Node) -> str | None:
    """The image of the running etcd container."""
    running = json.loads(node.query("crictl --timeout 60s ps --output json --name '^etcd$'"))["containers"]
    if not running:
        return None

    image = json.loads(node.query(f"crictl --timeout 60s inspecti {running[0]['imageRef']}"))
    return str(image["status"]["repoTags"][0])


def is_serving(node: Node) -> bool:
    return node.succeeds(
        f"kubectl --server https://{node.address}:6443 --request-timeout 10s get --raw /readyz\n"
        f"kubectl wait --timeout 10s --for condition=Ready node/{node.name}\n"
        "kubectl wait --timeout 10s --for condition=Ready --namespace kube-system "
        + " ".join(f"pod/{component}-{node.name}" for component in COMPONENTS)
    )


@dataclass
class Cluster:
    machines: Machines
    installed: Kubernetes
    upgraded: Kubernetes
    retcd: Retcd

    @property
    def nodes(self) -> list[Node]:
        return self.machines.nodes

    @cached_property
    def page(self) -> Page:
        return Page(ROOT / "docs/kubernetes/kubeadm.md")

    @cached_property
    def workload(self) -> Workload:
        return Workload(self.machines, etcdctl=self.installed.etcd_binaries / "etcdctl")

    def run(self, node: Node, script: str) -> str:
        """Runs commands with the settings that the page prescribes for all of them."""
        return node.run(script, settings=self.page.block("Prepare each node", "ETCDCTL_ENDPOINTS"))

    def for_variant(self, example: str) -> str:
        return replace(example, {"3.6.14-retcd.$VERSION": self.retcd.tag})

    def wait_until_serving(self, nodes: list[Node]) -> None:
        wait_until("the control plane is ready", lambda: all(is_serving(node) for node in nodes))

    def require_image(self, image: str) -> None:
        for node in self.nodes:
            running = etcd_image(node)
            require(running == image, f"{node.name} runs {running} instead of {image}")

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Measures a step, which ends when all nodes serve again, and then checks that it has lost no write."""
        self.machines.note(f"==== {name}")
        start = time.time()
        yield
        self.wait_until_serving(self.nodes)
        end = time.time()

        self.workload.wait_for_writes(after=end)
        self.workload.verify()
        pauses = (f"{client} {self.workload.longest_pause(client, start, end):5.1f} s" for client in CLIENTS)
        print(f"{name:34} took {end - start:4.0f} s, longest pause: {', '.join(pauses)}", flush=True)
