"""An application that keeps plain keys under a prefix."""

from collections.abc import Iterator
from random import Random

from .case import WITH_WHOLE_ACCIDENT, Accident, Case
from .journal import Journal
from .locks import LOCK, Locks


class Plain:
    def __init__(self, case: Case, journal: Journal) -> None:
        self.accident = case.accident
        self.journal = journal
        self.member = journal.member
        self.random = Random(case.seed)
        self.prefix = self.random.choice(["/app/", "/apisix/routes/", "config.", "/team's $HOME/"])
        self.neighbour = self.prefix[:-1] + "-staging/"
        self.selection = ["--all-keys"] if case.accident == Accident.WIPE else ["--prefix", self.prefix]
        self.needs_narrowing = self.random.random() < 0.2 and case.left in WITH_WHOLE_ACCIDENT
        self.victims: list[str] = []
        has_record = case.accident == Accident.LOOP and case.seed % 2 == 0
        self.marked = {f"{self.prefix}record": "state=created"} if has_record else {}
        self.locks = Locks(journal, self.prefix)
        # Only a search with every later revision can tell that a key was given up after it.
        sees_the_present = case.left in WITH_WHOLE_ACCIDENT and not case.is_interrupted
        self.gives_up_late = sees_the_present and case.seed % 5 in (1, 3)

    def install(self) -> None:
        size = self.random.choice([4, 10, 60])
        for folder in "abc":
            self.write(*(f"{self.prefix}{folder}/{number:02}" for number in range(size)))
        self.write(f"{self.neighbour}kept", "without-slash")
        self.member.put({f"{self.prefix}a/empty": ""})
        self.member.put({f"{self.prefix}b/leased": "alive"}, self.member.grant_lease())
        if self.marked:
            self.member.put(self.marked)
        self.locks.install()

    def work_before(self) -> None:
        self.member.delete(self.random.choice(self.keys()))
        self.work()
        if self.needs_narrowing:
            self.member.delete(self.random.choice(self.keys()))

    def have_accident(self) -> None:
        before = self.journal.current()
        keys = self.keys()
        match self.accident:
            case Accident.SINGLE:
                key = self.random.choice(keys)
                self.member.delete(key)
                self.selection = self.random.choice([self.selection, ["--exact-key", key]])
            case Accident.LOOP:
                for record in self.marked:
                    self.member.put({record: "state=dropping"})
                self.delete_in_loop([*self.random.sample(keys, min(len(keys) - 2, 30)), *self.marked])
            case Accident.PREFIX:
                self.member.delete_prefix(self.prefix + self.random.choice(["", "b/"]))
            case Accident.SCRIPT:
                self.member.delete_prefix(f"{self.prefix}a/")
                self.delete_in_loop(self.keys()[:2])
                self.member.delete_prefix(f"{self.prefix}c/")
            case Accident.WIPE:
                self.member.delete_prefix("")
            case _:
                assert self.accident == Accident.WRONG_APPLY
                pruned, *overwritten = self.random.sample(keys, 6)
                for key in [*overwritten, self.new_key()]:
                    self.write(key)
                self.locks.hand_over()
                self.member.delete(pruned)

        after = self.journal.current()
        self.victims = [key for key in keys if after.get(key) != before[key]]
        self.random.shuffle(self.victims)

    def work_after(self) -> None:
        self.expire_session()
        self.work()
        self.maybe_rewrite_victim()
        if self.accident != Accident.WRONG_APPLY and len(self.victims) > 1 and self.random.random() < 0.2:
            self.give_up_victim()
        self.locks.remember()

    def before_confirmation(self) -> None:
        self.maybe_rewrite_victim()
        if self.accident != Accident.WRONG_APPLY and len(self.victims) > 1 and self.gives_up_late:
            self.give_up_victim()

    def resume(self) -> None:
        """Nothing watches plain keys."""

    def complaints(self) -> Iterator[str]:
        return self.locks.complaints()

    def recognises(self, incident: str) -> bool:
        return True

    def owns(self, key: str) -> bool:
        return True

    def work(self) -> None:
        """Creates and updates keys, and deletes some on purpose."""
        batch = self.new_key()
        self.write(*(f"{batch}/{number}" for number in range(self.random.choice([1, 3, 40]))))
        self.member.delete_prefix(f"{batch}/")

        for _ in range(self.random.randint(2, 5)):
            self.write(self.new_key())
            self.write(self.random.choice(self.keys()))
        self.expire_session()

    def delete_in_loop(self, keys: list[str]) -> None:
        for key in keys:
            self.member.delete(key)
            if self.random.random() < 0.2:
                self.write(self.random.choice([f"{self.neighbour}kept", f"{self.prefix}heartbeat"]))
            if self.random.random() < 0.1:
                self.expire_session()

    def expire_session(self) -> None:
        # A leader expires a lease by proposing this same request.
        lease = self.member.grant_lease()
        self.member.put({self.new_key() + "-session": "alive"}, lease)
        self.member.call("lease/revoke", ID=lease)

    def maybe_rewrite_victim(self) -> None:
        if len(self.victims) > 1 and self.random.random() < 0.35:
            self.write(self.victims.pop())

    def give_up_victim(self) -> None:
        self.write(self.victims[-1])
        self.member.delete(self.victims.pop())

    def keys(self) -> list[str]:
        own = (key for key in self.journal.current() if key.startswith(self.prefix))
        return sorted(key for key in own if key not in self.marked and not LOCK.search(key))

    def new_key(self) -> str:
        return f"{self.prefix}{self.random.choice('abc')}/{self.random.randbytes(4).hex()}"

    def write(self, *keys: str) -> None:
        self.member.put({key: self.random.randbytes(8).hex() for key in keys})
