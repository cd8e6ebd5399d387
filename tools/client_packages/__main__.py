"""The command lines of tools/package-client and tools/compare-clients."""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from . import compare, outside, packages

OUTPUT = packages.ROOT / "target" / "client-packages"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers(dest="command", required=True)

    packaging = commands.add_parser("package", prog="tools/package-client")
    packaging.add_argument("--check", choices=["resolve", "build"], help="try the packages in an outside program")

    comparison = commands.add_parser("compare", prog="tools/compare-clients")
    comparison.add_argument("etcd", type=Path, help="the server binary")
    comparison.add_argument("--rounds", type=int, default=15, help="0 only builds (default: 15)")
    comparison.add_argument("--requests", type=int, default=3200, help="in each measurement (default: 3200)")

    for command in (packaging, comparison):
        command.add_argument("--directory", type=Path, help="keep the builds here, outside the repository")
    return parser.parse_args()


def run(arguments: argparse.Namespace, directory: Path) -> None:
    if directory.is_relative_to(packages.ROOT):
        sys.exit("--directory must be outside the repository, whose Cargo settings would apply")

    archives = packages.build(OUTPUT)
    print(*archives, sep="\n")
    if arguments.command == "package" and arguments.check is None:
        return

    ours = outside.with_packages(directory, archives)
    if arguments.command == "compare":
        theirs = outside.with_etcd_client(directory)
        compare.compare_builds([ours, theirs])
        if arguments.rounds > 0:
            compare.compare_requests(ours, theirs, arguments.etcd, arguments.rounds, arguments.requests)
    elif arguments.check == "build":
        ours.build()
        print("an outside program builds from the packages")
    else:
        print("an outside program finds its dependencies in the packages")


def main() -> None:
    arguments = parse_arguments()
    with tempfile.TemporaryDirectory(prefix="retcd-client-") as temporary:
        try:
            run(arguments, (arguments.directory or Path(temporary)).resolve())
        except subprocess.CalledProcessError as error:
            sys.exit(str(error))


main()
