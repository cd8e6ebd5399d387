"""The reader of the manual, who repeats steps, and begins another procedure in the middle of one."""

import random
import time
from collections.abc import Callable

from harness.checks import CheckError

Shell = Callable[[str], str]

REPEATED_SHARE = 1 / 3
INTERRUPTED_SHARE = 1 / 2
SHORT_TIMEOUTS = "export ETCDCTL_DIAL_TIMEOUT=3s ETCDCTL_COMMAND_TIMEOUT=3s"
"""For commands that are expected to fail."""


class Reader:
    def __init__(self, seed: int, names: list[str], perform: Callable[[str, random.Random], None]) -> None:
        self.seed = seed
        self.draw = random.Random(seed)
        self.pending = self.draw.sample(names, len(names))
        self.perform = perform
        self.open: list[str] = []
        """The procedure in progress, and any other in its middle."""
        self.started = time.monotonic()

    def say(self, text: str) -> None:
        print(f"seed {self.seed}, {time.monotonic() - self.started:.0f} s: {' > '.join(self.open)}{text}", flush=True)

    def follow(self, name: str) -> None:
        self.pending.remove(name)
        self.open.append(name)
        self.perform(name, self.draw)
        self.open.pop()

    def step(self, shell: Shell, script: str) -> str:
        """Runs a step, and sometimes pastes it again. The repetition may fail, but must end and do no harm."""
        output = shell(script)

        # Steps run on several threads, so they cannot share a sequence of draws.
        if random.Random(f"{self.seed} {self.open} {script}").random() < REPEATED_SHARE:
            self.say(f": repeats `{script.splitlines()[0][:60]}`")
            shell(f"set +e\n{SHORT_TIMEOUTS}\n{script}\nexit 0")
        return output

    def pause(self, *suitable: str) -> None:
        """May follow one of the pending procedures that the cluster allows at this point."""
        candidates = [name for name in self.pending if name in suitable]
        if len(self.open) == 1 and candidates and self.draw.random() < INTERRUPTED_SHARE:
            self.follow(self.draw.choice(candidates))


def require_failure(shell: Shell, check: str) -> None:
    """Runs a procedure's final check before its main step."""
    try:
        output = shell(f"{SHORT_TIMEOUTS}\n{check}")
    except CheckError:
        return
    raise CheckError(f"this check passes without the main step of its procedure:\n{check}\n{output}")
