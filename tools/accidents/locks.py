"""A lock, an election and a leader key among the plain keys. Their clients stay alive, and no undo may write them."""

import re
from collections.abc import Iterator

from .journal import Journal
from .values import Value

LOCK = re.compile(r"ha/(lock/|election/|leader$)|/leases/")


class Locks:
    def __init__(self, journal: Journal, prefix: str) -> None:
        self.journal = journal
        self.member = journal.member
        self.folder = f"{prefix}ha/"
        # The leases of the clients, in the order in which they wait.
        self.queue: list[int] = []
        self.expected: dict[str, Value] = {}

    def install(self) -> None:
        self.join()
        self.join()
        self.lead()

    def hand_over(self) -> None:
        """The holder resigns but keeps its lease, as in Patroni's switchover, and another client starts to wait."""
        resigning = self.queue.pop(0)
        for key in [*self.keys_of(resigning), f"{self.folder}leader"]:
            self.member.delete(key)
        self.lead()
        self.join()

    def remember(self) -> None:
        self.expected = self.current()

    def complaints(self) -> Iterator[str]:
        now = self.current()
        for key in sorted(now.keys() | self.expected.keys()):
            if now.get(key) != self.expected.get(key):
                yield f"a lock has another holder: {key}"

    def join(self) -> None:
        lease = self.member.grant_lease()
        self.queue.append(lease)
        for key in self.keys_of(lease):
            self.member.put({key: "waiting"}, lease)

    def lead(self) -> None:
        self.member.put({f"{self.folder}leader": f"client {self.queue[0]:x}"}, self.queue[0])

    def keys_of(self, lease: int) -> list[str]:
        return [f"{self.folder}{name}/{lease:x}" for name in ("lock", "election")]

    def current(self) -> dict[str, Value]:
        return {key: value for key, value in self.journal.current().items() if LOCK.search(key)}
