"""Runs the cases that share a cluster, and reports their faults."""

import shutil
import traceback
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from .case import Case, Left
from .control_plane import ControlPlane
from .evidence import Evidence
from .interrupted import InterruptedModel, InterruptedUser
from .journal import Journal, Span
from .kubernetes import Kubernetes
from .late import LateModel, LateUser
from .member import Member
from .model import Model
from .plain import Plain
from .shell import Shell
from .user import User
from .workload import Workload


@dataclass(frozen=True)
class Runner:
    binaries: Path
    cache: Path
    logs: Path
    has_informer: bool
    # The figures of each case that has run.
    counts: list[Counter[str]] = field(default_factory=list)

    def run(self, cases: list[Case]) -> list[int]:
        """Returns the seeds that failed."""
        cluster = cases[0].cluster
        store = self.binaries if cluster.store == "retcd" else self.cache / "etcd" / cluster.store
        with ExitStack() as stack:
            directory = Path(stack.enter_context(TemporaryDirectory(prefix="accidents-")))
            member = Member(stack, store, directory)
            member.launch(with_backup=cluster.has_backup, purges_wal=cluster.purges_wal)

            plane = None
            if cluster.key_root:
                plane = ControlPlane(stack, self.cache / "k8s", directory, self.has_informer)
                plane.start(member, cluster.key_root)
            return [case.seed for case in cases if not self.passes(case, member, plane, directory)]

    def passes(self, case: Case, member: Member, plane: ControlPlane | None, directory: Path) -> bool:
        journal = Journal(member)
        workload = Kubernetes(case, journal, plane) if plane else Plain(case, journal)
        with TemporaryDirectory(dir=directory) as home:
            shell = Shell(self.binaries, member.url, Path(home))
            try:
                summary, faults, counts = play(case, workload, journal, shell)
                self.counts.append(counts)
            except Exception:
                summary, faults = "not completed", [traceback.format_exc()]

        heading = f"{'FAILED' if faults else 'ok'} {case}: {summary}"
        print("\n    ".join([heading, *faults[:5]]) + "\n", end="", flush=True)

        logs = self.logs / str(case.seed)
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        (logs / "transcript").write_text("".join(f"{part}\n" for part in [heading, *shell.outputs, *faults]))
        if faults:
            (logs / "journal").write_text("".join(f"{write}\n" for write in journal.writes))
            for log in directory.glob("*.log"):
                shutil.copy(log, logs)
        return not faults


def roles(case: Case) -> tuple[type[User], type[Model]]:
    if case.left == Left.PURGED_WAL:
        return LateUser, LateModel
    return (InterruptedUser, InterruptedModel) if case.is_interrupted else (User, Model)


def play(case: Case, workload: Workload, journal: Journal, shell: Shell) -> tuple[str, list[str], Counter[str]]:
    """Returns a summary, the faults and the figures."""
    evidence = Evidence(case, journal, shell.directory)
    evidence.before_install()
    workload.install()
    evidence.last_night()
    workload.work_before()
    evidence.before_accident()

    first = journal.sync() + 1
    workload.have_accident()
    accident = Span(first, journal.sync())

    evidence.after_accident()
    workload.work_after()
    evidence.before_search(accident)

    user_type, model_type = roles(case)
    user = user_type(case, workload, evidence, shell, accident)
    user.recover()

    model = model_type(user)
    faults = list(model.faults())
    faults += model.faults_in_advice()
    workload.resume()
    faults += model.faults_after_resuming()
    user.follow_up()
    faults += workload.complaints()

    summary = f"revisions {accident} harmed {len(model.harmed)} keys, the undo wrote {len(model.written)}"
    return summary, faults, model.counts()
