"""Saves, compacts and damages the record of an accident."""

import shutil
import sys
from pathlib import Path

from .case import WITH_ARCHIVE, WITH_OLD_SNAPSHOT, Case, Left, Route
from .journal import Journal, Span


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

    def last_night(self) -> None:
        if self.left in WITH_OLD_SNAPSHOT:
            self.save_snapshot()

    def before_accident(self) -> None:
        # An import requires a WAL, even one that is too short.
        if self.left == Left.SHORT_WAL or (self.needs_import and self.left != Left.WAL):
            self.copy_wal()
        if self.left in (Left.STALE_ARCHIVE, Left.DAMAGED_ARCHIVE):
            self.known_until = self.journal.sync()
            self.earlier_objects = self.member.wait_for_upload()
        if self.left == Left.STALE_ARCHIVE:
            self.member.server.stop()
            self.member.start(with_backup=False)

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
