"""Takes one cluster through the manual's procedures, and checks its data and access rules after each."""

import argparse
import random
import signal
import sys
from pathlib import Path

from harness.checks import CheckError

from .cluster import Cluster
from .further_steps import FURTHER_PROCEDURES
from .machines import open_site
from .reader import Reader
from .steps import PROCEDURES as QUICK_PROCEDURES

PROCEDURES = QUICK_PROCEDURES | FURTHER_PROCEDURES


def follow(cluster: Cluster) -> None:
    reader = cluster.reader
    cluster.create()
    cluster.check()
    while reader.pending:
        reader.follow(reader.pending[0])
        cluster.check()
    reader.say("passed")


def main() -> None:
    parser = argparse.ArgumentParser(prog="tools/check-manual", description=__doc__)
    parser.add_argument("package", type=Path, help="the Debian package")
    parser.add_argument("--seed", type=int, default=0, help="selects the order, members and repetitions (default: 0)")
    parser.add_argument("--only", default=",".join(PROCEDURES), help=f"some of: {', '.join(PROCEDURES)}")
    parser.add_argument("--quick", dest="only", action="store_const", const=",".join(QUICK_PROCEDURES), help="as in CI")
    parser.add_argument("--system", type=Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()

    names = sorted(set(options.only.split(",")))
    if unknown := [name for name in names if name not in PROCEDURES]:
        parser.error(f"no such procedure: {', '.join(unknown)}")

    def perform(name: str, draw: random.Random) -> None:
        member = draw.choice(cluster.members)
        cluster.reader.say(f", with {member.name}")
        PROCEDURES[name](cluster, member)

    # The containers are stopped only if the stack unwinds.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with open_site(options.system) as site:
        cluster = Cluster(site, options.package.resolve(), Reader(options.seed, names, perform))
        try:
            follow(cluster)
        except CheckError as error:
            for member in cluster.members:
                log = member.run("""journalctl -u etcd -o cat | sed '/"level":"info"/d' | tail -n 8 | cut -c -600""")
                print(f"The end of the log of {member.name}:\n{log}")
            sys.exit(f"seed {options.seed} FAILED: {error}")


main()
