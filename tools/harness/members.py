"""Launches members of retcd or etcd, and calls their JSON gateway."""

import json
from base64 import b64encode
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from ssl import SSLContext
from typing import Any

from .checks import TIMEOUT
from .processes import Command, Server, reserve_address


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


@dataclass(frozen=True)
class Identity:
    name: str
    url: str
    peer_url: str


def on_loopback(stack: ExitStack, name: str) -> Identity:
    return Identity(name, url=f"http://{reserve_address(stack)}", peer_url=f"http://{reserve_address(stack)}")


class Member(Server):
    tls: SSLContext | None = None

    def __init__(self, etcd: Command, own: Identity, cluster: Sequence[Identity], directory: Path, logs: Path) -> None:
        """`etcd` is the binary, with any wrapper before it and any further flags after it."""
        self.name = own.name
        self.url = own.url
        self.data = directory / own.name
        flags = [
            f"--name={own.name}",
            f"--data-dir={self.data}",
            f"--listen-client-urls={own.url}",
            f"--advertise-client-urls={own.url}",
            f"--listen-peer-urls={own.peer_url}",
            f"--initial-advertise-peer-urls={own.peer_url}",
            "--initial-cluster=" + ",".join(f"{each.name}={each.peer_url}" for each in cluster),
        ]
        super().__init__([*etcd, *flags], logs / f"{own.name}.log")

    def wait_until_serving(self) -> None:
        self.wait_until(self.revision)

    def revision(self) -> int:
        return int(self.call("kv/range", key=encode("any"))["header"]["revision"])

    def call(self, method: str, **request: Any) -> Any:
        return self.post(method, request)

    def post(self, method: str, request: object, token: str = "", timeout: float = TIMEOUT) -> Any:
        """Every failure is an `OSError`. It is a `PermissionError` if the member refuses the token."""
        try:
            with closing(self.connect(timeout)) as connection:
                headers = {"Authorization": token} if token else {}
                connection.request("POST", f"/v3/{method}", json.dumps(request), headers)
                response = connection.getresponse()
                body = response.read()
        except HTTPException as error:
            raise OSError(f"{self.name}: {method}: {error!r}") from error

        if response.status != HTTPStatus.OK:
            kind = PermissionError if response.status == HTTPStatus.UNAUTHORIZED else OSError
            raise kind(f"{self.name}: {method}: {body!r}")
        return json.loads(body)

    def connect(self, timeout: float = TIMEOUT) -> HTTPConnection:
        address = self.url.partition("://")[2]
        if self.tls:
            return HTTPSConnection(address, timeout=timeout, context=self.tls)
        return HTTPConnection(address, timeout=timeout)


def start_cluster(stack: ExitStack, etcd: Command, size: int, directory: Path) -> list[Member]:
    """Returns ready members on loopback, which are killed when the stack closes."""
    cluster = [on_loopback(stack, f"m{number}") for number in range(1, size + 1)]
    members = [Member(etcd, own, cluster, directory, logs=directory) for own in cluster]
    for member in members:
        stack.callback(member.kill)
        member.start()

    for member in members:
        member.wait_until_serving()
    return members
