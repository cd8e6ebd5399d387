"""Measures two programs that differ only in their client. All times are CPU times."""

import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .outside import Project, cpu_seconds
from .packages import ROOT

# The operation, and the number of tasks that share the client. The gets read what the puts have written.
LOADS = [("put", 1), ("put", 32), ("get", 1), ("get", 32)]
START_TIMEOUT_SECONDS = 60


def compare_builds(projects: list[Project]) -> None:
    for project in projects:
        crates = len(project.crates())
        seconds = project.build()
        duration = "was not measured" if seconds is None else f"takes {seconds:.0f} s"
        print(f"{project.name}: {crates} crates, the first optimised build {duration}", flush=True)


def compare_requests(ours: Project, theirs: Project, etcd: Path, rounds: int, requests: int) -> None:
    slower = []
    with member(etcd) as url:
        for operation, tasks in LOADS:
            count = max(requests // tasks, 1)
            micros: dict[str, list[float]] = {ours.name: [], theirs.name: []}
            for number in range(rounds):
                for project in (ours, theirs) if number % 2 == 0 else (theirs, ours):
                    command = [str(project.binary), url, operation, str(tasks), str(count)]
                    micros[project.name].append(cpu_seconds(command, project.directory) * 1e6 / (tasks * count))

            load = f"{operation}, {tasks} at a time"
            for name, values in micros.items():
                spread = f"{min(values):.1f} to {max(values):.1f}"
                print(f"{load}: {name} {statistics.median(values):.1f} µs ({spread})", flush=True)
            if statistics.median(micros[ours.name]) > statistics.median(micros[theirs.name]):
                slower.append(load)

    if slower:
        sys.exit(f"{ours.name} needs more CPU for: {'; '.join(slower)}")


@contextmanager
def member(etcd: Path) -> Iterator[str]:
    """Runs a single member on loopback, and yields its client URL."""
    ports = subprocess.check_output([ROOT / "tools" / "free-ports", "2"], text=True).split()
    url, peer_url = (f"http://127.0.0.1:{port}" for port in ports)

    with tempfile.TemporaryDirectory(prefix="retcd-compare-") as data:
        command = [
            str(etcd.resolve()),
            f"--data-dir={data}",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster=default={peer_url}",
            "--unsafe-no-fsync",
            "--log-level=fatal",
        ]
        with subprocess.Popen(command, env={}) as process:
            try:
                wait_until_healthy(url)
                yield url
            finally:
                process.kill()


def wait_until_healthy(url: str) -> None:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while True:
        try:
            without_proxy.open(f"{url}/health", timeout=5).close()
            return
        except OSError as error:
            if time.monotonic() > deadline:
                sys.exit(f"the member does not serve: {error}")
        time.sleep(0.1)
