"""What happens in the cluster apart from the applications and the events."""

import time
from collections import deque
from itertools import count
from threading import Thread

from harness.members import encode

from .cluster import Cluster

PUBLISH_PERIOD = 0.5
COMPACTION_PERIOD = 2
RETENTION_SECONDS = 10


class Publisher:
    """Writes the time to the keys that the applications watch, through members that belong to a quorum."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # During an event, only the key "busy" is written.
        self.is_quiet = False

    def start(self) -> None:
        for key in ("busy", "quiet"):
            self.cluster.members[0].call("kv/put", key=encode(key), value=encode(str(time.time())))
        Thread(target=self.publish, daemon=True).start()

    def publish(self) -> None:
        for turn in count():
            time.sleep(PUBLISH_PERIOD)
            keys = ["busy"] if self.is_quiet else ["busy", "quiet"]
            puts = [{"request_put": {"key": encode(key), "value": encode(str(time.time()))}} for key in keys]
            if quorum := self.cluster.quorum():
                try:
                    quorum[turn % len(quorum)].call("kv/txn", timeout=2, success=puts)
                except OSError as error:
                    print("publisher:", error)


def start_compactions(cluster: Cluster) -> None:
    """Compacts like Kubernetes, but keeps only `RETENTION_SECONDS`. Returns after the first compaction is due."""

    def compact() -> None:
        revisions: deque[str] = deque()
        while True:
            try:
                if quorum := cluster.quorum():
                    revisions.append(quorum[0].call("kv/range", timeout=2, key=encode("any"))["header"]["revision"])
                    if len(revisions) > RETENTION_SECONDS / COMPACTION_PERIOD:
                        quorum[0].call("kv/compaction", timeout=2, revision=revisions.popleft())
            except OSError as error:
                print("compaction:", error)
            time.sleep(COMPACTION_PERIOD)

    Thread(target=compact, daemon=True).start()
    time.sleep(RETENTION_SECONDS + 2 * COMPACTION_PERIOD)
