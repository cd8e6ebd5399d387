"""Patroni with one PostgreSQL primary. Its log says whether it has kept the leader lock."""

import json
import time
from pathlib import Path
from urllib.parse import urlsplit

from harness.processes import Command

from .cluster import CERTIFICATE, PASSWORD, SCRATCH, USER
from .observations import Kind, Observation


def command(endpoints: list[str], is_secure: bool, cache: Path) -> Command:
    etcd: dict[str, object] = {"hosts": [urlsplit(endpoint).netloc for endpoint in endpoints]}
    if is_secure:
        etcd |= {"protocol": "https", "cacert": str(CERTIFICATE), "username": USER, "password": PASSWORD}
    if len(endpoints) == 1:
        # Otherwise, Patroni would look up the members and bypass the load balancer.
        etcd["use_proxies"] = True

    configuration = {
        "scope": "database",
        "name": "primary",
        "etcd3": etcd,
        "restapi": {"listen": "127.0.0.1:8008", "connect_address": "10.77.0.254:8008"},
        "bootstrap": {
            # With failsafe_mode, the primary stays up while etcd is unavailable.
            "dcs": {"ttl": 30, "loop_wait": 1, "retry_timeout": 10, "failsafe_mode": True},
            "initdb": ["no-sync", {"locale": "C"}],
        },
        "postgresql": {
            "listen": "127.0.0.1:5432",
            "connect_address": "10.77.0.254:5432",
            "bin_dir": str(cache / "applications/conda/postgresql/bin"),
            "data_dir": str(SCRATCH / "postgresql"),
            "pgpass": str(SCRATCH / "pgpass"),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "parameters": {"unix_socket_directories": str(SCRATCH), "dynamic_shared_memory_type": "mmap"},
        },
        "watchdog": {"mode": "off"},
    }
    path = SCRATCH / "patroni.yml"
    path.write_text(json.dumps(configuration))

    # PostgreSQL refuses to run as root.
    as_nobody = ["unshare", "--map-user=65534", "--map-group=65534"]
    return [*as_nobody, cache / "applications/patroni/bin/python", "-I", "-m", "patroni", path]


def parse(line: str) -> Observation | None:
    now = time.time()
    if "the leader with the lock" in line:
        return Observation(client=0, kind=Kind.CALL, began=now, ended=now, detail="")
    if "Demoting self" in line:
        return Observation(client=0, kind=Kind.DEMOTION, began=now, ended=now, detail=line.split("INFO: ")[-1].strip())
    return None
