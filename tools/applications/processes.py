"""Starts processes, and waits for them. They all end with the trial's PID namespace."""

import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

# The limit in seconds for any one step. Only a hang should reach it, even on an overloaded machine.
TIMEOUT = 300

# A file system in memory that only one trial sees. It keeps the load on the machine's disk out of the comparison.
SCRATCH = Path("/run")

Command = Sequence[str | Path]


def run(command: str, stdin: str = "") -> None:
    """Runs a command whose words are separated by spaces."""
    result = subprocess.run(command.split(), input=stdin, capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode != 0:
        raise RuntimeError(f"{command} failed: {result.stderr}")


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """A condition that raises `OSError` is not met yet."""
    deadline = time.monotonic() + TIMEOUT
    last_error = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            last_error = error
        time.sleep(0.1)
    raise RuntimeError(f"timed out waiting for {what}") from last_error


class Server:
    def __init__(self, command: Command, log: Path) -> None:
        self.command = command
        self.log = log
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        assert self.process is None
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, signal: int) -> None:
        self.check()
        process, self.process = self.process, None
        assert process
        process.send_signal(signal)
        process.wait(TIMEOUT)

    def check(self) -> None:
        if self.process and self.process.poll() is not None:
            raise RuntimeError(f"a server has exited with status {self.process.returncode}: see {self.log}")
