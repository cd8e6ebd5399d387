"""Three members, each in its own network namespace. One bridge connects them, and another the clients to them."""

import json
import os
import ssl
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from .processes import SCRATCH, Server, run, wait_for

NUMBERS = (1, 2, 3)
CLIENT_PORT = 2379

# The certificate is self-signed, so it is also the clients' CA.
CERTIFICATE = SCRATCH / "server.crt"
KEY = SCRATCH / "server.key"
USER = "application"
PASSWORD = "secret"


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def address_of(number: int) -> str:
    return f"10.77.0.{number}"


def peer_address_of(number: int) -> str:
    return f"10.77.1.{number}"


def peer_url_of(number: int) -> str:
    return f"http://{peer_address_of(number)}:2380"


class Member(Server):
    def __init__(self, number: int, binary: Path, variables: Sequence[str], is_secure: bool, logs: Path) -> None:
        self.name = f"m{number}"
        self.address = address_of(number)
        self.peer_address = peer_address_of(number)
        self.url = f"{'https' if is_secure else 'http'}://{self.address}:{CLIENT_PORT}"
        self.tls = ssl.create_default_context(cafile=CERTIFICATE) if is_secure else None
        self.token = ""
        self.is_cut_off = False
        self.earlier_cpu_seconds = 0.0

        flags = [
            f"--name={self.name}",
            f"--data-dir={SCRATCH / self.name}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer_url_of(number)}",
            f"--initial-advertise-peer-urls={peer_url_of(number)}",
            "--initial-cluster=" + ",".join(f"m{each}={peer_url_of(each)}" for each in NUMBERS),
        ]
        if is_secure:
            flags += [f"--cert-file={CERTIFICATE}", f"--key-file={KEY}"]
        in_namespace = ["nsenter", f"--net=/run/netns/{self.name}", "env", *variables]
        super().__init__([*in_namespace, binary, *flags], logs / f"{self.name}.log")

    def create_namespace(self) -> None:
        run(f"ip netns add {self.name}")
        run(f"ip -n {self.name} link set lo up")
        for bridge, address in (("clients", self.address), ("peers", self.peer_address)):
            run(f"ip link add {self.name}-{bridge} master {bridge} up type veth peer name {bridge} netns {self.name}")
            run(f"ip -n {self.name} address add {address}/24 dev {bridge}")
            run(f"ip -n {self.name} link set {bridge} up")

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

    def wait_until_serving(self) -> None:
        def is_serving() -> object:
            self.check()
            return self.call("kv/range", key=encode("any"))

        wait_for(self.name, is_serving)

    def is_leader(self) -> bool:
        status = self.call("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def call(self, method: str, timeout: float = 30, **request: object) -> Any:
        """Calls the JSON gateway as root. Every failure is an `OSError`."""
        status, body = self.post(method, request, self.token, timeout)
        if status == HTTPStatus.UNAUTHORIZED:
            self.log_in()
            status, body = self.post(method, request, self.token, timeout)

        if status != HTTPStatus.OK:
            raise OSError(f"{self.name}: {method}: {body!r}")
        return json.loads(body)

    def log_in(self) -> None:
        status, body = self.post("auth/authenticate", {"name": "root", "password": PASSWORD}, token="", timeout=30)
        if status != HTTPStatus.OK:
            raise OSError(f"{self.name}: login: {body!r}")
        self.token = json.loads(body)["token"]

    def post(self, method: str, request: object, token: str, timeout: float) -> tuple[int, bytes]:
        connection = HTTPConnection(self.address, CLIENT_PORT, timeout=timeout)
        if self.tls:
            connection = HTTPSConnection(self.address, CLIENT_PORT, timeout=timeout, context=self.tls)

        try:
            with closing(connection):
                headers = {"Authorization": token} if token else {}
                connection.request("POST", f"/v3/{method}", json.dumps(request), headers)
                response = connection.getresponse()
                return response.status, response.read()
        except HTTPException as error:
            raise OSError(f"{self.name}: {method}: {error!r}") from error


class Cluster:
    def __init__(self, binary: Path, variables: Sequence[str], is_secure: bool, logs: Path) -> None:
        """A secure cluster has TLS for its clients, and requires a password."""
        self.binary = binary
        self.is_secure = is_secure

        create_certificate()
        self.members = [Member(number, binary, variables, is_secure, logs) for number in NUMBERS]

    def start(self) -> None:
        run("ip link set lo up")
        run("ip link add peers up type bridge")
        run("ip link add clients up type bridge")
        run(f"ip address add {address_of(254)}/24 dev clients")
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
        run("ip -batch -", stdin=changes)

    def quorum(self) -> list[Member]:
        """Returns the members that run and reach each other, or none if they are too few."""
        connected = [member for member in self.members if member.process and not member.is_cut_off]
        return connected if len(connected) > len(self.members) / 2 else []

    def leader(self) -> Member:
        leaders: list[Member] = []

        def has_leader() -> bool:
            leaders.extend(member for member in self.quorum() if member.is_leader())
            return bool(leaders)

        wait_for("a leader", has_leader)
        return leaders[0]

    def follower(self) -> Member:
        leader = self.leader()
        return next(member for member in self.members if member is not leader)

    def cpu_seconds(self) -> float:
        return sum(member.cpu_seconds() for member in self.members)


def create_certificate() -> None:
    names = ",".join(f"IP:{address}" for address in ("127.0.0.1", *map(address_of, NUMBERS)))
    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=retcd"
        f" -addext subjectAltName={names} -keyout {KEY} -out {CERTIFICATE}"
    )
