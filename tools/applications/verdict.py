"""Decides whether this build is worse than another product.

A figure is worse if it exceeds 1.5 times the other product's. Times may be 3 seconds longer still, and about one more
call per client may fail. A watch that ends with an error that the other product never gives is worse too. The scenario
is then repeated, and the command fails if this build's best of three trials is worse than the other product's worst.

The members' CPU time is reported, but not judged. When one member is cut off, calls and events count from the fifth
second. `outage` and `short` run on the other products only if an application has noticed something.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import product

from .applications import Application
from .observations import Kind, Measure, Summary
from .scenarios import Scenario
from .trial import Outcomes

# A figure is worse if it exceeds this multiple of the other product's, plus the measure's allowance.
TOLERATED_RATIO = 1.5
TOLERATED_SECONDS = 3


@dataclass(frozen=True)
class Difference:
    event: str
    application: Application
    measure: Measure
    # The figure of each trial.
    build: list[float]
    reference: list[float]
    # If it is set, the figures count only the losses with this reason.
    reason: str = ""


def differences(scenario: Scenario, build: list[Outcomes], reference: list[Outcomes]) -> Iterator[Difference]:
    """Yields the figures for which this build's best trial is worse than the reference's worst.

    Without trials of a reference, it compares with a product on which the applications notice nothing.
    """
    for event, application, measure in product(scenario.events, scenario.applications, scenario.judged):
        on_build = [outcomes[event.name].summaries[application.name] for outcomes in build]
        on_reference = [outcomes[event.name].summaries[application.name] for outcomes in reference]
        difference = partial(Difference, event.name, application, measure)

        limit = TOLERATED_RATIO * max(figures(on_reference, measure), default=0) + allowance(measure, application)
        if min(figures(on_build, measure)) > limit:
            yield difference(figures(on_build, measure), figures(on_reference, measure))
        elif measure == Measure.ENDED_WATCHES:
            # An overloaded reference ends watches too. That must not hide a cause that only this build has.
            for reason in new_watch_endings(on_build, on_reference):
                yield difference(endings(on_build, reason), endings(on_reference, reason), reason)


def figures(trials: list[Summary], measure: Measure) -> list[float]:
    return [summary.figures[measure] for summary in trials]


def allowance(measure: Measure, application: Application) -> float:
    match measure:
        case Measure.SLOWEST_CALL | Measure.LONGEST_PAUSE | Measure.LATEST_EVENT | Measure.RECOVERY:
            return TOLERATED_SECONDS
        case Measure.FAILED_CALLS:
            # Whether a client has a call in flight at the worst moment is a matter of chance.
            return application.clients - 1
        case _:
            return 0


def new_watch_endings(build: list[Summary], reference: list[Summary]) -> list[str]:
    """Returns the reasons for which watches have ended in every trial of this build, and in none of the reference."""
    reasons = [reason for kind, reason in build[0].reasons if kind == Kind.ENDED_WATCH]
    return [reason for reason in reasons if all(endings(build, reason)) and not any(endings(reference, reason))]


def endings(trials: list[Summary], reason: str) -> list[float]:
    return [summary.reasons[Kind.ENDED_WATCH, reason] for summary in trials]
