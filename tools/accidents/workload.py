"""The steps of an application's day, in their order."""

from collections.abc import Iterator
from typing import Protocol


class Workload(Protocol):
    # The flags by which the user selects the keys.
    selection: list[str]
    # Whether an intended deletion directly precedes the accident. Only the user can tell those apart.
    needs_narrowing: bool
    # The records that the accident has marked before deleting them, each with its earlier value.
    marked: dict[str, str]

    def install(self) -> None: ...

    def work_before(self) -> None: ...

    def have_accident(self) -> None: ...

    def work_after(self) -> None: ...

    def before_confirmation(self) -> None:
        """Runs between the first preview and the first write of the undo."""

    def resume(self) -> None:
        """Returns when the application has reacted to the undo."""

    def complaints(self) -> Iterator[str]:
        """Says what does not work for the application after the undo."""

    def recognises(self, incident: str) -> bool:
        """Returns whether the description of an incident names the application's keys."""

    def owns(self, key: str) -> bool:
        """Returns false for keys that a server writes for its own purposes, even during an undo."""
