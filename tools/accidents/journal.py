"""Records every write, whatever the member compacts later."""

import json
from base64 import b64decode
from contextlib import closing
from dataclasses import dataclass

from .member import Member, key_range
from .values import Value, decode


@dataclass(frozen=True)
class Span:
    """A range of revisions that includes both ends."""

    first: int
    last: int

    def __contains__(self, revision: int) -> bool:
        return self.first <= revision <= self.last

    def __str__(self) -> str:
        return f"{self.first}-{self.last}"

    def overlaps(self, other: Span) -> bool:
        return self.first <= other.last and other.first <= self.last


@dataclass(frozen=True)
class Write:
    revision: int
    key: str
    # None for a deletion.
    value: Value | None


class Journal:
    def __init__(self, member: Member) -> None:
        self.member = member
        self.revision = member.revision()
        self.writes: list[Write] = []

    def sync(self) -> int:
        """Reads up to the current revision, and returns it. Call this before a compaction."""
        wanted = self.member.revision()
        if wanted == self.revision:
            return wanted

        with closing(self.member.connect()) as connection:
            request = {**key_range(""), "start_revision": self.revision + 1}
            connection.request("POST", "/v3/watch", json.dumps({"create_request": request}))
            stream = connection.getresponse()
            while self.revision < wanted:
                response = json.loads(stream.readline())["result"]
                assert not response.get("canceled"), response
                for event in response.get("events", []):
                    kv = event["kv"]
                    value = None
                    if event.get("type") != "DELETE":
                        value = decode(b64decode(kv.get("value", "")), int(kv.get("lease", 0)))
                    self.revision = int(kv["mod_revision"])
                    self.writes.append(Write(self.revision, b64decode(kv["key"]).decode(), value))
        return self.revision

    def state(self, revision: int) -> dict[str, Value]:
        assert revision <= self.revision
        latest = {write.key: write.value for write in self.writes if write.revision <= revision}
        return {key: value for key, value in latest.items() if value}

    def current(self) -> dict[str, Value]:
        return self.state(self.sync())

    def history(self, key: str, span: Span) -> list[Write]:
        return [write for write in self.writes if write.key == key and write.revision in span]
