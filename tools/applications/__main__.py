"""The command line."""

import shutil
import sys
from argparse import SUPPRESS, ArgumentParser, ArgumentTypeError
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from .report import describe, print_scenario
from .scenarios import (
    COVERING_SET,
    LOSSES_AGAINST_ETCD,
    LOSSES_AGAINST_LAST_RELEASE,
    LOSSES_BY_CHANCE,
    SCENARIOS,
    Scenario,
)
from .trial import Outcomes, TrialError, run_in_namespaces
from .verdict import Difference, differences

BUILD = "this build"
PREVIOUS = "the last release"
ETCD = "etcd"
ACCEPTED_LOSSES = {PREVIOUS: LOSSES_AGAINST_LAST_RELEASE, ETCD: LOSSES_AGAINST_ETCD}


def is_accepted(difference: Difference, reference: str) -> bool:
    losses = ACCEPTED_LOSSES[reference] + LOSSES_BY_CHANCE
    return any(loss.covers(difference.event, difference.application, difference.measure) for loss in losses)


@dataclass(frozen=True)
class Comparison:
    # The directory of each product's binaries.
    products: dict[str, Path]
    max_trials: int
    cache: Path
    logs: Path

    def judge(self, scenario: Scenario) -> list[str]:
        """Prints the first trials, and returns the differences that have appeared in every trial."""
        shutil.rmtree(self.logs / scenario.name, ignore_errors=True)
        trials: dict[str, list[Outcomes]] = defaultdict(list)

        def run_trial(product: str) -> None:
            logs = self.logs / scenario.name / f"{product.split()[-1]}-{len(trials[product]) + 1}"
            print(f"running {scenario.name} on {product}", file=sys.stderr)
            trials[product].append(run_in_namespaces(scenario, self.products[product], self.cache, logs))

        def unlisted(reference: str) -> list[Difference]:
            found = differences(scenario, trials[BUILD], trials[reference])
            return [each for each in found if not is_accepted(each, reference)]

        run_trial(BUILD)
        references = [product for product in self.products if product != BUILD]
        if scenario.compares_on_demand and not any(differences(scenario, trials[BUILD], [])):
            references = []
        for reference in references:
            run_trial(reference)
        print_scenario(scenario, {product: outcomes[0] for product, outcomes in trials.items()})

        while len(trials[BUILD]) < self.max_trials and any(map(unlisted, references)):
            run_trial(BUILD)
            for reference in filter(unlisted, references):
                run_trial(reference)

        return [describe(each, reference) for reference in references for each in unlisted(reference)]


def binaries(text: str) -> Path:
    if not Path(text, "etcd").is_file():
        raise ArgumentTypeError(f"{text} has no binary named etcd")
    return Path(text).resolve()


def scenarios(text: str) -> list[Scenario]:
    if unknown := [name for name in text.split(",") if name not in SCENARIOS]:
        raise ArgumentTypeError(f"there is no scenario '{unknown[0]}': choose from {', '.join(SCENARIOS)}")
    return [SCENARIOS[name] for name in text.split(",")]


def main() -> int:
    parser = ArgumentParser(prog="tools/check-applications")
    parser.add_argument("binaries", type=binaries, help="directory with the etcd binary of this build")
    parser.add_argument("--previous", type=binaries, metavar="DIR", help="also compare with the last release in DIR")
    parser.add_argument("--no-etcd", action="store_true", help="do not compare with etcd 3.7")
    parser.add_argument(
        "--scenarios",
        type=scenarios,
        default=COVERING_SET,
        metavar="A,B",
        help=f"any of {', '.join(SCENARIOS)} (default: all but the last)",
    )
    parser.add_argument("--trials", type=int, default=3, help="trials in which a difference must appear (default: 3)")
    parser.add_argument("--logs", type=Path, help="directory for the logs (default: target/application-logs)")
    parser.add_argument("--cache", type=Path, help=SUPPRESS)
    options = parser.parse_args()

    cache = options.cache.resolve()
    products = {BUILD: options.binaries}
    if options.previous:
        products[PREVIOUS] = options.previous
    if not options.no_etcd:
        products[ETCD] = cache / "etcd/3.7"
    comparison = Comparison(products, max_trials=options.trials, cache=cache, logs=options.logs.resolve())

    failures = []
    for scenario in options.scenarios:
        try:
            failures += [f"WORSE: {scenario.name}: {difference}" for difference in comparison.judge(scenario)]
        except TrialError as error:
            failures.append(f"INCOMPLETE: {scenario.name}: {error}")

    print(f"\nThe logs are in {options.logs}.")
    if failures:
        print(*failures, sep="\n")
    elif references := list(products)[1:]:
        print(f"This build is not repeatably worse than {' or '.join(references)}.")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
