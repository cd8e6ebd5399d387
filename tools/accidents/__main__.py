"""The command line."""

import sys
from argparse import SUPPRESS, ArgumentParser
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .case import Case, Route, generate
from .runner import Runner


def seeds(text: str) -> list[int]:
    found: set[int] = set()
    for part in text.split(","):
        first, _, last = part.partition("-")
        if int(first) > int(last or first):
            raise ValueError(part)
        found.update(range(int(first), int(last or first) + 1))
    return sorted(found)


def by_cluster(cases: list[Case]) -> list[list[Case]]:
    """Kubernetes cases share their control planes. Every other case gets a new member."""
    shared = defaultdict(list)
    for case in cases:
        if case.cluster.key_root:
            shared[case.cluster].append(case)
    return [*shared.values(), *([case] for case in cases if not case.cluster.key_root)]


def main() -> int:
    parser = ArgumentParser(prog="tools/check-accidents")
    parser.add_argument("binaries", type=Path, help="directory with retcd's etcd, etcdctl and etcdutl")
    parser.add_argument("--seeds", type=seeds, default="0-299", help="such as 7 or 0-9,15 (default: 0-299)")
    parser.add_argument("--route", type=Route, choices=list(Route), help="commands to use (default: by seed)")
    parser.add_argument("--jobs", type=int, default=4, help="number of concurrent clusters (default: 4)")
    parser.add_argument("--logs", type=Path, help="directory for the transcripts (default: target/accident-logs)")
    parser.add_argument("--no-informer", action="store_true", help="do not compile and run the client-go informer")
    parser.add_argument("--cache", type=Path, help=SUPPRESS)
    options = parser.parse_args()

    runner = Runner(
        binaries=options.binaries.resolve(),
        cache=options.cache.resolve(),
        logs=options.logs,
        has_informer=not options.no_informer,
    )
    cases = [generate(seed, options.route) for seed in options.seeds]
    with ThreadPoolExecutor(options.jobs) as pool:
        failed = sorted(seed for group in pool.map(runner.run, by_cluster(cases)) for seed in group)

    totals: Counter[str] = Counter()
    for counts in runner.counts:
        totals.update(counts)
    for name, count in totals.items():
        print(f"{count:6}  {name}")

    print(f"{len(cases) - len(failed)} of {len(cases)} accidents passed. The transcripts are in {options.logs}.")
    if failed:
        print(f"To repeat the failures, pass --seeds {','.join(map(str, failed))}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
