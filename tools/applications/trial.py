"""Runs one scenario on one product, in namespaces of its own.

All of the trial's processes, mounts and addresses end with its first process.
"""

import os
import pickle
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from harness.checks import TIMEOUT
from harness.processes import Command, run

from .applications import CALL_TIMEOUT, RunningApplication
from .background import Publisher, start_compactions
from .cluster import SCRATCH, Cluster
from .events import Event, Site
from .observations import Summary, Timeline, summarise
from .routes import Routes
from .scenarios import SCENARIOS, Scenario

RECOVERY_TIMEOUT = 120
END_WITH_PARENT = ["setpriv", "--pdeathsig=KILL"]
UNSHARE = ["unshare", "--map-root-user", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
# The process with PID 1 must reap orphans, such as a PostgreSQL that has stopped. A shell does that while it waits.
INIT = ["bash", "-c", '"$@"; exit', "init"]


@dataclass(frozen=True)
class Outcome:
    """What happened during one event, and the recovery from it."""

    # By the name of the application.
    summaries: dict[str, Summary]
    members_cpu_seconds: float


# By the name of the event.
Outcomes = dict[str, Outcome]


class TrialError(Exception):
    pass


def run_in_namespaces(scenario: Scenario, binaries: Path, cache: Path, logs: Path) -> Outcomes:
    logs.mkdir(parents=True)
    result, log = logs / "outcomes.pickle", logs / "trial.log"
    entry = [sys.executable, "-B", "-u", "-c", "from applications.trial import main; main()"]
    command: Command = [*END_WITH_PARENT, *UNSHARE, *INIT, *entry, scenario.name, binaries, cache, result]

    # A proxy or an etcd setting in the caller's environment must not reach the servers and the applications.
    environment = {name: os.environ[name] for name in ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH") if name in os.environ}
    with log.open("w") as output:
        status = subprocess.call(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    if status != 0:
        last_line = log.read_text().strip().rpartition("\n")[2]
        raise TrialError(f"{last_line} (see {log})")

    outcomes: Outcomes = pickle.loads(result.read_bytes())
    return outcomes


def main() -> None:
    assert os.getppid() == 1, "a trial changes the network, and needs its own namespaces"
    binaries, cache, result = map(Path, sys.argv[2:])

    run("mount", "-t", "tmpfs", "none", SCRATCH)
    trial = Trial(SCENARIOS[sys.argv[1]], binaries, cache, logs=result.parent)
    trial.start()
    result.write_bytes(pickle.dumps(trial.run()))


class Trial:
    def __init__(self, scenario: Scenario, binaries: Path, cache: Path, logs: Path) -> None:
        self.scenario = scenario
        self.cache = cache
        self.logs = logs
        self.cluster = Cluster(binaries / "etcd", scenario.variables, scenario.is_secure, logs)
        self.routes = Routes(self.cluster, logs)
        self.publisher = Publisher(self.cluster)
        self.running: list[RunningApplication] = []

    def start(self) -> None:
        self.cluster.start()
        self.publisher.start()
        self.routes.start({application.route for application in self.scenario.applications})

        for application in self.scenario.applications:
            self.running.append(RunningApplication(application, self.routes, self.cache, self.logs))
        self.settle(since=time.time(), timeout=TIMEOUT)
        for each in self.running:
            if not each.is_served(since=0):
                raise RuntimeError(f"an application did not start: see {each.log}")

        if self.scenario.has_compactions:
            self.publisher.is_quiet = True
            start_compactions(self.cluster)

    def run(self) -> Outcomes:
        timelines, cpu_seconds = {}, {}
        for event in self.scenario.events:
            cpu_before = self.cluster.cpu_seconds()
            timelines[event.name] = self.live_through(event)
            cpu_seconds[event.name] = self.cluster.cpu_seconds() - cpu_before

        # Calls that began during the last event can still be waiting for their deadline.
        last_end = max(timeline.ended for timeline in timelines.values())
        time.sleep(max(0, last_end + CALL_TIMEOUT - time.time()))

        return {name: Outcome(self.summaries(timeline), cpu_seconds[name]) for name, timeline in timelines.items()}

    def live_through(self, event: Event) -> Timeline:
        self.publisher.is_quiet = True
        began = time.time()
        event.happen(Site(self.cluster, self.routes, self.cache))
        ended = time.time()

        self.publisher.is_quiet = False
        self.settle(since=ended, timeout=RECOVERY_TIMEOUT)
        self.cluster.wait_until_serving()

        timeline = Timeline(began=began, judged_from=began + event.grace_seconds, ended=ended, settled=time.time())
        print(event.name, timeline)
        return timeline

    def settle(self, since: float, timeout: float) -> None:
        """Waits until every application is served or has exited, but no longer than the timeout."""
        waiting = self.running
        while waiting and time.time() < since + timeout:
            time.sleep(0.5)
            for server in (*self.cluster.members, *self.routes.servers.values()):
                server.check()
            waiting = [each for each in waiting if not (each.has_exited() or each.is_served(since))]

    def summaries(self, timeline: Timeline) -> dict[str, Summary]:
        return {
            each.application.name: summarise(each.observations, each.application.signs, timeline)
            for each in self.running
        }
