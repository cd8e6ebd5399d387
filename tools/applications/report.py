"""Prints what the applications noticed, as Markdown."""

from .observations import Measure, Summary
from .scenarios import Scenario
from .trial import Outcomes
from .verdict import Difference

SHOWN_REASONS = 2
SHOWN_REASON_LENGTH = 120


def print_scenario(scenario: Scenario, products: dict[str, Outcomes]) -> None:
    for event in scenario.events:
        outcomes = {product: each[event.name] for product, each in products.items()}
        rows = [
            (f"{application.name} ({application.clients})", product, outcome.summaries[application.name])
            for application in scenario.applications
            for product, outcome in outcomes.items()
        ]

        grace = f", from {event.grace_seconds} s after its start" if event.grace_seconds else ""
        print(f"\n## {scenario.name}: {event.name}{grace}\n")
        print_row(["application (clients)", "product", *Measure])
        print_row(["--"] * (2 + len(Measure)))
        for application, product, summary in rows:
            print_row([application, product, *(cell(summary, measure) for measure in Measure)])

        cpu = ", ".join(f"{product} {outcome.members_cpu_seconds:.1f} s" for product, outcome in outcomes.items())
        print(f"\nThe members' CPU time until all clients were served: {cpu}.\n")
        for application, product, summary in rows:
            for (kind, reason), count in summary.reasons.most_common(SHOWN_REASONS):
                print(f"- {application} on {product}: {kind} ({count}): {reason[:SHOWN_REASON_LENGTH]!r}")


def describe(difference: Difference, reference: str) -> str:
    on_build = ", ".join(map(number, difference.build))
    on_reference = ", ".join(map(number, difference.reference))
    what = f"{difference.measure} with {difference.reason!r}" if difference.reason else difference.measure
    where = f"{difference.event}: {difference.application.name}"
    return f"{where}: {what}: {on_build} on this build, but {on_reference} on {reference}"


def print_row(cells: list[str]) -> None:
    print(f"| {' | '.join(cells)} |")


def cell(summary: Summary, measure: Measure) -> str:
    figure = number(summary.figures[measure])
    return f"{figure} of {summary.calls}" if measure == Measure.FAILED_CALLS and summary.calls else figure


def number(figure: float) -> str:
    return f"{round(figure, 1):g}"
