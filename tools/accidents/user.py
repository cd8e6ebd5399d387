"""A user who knows what to select and when the accident happened, and otherwise follows what the commands print."""

import re
import shlex

from .case import Accident, Case, Left, Route
from .evidence import Evidence
from .journal import Span
from .shell import Output, Shell
from .workload import Workload

RANGE = r"(?P<first>\d+)(?:-(?P<last>\d+))?"
COMMAND = re.compile(rf"^ +(?P<command>\S*etcdctl'? .*undo .*--revisions {RANGE}.*)$", re.MULTILINE)
INCIDENT = re.compile(rf"^Incident (?P<number>\d+): revisions? {RANGE}.*", re.MULTILINE)
DESCRIPTION = re.compile(r"^Incident \d+: .*(\n .*)*", re.MULTILINE)
OLD_VALUES = re.compile(r"^To see the .*:\n +(.*)$", re.MULTILINE)
PREVIEW = re.compile(r"^  (\S*etcdctl'? .*undo .*--dry-run)$", re.MULTILINE)
ROW = re.compile(rf"^\S.*?  +{RANGE}  +\S", re.MULTILINE)


def span_of(match: re.Match[str]) -> Span:
    return Span(int(match["first"]), int(match["last"] or match["first"]))


class User:
    def __init__(self, case: Case, workload: Workload, evidence: Evidence, shell: Shell, accident: Span) -> None:
        self.case = case
        self.workload = workload
        self.evidence = evidence
        self.shell = shell
        self.accident = accident
        self.etcdctl = f"{shell.tools}/etcdctl"
        self.selection = shlex.join(workload.selection)
        # The commands that the user allowed to write, and the revision before the first of them did.
        self.undos: list[Output] = []
        self.confirmed_at: int | None = None

    def recover(self) -> None:
        if self.case.route == Route.ETCDUTL:
            archive = shlex.quote(self.evidence.archive or self.import_archive())
            history = f"{self.shell.tools}/etcdutl backup history {archive} {self.selection}"
            undo = f"{self.etcdctl} backup undo --archive {archive} {self.selection}"
        else:
            history = f"{self.etcdctl} history {self.selection} {self.sources()}"
            undo = f"{self.etcdctl} undo {self.selection} {self.sources()}"

        if self.case.accident == Accident.WRONG_APPLY:
            if revisions := self.listed_range(history):
                self.preview_and_confirm(f"{undo} --revisions {revisions}")
        elif self.case.route == Route.TERMINAL:
            self.converse(undo, self.narrowed(history))
        elif self.case.route == Route.DRY_RUN:
            self.follow(f"{undo} --dry-run", self.narrowed(history))
        else:
            self.follow(f"{history} --deletes-only", self.narrowed(history))

    def look_at_old_values(self) -> list[Output]:
        """Runs, as printed, the commands for the values that the undo has left alone. None of them may write."""
        text = "\n".join(undo.text for undo in self.undos)
        revision = self.evidence.journal.sync()
        outputs = [self.shell.run(command) for command in [*OLD_VALUES.findall(text), *PREVIEW.findall(text)]]
        if not self.case.cluster.key_root:
            assert self.evidence.journal.sync() == revision, "a suggested command wrote to the cluster"
        return outputs

    def search_all(self, search: str) -> str:
        text = self.shell.run(search).text
        return self.shell.run(f"{search} --keys").text if "To list them, pass --keys" in text else text

    def follow_up(self) -> None:
        """Runs after the application has resumed. After a wrong deployment, the user also reverts its plain keys."""
        can_revert = self.case.left == Left.HISTORY and not self.case.cluster.key_root
        if self.case.accident == Accident.WRONG_APPLY and can_revert:
            point = f"--to-revision {self.accident.first - 1}"
            output = self.shell.run(f"{self.etcdctl} backup revert {self.selection} {point} --yes")
            assert output.status == 0, "the revert failed"

    def sources(self) -> str:
        words = [f"--snapshot={path}" for path in self.evidence.snapshots]
        if self.evidence.wal:
            words.append(f"--source-wal-dir={self.evidence.wal}")
        # A member that still uploads knows its archive, so only every other user names it.
        if self.evidence.archive and (self.case.left == Left.STALE_ARCHIVE or self.case.seed // 4 % 2):
            words.append(f"--archive={self.evidence.archive}")
        return shlex.join(words)

    def import_archive(self) -> str:
        archive = (self.shell.directory / "rescue").as_uri()
        self.shell.run(f"{self.etcdctl} snapshot save now.db")
        if self.case.left == Left.WAL:
            self.evidence.copy_wal()

        words = [archive, *map(str, self.evidence.snapshots), "now.db", f"--source-wal-dir={self.evidence.wal}"]
        self.shell.run(f"{self.shell.tools}/etcdutl backup import {shlex.join(words)}")
        return archive

    def recognise(self, pattern: re.Pattern[str], text: str) -> list[re.Match[str]]:
        text = DESCRIPTION.sub(lambda match: match[0] if self.workload.recognises(match[0]) else "", text)

        # A terminating object is recognised even if no source shows when its deletion began.
        under_way = [span_of(match) for match in INCIDENT.finditer(text) if "still terminating" in match[0]]
        wanted = [self.accident, *under_way]
        return [match for match in pattern.finditer(text) if any(map(span_of(match).overlaps, wanted))]

    def listed_range(self, history: str) -> Span | None:
        rows = [span_of(row) for row in self.recognise(ROW, self.search_all(history))]
        return Span(min(row.first for row in rows), max(row.last for row in rows)) if rows else None

    def narrowed(self, history: str) -> Span | None:
        return self.listed_range(history) if self.workload.needs_narrowing else None

    def follow(self, search: str, narrowed: Span | None) -> None:
        commands = [match["command"] for match in self.recognise(COMMAND, self.search_all(search))]
        if narrowed and commands:
            commands = [re.sub(rf"--revisions {RANGE}", f"--revisions {narrowed}", commands[0])]
        for command in commands:
            self.preview_and_confirm(command.replace(" --dry-run", ""))

    def preview_and_confirm(self, command: str) -> None:
        revision = self.evidence.journal.sync()
        preview = self.shell.run(f"{command} --dry-run")
        if "--allow-unverified accepts that" in preview.text:
            command += " --allow-unverified"
            preview = self.shell.run(f"{command} --dry-run")
        if not self.case.cluster.key_root:
            assert self.evidence.journal.sync() == revision, "a dry run wrote to the cluster"
        if "--controllers-stopped" in preview.text:
            command += " --controllers-stopped"

        self.prepare_to_confirm()
        self.undos.append(self.shell.run(f"{command} --yes"))

    def converse(self, undo: str, narrowed: Span | None) -> None:
        def answer(text: str) -> str:
            numbers = [int(match["number"]) for match in self.recognise(INCIDENT, text)]
            if "type: more" in text.splitlines()[-3]:
                return "more"
            if not numbers:
                return ""
            if text.endswith("[y/N] "):
                self.prepare_to_confirm()
                return "y"
            if narrowed:
                return f"r{narrowed}"
            return ",".join(map(str, numbers))

        output = self.shell.converse(undo, answer)
        if self.recognise(INCIDENT, output.text):
            self.undos.append(output)

    def prepare_to_confirm(self) -> None:
        if self.confirmed_at is None:
            self.workload.before_confirmation()
            self.confirmed_at = self.evidence.journal.sync()
