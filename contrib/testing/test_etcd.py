"""Shows how to give each Python test its own etcd member. Copy `etcd_member` into your tests."""

import json
import socket
import subprocess
import tempfile
import time
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.request import urlopen


@contextmanager
def etcd_member() -> Iterator[str]:
    """Starts the `etcd` in PATH, and yields its client URL. The member and its data are removed afterwards."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"

    with tempfile.TemporaryDirectory() as directory:
        command = ["etcd", "--data-dir", directory, "--unsafe-no-fsync", "--log-level", "error"]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", "http://127.0.0.1:0"]

        with subprocess.Popen(command) as member:
            try:
                wait_until_ready(member, url)
                yield url
            finally:
                member.kill()


def wait_until_ready(member: subprocess.Popen[bytes], url: str) -> None:
    deadline = time.monotonic() + 30
    while member.poll() is None and time.monotonic() < deadline:
        try:
            with urlopen(f"{url}/readyz", timeout=1):
                return
        except OSError:
            time.sleep(0.01)

    raise RuntimeError("etcd has exited, or is not ready after 30 seconds")


class ExampleTest(unittest.TestCase):
    """Uses the JSON API, to need no package. Any client of etcd's v3 API can use the URL instead."""

    def test_first_write(self) -> None:
        with etcd_member() as url, urlopen(f"{url}/v3/kv/put", b'{"key":"Zm9v","value":"YmFy"}') as response:
            self.assertEqual(json.load(response)["header"]["revision"], "2")


if __name__ == "__main__":
    unittest.main()
