"""Starts servers, and waits for them."""

import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

# The limit in seconds for any one step. Only a hang should reach it, even on an overloaded machine.
TIMEOUT = 300


def reserve_port() -> socket.socket:
    """Holds a loopback port that Linux then assigns to no other socket. A server with SO_REUSEADDR can listen on it."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.05)


def run(*words: str | Path) -> None:
    result = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode != 0:
        raise RuntimeError(f"{words} failed: {result.stderr}")


class Server:
    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.log = directory / f"{binary.name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, flags: list[str], is_ready: Callable[[], object]) -> None:
        assert self.process is None
        with self.log.open("a") as log:
            process = subprocess.Popen([self.binary, *flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.process = process

        def has_started() -> object:
            if process.poll() is not None:
                raise RuntimeError(f"{self.binary} exited: {self.log.read_text()[-2000:]}")
            try:
                return is_ready()
            except OSError:
                return False

        wait_for(self.binary.name, has_started)

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None
