"""A client-go informer for the ConfigMaps of a namespace, which has to resume its watch all the time."""

from pathlib import Path
from subprocess import PIPE, Popen
from threading import Timer

from harness.checks import TIMEOUT


class Informer:
    def __init__(self, binary: Path) -> None:
        self.binary = binary
        self.process: Popen[str] | None = None

    def start(self, kubeconfig: Path, namespace: str) -> None:
        self.stop()
        self.process = Popen([self.binary, kubeconfig, namespace, "configmaps"], stdin=PIPE, stdout=PIPE, text=True)
        self.uids()

    def uids(self) -> set[str]:
        assert self.process
        assert self.process.stdout
        print(file=self.process.stdin, flush=True)

        limit = Timer(TIMEOUT, self.process.kill)
        limit.start()
        line = self.process.stdout.readline()
        limit.cancel()
        assert line, "the informer does not answer"
        return set(line.split())

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None
