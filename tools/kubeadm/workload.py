"""Starts the writer, and compares its record with the members' data."""

import base64
import itertools
import json
import sys
from dataclasses import dataclass
from pathlib import Path

from harness.checks import require

from . import writer
from .machines import Machines, Node, wait_until

CLIENTS = (writer.EtcdClient.name, writer.ApiClient.name)
PREFIXES = (writer.KEY_PREFIX, f"/registry/configmaps/{writer.NAMESPACE}/")

CLOCK_TOLERANCE = 2
"""Seconds between a client's and the archive's time for the same write."""


@dataclass(frozen=True)
class Write:
    name: str
    revision: int
    time: float


class Workload:
    def __init__(self, machines: Machines, etcdctl: Path) -> None:
        self.machines = machines
        self.etcdctl = etcdctl
        self.directory = machines.data / "workload"

    def start(self, node: Node) -> None:
        self.directory.mkdir()
        for name in (*CLIENTS, "discarded"):
            (self.directory / f"{name}.jsonl").touch()
        node.run(f"kubectl create namespace {writer.NAMESPACE}; cp -r /etc/kubernetes/pki {self.directory}")

        addresses = [node.address for node in self.machines.nodes]
        self.machines.serve("writer", sys.executable, writer.__file__, self.directory, *addresses)
        self.wait_for_writes(after=0)

    def record(self, name: str) -> list[Write]:
        # The last line is empty or unfinished.
        lines = (self.directory / f"{name}.jsonl").read_text().split("\n")[:-1]
        return [Write(**json.loads(line)) for line in lines]

    def acknowledged(self) -> list[Write]:
        return [write for client in CLIENTS for write in self.record(client)]

    def wait_for_writes(self, after: float) -> None:
        wait_until(
            "both clients write",
            lambda: all(any(write.time > after for write in self.record(client)) for client in CLIENTS),
        )

    def longest_pause(self, client: str, start: float, end: float) -> float:
        """The longest time between two acknowledgements that overlaps the period."""
        times = [write.time for write in self.record(client)]
        return max(last - first for first, last in itertools.pairwise(times) if last > start and first < end)

    def stored(self, node: Node) -> dict[str, int]:
        """The revision of each of the workload's keys on one member, read with upstream's etcdctl."""
        pki = self.directory / "pki"
        command = (
            f"{self.etcdctl} --endpoints https://{node.address}:2379 --cacert {pki}/etcd/ca.crt --command-timeout 60s"
            f" --cert {pki}/apiserver-etcd-client.crt --key {pki}/apiserver-etcd-client.key --dial-timeout 60s"
            " get --keys-only --write-out json --prefix"
        )
        return {
            base64.b64decode(pair["key"]).decode().removeprefix(prefix): pair["mod_revision"]
            for prefix in PREFIXES
            for pair in json.loads(node.query(f"{command} {prefix}")).get("kvs", [])
        }

    def verify(self) -> None:
        """Every member has every acknowledged write at its revision, except those that a restore had to discard."""
        discarded = set(self.record("discarded"))
        expected = {write: None if write in discarded else write.revision for write in self.acknowledged()}

        for node in self.machines.nodes:
            stored = self.stored(node)
            wrong = [write for write, revision in expected.items() if stored.get(write.name) != revision]
            require(not wrong, f"{node.name} has lost or wrongly kept {len(wrong)} writes, such as {wrong[:3]}")

    def accept_restore(self, point: float, stopped: float) -> None:
        """Checks that a restore has cut the history at one revision near `point`, and records the discarded writes."""
        stored = self.stored(self.machines.nodes[0])
        earlier = [write for write in self.acknowledged() if write.time < stopped]
        cut = max(write.revision for write in earlier if write.name in stored)

        discarded = [write for write in earlier if write.revision > cut]
        require(discarded, "the restore has discarded nothing")
        first = min(write.time for write in discarded)
        require(abs(first - point) < CLOCK_TOLERANCE, f"the restore ends {first - point:+.1f} s from the chosen time")

        highest = max(write.revision for write in earlier)
        later = [write for write in self.acknowledged() if write.time > stopped]
        require(min(write.revision for write in later) > highest, "revisions were used again after the restore")

        with (self.directory / "discarded.jsonl").open("a") as record:
            record.writelines(json.dumps(vars(write)) + "\n" for write in discarded)
