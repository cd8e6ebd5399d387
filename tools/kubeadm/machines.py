"""The bare nodes of tools/kube-node, and a transcript of what runs on them."""

import os
import shlex
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from harness.checks import require, wait_for
from harness.processes import Output, run

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("RETCD_CACHE", ROOT / ".cache")).resolve()

SERVICES = "10.90.0.1"
"""The address of the load balancer and of MinIO, which run on no node."""

TIMEOUT = 600
"""Seconds that any command or wait may take."""


def wait_until(what: str, condition: Callable[[], object]) -> None:
    wait_for(what, condition, timeout=TIMEOUT, period=1)


class Machines:
    def __init__(self, data: Path, logs: Path) -> None:
        self.data = data
        self.logs = logs
        self.nodes = [Node(self, number) for number in (1, 2, 3)]

    def note(self, text: str) -> None:
        with (self.logs / "transcript.log").open("a") as transcript:
            print(text, file=transcript)

    def kube_node(self, *arguments: str | Path, stdin: str = "") -> Output:
        environment = os.environ | {"KUBE_NODE": str(self.data), "NODES": str(len(self.nodes))}
        return run(ROOT / "tools/kube-node", *arguments, stdin=stdin, env=environment, timeout=TIMEOUT, check=False)

    def control(self, *arguments: str | Path) -> None:
        command = shlex.join(map(str, arguments))
        self.note(f"{time.strftime('%T')} kube-node {command}")
        output = self.kube_node(*arguments)
        require(output.returncode == 0, f"kube-node {command}:\n{output.stdout}{output.stderr}")

    def serve(self, name: str, *command: str | Path) -> None:
        """Starts a process beside the nodes. It ends with them."""
        log = self.data / "log" / f"{name}.log"
        self.control("in", "sh", "-c", 'setsid --fork "$@" > "$0" 2>&1', log, "env", "-i", *command)


@dataclass(frozen=True)
class Node:
    machines: Machines
    number: int

    @property
    def name(self) -> str:
        return f"node{self.number}"

    @property
    def address(self) -> str:
        return f"10.90.{self.number}.1"

    def attempt(self, script: str, stdin: str = "") -> Output:
        """Runs a script in a new root shell, up to its first error. Polling uses this, so nothing is recorded."""
        script = f"cd; export KUBECONFIG=/etc/kubernetes/admin.conf\n{script}"
        return self.machines.kube_node("on", str(self.number), "bash", "-euo", "pipefail", "-c", script, stdin=stdin)

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def query(self, script: str, stdin: str = "") -> str:
        output = self.attempt(script, stdin)
        require(output.returncode == 0, f"{self.name}: {script}\n{output.stdout}{output.stderr}")
        return output.stdout

    def run(self, script: str, settings: str = "") -> str:
        """Runs and records a script that must succeed. Returns standard output."""
        self.machines.note(f"{time.strftime('%T')} {self.name}# {script}")
        output = self.attempt(f"{settings}\n{script}")

        printed = output.stderr + output.stdout
        self.machines.note(printed)
        require(output.returncode == 0, f"{self.name}: exit code {output.returncode}: {script}\n{printed}")
        return output.stdout

    def read(self, path: str) -> str:
        return self.query(f"cat {path}")

    def write(self, path: str, text: str) -> None:
        """Writes a file with mode 0600 in an existing directory."""
        self.machines.note(f"{time.strftime('%T')} {self.name}: writing {path}\n{text}")
        self.query(f"umask 077; cat > {path}", stdin=text)
