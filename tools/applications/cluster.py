"""Three members, each in its own network namespace. One bridge connects them, and another the clients to them."""

import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness import members
from harness.checks import wait_for
from harness.members import Identity, encode
from harness.processes import run

NUMBERS = (1, 2, 3)
CLIENT_PORT = 2379
REQUEST_TIMEOUT = 30

# A file system in memory that only one trial sees. It keeps the load on the machine's disk out of the comparison.
SCRATCH = Path("/run")

# The certificate is self-signed, so it is also the clients' CA.
CERTIFICATE = SCRATCH / "server.crt"
KEY = SCRATCH / "server.key"
USER = "application"
PASSWORD = "secret"


def ip(arguments: str) -> None:
    run("ip", *arguments.split())


def address_of(number: int) -> str:
    return f"10.77.0.{number}"


def peer_address_of(number: int) -> str:
    return f"10.77.1.{number}"


def identity_of(number: int, is_secure: bool) -> Identity:
    url = f"{'https' if is_secure else 'http'}://{address_of(number)}:{CLIENT_PORT}"
    return Identity(f"m{number}", url, peer_url=f"http://{peer_address_of(number)}:2380")


class Member(members.Member):
    def __init__(self, number: int, binary: Path, variables: Sequence[str], is_secure: bool, logs: Path) -> None:
        self.address = address_of(number)
        self.peer_address = peer_address_of(number)
        self.token = ""
        self.is_cut_off = False
        self.earlier_cpu_seconds = 0.0

        own = identity_of(number, is_secure)
        etcd = ["nsenter", f"--net=/run/netns/{own.name}", "env", *variables, str(binary)]
        if is_secure:
            etcd += [f"--cert-file={CERTIFICATE}", f"--key-file={KEY}"]
            self.tls = ssl.create_default_context(cafile=CERTIFICATE)
        super().__init__(etcd, own, [identity_of(each, is_secure) for each in NUMBERS], SCRATCH, logs)

    def create_namespace(self) -> None:
        ip(f"netns add {self.name}")
        ip(f"-n {self.name} link set lo up")
        for bridge, address in (("clients", self.address), ("peers", self.peer_address)):
            ip(f"link add {self.name}-{bridge} master {bridge} up type veth peer name {bridge} netns {self.name}")
            ip(f"-n {self.name} address add {address}/24 dev {bridge}")
            ip(f"-n {self.name} link set {bridge} up")

    def stop(self, signal: int) -> None:
        self.earlier_cpu_seconds = self.cpu_seconds()
        super().stop(signal)

    def cpu_seconds(self) -> float:
        self.check()
        if not self.process:
            return self.earlier_cpu_seconds

        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        user_ticks, system_ticks = map(int, fields[11:13])
        return self.earlier_cpu_seconds + (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")

    def is_leader(self) -> bool:
        status = self.call("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def call(self, method: str, timeout: float = REQUEST_TIMEOUT, **request: Any) -> Any:
        """Calls the JSON gateway as root."""
        try:
            return self.post(method, request, self.token, timeout)
        except PermissionError:
            self.log_in()
            return self.post(method, request, self.token, timeout)

    def log_in(self) -> None:
        root = {"name": "root", "password": PASSWORD}
        self.token = self.post("auth/authenticate", root, timeout=REQUEST_TIMEOUT)["token"]


class Cluster:
    def __init__(self, binary: Path, variables: Sequence[str], is_secure: bool, logs: Path) -> None:
        """A secure cluster has TLS for its clients, and requires a password."""
        self.binary = binary
        self.is_secure = is_secure

        create_certificate()
        self.members = [Member(number, binary, variables, is_secure, logs) for number in NUMBERS]

    def start(self) -> None:
        ip("link set lo up")
        ip("link add peers up type bridge")
        ip("link add clients up type bridge")
        ip(f"address add {address_of(254)}/24 dev clients")
        for member in self.members:
            member.create_namespace()

        for member in self.members:
            member.start()
        self.wait_until_serving()
        if self.is_secure:
            self.enable_authentication()

    def enable_authentication(self) -> None:
        first = self.members[0]
        all_keys = {"permType": "READWRITE", "key": encode("\0"), "range_end": encode("\0")}
        for name in ("root", USER):
            first.call("auth/role/add", name=name)
            first.call("auth/role/grant", name=name, perm=all_keys)
            first.call("auth/user/add", name=name, password=PASSWORD)
            first.call("auth/user/grant", user=name, role=name)
        first.call("auth/enable")

        for member in self.members:
            member.log_in()

    def wait_until_serving(self) -> None:
        for member in self.members:
            member.wait_until_serving()

    def cut_off(self, victims: Sequence[Member], is_host_cut: bool = False) -> None:
        """Drops the packets between each victim and its peers, and passes all others. Clients reach every member.

        In a host cut, the members do not reach each other's client ports either.
        """
        changes = ""
        for member in self.members:
            member.is_cut_off = member in victims
            changes += f"link set {member.name}-peers {'nomaster' if member.is_cut_off else 'master peers'}\n"
            changes += f"link set {member.name}-clients type bridge_slave isolated {'on' if is_host_cut else 'off'}\n"
        run("ip", "-batch", "-", stdin=changes)

    def quorum(self) -> list[Member]:
        """Returns the members that run and reach each other, or none if they are too few."""
        connected = [member for member in self.members if member.process and not member.is_cut_off]
        return connected if len(connected) > len(self.members) / 2 else []

    def leader(self) -> Member:
        leaders: list[Member] = []

        def has_leader() -> bool:
            leaders.extend(member for member in self.quorum() if member.is_leader())
            return bool(leaders)

        wait_for("a leader", has_leader, tolerate=(OSError,))
        return leaders[0]

    def follower(self) -> Member:
        leader = self.leader()
        return next(member for member in self.members if member is not leader)

    def cpu_seconds(self) -> float:
        return sum(member.cpu_seconds() for member in self.members)


def create_certificate() -> None:
    names = ",".join(f"IP:{address}" for address in ("127.0.0.1", *map(address_of, NUMBERS)))
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=retcd"
    run(*request.split(), "-addext", f"subjectAltName={names}", "-keyout", KEY, "-out", CERTIFICATE)
