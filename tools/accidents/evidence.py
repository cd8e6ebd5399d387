"""Saves, compacts and damages the record of an accident."""

import shutil
import sys
from pathlib import Path
from random import Random

from .case import WITH_ARCHIVE, WITH_OLD_SNAPSHOT, Case, Left, Route
from .journal import Journal, Span
from .locks import LOCK

# The value of a failed write that no other request exposes.
GUARDED_BY_LOCK = "written without the lock"


class Evidence:
    def __init__(self, case: Case, journal: Journal, directory: Path) -> None:
        self.left = case.left
        self.needs_import = case.route == Route.ETCDUTL and case.left not in WITH_ARCHIVE
        self.journal = journal
        self.member = journal.member
        self.directory = directory
        self.snapshots: list[Path] = []
        self.wal: Path | None = None
        self.archive = self.member.archive.as_uri() if case.left in WITH_ARCHIVE else None
        self.earlier_objects: set[Path] = set()
        self.accident_objects: set[Path] = set()
        # The sources show every state up to the first of these revisions, and from the second on.
        self.known_until = 0
        self.known_from = 0
        self.random = Random(f"evidence {case.seed}")
        self.has_plain_keys = not case.cluster.key_root
        self.has_older_keys = self.random.random() < 0.3
        # The last revision that the WAL has lost.
        self.purged_until = 0

    def before_install(self) -> None:
        if self.left == Left.PURGED_WAL and not self.has_older_keys:
            self.purge_wal()

    def last_night(self) -> None:
        if self.left == Left.PURGED_WAL and self.has_older_keys:
            self.purge_wal()
        if self.left in WITH_OLD_SNAPSHOT:
            self.save_snapshot()

    def before_accident(self) -> None:
        if self.left == Left.PURGED_WAL and self.has_plain_keys:
            self.fail_writes()

        # An import requires a WAL, even one that is too short.
        if self.left == Left.SHORT_WAL or (self.needs_import and self.left != Left.WAL):
            self.copy_wal()
        if self.left in (Left.STALE_ARCHIVE, Left.DAMAGED_ARCHIVE):
            self.known_until = self.journal.sync()
            self.earlier_objects = self.member.wait_for_upload()
        if self.left == Left.STALE_ARCHIVE:
            self.member.kill()
            self.member.launch(with_backup=False)

    def after_accident(self) -> None:
        if self.left == Left.NEW_SNAPSHOT:
            self.save_snapshot()
        if self.left == Left.DAMAGED_ARCHIVE:
            self.accident_objects = self.member.wait_for_upload() - self.earlier_objects

    def before_search(self, accident: Span) -> None:
        if self.left == Left.HISTORY:
            return

        partly = {Left.RECENT_HISTORY: accident.first - 1, Left.HALF_HISTORY: (accident.first + accident.last) // 2}
        self.known_from = partly.get(self.left, self.journal.sync())
        self.member.compact(self.known_from)

        if self.left in (Left.WAL, Left.ARCHIVE):
            self.known_until = sys.maxsize
        if self.left == Left.WAL:
            self.wal = self.member.data / "member/wal"
        if self.left in (Left.ARCHIVE, Left.DAMAGED_ARCHIVE):
            self.member.wait_for_upload()
        if self.left == Left.DAMAGED_ARCHIVE:
            self.member.etcdctl("backup", "now")
            for path in self.accident_objects:
                data = path.read_bytes()
                path.write_bytes(data[:-3] + bytes(byte ^ 0xFF for byte in data[-3:]))

    def gap(self) -> Span:
        """Returns the revisions that no source holds, which may be none."""
        return Span(self.known_until + 1, self.known_from)

    def save_snapshot(self) -> None:
        self.known_until = self.journal.sync()
        self.snapshots.append(self.directory / "saved.db")
        self.member.etcdctl("snapshot", "save", self.snapshots[-1])

    def copy_wal(self) -> None:
        self.wal = self.directory / "wal"
        shutil.copytree(self.member.data / "member/wal", self.wal, ignore=shutil.ignore_patterns("*.tmp"))

    def purge_wal(self) -> None:
        self.member.purge_wal()
        self.purged_until = self.journal.sync()

    def fail_writes(self) -> None:
        """Leaves values in the WAL that the keys never had."""
        keys = sorted(key for key in self.journal.current() if not key.endswith("record") and not LOCK.search(key))
        guarded, *contended = self.random.sample(keys, 6)
        self.member.put_if(guarded, GUARDED_BY_LOCK, "lock", result="GREATER", version=0)

        for key in contended:
            revision = max(write.revision for write in self.journal.writes if write.key == key)
            for value, expected in [("won the race", revision), ("lost the race", revision), ("created again", 0)]:
                self.member.put_if(key, value, key, target="MOD", mod_revision=expected)
