"""Runs commands, and starts and stops servers."""

import shlex
import socket
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from .checks import TIMEOUT, CheckError, require, wait_for

Command = Sequence[str | Path]
Output = subprocess.CompletedProcess[str]


def run(
    *command: str | Path,
    stdin: str = "",
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    timeout: float | None = TIMEOUT,
    check: bool = True,
) -> Output:
    """Raises `CheckError` after the timeout, and with `check` also if the command fails."""
    line = shlex.join(map(str, command))
    try:
        done = subprocess.run(command, input=stdin, env=env, cwd=cwd, timeout=timeout, capture_output=True, text=True)
    except subprocess.TimeoutExpired as error:
        raise CheckError(f"no result after {timeout} s: {line}\n{error.stderr!r}") from error

    require(done.returncode == 0 or not check, f"status {done.returncode} from {line}:\n{done.stdout}{done.stderr}")
    return done


def reserve_address(stack: ExitStack) -> str:
    """Holds a loopback port that Linux then assigns to no other socket. A server with SO_REUSEADDR can listen on it."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{holder.getsockname()[1]}"


class Server:
    def __init__(self, command: Command, log: Path) -> None:
        self.command = command
        self.log = log
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *flags: str | Path) -> None:
        assert self.process is None
        with self.log.open("a") as log:
            self.process = subprocess.Popen([*self.command, *flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until(self, is_ready: Callable[[], object]) -> None:
        """Fails as soon as the server exits. An `OSError` means that it is not ready yet."""

        def has_started() -> object:
            self.check()
            return is_ready()

        wait_for(f"the start of {self.log.stem}", has_started, tolerate=(OSError,))

    def check(self) -> None:
        if self.process and (status := self.process.poll()) is not None:
            raise CheckError(f"a server has exited with status {status}: {self.log}: {self.log.read_text()[-2000:]!r}")

    def stop(self, signal: int) -> None:
        """Fails unless the server is running."""
        self.check()
        process, self.process = self.process, None
        assert process
        process.send_signal(signal)
        process.wait(TIMEOUT)

    def kill(self) -> None:
        """Does nothing if the server is not running."""
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None
