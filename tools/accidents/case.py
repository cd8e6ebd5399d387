"""Turns a seed into the outline of a test case."""

from dataclasses import dataclass, replace
from enum import StrEnum, auto
from random import Random


class Accident(StrEnum):
    SINGLE = auto()
    LOOP = auto()
    PREFIX = auto()
    SCRIPT = auto()
    WIPE = auto()
    WRONG_APPLY = auto()
    DELETE_ALL = auto()
    NAMESPACE = auto()
    UNINSTALL = auto()
    NAMESPACE_TWICE = auto()
    CRDS = auto()
    FINALIZED = auto()
    HELD_VOLUME = auto()
    HELD_RESOURCE = auto()
    STUCK_NAMESPACE = auto()


class Left(StrEnum):
    """The record that is left. Unless a comment says otherwise, the member has compacted its whole history."""

    HISTORY = auto()  # Nothing is compacted.
    RECENT_HISTORY = auto()  # An old snapshot, a gap, and the history from the accident on.
    HALF_HISTORY = auto()  # The same, but the history begins in the middle of the accident.
    OLD_SNAPSHOT = auto()
    NEW_SNAPSHOT = auto()  # A snapshot from just after the accident.
    WAL = auto()  # An old snapshot, and the WAL since.
    SHORT_WAL = auto()  # The same, but the WAL ends before the accident.
    NOTHING = auto()
    ARCHIVE = auto()
    STALE_ARCHIVE = auto()  # Uploads stopped before the accident.
    DAMAGED_ARCHIVE = auto()  # The objects that hold the accident are corrupt.
    PURGED_WAL = auto()  # Only a WAL whose beginning is purged.


class Route(StrEnum):
    DRY_RUN = auto()  # etcdctl undo --dry-run
    HISTORY = auto()  # etcdctl history
    TERMINAL = auto()  # etcdctl undo, with its prompts
    ETCDUTL = auto()  # etcdutl backup import and etcdutl backup history


STORES = ["retcd", "3.5", "3.7"]
KEY_ROOTS = ["/tenant", "/registry", "/clusters/blue"]
ONLY_PLAIN = [Accident.PREFIX, Accident.SCRIPT, Accident.WIPE]
PLAIN = [*ONLY_PLAIN, Accident.SINGLE, Accident.LOOP, Accident.WRONG_APPLY]
KUBERNETES = [accident for accident in Accident if accident not in ONLY_PLAIN]

# From this seed on, two users in five are late, and one is interrupted.
FIRST_DELAYED_SEED = 200
# The accidents that leave keys absent after one deletion. A WAL alone undoes no other.
ONLY_DELETING = {
    *ONLY_PLAIN,
    Accident.SINGLE,
    Accident.LOOP,
    Accident.DELETE_ALL,
    Accident.NAMESPACE,
    Accident.UNINSTALL,
    Accident.CRDS,
    Accident.FINALIZED,
}

WITH_ARCHIVE = {Left.ARCHIVE, Left.STALE_ARCHIVE, Left.DAMAGED_ARCHIVE}
WITH_OLD_SNAPSHOT = {Left.RECENT_HISTORY, Left.HALF_HISTORY, Left.OLD_SNAPSHOT, Left.WAL, Left.SHORT_WAL}
WITH_WHOLE_ACCIDENT = {Left.HISTORY, Left.RECENT_HISTORY, Left.NEW_SNAPSHOT, Left.WAL, Left.ARCHIVE}

# An intact history is the commonest case, and only one of the three stores can have an archive.
WEIGHTS = dict.fromkeys([Left.HISTORY, *WITH_ARCHIVE], 3)


@dataclass(frozen=True)
class Cluster:
    store: str
    has_backup: bool
    # The API server's --etcd-prefix. Empty without Kubernetes.
    key_root: str
    purges_wal: bool = False


@dataclass(frozen=True)
class Case:
    seed: int
    cluster: Cluster
    accident: Accident
    left: Left
    route: Route
    is_interrupted: bool = False

    def __str__(self) -> str:
        keys = f"Kubernetes in {self.cluster.key_root}" if self.cluster.key_root else "plain keys"
        route = f"{self.route}, interrupted" if self.is_interrupted else self.route
        return f"seed {self.seed} ({self.cluster.store}, {keys}, {self.accident}, left: {self.left}, by {route})"


def generate(seed: int, route: Route | None) -> Case:
    random = Random(f"case {seed}")
    drawn_route = random.choice(list(Route))
    route = route or drawn_route
    store = STORES[seed % 3]

    # Each hundred seeds share three control planes. The Kubernetes accidents take turns, so that each meets each store.
    key_root = KEY_ROOTS[(seed + seed // 100) % 3] if seed % 4 == 3 else ""
    rounds, position = divmod(seed // 4, len(KUBERNETES))
    accident = KUBERNETES[(rounds + position) % len(KUBERNETES)] if key_root else random.choice(PLAIN)

    possible = set(Left) if store == "retcd" else set(Left) - WITH_ARCHIVE
    possible.remove(Left.PURGED_WAL)
    is_shared_retcd = store == "retcd" and bool(key_root)
    if is_shared_retcd:
        possible &= {Left.HISTORY, Left.ARCHIVE, Left.WAL}
    if accident in (Accident.WRONG_APPLY, Accident.NAMESPACE_TWICE):
        possible &= WITH_WHOLE_ACCIDENT
    if route == Route.ETCDUTL:
        possible &= WITH_OLD_SNAPSHOT | {Left.ARCHIVE, Left.DAMAGED_ARCHIVE}

    left = random.choices(sorted(possible), [WEIGHTS.get(each, 1) for each in sorted(possible)])[0]
    cluster = Cluster(store, has_backup=is_shared_retcd or left in WITH_ARCHIVE, key_root=key_root)
    case = Case(seed, cluster, accident, left, route)
    return delay(case, random) if seed >= FIRST_DELAYED_SEED and seed % 5 < 3 else case


def delay(case: Case, random: Random) -> Case:
    """Makes the user late, or interrupts the undo."""
    accidents = sorted(ONLY_DELETING.intersection(KUBERNETES if case.cluster.key_root else PLAIN))
    # Each twenty seeds have two late users of Kubernetes, whose accidents take turns.
    turn = case.seed // 20 * 2 + case.seed % 5
    accident = accidents[turn % len(accidents)] if case.cluster.key_root else random.choice(accidents)
    is_late = case.seed % 5 < 2
    cluster = replace(case.cluster, has_backup=False, purges_wal=is_late)

    if is_late:
        route = Route.TERMINAL if case.route == Route.ETCDUTL else case.route
        return Case(case.seed, cluster, accident, Left.PURGED_WAL, route)
    return Case(case.seed, cluster, accident, Left.HISTORY, Route.TERMINAL, is_interrupted=True)
