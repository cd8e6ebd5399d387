"""A user who prepared nothing, and has only a WAL whose beginning is purged."""

import re
import shlex
from collections import Counter
from collections.abc import Iterator

from .case import Route
from .evidence import GUARDED_BY_LOCK
from .journal import Span, Write
from .kubernetes import Kubernetes
from .model import CHURN, Model, is_deletion
from .user import DESCRIPTION, User

NEXT_COMMAND = re.compile(r"\A.*history is compacted.*\n.*[Rr]un: (\S*etcdctl'? .*)")
WAL_COMMAND = re.compile(r"^ +(\S*etcdctl'? undo .*--accept-wal-values)(?: --dry-run)?$", re.MULTILINE)
NUMBER = re.compile(r"^Incident (\d+): WAL ")
HELM_REPAIR = re.compile(r"`helm (rollback [^`]*)`")


class LateUser(User):
    def recover(self) -> None:
        verb = "history --deletes-only" if self.case.route == Route.HISTORY else "undo --dry-run"
        advice = NEXT_COMMAND.search(self.shell.run(f"{self.etcdctl} {verb} {self.selection}").text)
        assert advice, "the first lines do not have the next command"
        search = advice[1].replace("DATA_DIR", str(self.evidence.member.data))

        self.keep_busy()
        found = self.shell.run(f"{search} --keys").text
        self.keep_busy()
        writes = self.evidence.journal.writes
        lost = {write.key for write in writes if write.revision in self.accident and is_deletion(write)}
        lost = {key for key in lost if not CHURN.search(key)}
        incidents = [match[0] for match in DESCRIPTION.finditer(found)]
        recognised = [text for text in incidents if lost.intersection(map(str.strip, text.splitlines()))]

        def answer(text: str) -> str:
            if text.endswith("[y/N] "):
                self.prepare_to_confirm()
                return "y"
            return ",".join(number for incident in recognised for number in NUMBER.findall(incident))

        if self.case.route == Route.TERMINAL:
            self.undos.append(self.shell.converse(search.replace(" --dry-run", ""), answer))
        else:
            for command in WAL_COMMAND.findall("\n".join(recognised)):
                self.preview_and_confirm(command)

    def keep_busy(self) -> None:
        """Writes to the cluster, as an API server does all the time."""
        if not self.case.cluster.key_root:
            for beat in "123":
                self.evidence.member.put({"heartbeat": beat})

    def follow_up(self) -> None:
        if isinstance(self.workload, Kubernetes):
            for repair in {repair for undo in self.undos for repair in HELM_REPAIR.findall(undo.text)}:
                self.workload.applications.helm(*shlex.split(repair))
                self.workload.applications.upgrade()


class LateModel(Model):
    """The user chooses the incidents that have a lost key. No other key may return."""

    def counts(self) -> Counter[str]:
        lost = self.harmed.keys() - self.before_undo.keys()
        written = {write.key for write in self.written}
        return Counter(
            {
                "late accidents": 1,
                "keys lost in them": len(lost),
                "of these, with a value in the WAL": sum(map(self.has_value_in_wal, lost)),
                "of these, restored": len(lost & written),
                "restored although deleted on purpose": len(written - lost),
                "wrong unverified values": sum(not self.is_last_value(write) for write in self.written),
            }
        )

    def judge_loss(self, key: str) -> str | None:
        original = self.before_accident.get(key)
        if not original or self.was_replaced(key, original):
            return None
        if live := self.before_undo.get(key):
            return None if live == original or self.is_hidden_by_range(key) else self.judge_naming(key)
        if key in self.after_undo:
            return None

        is_orphan = original.owner and all(value.uid != original.owner for value in self.after_undo.values())
        if self.has_value_in_wal(key) and not is_orphan:
            return "in the WAL, but not restored"
        if all(undo.status != 2 for undo in self.user.undos):
            return "not restored, but the exit code is not 2"

        was_range = sum(write.revision == self.harmed[key] for write in self.journal.writes) > 1
        return None if was_range and "list may be incomplete" in self.text else self.judge_naming(key)

    def judge_write(self, write: Write) -> str | None:
        if write.key in self.before_undo or not write.value:
            return "later write lost"
        if write.value.is_terminating:
            return "restored with the marks of its deletion"
        if CHURN.search(write.key):
            return "ordinary churn returned"
        if write.key not in self.harmed:
            return "deleted outside the accident, but returned"
        since_accident = self.journal.history(write.key, Span(self.accident.first, self.start))
        if sum(not each.value for each in since_accident) > 1 and all(undo.status != 2 for undo in self.user.undos):
            return "restored from a later deletion, but the exit code is not 2"
        if self.is_last_value(write) or write.value.content == GUARDED_BY_LOCK.encode():
            return None
        return "wrong value"

    def judge_output(self) -> Iterator[str]:
        yield from super().judge_output()
        if self.written and "restored values are unverified" not in self.text:
            yield "missing warning: the values are unverified"
        if not self.user.case.cluster.key_root and "the WAL ends at" in self.text:
            yield "false warning: the uncompacted history has what the WAL lacks"

    def is_hidden_by_range(self, key: str) -> bool:
        """A WAL cannot show that a range deletion has removed a key that is older than the WAL."""
        before_deletion = Span(self.user.evidence.purged_until + 1, self.harmed[key] - 1)
        was_range = sum(write.revision == self.harmed[key] for write in self.journal.writes) > 1
        return was_range and not self.journal.history(key, before_deletion) and "list may be incomplete" in self.text

    def has_earlier_value(self, key: str) -> bool:
        return not self.user.evidence.has_older_keys

    def has_value_in_wal(self, key: str) -> bool:
        """The deletion of a Pod cannot be cancelled, so a terminating value cannot bring it back."""
        span = Span(self.user.evidence.purged_until + 1, self.start)
        values = [write.value for write in self.journal.history(key, span) if write.value]
        return any(not (value.is_terminating and "/pods/" in key) for value in values)

    def is_last_value(self, write: Write) -> bool:
        """For a Helm record, the value before the mark of its uninstall counts too."""
        if "/sh.helm.release." in write.key and write.value == self.before_accident.get(write.key):
            return True
        history = self.journal.history(write.key, Span(1, self.start))
        values = [each.value for each in history if not is_deletion(each)]
        return values[-1:] == [write.value]
