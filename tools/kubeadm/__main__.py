"""The command line."""

import os
import shutil
import signal
import sys
import tempfile
from argparse import ArgumentParser, ArgumentTypeError
from pathlib import Path

from harness.checks import CheckError, require

from . import backup, install, maintenance, migration, replacement, restore, undo
from .cluster import Cluster
from .machines import ROOT, Machines
from .software import Kubernetes, Retcd

PHASES = {
    "install": install.install,
    "migrate": migration.migrate,
    "backup": backup.set_up_backup,
    "upgrade": maintenance.upgrade,
    "renew": maintenance.renew_certificates,
    "rejoin": replacement.rejoin,
    "replace": replacement.replace_failed_node,
    "undo": undo.undo_deletion,
    "restore": restore.restore,
    "rollback": migration.roll_back,
}

INSTALLED = {"3.5": Kubernetes(version="1.33.4", etcd="3.5"), "3.6": Kubernetes(version="1.34.0", etcd="3.6")}
UPGRADED = Kubernetes(version="1.34.3", etcd="3.6")
VARIANTS = {"3.5": "3.5.30", "3.6": "3.6.14"}


def phases(text: str) -> list[str]:
    for name in text.split(","):
        if name not in PHASES:
            raise ArgumentTypeError(f"{name!r} is not one of {', '.join(PHASES)}")
    return text.split(",")


def run(cluster: Cluster, names: list[str]) -> None:
    running = cluster.machines.kube_node("in", "true").returncode == 0
    require(running or names[0] == "install", "no cluster is running: begin with the phase install, and pass --keep")

    for name in names:
        PHASES[name](cluster)

    if names == list(PHASES):
        unused = cluster.page.unused()
        require(not unused, "no phase uses these examples of the manual:\n" + "\n".join(unused))

    writes, discarded = len(cluster.workload.acknowledged()), len(cluster.workload.record("discarded"))
    print(f"Passed. Of {writes} acknowledged writes, a restore discarded {discarded}, and no other was lost.")


def save_logs(machines: Machines) -> None:
    sources = {node.name: machines.data / node.name / "disk/var/log/pods" for node in machines.nodes}
    for name, source in (sources | {"services": machines.data / "log"}).items():
        if source.exists():
            shutil.copytree(source, machines.logs / name, dirs_exist_ok=True)


def main() -> int:
    parser = ArgumentParser(prog="tools/check-kubeadm")
    parser.add_argument("binaries", type=Path, help="directory with retcd's etcd, etcdctl and etcdutl")
    parser.add_argument(
        "--etcd",
        choices=list(INSTALLED),
        default="3.5",
        help="the etcd to replace: 3.5 under Kubernetes 1.33 (default), or 3.6 under 1.34",
    )
    parser.add_argument("--phases", type=phases, default=list(PHASES), help=f"default: {','.join(PHASES)}")
    parser.add_argument("--keep", action="store_true", help="leave the cluster running, for further --phases")
    options = parser.parse_args()

    for program in ("etcd", "etcdctl", "etcdutl"):
        if not (options.binaries / program).is_file():
            parser.error(f"{options.binaries} contains no {program}")

    data = Path(os.environ.get("KUBE_NODE") or Path(tempfile.gettempdir(), "kubeadm")).resolve()
    machines = Machines(data=data, logs=ROOT / "target/kubeadm-logs" / data.name)
    stop = f"KUBE_NODE={machines.data} tools/kube-node stop"
    if options.phases[0] == "install":
        if machines.kube_node("in", "true").returncode == 0:
            parser.error(f"a cluster is still running. Continue with --phases, or stop it: {stop}")
        shutil.rmtree(machines.logs, ignore_errors=True)
    machines.logs.mkdir(parents=True, exist_ok=True)

    retcd = Retcd(binaries=options.binaries.resolve(), variant=VARIANTS[options.etcd])
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run(Cluster(machines, installed=INSTALLED[options.etcd], upgraded=UPGRADED, retcd=retcd), options.phases)
    except CheckError as error:
        print(f"Failed: {error}", file=sys.stderr)
        return 1
    finally:
        try:
            save_logs(machines)
            print(f"The transcript and the logs are in {machines.logs}.")
        finally:
            if options.keep:
                print(f"To stop the cluster: {stop}")
            else:
                machines.control("stop")
    return 0


if __name__ == "__main__":
    sys.exit(main())
