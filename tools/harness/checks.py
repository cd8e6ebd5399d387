"""Failing a run, at once or after a deadline."""

import time
from collections.abc import Callable

# The default limit in seconds for any one step. Only a hang should reach it, even on an overloaded machine.
TIMEOUT = 300


class CheckError(Exception):
    pass


def require(condition: object, problem: str) -> None:
    if not condition:
        raise CheckError(problem)


def wait_for(
    what: str,
    condition: Callable[[], object],
    tolerate: tuple[type[Exception], ...] = (),
    timeout: float = TIMEOUT,
    period: float = 0.05,
) -> None:
    """A condition that raises a tolerated error is not met yet. The times are in seconds."""
    deadline = time.monotonic() + timeout
    while True:
        cause = ""
        try:
            if condition():
                return
        except tolerate as error:
            cause = f": {error}"
        require(time.monotonic() < deadline, f"{what}: timed out after {timeout} s{cause}")
        time.sleep(period)


def replace(text: str, values: dict[str, str]) -> str:
    """Fills in the placeholders of an example. Each must occur."""
    for placeholder, value in values.items():
        require(placeholder in text, f"{placeholder!r} is not in:\n{text}")
        text = text.replace(placeholder, value)
    return text
