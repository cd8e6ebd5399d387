"""A cluster of one member, used through its JSON gateway."""

import re
from contextlib import ExitStack
from pathlib import Path

from harness import members
from harness.checks import TIMEOUT, wait_for
from harness.members import encode
from harness.processes import run

SNAPSHOT_COUNT = 20


def key_range(prefix: str) -> dict[str, str]:
    end = prefix[:-1] + chr(ord(prefix[-1]) + 1) if prefix else "\0"
    return {"key": encode(prefix or "\0"), "range_end": encode(end)}


class Member(members.Member):
    def __init__(self, stack: ExitStack, binaries: Path, directory: Path) -> None:
        own = members.on_loopback(stack, "default")
        super().__init__([binaries / "etcd"], own, [own], directory, logs=directory)
        stack.callback(self.kill)
        self.binaries = binaries
        self.archive = directory / "archive"

    def launch(self, *, with_backup: bool, purges_wal: bool = False) -> None:
        flags = []
        if with_backup:
            flags += [f"--backup-url={self.archive.as_uri()}", "--backup-interval=200ms"]
        if purges_wal:
            flags += ["--max-wals=1", f"--snapshot-count={SNAPSHOT_COUNT}"]

        self.start(*flags)
        self.wait_until_serving()
        if with_backup:
            wait_for("the first full backup", lambda: any(self.archive.glob("full/*.zst")))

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
