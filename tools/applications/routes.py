"""The ways in which clients reach the cluster."""

import socket
import sys
from enum import StrEnum
from pathlib import Path

from harness.processes import Server

from .cluster import CERTIFICATE, CLIENT_PORT, SCRATCH, Cluster

HAPROXY_PORT = 2379
PROXY_PORT = 23790
FIRST_RELAY_PORT = 23791

# The configuration of HAProxy comes from this page. Like a Kubernetes Service, it sends new connections only to healthy
# members, and leaves open connections alone.
MANUAL_PAGE = Path(__file__).parents[2] / "docs/operate/applications.md"
HAPROXY_LIMITS = "global\n  maxconn 400\n  nbthread 1\n"


class Route(StrEnum):
    DIRECT = "three endpoints"
    # The clients are spread evenly over the members.
    SINGLE = "one endpoint"
    HAPROXY = "HAProxy"
    # The product's own proxy. It is beside the clients, and a `relay` away from the members. Its port has no TLS.
    PROXY = "grpc-proxy"


class Routes:
    def __init__(self, cluster: Cluster, logs: Path) -> None:
        self.cluster = cluster
        self.logs = logs
        self.scheme = "https" if cluster.is_secure else "http"
        self.servers: dict[Route, Server] = {}

    def start(self, needed: set[Route]) -> None:
        if Route.HAPROXY in needed:
            self.servers[Route.HAPROXY] = self.start_haproxy()
        if Route.PROXY in needed:
            self.servers[Route.PROXY] = self.start_proxy()

    def endpoints(self, route: Route, client: int) -> list[str]:
        urls = [member.url for member in self.cluster.members]
        match route:
            case Route.DIRECT:
                return urls
            case Route.SINGLE:
                return [urls[client % len(urls)]]
            case Route.HAPROXY:
                return [f"{self.scheme}://127.0.0.1:{HAPROXY_PORT}"]
            case Route.PROXY:
                return [f"http://127.0.0.1:{PROXY_PORT}"]

    def start_haproxy(self) -> Server:
        page = MANUAL_PAGE.read_text()
        start = page.index("listen etcd\n")
        text = page[start : page.index("```", start)].replace("bind :2379", f"bind 127.0.0.1:{HAPROXY_PORT}")

        tls = f" check-ssl ca-file {CERTIFICATE}" if self.cluster.is_secure else ""
        for number, member in enumerate(self.cluster.members, 1):
            example = f"10.0.0.{number}:2379"
            assert example in text, f"{MANUAL_PAGE} has no server {example}"
            text = text.replace(example, f"{member.address}:{CLIENT_PORT}{tls}")

        configuration = SCRATCH / "haproxy.cfg"
        configuration.write_text(HAPROXY_LIMITS + text)

        return listening(Server(["haproxy", "-db", "-f", configuration], self.logs / "haproxy.log"), HAPROXY_PORT)

    def start_proxy(self) -> Server:
        relayed = dict(enumerate(self.cluster.members, FIRST_RELAY_PORT))
        links = [f"{port}:{member.address}:{CLIENT_PORT}" for port, member in relayed.items()]
        relay = Server([sys.executable, "-B", "-m", "applications.relay", *links], self.logs / "relay.log")
        listening(relay, FIRST_RELAY_PORT)

        flags = [
            "--endpoints=" + ",".join(f"{self.scheme}://127.0.0.1:{port}" for port in relayed),
            f"--listen-addr=127.0.0.1:{PROXY_PORT}",
            f"--advertise-client-url=127.0.0.1:{PROXY_PORT}",
            f"--data-dir={SCRATCH / 'proxy'}",
        ]
        if self.cluster.is_secure:
            flags.append(f"--cacert={CERTIFICATE}")
        proxy = Server([self.cluster.binary, "grpc-proxy", "start", *flags], self.logs / "grpc-proxy.log")
        return listening(proxy, PROXY_PORT)


def listening(server: Server, port: int) -> Server:
    """Starts the server, and returns it once it accepts connections."""

    def accepts() -> bool:
        with socket.create_connection(("127.0.0.1", port)):
            return True

    server.start()
    server.wait_until(accepts)
    return server
