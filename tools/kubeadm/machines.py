"""The bare nodes of tools/kube-node, and a transcript of what runs on them."""

import os
import shlex
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from .checks import TIMEOUT, CheckError, require

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("RETCD_CACHE", ROOT / ".cache")).resolve()

SERVICES = "10.90.0.1"
"""The address of the load balancer and of MinIO, which run on no node."""


@dataclass(frozen=True)
class Output:
    status: int
    text: str
    errors: str


class Machines:
    def __init__(self, data: Path, logs: Path) -> None:
        self.data = data
        self.logs = logs
        self.nodes = [Node(self, number) for number in (1, 2, 3)]

    def note(self, text: str) -> None:
        with (self.logs / "transcript.log").open("a") as transcript:
            print(text, file=transcript)

    def kube_node(self, *arguments: str | Path, stdin: str = "") -> Output:
        command = [ROOT / "tools/kube-node", *arguments]
        environment = os.environ | {"KUBE_NODE": str(self.data), "NODES": str(len(self.nodes))}
        try:
            done = subprocess.run(
                command, env=environment, input=stdin, capture_output=True, text=True, timeout=TIMEOUT
            )
        except subprocess.TimeoutExpired as error:
            raise CheckError(f"no result after {TIMEOUT} s: {arguments[-1]}\n{error.stderr!r}") from error
        return Output(status=done.returncode, text=done.stdout, errors=done.stderr)

    def control(self, *arguments: str | Path) -> None:
        command = shlex.join(map(str, arguments))
        self.note(f"{time.strftime('%T')} kube-node {command}")
        output = self.kube_node(*arguments)
        require(output.status == 0, f"kube-node {command}:\n{output.text}{output.errors}")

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
        return self.attempt(script).status == 0

    def query(self, script: str, stdin: str = "") -> str:
        output = self.attempt(script, stdin)
        require(output.status == 0, f"{self.name}: {script}\n{output.text}{output.errors}")
        return output.text

    def run(self, script: str, settings: str = "") -> str:
        """Runs and records a script that must succeed. Returns standard output."""
        self.machines.note(f"{time.strftime('%T')} {self.name}# {script}")
        output = self.attempt(f"{settings}\n{script}")

        self.machines.note(output.errors + output.text)
        require(output.status == 0, f"{self.name}: exit code {output.status}: {script}\n{output.errors}{output.text}")
        return output.text

    def read(self, path: str) -> str:
        return self.query(f"cat {path}")

    def write(self, path: str, text: str) -> None:
        """Writes a file with mode 0600 in an existing directory."""
        self.machines.note(f"{time.strftime('%T')} {self.name}: writing {path}\n{text}")
        self.query(f"umask 077; cat > {path}", stdin=text)
