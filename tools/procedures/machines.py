"""Boots containers with systemd on a private network. The caller has mount and network namespaces of its own."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import processes
from harness.checks import CheckError, require, wait_for

TIMEOUT = 240
"""Seconds that any command or wait may take."""

PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SUDO = '#!/bin/sh\n[ "$1" != -E ] || shift\nexec "$@"\n'


def run(script: str, prefix: tuple[str, ...] = (), cwd: Path | None = None, **variables: str) -> str:
    """Runs a script with bash, and returns all its output. Raises `CheckError` if it fails."""
    bash = ["timeout", str(TIMEOUT), "bash", "-eo", "pipefail", "-c", f"exec < /dev/null 2>&1; {script}"]
    output = processes.run(*prefix, *bash, cwd=cwd, env={"PATH": PATH} | variables, check=False)
    require(output.returncode == 0, f"status {output.returncode} from:\n{script}\n{output.stdout}{output.stderr}")
    return output.stdout


def eventually(attempt: Callable[[], object]) -> None:
    """Repeats an attempt until it raises no `CheckError`."""

    def succeeds() -> bool:
        attempt()
        return True

    wait_for("a repeated command", succeeds, tolerate=(CheckError,), timeout=TIMEOUT, period=0.2)


class Machine:
    """The machine of one member."""

    def __init__(self, number: int, root: Path, container: int) -> None:
        self.name = f"m{number}"
        self.address = f"10.0.0.{number}"
        self.root = root
        self.container = container

    def run(self, script: str) -> str:
        """Runs a script as root, in root's home directory."""
        children = Path(f"/proc/{self.container}/task/{self.container}/children").read_text().split()
        if len(children) != 1:
            console = self.root.with_suffix(".console").read_text()
            raise CheckError(f"the machine of {self.name} is not running:\n{console}")

        enter = ("nsenter", "--target", children[0], "--mount", "--uts", "--ipc", "--net", "--pid", "--root")
        return run(f"cd /root\n{script}", enter, DEBIAN_FRONTEND="noninteractive")

    def receive(self, source: Path) -> None:
        """Copies a file or folder into root's home directory."""
        target = self.root / "root" / source.name
        shutil.rmtree(target, ignore_errors=True)
        run(f"cp -a {source} {target}")

    def move_to(self, address: str) -> None:
        run(f"ip -n {self.name} address flush dev eth0; ip -n {self.name} address add {address}/24 dev eth0")
        self.address = address


class Site:
    """The network, on which this process has the address 10.0.0.254, and a directory that all machines share."""

    def __init__(self, scratch: Path, stack: ExitStack) -> None:
        self.scratch = scratch
        self.stack = stack

    def boot(self, number: int) -> Machine:
        name = f"m{number}"
        root = self.scratch / name
        run(
            f"""
            mkdir {root}{{,.upper,.work}}
            mount -t overlay -o lowerdir={self.scratch}/system,upperdir={root}.upper,workdir={root}.work overlay {root}
            tr -d - < /proc/sys/kernel/random/uuid > {root}/etc/machine-id
            echo node-{number} > {root}/etc/hostname
            ip netns add {name}
            ip link add {name} master bridge up type veth peer name eth0 netns {name}
            ip -n {name} link set lo up
            ip -n {name} link set eth0 up
            """
        )

        host = f"check-manual-{os.getpid()}-{number}"
        enter = "".join(f"echo $$ > {cgroup}/cgroup.procs; " for cgroup in self.create_cgroups(host))
        script = f"""{enter}SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn {"--keep-unit" if enter else ""} \
            --directory {root} --machine {host} --network-namespace-path /run/netns/{name} \
            --bind {self.scratch}/backup:/srv/backup --register=no --link-journal=no --resolv-conf=off \
            --kill-signal=SIGKILL --console=read-only --boot systemd.unit=multi-user.target > {root}.console 2>&1"""
        root.with_suffix(".console").touch()
        container = self.stack.enter_context(subprocess.Popen(["sh", "-ec", script], stdin=subprocess.DEVNULL))
        self.stack.callback(container.terminate)

        machine = Machine(number, root, container.pid)
        machine.move_to(machine.address)
        eventually(lambda: machine.run("test $(cat /proc/1/comm) = systemd; systemctl is-active multi-user.target"))
        return machine

    def create_cgroups(self, name: str) -> list[str]:
        """On a machine without systemd, nothing else gives a container cgroups of its own."""
        if Path("/run/systemd/system").is_dir():
            return []

        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        cgroups = []
        for line in Path("/proc/mounts").read_text().splitlines():
            _, mount, kind, options, *_ = line.split()
            if mount.startswith("/sys/fs/cgroup") and (kind == "cgroup2" or "name=systemd" in options):
                cgroup = f"{mount}{own['' if kind == 'cgroup2' else 'name=systemd']}/{name}"
                Path(cgroup).mkdir(parents=True)
                self.stack.callback(run, f"find {cgroup} -depth -type d -delete")
                cgroups.append(cgroup)
        return cgroups


@contextmanager
def open_site(system_archive: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="check-manual-")))
        run(f"mount -t tmpfs -o mode=0700 tmpfs {scratch}")
        stack.callback(run, f"umount --lazy {scratch}")

        # The generators and units that are deleted take most of the time of a boot, and no member needs them.
        run(
            """
            mount --mkdir -t tmpfs tmpfs /run/netns
            mount --mkdir -t tmpfs tmpfs /run/systemd/nspawn
            ip link set lo up
            ip link add bridge address 02:00:00:00:00:01 up type bridge
            ip address add 10.0.0.254/24 dev bridge

            mkdir system
            mkdir -m 777 backup
            tar -xf "$archive" --numeric-owner -C system
            find system/usr/lib/systemd/system-generators ! -type d -delete
            find system/usr/lib/systemd/system ! -type d ! -name '*.target' ! -name 'systemd-journald*' -delete
            echo '127.0.0.1 localhost' > system/etc/hosts
            install /dev/stdin system/usr/local/bin/sudo <<< "$sudo"
            """,
            cwd=scratch,
            archive=str(system_archive),
            sudo=SUDO,
        )
        yield Site(scratch, stack)
