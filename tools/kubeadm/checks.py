"""Failing a run, at once or after a deadline."""

import time
from collections.abc import Callable

TIMEOUT = 600
"""Seconds that any command or wait may take."""


class CheckError(Exception):
    pass


def require(condition: object, problem: str) -> None:
    if not condition:
        raise CheckError(problem)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        require(time.monotonic() < deadline, f"waited {TIMEOUT} s until {what}")
        time.sleep(1)


def replace(text: str, values: dict[str, str]) -> str:
    """Fills in the placeholders of an example. Each must occur."""
    for placeholder, value in values.items():
        require(placeholder in text, f"{placeholder!r} is not in:\n{text}")
        text = text.replace(placeholder, value)
    return text
