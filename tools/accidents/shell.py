"""Runs command lines in /bin/sh, with or without a terminal, and records their output."""

import errno
import os
import pty
import re
import select
import shlex
import signal
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from harness.checks import TIMEOUT

PROMPT = re.compile(r"(Which incident[^\n]*\? |\[y/N\] )\Z")
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


@dataclass(frozen=True)
class Output:
    command: str
    status: int
    text: str

    def __str__(self) -> str:
        return f"$ {self.command}\n{self.text}[exit code {self.status}]"


class Shell:
    def __init__(self, binaries: Path, endpoint: str, directory: Path) -> None:
        self.directory = directory
        self.outputs: list[Output] = []
        # A command on a terminal gets SIGINT when its output matches this.
        self.interrupt_at: re.Pattern[str] | None = None
        self.scratch = directory / "scratch"
        self.scratch.mkdir()
        # As on a node with unmodified etcd, the tools are not in PATH. A printed command works only with their path.
        self.tools = shlex.quote(str(binaries))
        self.environment = {
            "PATH": os.defpath,
            "TMPDIR": str(self.scratch),
            "ETCDCTL_ENDPOINTS": endpoint,
            "ETCDCTL_DIAL_TIMEOUT": f"{TIMEOUT}s",
            "ETCDCTL_COMMAND_TIMEOUT": f"{TIMEOUT}s",
        }

    def run(self, command: str) -> Output:
        with self.spawn(command, subprocess.DEVNULL, subprocess.PIPE) as process:
            try:
                text = process.communicate(timeout=TIMEOUT)[0].decode()
            finally:
                process.kill()

        self.outputs.append(Output(command, process.returncode, text))
        return self.outputs[-1]

    def converse(self, command: str, answer: Callable[[str], str]) -> Output:
        """At each prompt, types what `answer` returns for the output so far."""
        terminal, device = pty.openpty()
        received, text = b"", ""
        with self.spawn(command, device, device) as process:
            os.close(device)
            try:
                while chunk := read(terminal):
                    received += chunk
                    text = visible(received)
                    if self.interrupt_at and self.interrupt_at.search(text):
                        self.interrupt_at = None
                        process.send_signal(signal.SIGINT)
                    elif PROMPT.search(text):
                        os.write(terminal, f"{answer(text)}\n".encode())
                process.wait(TIMEOUT)
            finally:
                process.kill()
                os.close(terminal)
                self.outputs.append(Output(command, process.wait(), text))
        return self.outputs[-1]

    def spawn(self, command: str, stdin: int, stdout: int) -> subprocess.Popen[bytes]:
        words = ["/bin/sh", "-c", f"exec {command}"]
        return subprocess.Popen(
            words, cwd=self.directory, env=self.environment, stdin=stdin, stdout=stdout, stderr=subprocess.STDOUT
        )


def read(terminal: int) -> bytes:
    """Returns nothing once the command has closed the terminal."""
    if not select.select([terminal], [], [], TIMEOUT)[0]:
        raise TimeoutError("the command neither prompts nor exits")
    try:
        return os.read(terminal, 65536)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return b""


def visible(received: bytes) -> str:
    """Removes colours, and progress bars that were overwritten."""
    lines = ESCAPE_SEQUENCE.sub("", received.decode(errors="replace")).split("\r\n")
    return "\n".join(line.rpartition("\r")[2] for line in lines)
