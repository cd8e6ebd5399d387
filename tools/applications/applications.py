"""Starts the applications, and collects their observations."""

import json
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from threading import Thread

from harness.processes import Command

from . import patroni
from .cluster import CERTIFICATE, PASSWORD, SCRATCH, USER
from .observations import Kind, Observation, Sign, first_signs
from .routes import Route, Routes

SOURCES = Path(__file__).parent
CALL_TIMEOUT = 5


class Program(StrEnum):
    GO_SERVICE = "Go services"
    GO_WATCHER = "Go watchers"
    GO_LOCKER = "Go lockers"
    GO_READER = "Go readers"
    GO_WORKER = "Go workers"
    JSON_WATCHER = "JSON watchers"
    NODE = "Node.js services"
    PYTHON = "Python services"
    PATRONI = "Patroni"
    KUBERNETES = "Kubernetes"


GO_ROLES = {
    Program.GO_SERVICE: "service",
    Program.GO_WATCHER: "watcher",
    Program.GO_LOCKER: "locker",
    Program.GO_READER: "reader",
    Program.GO_WORKER: "worker",
    Program.JSON_WATCHER: "json-watcher",
}

# What each client of a program keeps observing while it is served.
SIGNS = {
    Program.GO_SERVICE: (Kind.CALL, Kind.EVENT, Kind.QUIET_EVENT, Kind.HELD_SESSION),
    Program.GO_WATCHER: (Kind.EVENT,),
    Program.GO_LOCKER: (Kind.CALL,),
    Program.GO_READER: (Kind.CALL, Kind.EVENT),
    Program.GO_WORKER: (Kind.CALL,),
    Program.JSON_WATCHER: (Kind.EVENT,),
    Program.NODE: (Kind.CALL, Kind.EVENT),
    Program.PYTHON: (Kind.CALL, Kind.EVENT, Kind.HELD_SESSION),
    Program.PATRONI: (Kind.CALL,),
    Program.KUBERNETES: (Kind.CALL, Kind.EVENT, Kind.RENEWED_LEADERSHIP),
}


@dataclass(frozen=True)
class Application:
    """One process with several clients, each of which has its own connections."""

    program: Program
    route: Route
    clients: int
    # The seconds between a client's calls or polls, or for which it holds its lock.
    period: float = 1
    session_ttl: int = 15

    @property
    def name(self) -> str:
        return f"{self.program}, {self.route}"

    @property
    def signs(self) -> set[Sign]:
        return {(client, kind) for client in range(self.clients) for kind in SIGNS[self.program]}


class RunningApplication:
    def __init__(self, application: Application, routes: Routes, cache: Path, logs: Path) -> None:
        self.application = application
        self.observations: list[Observation] = []
        self.log = logs / f"{application.program.name}-{application.route.name}.log".lower()

        parse = patroni.parse if application.program == Program.PATRONI else parse_json
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command(application, routes, cache),
                env=os.environ | {"NODE_PATH": str(cache / "clients/node/node_modules")},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT if application.program == Program.PATRONI else log,
                text=True,
            )
        Thread(target=self.collect, args=[parse], daemon=True).start()

    def collect(self, parse: Callable[[str], Observation | None]) -> None:
        assert self.process.stdout
        with self.log.open("a", buffering=1) as log:
            for line in self.process.stdout:
                log.write(line)
                if observation := parse(line):
                    self.observations.append(observation)

    def is_served(self, since: float) -> bool:
        expected = self.application.signs
        return first_signs(self.observations, expected, since).keys() == expected

    def has_exited(self) -> bool:
        return self.process.poll() is not None


def parse_json(line: str) -> Observation:
    fields = json.loads(line)
    return Observation(**fields | {"kind": Kind(fields["kind"])})


def command(application: Application, routes: Routes, cache: Path) -> Command:
    endpoints = [routes.endpoints(application.route, client) for client in range(application.clients)]
    is_secure = routes.cluster.is_secure
    settings = {
        "endpoints": endpoints,
        "ca": str(CERTIFICATE) if endpoints[0][0].startswith("https:") else "",
        "user": USER if is_secure else "",
        "password": PASSWORD if is_secure else "",
        "prefix": f"{application.name}/",
        "period": application.period,
        "timeout": CALL_TIMEOUT,
        "ttl": application.session_ttl,
    }

    match application.program:
        case Program.PATRONI:
            assert application.clients == 1
            return patroni.command(endpoints[0], is_secure, cache)
        case Program.KUBERNETES:
            assert not is_secure
            return [cache / "k8s/application", cache / "k8s", SCRATCH, json.dumps(settings)]
        case Program.NODE:
            return ["node", SOURCES / "service.js", json.dumps(settings)]
        case Program.PYTHON:
            assert not is_secure
            return with_aetcd("service.py", settings, cache)
        case _:
            return [cache / "applications/go", GO_ROLES[application.program], json.dumps(settings)]


def with_aetcd(script: str, settings: object, cache: Path) -> Command:
    return [cache / "clients/python/bin/python", "-I", SOURCES / script, json.dumps(settings)]
