"""A cluster of one member, used through its JSON gateway."""

import json
import re
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from .processes import TIMEOUT, Server, reserve_port, run, wait_for

SNAPSHOT_COUNT = 20


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def key_range(prefix: str) -> dict[str, str]:
    end = prefix[:-1] + chr(ord(prefix[-1]) + 1) if prefix else "\0"
    return {"key": encode(prefix or "\0"), "range_end": encode(end)}


class Member:
    def __init__(self, binaries: Path, directory: Path) -> None:
        self.binaries = binaries
        self.data = directory / "data"
        self.archive = directory / "archive"
        self.server = Server(binaries / "etcd", directory)
        self.ports = [reserve_port(), reserve_port()]
        self.url, self.peer_url = (f"http://127.0.0.1:{port.getsockname()[1]}" for port in self.ports)

    def start(self, *, with_backup: bool, purges_wal: bool = False) -> None:
        flags = [
            f"--data-dir={self.data}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster=default={self.peer_url}",
        ]
        if with_backup:
            flags += [f"--backup-url={self.archive.as_uri()}", "--backup-interval=200ms"]
        if purges_wal:
            flags += ["--max-wals=1", f"--snapshot-count={SNAPSHOT_COUNT}"]

        self.server.start(flags, self.revision)
        if with_backup:
            wait_for("the first full backup", lambda: any(self.archive.glob("full/*.zst")))

    def close(self) -> None:
        self.server.stop()
        for port in self.ports:
            port.close()

    def connect(self) -> HTTPConnection:
        return HTTPConnection(self.url.removeprefix("http://"), timeout=TIMEOUT)

    def call(self, method: str, **request: object) -> Any:
        with closing(self.connect()) as connection:
            connection.request("POST", f"/v3/{method}", json.dumps(request))
            response = connection.getresponse()
            if response.status != 200:
                raise OSError(f"{method}: {response.read()!r}")
            return json.load(response)

    def revision(self) -> int:
        return int(self.call("kv/range", key=encode("any"))["header"]["revision"])

    def put(self, values: dict[str, str], lease: int = 0) -> None:
        puts = [{"key": encode(key), "value": encode(value), "lease": lease} for key, value in values.items()]
        self.call("kv/txn", success=[{"request_put": put} for put in puts])

    def put_if(self, key: str, value: str, compared: str, **comparison: object) -> None:
        put = {"key": encode(key), "value": encode(value)}
        self.call("kv/txn", compare=[{"key": encode(compared), **comparison}], success=[{"request_put": put}])

    def purge_wal(self) -> None:
        """Fills the WAL with requests that fail, until the member has purged all earlier entries."""
        wal = self.data / "member/wal"
        earlier = set(wal.glob("*.wal"))
        while set(wal.glob("*.wal")) <= earlier:
            self.put_if("filler", "x" * 2**20, "filler", result="LESS", version=0)
        for _ in range(2 * SNAPSHOT_COUNT):
            self.put_if("filler", "", "filler", result="LESS", version=0)
        wait_for("the purge of the WAL", lambda: not any(path.exists() for path in earlier))

    def delete(self, key: str) -> None:
        self.call("kv/deleterange", key=encode(key))

    def delete_prefix(self, prefix: str) -> None:
        self.call("kv/deleterange", **key_range(prefix))

    def grant_lease(self) -> int:
        return int(self.call("lease/grant", TTL=86400)["ID"])

    def compact(self, revision: int) -> None:
        self.call("kv/compaction", revision=revision, physical=True)

    def etcdctl(self, *words: str | Path) -> None:
        timeouts = [f"--dial-timeout={TIMEOUT}s", f"--command-timeout={TIMEOUT}s"]
        run(self.binaries / "etcdctl", f"--endpoints={self.url}", *timeouts, *words)

    def wait_for_upload(self) -> set[Path]:
        """Returns the archive's log objects, once it has the current revision."""
        wanted = self.revision()

        def is_uploaded() -> bool:
            objects = [*self.archive.glob("log/*/*.log"), *self.archive.glob("full/*.zst")]
            return any(int(last) >= wanted for path in objects for last in re.findall(r"-r(\d+)-", path.name))

        wait_for("the upload", is_uploaded)
        return set(self.archive.glob("log/*/*.log"))
