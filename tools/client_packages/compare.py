"""Measures two programs that differ only in their client. All times are CPU times."""

import statistics
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.members import start_cluster

from .outside import Project, cpu_seconds

# The operation, and the number of tasks that share the client. The gets read what the puts have written.
LOADS = [("put", 1), ("put", 32), ("get", 1), ("get", 32)]


def compare_builds(projects: list[Project]) -> None:
    for project in projects:
        crates = len(project.crates())
        seconds = project.build()
        duration = "was not measured" if seconds is None else f"takes {seconds:.0f} s"
        print(f"{project.name}: {crates} crates, the first optimised build {duration}", flush=True)


def compare_requests(ours: Project, theirs: Project, etcd: Path, rounds: int, requests: int) -> None:
    slower = []
    with TemporaryDirectory(prefix="retcd-compare-") as data, ExitStack() as stack:
        server = ["env", "-i", str(etcd.resolve()), "--unsafe-no-fsync", "--log-level=fatal"]
        [member] = start_cluster(stack, server, size=1, directory=Path(data))

        for operation, tasks in LOADS:
            count = max(requests // tasks, 1)
            micros: dict[str, list[float]] = {ours.name: [], theirs.name: []}
            for number in range(rounds):
                for project in (ours, theirs) if number % 2 == 0 else (theirs, ours):
                    command = [str(project.binary), member.url, operation, str(tasks), str(count)]
                    micros[project.name].append(cpu_seconds(command, project.directory) * 1e6 / (tasks * count))

            load = f"{operation}, {tasks} at a time"
            for name, values in micros.items():
                spread = f"{min(values):.1f} to {max(values):.1f}"
                print(f"{load}: {name} {statistics.median(values):.1f} µs ({spread})", flush=True)
            if statistics.median(micros[ours.name]) > statistics.median(micros[theirs.name]):
                slower.append(load)

    if slower:
        sys.exit(f"{ours.name} needs more CPU for: {'; '.join(slower)}")
