"""A user who presses Ctrl-C, and continues only after the next compaction."""

import re
from collections import Counter

from .model import Model
from .shell import Output
from .user import User

INTERRUPTED = 5
RESUME = re.compile(r"^To resume, run:\n((?:  \S*etcdctl'? .*\n)+)", re.MULTILINE)
CONFIRMED = re.compile(r"has confirmed only (\d+) of")
UNUSED_SNAPSHOT = re.compile(r"is not used: it shares no data.* pass (--snapshot=\S+)")
# The user presses Ctrl-C at one of these. An undo in one transaction gives no sign before it writes.
QUESTION = re.compile(r"\[y/N\] ")
WRITING = re.compile(r"Writing in several transactions")


class InterruptedUser(User):
    def recover(self) -> None:
        undo = f"{self.etcdctl} undo {self.selection}"
        narrowed = self.narrowed(f"{self.etcdctl} history {self.selection}")
        is_large = self.case.cluster.key_root or len(self.evidence.journal.state(self.accident.first - 1)) > 100

        self.shell.interrupt_at = WRITING if is_large else QUESTION
        self.converse(undo, narrowed)
        self.shell.interrupt_at = None
        output = self.shell.outputs[-1]
        if output.status != INTERRUPTED:
            return

        resume = RESUME.search(output.text)
        assert resume, "no command that resumes"
        self.evidence.member.compact(self.evidence.journal.sync())

        if self.case.seed // 10 % 2:
            for command in resume[1].splitlines():
                self.preview_and_confirm(command.strip())
        else:
            self.converse(undo, narrowed)
            if unused := UNUSED_SNAPSHOT.search(self.shell.outputs[-1].text):
                self.converse(f"{undo} {unused[1]}", narrowed)


class InterruptedModel(Model):
    def counts(self) -> Counter[str]:
        texts = [output.text for output in self.user.undos if output.status == INTERRUPTED]
        return Counter(
            {"interrupted undos": len(texts), "of these, while writing": len(CONFIRMED.findall("".join(texts)))}
        )

    def has_failed(self, output: Output) -> bool:
        is_explained = "Nothing was written" in output.text or CONFIRMED.search(output.text)
        return not is_explained if output.status == INTERRUPTED else super().has_failed(output)

    def is_count_right(self, claimed: int, written: int) -> bool:
        """A transaction that was under way at the signal is written, but not confirmed."""
        confirmed = CONFIRMED.search(self.text)
        return claimed + int(confirmed[1]) <= written if confirmed else claimed == written
