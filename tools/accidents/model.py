"""Judges an undo by its promises. The model knows what really happened, and not how the commands group deletions."""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from .case import Accident, Route
from .journal import Span, Write
from .locks import LOCK
from .shell import Output
from .user import RANGE, User, span_of
from .values import Value

CHURN = re.compile(rf"/(events|ipaddresses)/|-session$|{LOCK.pattern}")
ACCEPTANCE = re.compile(r"^\$ .* --allow-unverified|accept the unverified values", re.MULTILINE)
# Controllers replace and remove these objects in their ordinary work.
REPLACEABLE = re.compile(r"/(pods|endpointslices)/")


class Model:
    def __init__(self, user: User) -> None:
        """Call this directly after the undo."""
        self.user = user
        self.journal = user.evidence.journal
        self.accident = user.accident
        self.gap = user.evidence.gap()
        self.reverses_puts = user.case.accident == Accident.WRONG_APPLY
        self.text = "\n".join(output.text for output in user.shell.outputs)

        end = self.journal.sync()
        self.start = user.confirmed_at or end
        self.before_accident = self.journal.state(self.accident.first - 1)
        self.after_accident = self.journal.state(self.accident.last)
        self.before_undo = self.journal.state(self.start)
        self.after_undo = self.journal.state(end)

        writes = [write for write in self.journal.writes if user.workload.owns(write.key)]
        self.written = [write for write in writes if write.revision > self.start]
        # The revision at which the accident first harmed each key.
        self.harmed = {write.key: write.revision for write in reversed(writes) if self.is_harm(write)}
        assert self.harmed, "the accident did no harm"

    def faults(self) -> Iterator[str]:
        for key in sorted(self.harmed):
            if fault := self.judge_loss(key):
                yield f"{fault}: {key}"
        for write in self.written:
            if fault := self.judge_write(write):
                yield f"{fault}: {write.key}"
        yield from self.judge_revisions()
        yield from self.judge_output()

    def faults_in_advice(self) -> Iterator[str]:
        """The printed commands work, and show the plain values that a mark or a new key has replaced."""
        outputs = self.user.look_at_old_values()
        yield from (f"command failed: {output.command}" for output in outputs if self.has_failed(output))

        shown = "".join(output.text for output in outputs)
        for key, value in self.user.workload.marked.items():
            is_restored = any(write.key == key for write in self.written)
            if is_restored and self.has_earlier_value(key) and f"\n-{value}\n" not in shown:
                yield f"no printed command shows the value before the mark: {key}"

    def has_earlier_value(self, key: str) -> bool:
        return not self.gap.overlaps(self.accident)

    def faults_after_resuming(self) -> Iterator[str]:
        now = self.journal.current()
        for write in self.written:
            if write.value and not REPLACEABLE.search(write.key):
                value = now.get(write.key)
                if not value or value.is_terminating or value.uid != write.value.uid:
                    yield f"deleted again by the controllers: {write.key}"

    def is_harm(self, write: Write) -> bool:
        if write.revision not in self.accident or CHURN.search(write.key):
            return False
        return self.reverses_puts or is_deletion(write)

    def judge_loss(self, key: str) -> str | None:
        """Everything recoverable is back, and the rest was named."""
        original, live, result = (state.get(key) for state in (self.before_accident, self.before_undo, self.after_undo))
        if result != live or result == original:
            return None  # `judge_write` checks the value.
        if self.reverses_puts:
            is_kept = live != self.after_accident.get(key) or has_lease(original, live)
            return self.judge_naming(key) if is_kept else "not reversed"
        if not original or self.was_replaced(key, original):
            return None
        if live and live.is_terminating:
            return "deletion not cancelled"

        is_orphan = original.owner and all(value.uid != original.owner for value in self.after_undo.values())
        is_blocked = live or is_orphan or self.was_deleted_again(key)
        if self.harmed[key] not in self.gap:
            return self.judge_naming(key) if is_blocked else "recoverable, but not restored"
        if not is_blocked and key in self.journal.state(self.gap.first - 1):
            return "in an older source, but not restored"
        return None if self.admits_gap(self.harmed[key]) else "lost in a gap that was not reported"

    def judge_naming(self, key: str) -> str | None:
        # Many similar rows are counted by their folder.
        row = re.compile(r"^[=!] (?:\d+ in (?P<folder>.*?): .*|(?P<key>.*?))   \w+: ", re.MULTILINE)

        def names(undo: Output) -> bool:
            return any(each["key"] == key or key.startswith(each["folder"] or "\0") for each in row.finditer(undo.text))

        statuses = [undo.status for undo in self.user.undos if names(undo)]
        if not statuses:
            return "neither restored nor named"
        return None if any(statuses) else "not restored, but the exit code is 0"

    def judge_write(self, write: Write) -> str | None:
        """No later write is lost, and nothing returns that was deleted outside the accident."""
        key, value = write.key, write.value
        live = self.before_undo.get(key)
        if LOCK.search(key):
            return "changed who holds a lock"
        if self.reverses_puts:
            if has_lease(value, live):
                return "reversed although it has a lease"
            if live != self.after_accident.get(key):
                return "later write lost"
            return None if value == self.before_accident.get(key) else "wrong value"

        if live and live.is_terminating and key in self.harmed:
            return None if value == replace(live, is_terminating=False) else "cancelling changed more than the marks"
        if live or not value:
            return "later write lost"
        if value.is_terminating:
            return "restored with the marks of its deletion"
        if CHURN.search(key):
            return "ordinary churn returned"
        if self.was_deleted_again(key):
            return "deleted on purpose after the accident, but returned"
        if key in self.harmed and value in self.values_during(key, self.accident):
            return None
        return self.judge_inexact(key, value)

    def judge_inexact(self, key: str, value: Value) -> str | None:
        """Only a gap that hides a part of the accident excuses an older value, or a key that was deleted on purpose."""
        deletions = [write for write in self.journal.history(key, self.gap) if is_deletion(write)]
        if deletions and self.gap.overlaps(self.accident) and value in self.values_during(key, self.gap):
            if not any(ACCEPTANCE.search(str(undo)) for undo in self.user.undos):
                return "restored from before a gap, without the user's acceptance"
            is_warned = any(undo.status == 2 and "gap" in undo.text for undo in self.user.undos)
            return None if is_warned else "restored from before a gap, without a warning and exit code 2"
        return "wrong value" if key in self.harmed else "deleted outside the accident, but returned"

    def judge_revisions(self) -> Iterator[str]:
        """A revision changes at most one object of each resource, and no object precedes its owner."""
        if not self.user.case.cluster.key_root:
            return

        counts = Counter((write.revision, write.key.rpartition("/")[0]) for write in self.written)
        for (revision, folder), count in counts.items():
            if count > 1:
                yield f"{count} objects in revision {revision}: {folder}"

        revisions = {write.value.uid: write.revision for write in self.written if write.value and write.value.uid}
        for write in self.written:
            if write.value and revisions.get(write.value.owner, 0) > write.revision:
                yield f"written before its owner: {write.key}"

    def judge_output(self) -> Iterator[str]:
        for output in self.user.shell.outputs:
            was_declined = output not in self.user.undos and re.search(r"(\?|\[y/N\]) \n", output.text)
            if not was_declined and self.has_failed(output):
                yield f"command failed: {output.command}"

        results = re.findall(r"^(?:Restored|Deleted) (\d+) keys?(?:, deleted (\d+))?", self.text, re.MULTILINE)
        claimed = sum(int(first) + int(deleted or 0) for first, deleted in results)
        written = len(self.written) + len(self.restored_for_server())
        if not self.is_count_right(claimed, written):
            yield f"wrong count: {claimed} keys reported, {written} written"

        has_encrypted = any(write.value and write.value.is_encrypted for write in self.written)
        if has_encrypted and not re.search(r"encrypted.*checked|checked.*encrypted", self.text, re.IGNORECASE):
            yield "missing warning: encrypted values are unchecked"

        is_under_way = any(value.is_terminating for key, value in self.before_undo.items() if key in self.harmed)
        if is_under_way and self.user.case.route != Route.ETCDUTL:
            first_line = self.text.lstrip().partition("\n")[0]
            if "A deletion is under way" not in first_line:
                yield "missing warning: the first line must say that a deletion is under way"

        for path in self.user.shell.scratch.iterdir():
            if path.stat().st_mode & 0o077 or str(path) not in self.text:
                yield f"file left readable or unmentioned: {path}"

    def has_failed(self, output: Output) -> bool:
        return output.status not in (0, 2) or "Error:" in output.text

    def is_count_right(self, claimed: int, written: int) -> bool:
        return claimed == written

    def counts(self) -> Counter[str]:
        """Returns the figures that the report adds up."""
        return Counter()

    def restored_for_server(self) -> set[str]:
        """Returns the server's own keys that came back with their old values, such as the APIService of a CRD."""
        lost = {key for key in self.before_accident.keys() - self.before_undo if not self.user.workload.owns(key)}
        undo = Span(self.start + 1, self.journal.revision)
        return {key for key in lost if self.before_accident[key] in self.values_during(key, undo)}

    def was_deleted_again(self, key: str) -> bool:
        """Returns whether the sources show that the key was re-created after the accident, and then given up."""
        if key in self.after_accident or self.user.case.accident == Accident.NAMESPACE_TWICE:
            return False
        later = self.journal.history(key, Span(self.accident.last + 1, self.start))
        return any(not write.value and write.revision not in self.gap for write in later)

    def admits_gap(self, revision: int) -> bool:
        """Returns whether the output puts the revision into a gap, or before the start of the coverage."""
        starts = [int(first) for first in re.findall(r"Searched revisions (\d+)", self.text)]
        starts += [int(last) + 1 for last in re.findall(r"no changes after revision (\d+)", self.text)]
        gaps = map(span_of, re.finditer(rf"INCOMPLETE: revisions? {RANGE}", self.text))
        return revision < min(starts, default=0) or any(revision in gap for gap in gaps)

    def was_replaced(self, key: str, value: Value) -> bool:
        """Returns whether the object's controller created another one after its deletion."""
        return bool(REPLACEABLE.search(key)) and any(
            write.value and write.value.owner == value.owner and write.key not in self.before_accident
            for write in self.journal.writes
            if write.revision > self.harmed[key]
        )

    def values_during(self, key: str, span: Span) -> list[Value | None]:
        return [self.journal.state(span.first - 1).get(key), *(each.value for each in self.journal.history(key, span))]


def has_lease(*values: Value | None) -> bool:
    return any(value and value.lease for value in values)


def is_deletion(write: Write) -> bool:
    return not write.value or write.value.is_terminating
