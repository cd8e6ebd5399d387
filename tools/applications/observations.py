"""What the applications observe, and the figures that sum it up for one event."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from itertools import pairwise


class Kind(StrEnum):
    CALL = "call"
    FAILED_CALL = "failed call"
    # An event began when its key was written, and ended when the watcher received it.
    EVENT = "event"
    QUIET_EVENT = "quiet event"
    # The watcher has to list its key again.
    ENDED_WATCH = "ended watch"
    MISSED_EVENT = "missed event"
    # Programs take such a response for an event, or crash when they read its first event.
    UNREQUESTED_RESPONSE = "unrequested response"
    # Without this sign, the next event could begin before a client has replaced its lost session.
    HELD_SESSION = "held session"
    LOST_SESSION = "lost session"
    # Patroni has demoted its primary, or a kube-scheduler has lost its leadership.
    DEMOTION = "demotion"
    RENEWED_LEADERSHIP = "renewed leadership"


@dataclass(frozen=True)
class Observation:
    """An application prints each as one line of JSON. Times are in seconds since the Unix epoch."""

    client: int
    kind: Kind
    began: float
    ended: float
    detail: str


class Measure(StrEnum):
    FAILED_CALLS = "failed calls"
    SLOWEST_CALL = "slowest call, s"
    # In this time, no call of any client has succeeded. For lockers, nobody has held the lock.
    LONGEST_PAUSE = "longest pause, s"
    LATEST_EVENT = "latest event, s"
    LOST_SESSIONS = "lost sessions"
    ENDED_WATCHES = "ended watches"
    MISSED_EVENTS = "missed events"
    UNREQUESTED_RESPONSES = "unrequested responses"
    DEMOTIONS = "demotions"
    # From the end of the event until the last client is served again.
    RECOVERY = "recovery, s"
    UNSERVED_CLIENTS = "unserved clients"


LOSSES = {
    Measure.LOST_SESSIONS: Kind.LOST_SESSION,
    Measure.ENDED_WATCHES: Kind.ENDED_WATCH,
    Measure.MISSED_EVENTS: Kind.MISSED_EVENT,
    Measure.UNREQUESTED_RESPONSES: Kind.UNREQUESTED_RESPONSE,
    Measure.DEMOTIONS: Kind.DEMOTION,
}


@dataclass(frozen=True)
class Timeline:
    """The times of one event: began <= judged_from <= ended <= settled.

    Calls and watch events count if they begin between `judged_from` and `ended`. Losses count from `began` until
    `settled`, when all clients are served again, or the trial has given up on them.
    """

    began: float
    judged_from: float
    ended: float
    settled: float


@dataclass(frozen=True)
class Summary:
    """What one application noticed of one event."""

    calls: int
    figures: dict[Measure, float]
    # The failed calls and the losses that came with a reason.
    reasons: Counter[tuple[Kind, str]]


# A client, and a kind of observation that shows that it is served.
Sign = tuple[int, Kind]


def first_signs(observations: Iterable[Observation], expected: set[Sign], since: float) -> dict[Sign, float]:
    """Returns when each sign first appeared, for calls and writes that began at `since` or later."""
    seen: dict[Sign, float] = {}
    for each in observations:
        if each.began >= since and (each.client, each.kind) in expected:
            seen.setdefault((each.client, each.kind), each.ended)
    return seen


def longest_pause(calls: list[Observation], timeline: Timeline) -> float:
    if not calls:
        return 0

    successes = [each.ended for each in calls if each.kind == Kind.CALL]
    during_event = sorted(time for time in successes if timeline.began < time < timeline.ended)
    return max(later - earlier for earlier, later in pairwise([timeline.began, *during_event, timeline.ended]))


def summarise(observations: list[Observation], expected: set[Sign], timeline: Timeline) -> Summary:
    judged = [each for each in observations if timeline.judged_from <= each.began < timeline.ended]
    successes = [each for each in judged if each.kind == Kind.CALL]
    failures = [each for each in judged if each.kind == Kind.FAILED_CALL]
    delays = [each.ended - each.began for each in judged if each.kind == Kind.EVENT]

    # A call that began before the judged time counts with the part of its wait that came later.
    calls = [each for each in observations if each.kind in (Kind.CALL, Kind.FAILED_CALL)]
    waits = [each.ended - max(each.began, timeline.judged_from) for each in calls if each.began < timeline.ended]

    until_settled = [each for each in observations if timeline.began <= each.ended <= timeline.settled]
    losses = [each for each in until_settled if each.kind in LOSSES.values()]
    signs = first_signs(until_settled, expected, since=timeline.ended)
    unserved = {client for client, _ in expected - signs.keys()}
    recovered = timeline.settled if unserved else max(signs.values())

    figures: dict[Measure, float] = {
        Measure.FAILED_CALLS: len(failures),
        Measure.SLOWEST_CALL: max([0, *waits]),
        Measure.LONGEST_PAUSE: longest_pause(calls, timeline),
        Measure.LATEST_EVENT: max(delays, default=0),
        Measure.RECOVERY: recovered - timeline.ended,
        Measure.UNSERVED_CLIENTS: len(unserved),
    }
    for measure, kind in LOSSES.items():
        figures[measure] = sum(each.kind == kind for each in losses)

    reasons = Counter((each.kind, each.detail) for each in failures + losses if each.detail)
    return Summary(calls=len(successes) + len(failures), figures=figures, reasons=reasons)
